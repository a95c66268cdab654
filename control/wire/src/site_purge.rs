//! Which site a purge applies to, and purges with tokens that are limited to sites.
//!
//! # Invariants
//! - A restricted purge covers everything that the original one would purge in these sites, or it
//!   is rejected.
//! - It names its site, because an edge may route its hosts to another one.

use std::collections::{BTreeMap, BTreeSet};

use http::Uri;
use http::uri::InvalidUri;
use meridian_config::host_pattern::HostPattern;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde_json::Value;

use crate::purge::PurgeSpec;
use crate::selector::{Selector, check_batch};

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
            let host =
                parse_url(url).ok().and_then(|uri| Some(normalize(uri.authority()?.as_str())));
            Some(host.unwrap_or_default())
        }
    }
}

/// Parses the text of a URL selector.
///
/// # Errors
/// If no request can have that URL.
pub fn parse_url(url: &str) -> Result<Uri, InvalidUri> {
    let is_uri = url.starts_with('/') || url.contains("://");
    parse_uri(&if is_uri { url.to_owned() } else { format!("http://{url}") })
}

/// Parses a URL or a path, after escaping what listeners escape in a request's target.
///
/// # Errors
/// If no request can have that URL.
pub fn parse_uri(text: &str) -> Result<Uri, InvalidUri> {
    const IN_QUERY: &AsciiSet = &AsciiSet::EMPTY.add(b'"').add(b'<').add(b'>');
    const IN_PATH: &AsciiSet = &IN_QUERY.add(b'`');
    let (path, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    format!("{}{}", utf8_percent_encode(path, IN_PATH), utf8_percent_encode(query, IN_QUERY))
        .parse()
}

/// The names in a purge for which no site has been found yet. A mistyped one would purge nothing,
/// which must not look like a success.
#[derive(Debug)]
pub struct UnknownNames {
    site: Option<String>,
    hosts: BTreeSet<String>,
}

impl UnknownNames {
    /// All names in `purge`.
    ///
    /// # Errors
    /// If it has an invalid URL.
    pub fn new(purge: &PurgeSpec) -> Result<Self, String> {
        let all: BTreeSet<&Selector> = purge.selectors.iter().collect();
        let mut hosts = BTreeSet::new();
        for selector in &purge.selectors {
            let as_path = match selector {
                Selector::Url(url) => {
                    parse_url(url).map_err(|error| format!("{url} is not a URL: {error}"))?;
                    Some(Selector::Url(format!("/{url}")))
                }
                Selector::Prefix { host: Some(host), path } => {
                    Some(Selector::Prefix { host: None, path: format!("/{host}{path}") })
                }
                _ => None,
            };
            // A typed `web/a` comes with `/web/a`, and need not mean a host.
            if !as_path.is_some_and(|path| all.contains(&path)) {
                hosts.extend(find_host(selector).filter(|host| !host.is_empty()));
            }
        }
        Ok(Self { site: purge.site.clone(), hosts })
    }

    /// Removes the names that one list of sites has.
    pub fn remove_known(
        &mut self,
        has_site: impl Fn(&str) -> bool,
        has_host: impl Fn(&str) -> bool,
    ) {
        self.site.take_if(|name| has_site(name));
        self.hosts.retain(|host| !has_host(host));
    }

    /// Whether every name has a site.
    pub fn is_empty(&self) -> bool {
        self.site.is_none() && self.hosts.is_empty()
    }

    /// Checks that every name has a site.
    ///
    /// # Errors
    /// The first name that has none.
    pub fn check(&self) -> Result<(), String> {
        if let Some(site) = &self.site {
            return Err(format!("the purge is refused: there is no site {site}"));
        }
        match self.hosts.first() {
            Some(host) => Err(format!("the purge is refused: no site has the host {host}")),
            None => Ok(()),
        }
    }
}

/// Splits `purge` into one for each site in `allowed` that it applies to; at least one. `find_owner`
/// returns the name of the site that a result of [`find_host`] routes to.
///
/// # Errors
/// If the purge reaches beyond these sites.
pub fn restrict_purge<'s>(
    purge: PurgeSpec,
    allowed: &[AllowedSite<'s>],
    find_owner: impl Fn(&str) -> Option<&'s str>,
) -> Result<Vec<PurgeSpec>, String> {
    if allowed.is_empty() {
        return Err("this node has no such site".to_owned());
    }
    let is_allowed = |name: &str| allowed.iter().any(|site| site.name == name);
    if let Some(site) = &purge.site {
        if !is_allowed(site) {
            return Err(format!("it cannot purge tags of {site}"));
        }
        return Ok(vec![purge]);
    }
    let mut by_site: BTreeMap<&str, Vec<Selector>> = BTreeMap::new();
    for selector in purge.selectors {
        let Some(host) = find_host(&selector) else {
            for site in allowed {
                by_site.entry(site.name).or_default().push(add_host(&selector, site));
            }
            continue;
        };
        match find_owner(&host).filter(|name| is_allowed(name)) {
            Some(name) => by_site.entry(name).or_default().push(selector),
            None if host.is_empty() => {
                return Err("a path means the default site: add the host".to_owned());
            }
            None => return Err(format!("{host} is not one of their hosts")),
        }
    }
    let PurgeSpec { soft, except_immutable, .. } = purge;
    let build_purge = |(site, selectors): (&str, Vec<Selector>)| {
        check_batch(&selectors)?;
        Ok(PurgeSpec { selectors, soft, except_immutable, site: Some(site.to_owned()) })
    };
    by_site.into_iter().map(build_purge).collect()
}

/// The part of a selector for all sites that is in `site`.
fn add_host(selector: &Selector, site: &AllowedSite<'_>) -> Selector {
    match selector {
        Selector::All => Selector::Host(pick_host(site.hosts)),
        Selector::Prefix { host: None, path } => {
            Selector::Prefix { host: Some(pick_host(site.hosts)), path: path.clone() }
        }
        other => other.clone(),
    }
}
