//! The site in the configuration of every edge.

use std::net::SocketAddr;

use meridian_config::edge::Site as EdgeSite;
use meridian_config::edge::site_file::SiteFile;
use meridian_config::network_set::NetworkSet;
use meridian_config::origin_url::OriginRef;
use meridian_config::site_function::Function;
use meridian_config::site_rule::SiteRule;
use meridian_config::tls::CertificateSource;

use crate::reachable::reachable;
use crate::up::addresses::{address, node_name};
use crate::up::options::Site;
use crate::up::plan::{Planner, table};
use crate::up::web_server::WebServer;

impl Planner<'_> {
    pub(super) fn site(&self) -> EdgeSite {
        if let Some(file) = &self.ground.site_file {
            return self.adapt_site(file);
        }
        EdgeSite {
            default: true,
            profile: self.options.profile,
            default_host: self.options.preserve_host.then(|| address(reachable(self.ground.site))),
            preset: self.options.preset,
            purge_allow: self.list_purgers(),
            rule: self.site_rules(),
            function: self.function(),
            ..table("name = \"default\"\norigins = [\"origin-1\"]")
        }
    }

    /// The site of a file, with what `up URL` would add to it.
    fn adapt_site(&self, file: &SiteFile) -> EdgeSite {
        let (mut site, is_written) = (file.site.clone(), |key: &str| file.explicit_keys.contains(key));
        site.default = true; // visitors come by the local address
        if !is_written("profile") {
            site.profile = self.options.profile;
        }
        if !is_written("purge_allow") {
            site.purge_allow = self.list_purgers();
        }
        site.preset = self.options.preset;
        let flag = self.options.site_file.as_ref().and_then(|file| file.preserve_host);
        if !is_written("preserve_host") && !is_written("default_host") {
            site.preserve_host = flag.unwrap_or(site.preserve_host);
            // One host in shared requests gives all local addresses one cache.
            if site.preserve_host && site.hosts.is_empty() {
                (site.preserve_host, site.default_host) =
                    (false, Some(address(reachable(self.ground.site))));
            }
        }
        if site.certificate == CertificateSource::Acme {
            site.certificate = CertificateSource::Files; // no CA reaches this machine
            site.challenge = None;
        }
        site.function = self.function().or(site.function);
        site.rule.extend(self.site_rules());
        self.use_link(&mut site);
        site
    }

    /// This machine and the application's, so that its purge plugin needs no token.
    fn list_purgers(&self) -> NetworkSet {
        let server = match &self.options.site {
            Site::Server(server) => server.address.as_str().parse::<SocketAddr>().ok(),
            Site::Sample | Site::Folder(_) | Site::Trace(_) => None,
        };
        let server = server.map(|server| server.ip()).filter(|address| !address.is_loopback());
        let networks = ["127.0.0.0/8".to_owned(), "::1".to_owned()]
            .into_iter()
            .chain(server.map(|address| address.to_string()));
        networks.filter_map(|network| network.parse().ok()).collect::<Vec<_>>().into()
    }

    /// Replaces the URL of `origin-1` by that name, so that `meridian net` can cut and delay it.
    fn use_link(&self, site: &mut EdgeSite) {
        let Site::Server(server) = &self.options.site else { return };
        let first = site.primary_origins().next().cloned();
        let is_server = |url: &str| {
            WebServer::parse(url).is_ok_and(|own| own.to_string() == server.to_string())
        };
        let Some(first) = first.filter(|first| is_server(first.as_str())) else { return };
        let of_rules = site.rule.iter_mut().flat_map(|rule| &mut rule.origin);
        for origin in site
            .origin
            .iter_mut()
            .chain(&mut site.origins)
            .chain(of_rules)
            .filter(|origin| **origin == first)
        {
            *origin = OriginRef::Name(node_name("origin-1"));
        }
    }

    /// What the cluster serves, for people.
    pub(super) fn describe_content(&self) -> String {
        let file = self
            .options
            .site_file
            .as_ref()
            .map(|file| format!("site file {}", file.path.display()));
        file.unwrap_or_else(|| self.options.remembered().site)
    }

    /// A site for https may have browsers refuse clear text for months. Here that would mean every program at
    /// `localhost`.
    fn site_rules(&self) -> Vec<SiteRule> {
        let rule = "name = \"local\"\nresponse_remove = [\"Strict-Transport-Security\"]";
        self.tls().map(|_| table(rule)).into_iter().collect()
    }

    /// The module that handles all requests, which the edges watch.
    fn function(&self) -> Option<Function> {
        let file = self.options.function.clone()?;
        Some(Function { file: Some(file), ..table("") })
    }
}
