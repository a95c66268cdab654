//! Compares the scheme and host of a cache key with those that visitors use.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::HostVisits;
use meridian_edge_base::message::host::without_port;
use meridian_edge_cache::store::key::{find_host, scheme};
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::visited_hosts::HostRequests;

/// The start of a cache key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyAddress {
    site: String,
    scheme: &'static str,
    /// Empty if the key names none.
    host: String,
}

impl KeyAddress {
    pub(super) fn new(site: &Site, key: &str) -> Self {
        let host = find_host(key).unwrap_or_default().to_owned();
        Self { site: site.name.clone(), scheme: scheme(key), host }
    }
}

pub(super) fn list_visits(
    edge: &Edge,
    sites: &Sites,
    addresses: &BTreeSet<KeyAddress>,
) -> Vec<HostVisits> {
    let Some(visited) = edge.traffic.visited_hosts.read() else { return Vec::new() };
    addresses.iter().filter_map(|address| find_visits(edge, sites, address, &visited)).collect()
}

fn find_visits(
    edge: &Edge,
    sites: &Sites,
    address: &KeyAddress,
    visited: &BTreeMap<String, HostRequests>,
) -> Option<HostVisits> {
    let site = sites.by_name(&address.site)?;
    let mut is_visited = false;
    let mut most_visited = None;
    for (authority, counts) in visited {
        if sites.route(|| without_port(authority)).is_none_or(|routed| routed.name != site.name) {
            continue;
        }
        for (scheme, requests) in [("http", counts.http), ("https", counts.https)] {
            if requests > 0 {
                let host = edge.resolve_host(site, scheme, authority);
                let has_host = address.host.is_empty() || host == address.host;
                is_visited |= scheme == address.scheme && has_host;
                most_visited = most_visited.max(Some((requests, format!("{scheme}://{host}"))));
            }
        }
    }
    let host = if address.host.is_empty() { "*" } else { &address.host };
    Some(HostVisits {
        address: format!("{}://{host}", address.scheme),
        is_visited,
        is_configured: is_configured(edge, site, address),
        most_visited: most_visited.map(|(_, url)| url),
    })
}

fn is_configured(edge: &Edge, site: &Site, address: &KeyAddress) -> bool {
    let host = address.host.as_str();
    // A local CDN has HTTPS at another port than that of `site_url`.
    let has_site_scheme = address.scheme == "http" || edge.site_aliases.is_empty();
    host.is_empty()
        || edge.is_configured_host(site, host)
        || site.default_host.as_deref() == Some(host)
        || edge.site_host.as_deref() == Some(host) && has_site_scheme
}
