//! Simulates the hit ratio of one cache for each policy and memory size, with the same requests.
//!
//! # Invariants
//! - Objects larger than the cache are never cached, so the hit ratio may drop where a huge object
//!   begins to fit, as in real caches.

use std::fmt;
use std::sync::OnceLock;

use crate::expiry::{Ages, CacheOutcome, Freshness};
use crate::policies::Policy;
use crate::policies::bound::{Bound, belady_hits};
use crate::policies::cache::Cache;
use crate::policies::disk_log::WithDisk;
use crate::policies::reuse_distance::reuse_distances;
use crate::region_cache::{PeerHop, RegionCache, RegionOutcome};
use crate::requests::{CacheRequests, Read, SampledTrace, Traffic};

/// How a simulated cache decides what to evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// A real eviction policy.
    Policy(Policy),
    /// The upper bound: an oracle that knows future requests.
    Bound,
}

impl Strategy {
    pub(crate) fn list_with_bound(policies: &[Policy]) -> Vec<Self> {
        policies.iter().copied().map(Self::Policy).chain([Self::Bound]).collect()
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy(policy) => policy.fmt(f),
            Self::Bound => f.write_str("bound"),
        }
    }
}

/// The requests of edges to the owners of objects.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerTraffic {
    pub(crate) fetches: Traffic,
    /// Those that the owner answered from its cache.
    pub(crate) hits: f64,
}

/// One cache with its requests, and with data that is computed once for all capacities.
/// Capacities are those of each of its edges.
pub(crate) struct SimulatedCache<'a> {
    trace: &'a SampledTrace,
    requests: &'a CacheRequests,
    largest: u64,
    /// Whether any object expires, is uncacheable, is invalidated or is read in parts.
    has_limits: bool,
    /// Hits in the sample with unlimited memory.
    unlimited: OnceLock<Traffic>,
    /// A policy and a disk tier size. The disk applies only when that policy is simulated.
    disk: Option<(Policy, u64)>,
    /// Measured requests in the sample, without the warm-up.
    sampled: Traffic,
    lru: OnceLock<Vec<(u64, f64)>>,
    bounds: OnceLock<(Bound, Bound)>,
    by_file: OnceLock<Vec<IndexedRequest>>,
}

/// A request with its position in the stream.
struct IndexedRequest {
    index: usize,
    object: u32,
    time: f64,
    read: Read,
}

impl<'a> SimulatedCache<'a> {
    pub(crate) fn new(trace: &'a SampledTrace, requests: &'a CacheRequests) -> Self {
        let sampled = requests.sum_sample();
        let weight = |object: &u32| trace.weights.get(*object as usize).copied();
        let largest = requests.objects.iter().filter_map(weight).max().unwrap_or(0);
        let lru = OnceLock::new();
        let bounds = OnceLock::new();
        let has_limits = trace.reuse.iter().any(|reuse| *reuse != Freshness::FOREVER)
            || trace.slicing.is_some()
            || requests.reads.iter().any(|read| read.is_invalidated);
        Self {
            trace,
            requests,
            largest,
            has_limits,
            unlimited: OnceLock::new(),
            disk: None,
            sampled,
            lru,
            bounds,
            by_file: OnceLock::new(),
        }
    }

    /// Adds a disk tier of this size, if any, for simulations of `policy`.
    #[must_use]
    pub(crate) fn with_disk(self, policy: Policy, size: Option<u64>) -> Self {
        Self { disk: size.map(|size| (policy, size)), ..self }
    }

