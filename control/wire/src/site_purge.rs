//! Which site a purge applies to, and purges with tokens that are limited to sites.
//!
//! # Invariants
//! - A restricted purge covers everything that the original one would purge in these sites, or it
//!   is rejected.

use http::Uri;
use meridian_config::host_pattern::HostPattern;
use serde_json::Value;

use crate::purge::PurgeSpec;
use crate::selector::Selector;

/// A reserved name that no site has, so it routes to the default site.
pub const DEFAULT_HOST: &str = "default.invalid";

/// A site that a token may purge.
#[derive(Debug, Clone, Copy)]
pub struct AllowedSite<'s> {
    /// Its name.
    pub name: &'s str,
    /// Its `hosts`.
    pub hosts: &'s [HostPattern],
}

/// A host that routes to the site with these `hosts`. A purge of that host purges the entire site.
pub fn pick_host(hosts: &[HostPattern]) -> String {
    let best = hosts.iter().min_by_key(|host| host.is_wildcard());
    best.map_or(DEFAULT_HOST.to_owned(), |host| host.as_str().replace('*', "wildcard"))
}

/// The `hosts` of a stored site, which may be invalid otherwise.
pub fn read_hosts(site: &Value) -> Vec<HostPattern> {
    let hosts = site.get("hosts").and_then(Value::as_array).into_iter().flatten();
    hosts.filter_map(|host| host.as_str()?.parse().ok()).collect()
}

/// The host of `selector`, normalized like the `hosts` of sites; empty for the default site.
/// `None`: the selector does not depend on how hosts map to sites.
pub fn find_host(selector: &Selector) -> Option<String> {
    let normalize = |authority: &str| {
        let is_ipv6 = authority.starts_with('[');
        let host = if is_ipv6 {
            authority.split_inclusive(']').next()
        } else {
            authority.split(':').next()
        };
        host.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
    };
    match selector {
        Selector::All | Selector::Tag(_) | Selector::Prefix { host: None, .. } => None,
        Selector::Host(host) | Selector::Prefix { host: Some(host), .. } => Some(normalize(host)),
        Selector::Url(url) => {
            let is_uri = url.starts_with('/') || url.contains("://");
            let uri = if is_uri { url.parse() } else { format!("http://{url}").parse::<Uri>() };
            let host = uri.ok().and_then(|uri| Some(normalize(uri.authority()?.as_str())));
            Some(host.unwrap_or_default())
        }
    }
}

/// Restricts `purge` to the sites in `allowed`. `is_allowed` returns whether a result of
/// [`find_host`] routes to one of them.
///
/// # Errors
/// If the purge reaches beyond these sites.
pub fn restrict_purge(
    purge: PurgeSpec,
    allowed: &[AllowedSite<'_>],
    is_allowed: impl Fn(&str) -> bool,
) -> Result<PurgeSpec, String> {
    if allowed.is_empty() {
        return Err("this node has no such site".to_owned());
    }
    let is_tag = |selector: &Selector| matches!(selector, Selector::Tag(_));
    if purge.selectors.iter().all(is_tag) {
        return match (&purge.site, allowed) {
            (Some(site), _) if allowed.iter().any(|allowed| allowed.name == site) => Ok(purge),
            (Some(site), _) => Err(format!("it cannot purge tags of {site}")),
            (None, [only]) => Ok(PurgeSpec { site: Some(only.name.to_owned()), ..purge }),
            (None, _) => Err("name the site of the tags (--site)".to_owned()),
        };
    }
    let mut selectors = Vec::new();
    for selector in purge.selectors {
        let hosts = allowed.iter().map(|site| pick_host(site.hosts));
        match selector {
            Selector::Tag(_) => return Err("purge tags in a request of their own".to_owned()),
            Selector::All => selectors.extend(hosts.map(Selector::Host)),
            Selector::Prefix { host: None, path } => {
                selectors.extend(
                    hosts.map(|host| Selector::Prefix { host: Some(host), path: path.clone() }),
                );
            }
            Selector::Host(_) | Selector::Url(_) | Selector::Prefix { .. } => {
                selectors.push(selector)
            }
        }
    }
    let restricted = PurgeSpec::new(selectors, purge.soft);
    restricted.check()?;
    match restricted.selectors.iter().filter_map(find_host).find(|host| !is_allowed(host)) {
        Some(host) if host.is_empty() => {
            Err("a path means the default site: add the host".to_owned())
        }
        Some(host) => Err(format!("{host} is not one of their hosts")),
        None => Ok(restricted),
    }
}
