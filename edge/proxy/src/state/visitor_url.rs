//! The scheme and host under which a request is cached. Visitors' requests, seeds, outage checks
//! and `explain` all find them here, so that they mean the same cached responses.

use std::borrow::Cow;
use std::net::SocketAddr;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Uri, header};
use meridian_config::loopback::is_address;
use meridian_config::network_set::NetworkSet;
use meridian_config::tls::ClearText;
use meridian_edge_base::message::host::{
    self, normalize_authority, normalize_https_authority, without_port,
};
use meridian_edge_site::origin_links::is_origin_host;

use crate::site::Site;
use crate::state::Edge;

impl Edge {
    /// The address of `site` that `authority` stands for, if that is one of this edge.
    pub fn find_site_alias(&self, site: &Site, authority: &str) -> Option<&Authority> {
        let (_, alias) = self.site_aliases.iter().find(|(own, _)| own == authority)?;
        (site.preserve_host && site.config.default).then_some(alias)
    }

    /// The host that `site` sees of a browser that opens `scheme://authority`.
    pub fn resolve_host<'a>(
        &'a self,
        site: &Site,
        scheme: &str,
        authority: &'a str,
    ) -> Cow<'a, str> {
        let sent = if scheme == "https" {
            normalize_https_authority(authority)
        } else {
            normalize_authority(authority)
        };
        self.find_site_alias(site, &sent).map_or(sent, |alias| alias.as_str().into())
    }

    /// The scheme that clients use for an operator's `url`, which may be a bare path. Always
    /// `https` for a site that requires it.
    pub fn client_scheme(&self, site: &Site, url: &Uri) -> &'static str {
        let is_explicit = url.scheme_str() == Some("https") && self.may_serve_https();
        if is_explicit || self.is_https || site.https != ClearText::Allow {
            "https"
        } else {
            "http"
        }
    }

    /// Whether it terminates TLS, or a front door, another edge or a proxy can report that it has.
    fn may_serve_https(&self) -> bool {
        self.tls.is_some()
            || self.shield_protocol.is_some()
            || self.settings().accept.trusted_proxies != NetworkSet::default()
    }

    /// Turns an operator's URL into the request of a visitor who opens it, and returns its scheme.
    ///
    /// A path stands for the site's usual host. So does the address of its origin, which a sitemap
    /// has if it was read there.
    pub fn resolve_visit(
        &self,
        site: &Site,
        target: &mut Uri,
        headers: &mut HeaderMap,
    ) -> &'static str {
        let scheme = self.client_scheme(site, target);
        let named = host::authority(target, headers);
        let written_scheme = target.scheme_str().unwrap_or(scheme);
        let visited = named.filter(|authority| !is_origin_address(site, authority));
        let with_port = visited.and_then(|host| self.add_site_port(site, written_scheme, host));
        let visited = with_port.as_deref().or(visited);
        let authority = visited.or_else(|| self.find_usual_host(site)).or(named);
        let authority = authority.or_else(|| self.find_own_host(site));
        let resolved =
            authority.map(|authority| self.resolve_host(site, written_scheme, authority));
        let Some(Ok(authority)) = resolved.map(|resolved| resolved.parse::<Authority>()) else {
            return scheme;
        };
        if let Ok(value) = HeaderValue::from_str(authority.as_str()) {
            headers.insert(header::HOST, value);
        }
        let mut parts = target.clone().into_parts();
        parts.authority = parts.authority.map(|_| authority);
        if let Ok(resolved) = Uri::from_parts(parts) {
            *target = resolved;
        }
        scheme
    }

    /// Traffic reports omit ports, and a local CDN has no visitors at port 80 of an address.
    fn add_site_port(&self, site: &Site, scheme: &str, host: &str) -> Option<String> {
        let own = self.site_host.as_deref().filter(|own| site.config.default && is_address(own))?;
        let port = own.strip_prefix(without_port(own)?)?;
        let lacks_port = scheme == "http" && is_address(host) && without_port(host) == Some(host);
        lacks_port.then(|| format!("{host}{port}"))
    }

    /// The host that most visitors use, if the site or its responses depend on it.
    fn find_usual_host<'a>(&'a self, site: &'a Site) -> Option<&'a str> {
        let is_of_site = |own: &&str| {
            site.config.default || without_port(own).is_some_and(|name| site.has_host(name))
        };
        let own = self.site_host.as_deref().filter(is_of_site);
        let usual = site.default_host.as_deref().or(own).or_else(|| site.first_host());
        usual.filter(|_| site.preserve_host || !site.config.default)
    }

    /// For a default site that caches by host: the host of `public_url`, or else a listener that
    /// only this machine reaches.
    fn find_own_host(&self, site: &Site) -> Option<&str> {
        if !site.config.default || !site.preserve_host {
            return None;
        }
        let is_local =
            |listen: &&str| listen.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
        self.usual_host
            .as_deref()
            .or_else(|| self.authorities.first().map(String::as_str).filter(is_local))
    }
}

fn is_origin_address(site: &Site, authority: &str) -> bool {
    if !is_address(authority) {
        return false;
    }
    let spellings = [
        authority.replace("localhost:", "127.0.0.1:"),
        authority.replace("127.0.0.1:", "localhost:"),
    ];
    let is_origin = |name: &String| site.origins.iter().any(|origin| is_origin_host(origin, name));
    spellings.iter().any(is_origin)
}
