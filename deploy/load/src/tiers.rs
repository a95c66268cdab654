//! Two tiers: stores at the edges, and a shield between them and the origin.

use crate::expiry::{ExpiringCache, Outcome};
use crate::policies::Policy;
use crate::requests::{Amount, Requests};

/// Hits of each tier.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Tiers {
    pub(crate) edges: Amount,
    pub(crate) shield: Amount,
}

/// Simulates all requests in order, with stores of size `edge` and a shield of size `shield`.
pub(crate) fn tiers(all: &Requests, policy: Policy, edge: u64, shield: u64) -> Tiers {
    let (edge, shield) = (all.scaled(edge), all.scaled(shield));
    let build = |capacity| ExpiringCache::new(policy.cache(capacity, &all.weights), &all.reuse);
    let mut shield = build(shield);
    let stores = all.stores.iter();
    let mut edges: Vec<_> =
        stores.map(|asked| (build(edge), asked.objects.iter().zip(&asked.times))).collect();
    let (mut asked, mut hits) = (Amount::default(), Tiers::default());
    for store in &all.order {
        let Some((edge, requests)) = edges.get_mut(usize::from(*store)) else { continue };
        let Some((object, time)) = requests.next() else { continue };
        let size = all.sizes.get(*object as usize).map_or(0.0, |size| *size as f64);
        asked.add(1.0, size);
        let outcome = edge.request(*object, *time);
        let at_edge = Amount::saved_by(outcome, size);
        hits.edges.add(at_edge.requests, at_edge.bytes);
        if outcome != Outcome::Hit {
            let at_shield = Amount::saved_by(shield.request(*object, *time), size).minus(at_edge);
            hits.shield.add(at_shield.requests, at_shield.bytes);
            edge.copy_age(&shield, *object);
        }
    }
    if all.halvings == 0 {
        return hits;
    }
    // As for one tier, the misses are scaled.
    let total = all.total();
    let past_edges = asked.minus(hits.edges).times(all.scale());
    let past_shield = asked.minus(hits.edges).minus(hits.shield).times(all.scale());
    Tiers { edges: total.minus(past_edges), shield: past_edges.minus(past_shield) }
}

#[cfg(test)]
mod tests {
    use super::tiers;
    use crate::policies::Policy;
    use crate::requests::{Amount, Gathering};

    #[test]
    fn a_shield_answers_for_objects_of_other_edges() {
        let mut all = Gathering::new(100);
        for (store, key) in [(0, 1), (1, 1), (0, 1), (1, 2), (1, 1)] {
            all.add(store, key, Some(10));
        }
        let requests = all.finish(None, 0);
        let hits = tiers(&requests, Policy::Lru, 10, 100);
        assert_eq!(hits.edges, Amount { requests: 1.0, bytes: 10.0 });
        // 1 at the second edge, and again there after 2 had evicted it.
        assert_eq!(hits.shield, Amount { requests: 2.0, bytes: 20.0 });
    }
}
