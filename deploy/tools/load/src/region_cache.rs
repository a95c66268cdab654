//! Simulates edges that act as one cache: each object has one owner, and the other edges copy one in
//! ten of the hits that they get from owners. A single edge is the simplest case.
//!
//! # Invariants
//! - Only the owner of an object sends requests for it to the origin, or writes it to disk.

use meridian_control_wire::peers::rendezvous_score;

use crate::expiry::{CacheOutcome, ExpiringCache, Freshness};
use crate::policies::cache::Cache;

/// As at an edge, every this many hits from owners one is copied.
const COPY_INTERVAL: u64 = 10;

/// The edges of one request, as indexes within their region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// The edge that the client reaches.
    pub(crate) entry: u8,
    pub(crate) owner: u8,
}

/// What happened to one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegionOutcome {
    /// As seen from the origin: a hit if any edge had the object.
    pub(crate) outcome: CacheOutcome,
    pub(crate) hop: PeerHop,
}

/// What the client's edge fetched from the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerHop {
    None,
    /// It refreshed its copy, without a body.
    Revalidation,
    Body,
}

/// The index of the edge that owns `target`, as edges and front doors choose it.
pub(crate) fn find_owner(edges: &[String], target: &str) -> usize {
    if edges.len() < 2 {
        return 0;
    }
    let ranked = edges.iter().enumerate();
    ranked.max_by_key(|(_, name)| (rendezvous_score(name, target), *name)).map_or(0, |(at, _)| at)
}

pub(crate) struct RegionCache<'a> {
    edges: Vec<ExpiringCache<'a>>,
    /// The hits that each edge has received from owners.
    owner_hits: Vec<u64>,
}

impl<'a> RegionCache<'a> {
    pub(crate) fn new(
        edges: usize,
        build_cache: impl Fn() -> Box<dyn Cache + 'a>,
        freshness: &'a [Freshness],
    ) -> Self {
        let build_edge = |_| ExpiringCache::new(build_cache(), freshness);
        Self { edges: (0..edges).map(build_edge).collect(), owner_hits: vec![0; edges] }
    }

    pub(crate) fn request(&mut self, object: u32, now: f64, route: Route) -> RegionOutcome {
        let indexes = [route.entry, route.owner].map(usize::from);
        let Ok([entry, owner]) = self.edges.get_disjoint_mut(indexes) else {
            let outcome =
                self.owner(route).map_or(CacheOutcome::First, |owner| owner.request(object, now));
            return RegionOutcome { outcome, hop: PeerHop::None };
        };
        let at_entry = entry.contains(object).then(|| entry.request_copy(object, now));
        if at_entry == Some(CacheOutcome::Hit) {
            return RegionOutcome { outcome: CacheOutcome::Hit, hop: PeerHop::None };
        }
        let outcome = owner.request(object, now);
        if at_entry.is_none()
            && matches!(outcome, CacheOutcome::Hit | CacheOutcome::Stale)
            && let Some(hits) = self.owner_hits.get_mut(usize::from(route.entry))
        {
            *hits += 1;
            if hits.is_multiple_of(COPY_INTERVAL) {
                entry.request_copy(object, now);
            }
        }
        entry.copy_age(owner, object);
        let hop = match (outcome, at_entry) {
            (CacheOutcome::Uncacheable, _) => PeerHop::None,
            (_, None | Some(CacheOutcome::Invalidated)) => PeerHop::Body,
            (_, Some(_)) => PeerHop::Revalidation,
        };
        RegionOutcome { outcome, hop }
    }

    pub(crate) fn invalidate(&mut self, object: u32) {
        self.edges.iter_mut().for_each(|edge| edge.invalidate(object));
    }

    pub(crate) fn owner(&mut self, route: Route) -> Option<&mut ExpiringCache<'a>> {
        self.edges.get_mut(usize::from(route.owner))
    }

    /// Gives an object that has just come from `shield` the age that it has there.
    pub(crate) fn copy_age(&mut self, shield: &ExpiringCache<'_>, object: u32, route: Route) {
        for index in [route.entry, route.owner] {
            if let Some(edge) = self.edges.get_mut(usize::from(index)) {
                edge.copy_age(shield, object);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{PeerHop, RegionCache, Route};
    use crate::expiry::CacheOutcome::{Expired, First, Hit};
    use crate::expiry::Freshness;
    use crate::policies::Policy;

    #[test]
    fn the_tenth_hit_is_copied_and_expires_with_the_original() {
        let freshness = [Freshness { ttl: 60.0, ..Freshness::FOREVER }];
        let mut region = RegionCache::new(3, || Policy::Lru.build_cache(1, &[1]), &freshness);
        let mut request = |entry, now| {
            let result = region.request(0, now, Route { entry, owner: 0 });
            (result.outcome, result.hop)
        };
        assert_eq!(request(1, 0.0), (First, PeerHop::Body));
        assert_eq!(request(0, 1.0), (Hit, PeerHop::None));
        for _ in 0..10 {
            assert_eq!(request(1, 30.0), (Hit, PeerHop::Body));
        }
        assert_eq!(request(1, 59.0), (Hit, PeerHop::None));
        assert_eq!(request(2, 59.0), (Hit, PeerHop::Body), "each edge counts for itself");
        assert_eq!(request(1, 60.0), (Expired, PeerHop::Revalidation));
        assert_eq!(request(1, 119.0), (Hit, PeerHop::None));
        assert_eq!(request(0, 120.0), (Expired, PeerHop::None));
        assert_eq!(request(1, 121.0), (Hit, PeerHop::Revalidation));
    }
}
