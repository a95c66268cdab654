//! Selects the edge of a region at which a URL is checked: the edge that a front door prefers for
//! that URL, which in a region cache is also its owner.
//!
//! A front door spreads URLs over the edges of a region, so no single edge has cached them all. If
//! clients pick edges at random, as with DNS, the same choice is a fair sample. Drained and dead edges get
//! no clients.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::places::great_circle_km;
use meridian_control_wire::outage::Verdict;
use meridian_control_wire::peers::rendezvous_score;
use meridian_control_wire::{EdgeView, Intent};
use meridian_edge_url::key_targets::KeyTargets;

use crate::edges::Edge;
use crate::outage::{EdgeApi, UrlList};

/// What a front door needs to select an edge.
#[derive(Default)]
pub(crate) struct Steering<'a> {
    targets: KeyTargets,
    /// The site of all URLs, if their hosts do not decide.
    site: Option<&'a str>,
    registry: &'a [EdgeView],
    unreachable: BTreeSet<&'a str>,
}

impl<'a> Steering<'a> {
    /// Takes the query policies of the first edge that reports them. Without any, front doors also
    /// hash the whole query.
    pub(crate) async fn fetch<A: EdgeApi>(
        edges: &[Edge<A>],
        site: Option<&'a str>,
        registry: &'a [EdgeView],
        unreachable: BTreeSet<&'a str>,
    ) -> Self {
        let mut steering = Self { targets: KeyTargets::default(), site, registry, unreachable };
        for edge in edges {
            if !steering.unreachable.contains(edge.name.as_str())
                && let Ok(policies) = edge.api.get_policies().await
            {
                steering.targets = KeyTargets::new(policies);
                break;
            }
        }
        steering
    }

    fn find_view(&self, name: &str) -> Option<&EdgeView> {
        self.registry.iter().find(|view| view.name.as_str() == name)
    }

    pub(super) fn has_clients(&self, name: &str) -> bool {
        // A replica that has just started does not know yet which edges are healthy.
        let is_usable = |view: &EdgeView| {
            view.is_usable() || view.intent == Intent::Active && view.heard_ms_ago.is_none()
        };
        !self.unreachable.contains(name) && self.find_view(name).is_none_or(is_usable)
    }

    /// The edges that now get the clients of `edge`: those of its region, or else of the nearest one.
    pub(super) fn list_entrances<'e, A>(
        &self,
        edges: &'e [Edge<A>],
        edge: &'e Edge<A>,
    ) -> Vec<&'e str> {
        let usable: Vec<_> = edges.iter().filter(|other| self.has_clients(&other.name)).collect();
        let measure = |other: &Edge<A>| {
            if other.region == edge.region {
                return f64::MIN;
            }
            let views = self.find_view(&edge.name).zip(self.find_view(&other.name));
            views.map_or(f64::MAX, |(from, to)| great_circle_km(from.location, to.location))
        };
        let Some(nearest) =
            usable.iter().min_by(|one, other| measure(one).total_cmp(&measure(other)))
        else {
            return vec![&edge.name];
        };
        usable
            .iter()
            .copied()
            .filter(|other| other.region == nearest.region)
            .map(|other| &*other.name)
            .collect()
    }
}

/// Splits `list` into one part per edge. Within each region, the parts add up to the full list.
pub(super) fn split_urls<A>(
    edges: &[Edge<A>],
    list: &UrlList,
    steering: &Steering<'_>,
) -> Vec<UrlList> {
    let checked: u64 = list.urls.iter().map(|entry| entry.requests).sum();
    let mut parts = BTreeMap::<&str, UrlList>::new();
    for names in group_edges(edges, steering).values() {
        // Requests for unlisted URLs are added to one edge, so that each region counts them once.
        let mut unchecked = list.requests.saturating_sub(checked);
        for url in &list.urls {
            let part = parts.entry(select_edge(names, &url.url, steering)).or_default();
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
    steering: &Steering<'_>,
) -> Vec<Vec<String>> {
    let mut parts = BTreeMap::<&str, BTreeSet<String>>::new();
    for (region, names) in group_edges(edges, steering) {
        let own = edges.iter().zip(pages).filter(|(edge, _)| edge.region == region);
        for asset in own.flat_map(|(_, pages)| pages).flat_map(|page| &page.assets) {
            parts.entry(select_edge(&names, asset, steering)).or_default().insert(asset.clone());
        }
    }
    edges.iter().map(|edge| parts.remove(&*edge.name).into_iter().flatten().collect()).collect()
}

/// The edges of each region that have clients, or all if none has.
pub(crate) fn group_edges<'e, A>(
    edges: &'e [Edge<A>],
    steering: &Steering<'_>,
) -> BTreeMap<&'e str, Vec<&'e str>> {
    let mut regions = BTreeMap::<&str, Vec<&str>>::new();
    for edge in edges {
        regions.entry(&edge.region).or_default().push(&edge.name);
    }
    for names in regions.values_mut() {
        if names.iter().any(|name| steering.has_clients(name)) {
            names.retain(|name| steering.has_clients(name));
        }
    }
    regions
}

pub(crate) fn select_edge<'n>(names: &[&'n str], url: &str, steering: &Steering<'_>) -> &'n str {
    if let [only] = names {
        return only;
    }
    let target = steering.targets.format_url(steering.site, url);
    names
        .iter()
        .copied()
        .max_by_key(|name| (rendezvous_score(name, &target), *name))
        .unwrap_or_default()
}

pub(super) fn find_path(url: &str) -> &str {
    let url = url.split_once('?').map_or(url, |(start, _)| start);
    if url.starts_with('/') {
        return url;
    }
    url.match_indices('/').nth(2).and_then(|(start, _)| url.get(start..)).unwrap_or("/")
}
