//! Hit ratio over memory for each policy, with the same requests.
//!
//! # Invariants
//! - Objects above the size of the store are never stored, so the hit ratio may drop where a huge
//!   object begins to fit, as in real caches.

use std::fmt;
use std::sync::OnceLock;

use crate::expiry::{ExpiringCache, Outcome, Reuse};
use crate::policies::Policy;
use crate::policies::bound::{Bound, optimum};
use crate::policies::cache::Cache;
use crate::policies::distances::distances;
use crate::policies::log::WithDisk;
use crate::requests::{Amount, Requests, StoreRequests};

/// Decides what a store keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeper {
    /// A policy.
    Policy(Policy),
    /// Knowledge of the future: the upper bound.
    Bound,
}

impl fmt::Display for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy(policy) => policy.fmt(f),
            Self::Bound => f.write_str("bound"),
        }
    }
}

/// A store with its requests, and with data that is computed once for all capacities.
pub(crate) struct Store<'a> {
    all: &'a Requests,
    asked: &'a StoreRequests,
    largest: u64,
    /// Whether any object expires or is uncacheable.
    has_limits: bool,
    /// Hits in the sample with unlimited memory.
    unlimited: OnceLock<Amount>,
    /// Size of a disk behind it, if the store has this policy.
    disk: Option<(Policy, u64)>,
    /// Counted requests in the sample.
    sampled: Amount,
    lru: OnceLock<Vec<(u64, f64)>>,
    bounds: OnceLock<(Bound, Bound)>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(all: &'a Requests, asked: &'a StoreRequests) -> Self {
        let size = |object: &u32| all.sizes.get(*object as usize).copied().unwrap_or_default();
        let counted = asked.objects.iter().skip(asked.warming);
        let sampled = Amount {
            requests: counted.len() as f64,
            bytes: counted.map(|object| size(object) as f64).sum(),
        };
        let weight = |object: &u32| all.weights.get(*object as usize).copied();
        let largest = asked.objects.iter().filter_map(weight).max().unwrap_or(0);
        let (lru, bounds) = (OnceLock::new(), OnceLock::new());
        let has_limits = all.reuse.iter().any(|reuse| *reuse != Reuse::FOREVER);
        Self {
            all,
            asked,
            largest,
            has_limits,
            unlimited: OnceLock::new(),
            disk: None,
            sampled,
            lru,
            bounds,
        }
    }

    /// The same with a disk of this size, if it has one, behind a store with this `policy`.
    #[must_use]
    pub(crate) fn with_disk(self, policy: Policy, size: Option<u64>) -> Self {
        Self { disk: size.map(|size| (policy, size)), ..self }
    }

    /// An empty store of this size, scaled to the sample.
    fn cache(&self, policy: Policy, capacity: u64) -> Box<dyn Cache + 'a> {
        let memory = policy.cache(capacity, &self.all.weights);
        match self.disk.filter(|(on_disk, _)| *on_disk == policy) {
            Some((_, size)) => {
                Box::new(WithDisk::new(memory, self.all.scaled(size), &self.all.weights))
            }
            None => memory,
        }
    }

    /// Hits of a store with this `capacity`.
    pub(crate) fn hits(&self, keeper: Keeper, capacity: u64) -> Amount {
        let hits = self.sampled_hits(keeper, self.all.scaled(capacity));
        if keeper != Keeper::Bound || !self.has_limits {
            return self.upscale_hits(hits);
        }
        // The bound ignores TTLs, but no policy has more hits than a cache that never evicts.
        let most =
            self.unlimited.get_or_init(|| self.replay(Policy::Lru, u64::MAX, &self.all.reuse));
        let (requests, bytes) = (hits.requests.min(most.requests), hits.bytes.min(most.bytes));
        self.upscale_hits(Amount { requests, bytes })
    }

    /// Hits of a store with this `capacity`, if the objects had other TTLs.
    pub(crate) fn count_hits_with(&self, policy: Policy, capacity: u64, reuse: &[Reuse]) -> Amount {
        self.upscale_hits(self.replay(policy, self.all.scaled(capacity), reuse))
    }

    fn upscale_hits(&self, hits: Amount) -> Amount {
        if self.all.halvings == 0 {
            return hits;
        }
        // Scales the misses, not the hits, because these depend on whether a few popular objects
        // are in the sample.
        self.asked.total.minus(self.sampled.minus(hits).times(self.all.scale()))
    }

    fn sampled_hits(&self, keeper: Keeper, capacity: u64) -> Amount {
        let (asked, sizes) = (self.asked, self.all.sizes.as_slice());
        match keeper {
            Keeper::Policy(Policy::Lru)
                if capacity >= self.largest && self.disk.is_none() && !self.has_limits =>
            {
                let hits = self.lru.get_or_init(|| self.distances());
                let count = hits.partition_point(|(distance, _)| *distance <= capacity);
                let last = count.checked_sub(1).and_then(|last| hits.get(last));
                Amount { requests: count as f64, bytes: last.map_or(0.0, |(_, bytes)| *bytes) }
            }
            Keeper::Policy(policy) => self.replay(policy, capacity, &self.all.reuse),
            Keeper::Bound if !self.all.is_sized && asked.warming == 0 => {
                let capacity = usize::try_from(self.room(capacity)).unwrap_or(usize::MAX);
                let hits = optimum(&asked.objects, sizes.len(), capacity) as f64;
                Amount { requests: hits, bytes: hits }
            }
            Keeper::Bound => {
                let (requests, bytes) = self.bounds.get_or_init(|| {
                    let bound = |sizes| Bound::new(asked, &self.all.weights, sizes);
                    (bound(None), bound(Some(sizes)))
                });
                let capacity = self.room(capacity);
                Amount { requests: requests.saved(capacity), bytes: bytes.saved(capacity) }
            }
        }
    }

    /// Memory and disk together, scaled to the sample: more than both cannot be stored.
    fn room(&self, memory: u64) -> u64 {
        memory.saturating_add(self.disk.map_or(0, |(_, size)| self.all.scaled(size)))
    }

    fn replay(&self, policy: Policy, capacity: u64, reuse: &[Reuse]) -> Amount {
        let outcomes = self.list_outcomes(policy, capacity, reuse);
        Amount::sum(outcomes.map(|(outcome, object)| Amount::saved_by(outcome, self.size(object))))
    }

    /// The outcome and the object of each counted request. `capacity` is scaled to the sample.
    pub(crate) fn list_outcomes<'s>(
        &'s self,
        policy: Policy,
        capacity: u64,
        reuse: &'s [Reuse],
    ) -> impl Iterator<Item = (Outcome, u32)> {
        let mut cache = ExpiringCache::new(self.cache(policy, capacity), reuse);
        let requests = self.asked.objects.iter().zip(&self.asked.times).enumerate();
        requests.filter_map(move |(at, (object, time))| {
            let outcome = cache.request(*object, *time);
            (at >= self.asked.warming).then_some((outcome, *object))
        })
    }

    /// Misses of objects that were rejected at their last request.
    pub(crate) fn turned_away(&self, policy: Policy, capacity: u64) -> f64 {
        let mut cache = self.cache(policy, self.all.scaled(capacity));
        let (mut out, mut missed) = (vec![false; self.all.weights.len()], 0.0);
        for (at, object) in self.asked.objects.iter().enumerate() {
            let is_hit = cache.ask(*object);
            let Some(out) = out.get_mut(*object as usize) else { continue };
            let was_out = std::mem::replace(out, !cache.holds(*object));
            missed += f64::from(!is_hit && was_out && at >= self.asked.warming);
        }
        missed * self.all.scale()
    }

    fn size(&self, object: u32) -> f64 {
        self.all.sizes.get(object as usize).map_or(0.0, |size| *size as f64)
    }

    /// The distance of each LRU hit in ascending order, with the running sum of bytes.
    fn distances(&self) -> Vec<(u64, f64)> {
        let found = distances(&self.asked.objects, &self.all.weights);
        let counted = found.into_iter().zip(&self.asked.objects).skip(self.asked.warming);
        let mut hits: Vec<(u64, f64)> = counted
            .filter_map(|(distance, object)| Some((distance?, self.size(*object))))
            .collect();
        hits.sort_unstable_by_key(|(distance, _)| *distance);
        let mut sum = 0.0;
        for (_, bytes) in &mut hits {
            sum += *bytes;
            *bytes = sum;
        }
        hits
    }
}

#[cfg(test)]
mod tests {
    use super::Store;
    use crate::policies::Policy;
    use crate::requests::Gathering;

    #[test]
    fn separates_rejected_objects_from_evicted_ones() {
        let turned_away = |sizes: [u64; 2]| {
            let mut all = Gathering::new(100);
            for _ in 0..3 {
                (0..).zip(sizes).for_each(|(key, size)| all.add(0, key, Some(size)));
            }
            let requests = all.finish(None, 0);
            Store::new(&requests, &requests.stores[0]).turned_away(Policy::Lru, 10)
        };
        assert_eq!(turned_away([6, 6]), 0.0, "each has to leave for the other");
        assert_eq!(turned_away([6, 12]), 2.0, "one is too large, and its first miss is no news");
    }
}
