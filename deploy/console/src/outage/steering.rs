//! Selects the edge of a region at which a URL is checked: the edge that a front door prefers for
//! that URL, which in a region cache is also its owner.
//!
//! A front door spreads URLs over the edges of a region, so no single edge has cached them all. If
//! clients pick edges at random, as with DNS, the same choice is a fair sample.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::Verdict;
use meridian_control_wire::peers::rendezvous_score;
use meridian_edge_url::key_targets::KeyTargets;

use crate::outage::{Edge, UrlList};

/// Derives what front doors hash from a URL.
pub(super) struct UrlKeys<'a> {
    pub(super) targets: KeyTargets,
    /// The site of all URLs, if their hosts do not decide.
    pub(super) site: Option<&'a str>,
}

/// Splits `list` into one part per edge. Within each region, the parts add up to the full list.
pub(super) fn split_urls<A>(edges: &[Edge<A>], list: &UrlList, keys: &UrlKeys<'_>) -> Vec<UrlList> {
    let checked: u64 = list.urls.iter().map(|entry| entry.requests).sum();
    let mut parts = BTreeMap::<&str, UrlList>::new();
    for names in group_edges(edges).values() {
        // Requests for unlisted URLs are added to one edge, so that each region counts them once.
        let mut unchecked = list.requests.saturating_sub(checked);
        for url in &list.urls {
            let part = parts.entry(select_edge(names, &url.url, keys)).or_default();
            part.requests += url.requests + std::mem::take(&mut unchecked);
            part.urls.push(url.clone());
        }
    }
    edges.iter().map(|edge| parts.remove(&*edge.name).unwrap_or_default()).collect()
}

/// The assets that each edge serves for the `pages` of all edges of its region.
pub(super) fn split_assets<A>(
    edges: &[Edge<A>],
    pages: &[Vec<Verdict>],
    keys: &UrlKeys<'_>,
) -> Vec<Vec<String>> {
    let mut parts = BTreeMap::<&str, BTreeSet<String>>::new();
    for (region, names) in group_edges(edges) {
        let own = edges.iter().zip(pages).filter(|(edge, _)| edge.region == region);
        for asset in own.flat_map(|(_, pages)| pages).flat_map(|page| &page.assets) {
            parts.entry(select_edge(&names, asset, keys)).or_default().insert(asset.clone());
        }
    }
    edges.iter().map(|edge| parts.remove(&*edge.name).into_iter().flatten().collect()).collect()
}

/// The names of the edges of each region.
fn group_edges<A>(edges: &[Edge<A>]) -> BTreeMap<&str, Vec<&str>> {
    let mut regions = BTreeMap::<&str, Vec<&str>>::new();
    for edge in edges {
        regions.entry(&edge.region).or_default().push(&edge.name);
    }
    regions
}

fn select_edge<'n>(names: &[&'n str], url: &str, keys: &UrlKeys<'_>) -> &'n str {
    if let [only] = names {
        return only;
    }
    let target = keys.targets.format_url(keys.site, url);
    names
        .iter()
        .copied()
        .max_by_key(|name| (rendezvous_score(name, &target), *name))
        .unwrap_or_default()
}

/// The path and query of a URL.
pub(super) fn find_target(url: &str) -> &str {
    if url.starts_with('/') {
        return url;
    }
    url.match_indices('/').nth(2).and_then(|(start, _)| url.get(start..)).unwrap_or("/")
}
