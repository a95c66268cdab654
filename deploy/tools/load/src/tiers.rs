//! Simulates two tiers: edge caches, and a shield between them and the origin.

use crate::expiry::{CacheOutcome, ExpiringCache};
use crate::policies::Policy;
use crate::region_cache::RegionCache;
use crate::requests::{SampledTrace, Traffic};

/// Hits of each tier.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct TierHits {
    pub(crate) edges: Traffic,
    pub(crate) shield: Traffic,
}

/// Simulates all requests in order, with edge caches of size `edge` and a shield of size `shield`.
pub(crate) fn simulate_tiers(
    trace: &SampledTrace,
    policy: Policy,
    edge: u64,
    shield: u64,
) -> TierHits {
    let edge = trace.scaled(edge);
    let shield = trace.scaled(shield);
    let mut shield = ExpiringCache::new(policy.build_cache(shield, &trace.weights), &trace.reuse);
    let build_edge = || policy.build_cache(edge, &trace.weights);
    let mut edges = Vec::new();
    for stream in &trace.caches {
        edges.push((RegionCache::new(stream.edges, build_edge, &trace.reuse), stream.iter()));
    }
    let mut traffic = Traffic::default();
    let mut hits = TierHits::default();
    for index in &trace.order {
        let Some((edge, requests)) = edges.get_mut(usize::from(*index)) else { continue };
        let Some((object, time, route, read)) = requests.next() else { continue };
        let size = trace.sizes.get(object as usize).map_or(0.0, |size| *size as f64);
        traffic.add(f64::from(read.is_counted), read.bytes);
        if read.is_invalidated {
            edge.invalidate(object);
            shield.invalidate(object);
        }
        let outcome = edge.request(object, time, route).outcome;
        let at_edge = read.count_saved(outcome, size);
        hits.edges.add(at_edge.requests, at_edge.bytes);
        if outcome != CacheOutcome::Hit {
            let at_shield = read.count_saved(shield.request(object, time), size).minus(at_edge);
            hits.shield.add(at_shield.requests, at_shield.bytes);
            edge.copy_age(&shield, object, route);
        }
    }
    if trace.sample_shift == 0 {
        return hits;
    }
    // Scale the misses rather than the hits, as in the single-tier simulation.
    let total = trace.total();
    let edge_misses = traffic.minus(hits.edges).scaled_by(trace.scale());
    let shield_misses = traffic.minus(hits.edges).minus(hits.shield).scaled_by(trace.scale());
    TierHits { edges: total.minus(edge_misses), shield: edge_misses.minus(shield_misses) }
}

#[cfg(test)]
mod tests {
    use super::simulate_tiers;
    use crate::policies::Policy;
    use crate::requests::{TraceBuilder, Traffic};

    #[test]
    fn a_shield_answers_for_objects_of_other_edges() {
        let mut all = TraceBuilder::new(100);
        for (store, key) in [(0, 1), (1, 1), (0, 1), (1, 2), (1, 1)] {
            all.add(store, key, Some(10));
        }
        let requests = all.finish(None, 0);
        let hits = simulate_tiers(&requests, Policy::Lru, 10, 100);
        assert_eq!(hits.edges, Traffic { requests: 1.0, bytes: 10.0 });
        // 1 at the second edge, and again there after 2 had evicted it.
        assert_eq!(hits.shield, Traffic { requests: 2.0, bytes: 20.0 });
    }
}
