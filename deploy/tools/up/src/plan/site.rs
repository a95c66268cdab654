//! The site in the configuration of every edge.

use meridian_config::edge::Site as EdgeSite;
use meridian_config::edge::site_file::SiteFile;
use meridian_config::network_set::NetworkSet;
use meridian_config::site_function::Function;
use meridian_config::site_rule::SiteRule;
use meridian_config::tls::CertificateSource;
use meridian_config::units::HumanDuration;
use meridian_support::local_site::{list_purge_networks, use_link};

use crate::options::SiteSource;
use crate::plan::{Planner, parse_table};

impl Planner<'_> {
    pub(super) fn plan_site(&self) -> EdgeSite {
        if let Some(file) = &self.layout.site_file {
            return self.adapt_site(file);
        }
        let has_lessons = matches!(self.options.site, SiteSource::Sample | SiteSource::Trace(_));
        EdgeSite {
            default: true,
            // The lessons show that a slow origin delays no cached page.
            serve_stale_after: has_lessons.then_some(HumanDuration::secs(1)),
            profile: self.options.profile,
            preserve_host: self.options.preserve_host || self.options.separates_hosts,
            preset: self.options.preset,
            purge_allow: self.purge_networks(),
            rule: self.site_rules(),
            function: self.function(),
            ..parse_table("name = \"default\"\norigins = [\"origin-1\"]")
        }
    }

    /// The site from a site file, adapted with the defaults that `up URL` uses.
    fn adapt_site(&self, file: &SiteFile) -> EdgeSite {
        let mut site = file.site.clone();
        let is_written = |key: &str| file.explicit_keys.contains(key);
        site.default = true; // visitors use the local address
        if !is_written("profile") {
            site.profile = self.options.profile;
        }
        if !is_written("purge_allow") {
            site.purge_allow = self.purge_networks();
        }
        site.preset = self.options.preset;
        let flag = self.options.site_file.as_ref().and_then(|file| file.preserve_host);
        if !is_written("preserve_host") {
            site.preserve_host = flag.unwrap_or(site.preserve_host);
        }
        if site.certificate == CertificateSource::Acme {
            site.certificate = CertificateSource::Files; // no CA reaches this machine
            site.challenge = None;
        }
        site.function = self.function().or(site.function);
        // Skip the rules that the site has already, as in the output of `site get`.
        let mut added = self.site_rules();
        added.retain(|rule| !site.rule.contains(rule));
        site.rule.extend(added);
        if let SiteSource::Server(server) = &self.options.site {
            use_link(&mut site, server);
        }
        site
    }

    fn purge_networks(&self) -> NetworkSet {
        list_purge_networks(match &self.options.site {
            SiteSource::Server(server) => Some(server),
            SiteSource::Sample | SiteSource::Dir(_) | SiteSource::Trace(_) => None,
        })
    }

    /// Describes what the cluster serves, for display.
    pub(super) fn describe_content(&self) -> String {
        let file = self
            .options
            .site_file
            .as_ref()
            .map(|file| format!("site file {}", file.path.display()));
        file.unwrap_or_else(|| self.options.to_saved().site)
    }

    /// Removes HSTS from the responses of an HTTPS origin: browsers would otherwise refuse plain
    /// HTTP for months, for every program at `localhost`.
    fn site_rules(&self) -> Vec<SiteRule> {
        let rule = "name = \"local\"\nresponse_remove = [\"Strict-Transport-Security\"]";
        self.origin_tls().map(|_| parse_table(rule)).into_iter().collect()
    }

    /// The module that handles all requests, which the edges watch.
    fn function(&self) -> Option<Function> {
        let file = self.options.function.clone()?;
        Some(Function { file: Some(file), ..parse_table("") })
    }
}
