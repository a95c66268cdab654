//! An upper bound for all policies, even with knowledge of the future.
//!
//! For objects of equal size this is Belady's optimum, which may also reject objects. For different
//! sizes the exact optimum is hard to compute. But storing an object between two requests costs its
//! size times the number of requests in between, and the total is limited to the capacity times all
//! requests. Saving the cheapest first gives the bound (PFOO-L; Berger et al., 2018).

use std::collections::BinaryHeap;

use crate::requests::CacheRequests;

/// Hits of Belady's optimum for objects of equal size, in a cache for `capacity` objects.
pub(crate) fn belady_hits(objects: &[u32], count: usize, capacity: usize) -> u64 {
    let next = next_uses(objects, count);
    let mut next_use: Vec<usize> = vec![NEVER; count]; // the next use of cached objects
    let mut cached = 0;
    let mut hits = 0;
    let mut heap: BinaryHeap<(usize, u32)> = BinaryHeap::new();
    for (now, object) in objects.iter().enumerate() {
        let index = *object as usize;
        if next_use[index] == now {
            hits += 1;
            cached -= 1;
        }
        next_use[index] = next[now];
        if next[now] == NEVER {
            continue;
        }
        heap.push((next[now], *object));
        cached += 1;
        while cached > capacity {
            let Some((due, object)) = heap.pop() else { break };
            if next_use[object as usize] == due {
                next_use[object as usize] = NEVER;
                cached -= 1;
            }
        }
        // Removes outdated entries, which would accumulate.
        if heap.len() > 2 * cached + 1_024 {
            heap.retain(|(due, _)| *due > now);
        }
    }
    hits
}

const NEVER: usize = usize::MAX;

/// For each request, the index of the next request for the same object.
fn next_uses(objects: &[u32], count: usize) -> Vec<usize> {
    let mut upcoming = vec![NEVER; count];
    let mut next = vec![NEVER; objects.len()];
    for (now, object) in objects.iter().enumerate().rev() {
        next[now] = std::mem::replace(&mut upcoming[*object as usize], now);
    }
    next
}

/// Upper bounds for saved requests or bytes, for every capacity.
pub(crate) struct Bound {
    requests: f64,
    /// Running sums of cost and gain, the cheapest first.
    sums: Vec<(f64, f64)>,
}

impl Bound {
    /// The bound for requests or, with the `sizes` of objects, for bytes. Warm-up requests are
    /// excluded.
    pub(crate) fn new(stream: &CacheRequests, weights: &[u64], sizes: Option<&[u64]>) -> Self {
        let objects = &stream.objects;
        let from = stream.warm_up;
        let gain = |object: u32| sizes.map_or(1.0, |sizes| sizes[object as usize] as f64);
        let mut last: Vec<Option<usize>> = vec![None; weights.len()];
        let mut spans: Vec<(f64, f64)> = Vec::new(); // cost and gain
        for (now, object) in objects.iter().enumerate() {
            let before = last[*object as usize].replace(now);
            if let Some(before) = before.filter(|_| now >= from) {
                let cost = weights[*object as usize] as f64 * (now - before.max(from)) as f64;
                spans.push((cost, gain(*object)));
            }
        }
        let price = |(cost, gain): &(f64, f64)| cost / gain.max(f64::MIN_POSITIVE);
        spans.sort_unstable_by(|one, other| price(one).total_cmp(&price(other)));
        let mut sum = (0.0, 0.0);
        for span in &mut spans {
            sum = (sum.0 + span.0, sum.1 + span.1);
            *span = sum;
        }
        Self { requests: objects.len().saturating_sub(from) as f64, sums: spans }
    }

    /// The max number of requests or bytes that a cache of `capacity` can save.
    pub(crate) fn max_saved(&self, capacity: u64) -> f64 {
        let budget = capacity as f64 * self.requests;
        let count = self.sums.partition_point(|(cost, _)| *cost <= budget);
        let (cost, gain) = count.checked_sub(1).map_or((0.0, 0.0), |index| self.sums[index]);
        // Add a fraction of the next span, as if an object could be cached for part of the time.
        let part = self
            .sums
            .get(count)
            .map_or(0.0, |(next, more)| (more - gain) * (budget - cost) / (next - cost));
        gain + part
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::{Bound, belady_hits};
    use crate::policies::Policy;
    use crate::requests::CacheRequests;

    /// Tries every choice.
    fn best(objects: &[u32], held: &[u32], capacity: usize) -> u64 {
        let Some((object, rest)) = objects.split_first() else { return 0 };
        let hit = u64::from(held.contains(object));
        let mut candidates = held.to_vec();
        if hit == 0 {
            candidates.push(*object);
        }
        if candidates.len() <= capacity {
            return hit + best(rest, &candidates, capacity);
        }
        let without = |gone: usize| {
            let mut kept = candidates.clone();
            kept.remove(gone);
            best(rest, &kept, capacity)
        };
        hit + (0..candidates.len()).map(without).max().unwrap_or(0)
    }

    proptest! {
        #[test]
        fn optimum_equals_exhaustive_search(
            objects in vec(0_u32..5, 0..10), capacity in 1_usize..4
        ) {
            let want = best(&objects, &[], capacity);
            prop_assert_eq!(belady_hits(&objects, 5, capacity), want);
        }

        #[test]
        fn no_policy_exceeds_the_bound(
            sizes in vec(1_u64..9, 12), objects in vec(0_u32..12, 1..200), capacity in 1_u64..40
        ) {
            let asked = CacheRequests { objects: objects.clone(), ..CacheRequests::default() };
            let most = Bound::new(&asked, &sizes, None).max_saved(capacity);
            let most_bytes = Bound::new(&asked, &sizes, Some(&sizes)).max_saved(capacity);
            let unit = vec![1; 12];
            let optimum = belady_hits(&objects, 12, usize::try_from(capacity).unwrap());
            for policy in Policy::ALL {
                let (mut hits, mut bytes, mut units) = (0.0, 0.0, 0);
                let mut cache = policy.build_cache(capacity, &sizes);
                let mut even = policy.build_cache(capacity, &unit);
                for object in &objects {
                    if cache.access(*object) {
                        hits += 1.0;
                        bytes += sizes[*object as usize] as f64;
                    }
                    units += u64::from(even.access(*object));
                }
                prop_assert!(hits <= most + 1e-6, "{}: {} above {}", policy, hits, most);
                prop_assert!(bytes <= most_bytes + 1e-6, "{}", policy);
                prop_assert!(units <= optimum, "{}", policy);
            }
        }
    }
}
