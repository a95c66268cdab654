//! The `X-Forwarded-Host` of a fetch whose response may be shared.
//!
//! # Invariants
//! - The cache key determines it. Most requests get the usual host, which the key need not name: with
//!   `preserve_host` the request's own, and otherwise the first of the site's hosts.
//! - It never is the address of an edge that shares its responses with others.

use std::borrow::Cow;

use meridian_edge_base::message::host::{
    normalize_authority, normalize_https_authority, without_port,
};
use meridian_edge_base::message::proxy_headers::PublicUrl;

use crate::compiled::CompiledSite;

/// How a client has addressed the site.
#[derive(Clone, Copy)]
pub struct ClientHosts<'a> {
    pub scheme: &'a str,
    /// The request's own host and port.
    pub authority: Option<&'a str>,
    pub public_url: Option<&'a PublicUrl>,
}

impl<'a> ClientHosts<'a> {
    /// The host for the origin, if the cache key has to name it.
    #[inline]
    pub(crate) fn find_unusual(&self, site: &CompiledSite) -> Option<Cow<'a, str>> {
        if site.config.hosts.is_empty() {
            return None;
        }
        let usual = if site.preserve_host { self.authority } else { site.first_host() };
        let of_proxy = self.public_url.and_then(PublicUrl::host);
        if of_proxy.or(self.authority) == usual {
            return None;
        }
        let is_listed =
            |host: &Cow<'_, str>| without_port(host).is_some_and(|it| site.has_host(it));
        let named = of_proxy.into_iter().chain(self.authority);
        let listed = named.map(|host| self.normalize(host)).find(is_listed)?;
        usual.is_none_or(|usual| self.normalize(usual) != listed).then_some(listed)
    }

    /// The host for the origin. `site_host` is the one that the edge knows for its default site.
    pub fn select(
        &self,
        site: &'a CompiledSite,
        site_host: Option<&'a str>,
    ) -> Option<Cow<'a, str>> {
        if let Some(host) = self.find_unusual(site) {
            return Some(host);
        }
        if site.preserve_host {
            return self.authority.map(normalize_authority);
        }
        site.first_host().or(site_host.filter(|_| site.config.default)).map(Cow::Borrowed)
    }

    fn normalize<'h>(&self, host: &'h str) -> Cow<'h, str> {
        if self.scheme == "https" {
            normalize_https_authority(host)
        } else {
            normalize_authority(host)
        }
    }
}