    /// An empty cache. `capacity` is already scaled to the sample.
    fn build_cache(&self, policy: Policy, capacity: u64) -> Box<dyn Cache + 'a> {
        let memory = policy.build_cache(capacity, &self.trace.weights);
        match self.disk.filter(|(on_disk, _)| *on_disk == policy) {
            Some((_, size)) => {
                Box::new(WithDisk::new(memory, self.trace.scaled(size), &self.trace.weights))
            }
            None => memory,
        }
    }

    /// Hits of a cache with this `capacity`.
    pub(crate) fn hits(&self, strategy: Strategy, capacity: u64) -> Traffic {
        let hits = self.sampled_hits(strategy, self.trace.scaled(capacity));
        if strategy != Strategy::Bound || !self.has_limits {
            return self.upscale_hits(hits);
        }
        // The bound ignores TTLs, but no policy has more hits than a cache that never evicts.
        let max =
            self.unlimited.get_or_init(|| self.replay(Policy::Lru, u64::MAX, &self.trace.reuse));
        let requests = hits.requests.min(max.requests);
        let bytes = hits.bytes.min(max.bytes);
        self.upscale_hits(Traffic { requests, bytes })
    }

    /// Hits of a cache with this `capacity`, for each set of TTLs.
    pub(crate) fn count_hits_by_ttl(
        &self,
        policy: Policy,
        capacity: u64,
        variants: &[Vec<Freshness>],
    ) -> Vec<Traffic> {
        let capacity = self.trace.scaled(capacity);
        // TTLs change neither what a single edge evicts, nor usually what it stores. So one run of
        // the policy, which is the expensive part, serves all of them.
        let stores_the_same = |one: &Vec<Freshness>, other: &Vec<Freshness>| {
            self.requests.edges == 1
                && one.iter().zip(other).all(|(one, other)| one.is_stored() == other.is_stored())
        };
        let mut hits = Vec::new();
        for group in variants.chunk_by(stores_the_same) {
            match group {
                [] => {}
                [only] => hits.push(self.replay(policy, capacity, only)),
                [first, ..] => {
                    let presence = self.record_presence(policy, capacity, first);
                    hits.extend(group.iter().map(|reuse| self.replay_ages(&presence, reuse)));
                }
            }
        }
        hits.into_iter().map(|hits| self.upscale_hits(hits)).collect()
    }

    /// Whether each request finds its object at a single edge, fresh or not.
    fn record_presence(&self, policy: Policy, capacity: u64, reuse: &[Freshness]) -> Vec<bool> {
        let mut cache = self.build_cache(policy, capacity);
        let stored = Vec::from_iter(reuse.iter().map(Freshness::is_stored));
        let is_stored = |object: u32| stored.get(object as usize) == Some(&true);
        self.requests
            .objects
            .iter()
            .map(|object| is_stored(*object) && cache.access(*object))
            .collect()
    }

    /// The requests of each file together, in their order. The age of a file depends on no other,
    /// and a replay in this order reads its tables from start to end. In the order of time, a long
    /// log waits for the memory at each request.
    fn sort_by_file(&self) -> Vec<IndexedRequest> {
        let requests = self.requests.iter().enumerate();
        let mut requests =
            Vec::from_iter(requests.map(|(index, (object, time, _, read))| IndexedRequest {
                index,
                object,
                time,
                read,
            }));
        requests.sort_by_cached_key(|request| {
            let reuse = self.trace.reuse.get(request.object as usize);
            reuse.and_then(|reuse| reuse.file).unwrap_or(request.object)
        });
        requests
    }

    fn replay_ages(&self, presence: &[bool], reuse: &[Freshness]) -> Traffic {
        let mut ages = Ages::new(reuse);
        let mut hits = Traffic::default();
        let requests = self.by_file.get_or_init(|| self.sort_by_file());
        for &IndexedRequest { index, object, time, read } in requests {
            if read.is_invalidated {
                ages.invalidate(object);
            }
            let outcome = ages.request(object, time, || presence.get(index) == Some(&true));
            if index >= self.requests.warm_up {
                let saved = read.count_saved(outcome, self.size(object));
                hits.add(saved.requests, saved.bytes);
            }
        }
        hits
    }

    /// The hits if no object has more of them than in the log, and the origin sends the body of each
    /// expired response again.
    pub(crate) fn count_min_hits(&self, policy: Policy, capacity: u64) -> Traffic {
        // Counted by object, because the simulation may expire it at other times than the log did.
        let mut allowed = vec![0_i64; self.trace.sizes.len()];
        for (object, .., read) in self.requests.iter() {
            if let Some(count) = allowed.get_mut(object as usize) {
                *count += i64::from(!read.has_missed);
            }
        }
        let mut take_hit = |object: u32| {
            allowed.get_mut(object as usize).is_some_and(|count| {
                *count -= 1;
                *count >= 0
            })
        };
        let outcomes = self.list_outcomes(policy, self.trace.scaled(capacity), &self.trace.reuse);
        self.upscale_hits(Traffic::sum(outcomes.map(|(result, object, read)| {
            let outcome = match result.outcome {
                CacheOutcome::Hit if !take_hit(object) => CacheOutcome::Uncacheable,
                CacheOutcome::Stale | CacheOutcome::Expired => CacheOutcome::Evicted,
                other => other,
            };
            read.count_saved(outcome, self.size(object))
        })))
    }

    fn upscale_hits(&self, hits: Traffic) -> Traffic {
        if self.trace.sample_shift == 0 {
            return hits;
        }
        // Scale the misses, not the hits: hits depend on whether a few popular objects are in the
        // sample.
        self.requests.total.minus(self.sampled.minus(hits).scaled_by(self.trace.scale()))
    }

    fn sampled_hits(&self, strategy: Strategy, capacity: u64) -> Traffic {
        let stream = self.requests;
        let sizes = self.trace.sizes.as_slice();
        match strategy {
            Strategy::Policy(Policy::Lru)
                if capacity >= self.largest
                    && self.disk.is_none()
                    && !self.has_limits
                    && stream.edges == 1 =>
            {
                let hits = self.lru.get_or_init(|| self.sorted_distances());
                let count = hits.partition_point(|(distance, _)| *distance <= capacity);
                let last = count.checked_sub(1).and_then(|last| hits.get(last));
                Traffic { requests: count as f64, bytes: last.map_or(0.0, |(_, bytes)| *bytes) }
            }
            Strategy::Policy(policy) => self.replay(policy, capacity, &self.trace.reuse),
            Strategy::Bound if !self.trace.is_sized && stream.warm_up == 0 => {
                let capacity = usize::try_from(self.total_capacity(capacity)).unwrap_or(usize::MAX);
                let hits = belady_hits(&stream.objects, sizes.len(), capacity) as f64;
                Traffic { requests: hits, bytes: hits }
            }
            Strategy::Bound => {
                let (requests, bytes) = self.bounds.get_or_init(|| {
                    let bound = |sizes| Bound::new(stream, &self.trace.weights, sizes);
                    (bound(None), bound(Some(sizes)))
                });
                let capacity = self.total_capacity(capacity);
                Traffic {
                    requests: requests.max_saved(capacity),
                    bytes: bytes.max_saved(capacity) - self.count_unread(),
                }
            }
        }
    }

    /// The bytes that clients would read in addition if each got its whole object, as the bound assumes.
    fn count_unread(&self) -> f64 {
        if self.trace.slicing.is_none() {
            return 0.0;
        }
        let is_cacheable =
            |object: u32| self.trace.reuse.get(object as usize).is_some_and(Freshness::is_stored);
        let measured = self.requests.iter().skip(self.requests.warm_up);
        let cacheable = measured.filter(|(object, ..)| is_cacheable(*object));
        cacheable.map(|(object, .., read)| self.size(object) - read.bytes).sum()
    }

    /// Combined capacity of memory and disk at all edges, scaled to the sample.
    fn total_capacity(&self, memory: u64) -> u64 {
        let disk = self.disk.map_or(0, |(_, size)| self.trace.scaled(size));
        memory.saturating_add(disk).saturating_mul(self.requests.edges as u64)
    }

    fn replay(&self, policy: Policy, capacity: u64, reuse: &[Freshness]) -> Traffic {
        let outcomes = self.list_outcomes(policy, capacity, reuse);
        Traffic::sum(
            outcomes
                .map(|(result, object, read)| read.count_saved(result.outcome, self.size(object))),
        )
    }

    /// The outcome, object and read of each measured request. `capacity` is scaled to the sample.
    pub(crate) fn list_outcomes<'s>(
        &'s self,
        policy: Policy,
        capacity: u64,
        reuse: &'s [Freshness],
    ) -> impl Iterator<Item = (RegionOutcome, u32, Read)> {
        let build_cache = || self.build_cache(policy, capacity);
        let mut cache = RegionCache::new(self.requests.edges, build_cache, reuse);
        self.requests.iter().enumerate().filter_map(move |(index, (object, time, route, read))| {
            if read.is_invalidated {
                cache.invalidate(object);
            }
            let result = cache.request(object, time, route);
            (index >= self.requests.warm_up).then_some((result, object, read))
        })
    }

    /// What its edges fetch from each other, and the hits among that.
    pub(crate) fn count_peer_traffic(&self, policy: Policy, capacity: u64) -> PeerTraffic {
        let mut traffic = PeerTraffic::default();
        let scale = self.trace.scale();
        let capacity = self.trace.scaled(capacity);
        for (result, object, read) in self.list_outcomes(policy, capacity, &self.trace.reuse) {
            let bytes = match result.hop {
                PeerHop::None => continue,
                PeerHop::Revalidation => 0.0,
                PeerHop::Body => self.size(object),
            };
            let requests = f64::from(read.is_counted) * scale;
            traffic.fetches.add(requests, bytes * scale);
            traffic.hits += if result.outcome == CacheOutcome::Hit { requests } else { 0.0 };
        }
        traffic
    }

    /// Misses of objects that were denied admission at their last request.
    pub(crate) fn count_rejected(&self, policy: Policy, capacity: u64) -> f64 {
        let build_cache = || self.build_cache(policy, self.trace.scaled(capacity));
        let mut cache = RegionCache::new(self.requests.edges, build_cache, &self.trace.reuse);
        let mut rejected = vec![false; self.trace.weights.len()];
        let mut missed = 0.0;
        for (index, (object, time, route, read)) in self.requests.iter().enumerate() {
            if cache.request(object, time, route).outcome == CacheOutcome::Hit {
                continue;
            }
            let is_admitted = cache.owner(route).is_some_and(|owner| owner.contains(object));
            let Some(rejected) = rejected.get_mut(object as usize) else { continue };
            let was_rejected = std::mem::replace(rejected, !is_admitted);
            missed += f64::from(was_rejected && read.is_counted && index >= self.requests.warm_up);
        }
        missed * self.trace.scale()
    }

    fn size(&self, object: u32) -> f64 {
        self.trace.sizes.get(object as usize).map_or(0.0, |size| *size as f64)
    }

    /// The reuse distance of each LRU hit in ascending order, with the running sum of bytes.
    fn sorted_distances(&self) -> Vec<(u64, f64)> {
        let found = reuse_distances(&self.requests.objects, &self.trace.weights);
        let counted = found.into_iter().zip(&self.requests.objects).skip(self.requests.warm_up);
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
    use super::SimulatedCache;
    use crate::policies::Policy;
    use crate::requests::TraceBuilder;

    #[test]
    fn separates_rejected_objects_from_evicted_ones() {
        let turned_away = |sizes: [u64; 2]| {
            let mut all = TraceBuilder::new(100);
            for _ in 0..3 {
                (0..).zip(sizes).for_each(|(key, size)| all.add(0, key, Some(size)));
            }
            let requests = all.finish(None, 0);
            SimulatedCache::new(&requests, &requests.caches[0]).count_rejected(Policy::Lru, 10)
        };
        assert_eq!(turned_away([6, 6]), 0.0, "each has to leave for the other");
        assert_eq!(turned_away([6, 12]), 2.0, "one is too large, and its first miss is no news");
    }
}
