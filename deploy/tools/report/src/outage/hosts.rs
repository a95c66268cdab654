//! Finds the hosts of a list of URLs that nobody visits. Their cached responses serve no one, so a
//! seed or an outage check of them succeeds and yet says nothing about the site.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use meridian_control_wire::outage::{HostVisits, OutageQuery};

use crate::edges::Edge;
use crate::outage::EdgeApi;

/// Max hosts of one list that are checked.
const MAX_HOSTS: usize = 20;

/// A sentence for each scheme and host in `urls` that the visitors of no edge have used. A
/// configured host is only reported if they use another. Empty if an edge does not answer.
pub async fn describe_unvisited_hosts<A: EdgeApi>(
    edges: &[Edge<A>],
    urls: &[&str],
    query: OutageQuery,
) -> Vec<String> {
    let query = OutageQuery { urls: select_samples(urls), ..query };
    let mut hosts = BTreeMap::<String, Vec<HostVisits>>::new();
    for answer in join_all(edges.iter().map(|edge| edge.api.post_query(&query))).await {
        for visits in answer.map(|answer| answer.hosts).unwrap_or_default() {
            hosts.entry(visits.address.clone()).or_default().push(visits);
        }
    }
    let describe = |(address, all): (String, Vec<HostVisits>)| {
        if all.len() < edges.len() || all.iter().any(|visits| visits.is_visited) {
            return None;
        }
        match all.iter().find_map(|visits| visits.most_visited.as_ref()) {
            Some(other) => Some(format!(
                "Nobody has visited {address}. Visitors use {other}, which has its own cached responses."
            )),
            None if all.iter().any(|visits| visits.is_configured) => None,
            None => Some(format!(
                "Nobody has visited {address} yet. Each scheme and host has its own cached responses."
            )),
        }
    };
    hosts.into_iter().filter_map(describe).collect()
}

/// The first URL of each scheme and host.
fn select_samples(urls: &[&str]) -> Vec<String> {
    let mut samples = BTreeMap::new();
    for &url in urls {
        let absolute = url.split_once("://").filter(|_| !url.starts_with('/'));
        let address = absolute.map(|(scheme, rest)| (scheme, rest.split(['/', '?']).next()));
        if samples.len() < MAX_HOSTS {
            samples.entry(address).or_insert_with(|| url.to_owned());
        }
    }
    samples.into_values().collect()
}
