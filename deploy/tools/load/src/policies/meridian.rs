//! The policy of a Meridian edge: GDSF with other exponents, a penalty for very large objects, use
//! counts of evicted objects, and at most a fifth of a full cache for objects requested only once.
//!
//! The edge keeps these counts in an approximate table; here each object has its own. Error
//! responses, which have an even smaller quota at the edge, are not simulated.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::policies::cache::Cache;
use crate::policies::rank_heap::Rank;

/// Use counts saturate at this value.
pub(super) const MAX_USES: u32 = 63;

/// Queue indexes: `NEW` for objects requested once, `POPULAR` for the others.
pub(super) const NEW: usize = 0;
pub(super) const POPULAR: usize = 1;

/// Objects requested once get at most the capacity divided by this, when the cache is full.
pub(super) const NEW_QUOTA_DIVISOR: u64 = 5;

/// All that is known of an object, in one place: in a long log, each table is a wait for the memory.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// The floor of its queue at its last use, and the time of that.
    last_use: (f64, u64),
    size: u64,
    /// The value of `halvings` when it was evicted.
    evicted_at: u32,
    /// The use count, which outlasts an eviction.
    uses: u8,
    is_cached: bool,
}

pub(super) struct Meridian {
    entries: Vec<Entry>,
    capacity: u64,
    /// Size of each queue.
    used: [u64; 2],
    count: usize,
    /// Objects by their rank when they were queued. As at the edge, a hit does not reorder a queue.
    queues: [BinaryHeap<Reverse<(Rank, u32)>>; 2],
    /// Per queue, the score of the last evicted object (GDSF's ageing term). The floor of
    /// [`POPULAR`] rises only if both queues competed for the eviction.
    floors: [f64; 2],
    now: u64,
    /// Insertions since the use counts of evicted objects were last halved.
    inserted: usize,
    /// How often that has happened. Halving all counts each time would be quadratic, so an object
    /// catches up when it returns.
    halvings: u32,
}

/// Score of an object after `uses` requests, without the floor: uses^1.75 / size^0.75, and less for
/// objects above a third of the cache.
pub(super) fn compute_score(uses: u32, size: u64, capacity: u64) -> f64 {
    let size = size.max(1) as f64;
    let base = (f64::from(uses).powi(7) / size.powi(3)).sqrt().sqrt();
    let thirds = (3.0 * size / capacity as f64).max(1.0);
    base / thirds.powi(2)
}

/// The queue of an object after `uses` requests.
fn queue_for(uses: u8) -> usize {
    if uses > 1 { POPULAR } else { NEW }
}

impl Meridian {
    pub(super) fn new(capacity: u64, sizes: &[u64]) -> Self {
        Self {
            entries: sizes.iter().map(|&size| Entry { size, ..Entry::default() }).collect(),
            capacity,
            used: [0; 2],
            count: 0,
            queues: Default::default(),
            floors: [0.0; 2],
            now: 0,
            inserted: 0,
            halvings: 0,
        }
    }

    /// Counts a request, and returns the object's queue.
    fn record_use(&mut self, object: u32) -> usize {
        let entry = &mut self.entries[object as usize];
        entry.uses += u8::from(u32::from(entry.uses) < MAX_USES);
        let queue = queue_for(entry.uses);
        entry.last_use = (self.floors[queue], self.now);
        queue
    }

    /// Computed only for the queues, so that a hit costs little.
    fn compute_rank(&self, object: u32) -> Rank {
        let Entry { last_use: (floor, time), size, uses, .. } = self.entries[object as usize];
        // Non-negative floats are ordered like their bits.
        ((floor + compute_score(uses.into(), size, self.capacity)).to_bits(), time)
    }

    fn age_count(&mut self, index: usize) {
        self.inserted += 1;
        if self.inserted > self.count.max(128) {
            self.inserted = 0;
            self.halvings += 1;
        }
        let entry = &mut self.entries[index];
        entry.uses = entry.uses.checked_shr(self.halvings - entry.evicted_at).unwrap_or(0);
    }

    fn enqueue(&mut self, queue: usize, object: u32) {
        let rank = self.compute_rank(object);
        self.queues[queue].push(Reverse((rank, object)));
        self.used[queue] += self.entries[object as usize].size;
    }

    /// Evicts the next object, or requeues it if it was used since it was queued.
    fn evict_next(&mut self) -> Option<()> {
        let is_full = self.used[NEW] > self.capacity / NEW_QUOTA_DIVISOR;
        let first = |queue: usize| self.queues[queue].peek().map(|Reverse(first)| (*first, queue));
        let (_, from) =
            if is_full { first(NEW) } else { first(NEW).into_iter().chain(first(POPULAR)).min() }?;
        let Reverse((queued, object)) = self.queues[from].pop()?;
        let rank = self.compute_rank(object);
        let entry = &mut self.entries[object as usize];
        self.used[from] -= entry.size;
        let queue = queue_for(entry.uses);
        if queue != from || rank > queued {
            self.enqueue(queue, object);
            return Some(());
        }
        entry.is_cached = false;
        entry.evicted_at = self.halvings;
        self.count -= 1;
        let score = f64::from_bits(queued.0);
        self.floors[from] = self.floors[from].max(score);
        if !is_full {
            self.floors = self.floors.map(|floor| floor.max(score));
        }
        Some(())
    }
}

impl Cache for Meridian {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        self.now += 1;
        if self.entries[index].is_cached {
            self.record_use(object);
            return true;
        }
        if self.entries[index].size > self.capacity {
            return false;
        }
        self.age_count(index);
        let queue = self.record_use(object);
        self.enqueue(queue, object);
        self.entries[index].is_cached = true;
        self.count += 1;
        while self.used[NEW] + self.used[POPULAR] > self.capacity && self.evict_next().is_some() {}
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.entries[object as usize].is_cached
    }
}

#[cfg(test)]
mod tests {
    use super::{Meridian, compute_score};
    use crate::policies::cache::Cache;

    #[test]
    fn ageing_touches_only_the_requested_object() {
        let mut cache = Meridian::new(10, &[1; 1_000]);
        (0..1_000).for_each(|object| assert!(!cache.access(object)));
        assert!(cache.halvings > 0 && cache.entries.iter().all(|entry| entry.uses == 1));
        assert!(!cache.access(0));
        assert_eq!(cache.entries[0].uses, 1, "its first use is forgotten");
    }

    #[test]
    fn score_grows_with_uses_and_falls_with_size() {
        let is = |uses, size, capacity, worth: f64| {
            let found = compute_score(uses, size, capacity);
            assert!((found / worth - 1.0).abs() < 1e-12, "{uses} uses, size {size}: {found}");
        };
        is(1, 1, 100, 1.0);
        is(16, 1, 100, 128.0);
        is(1, 16, 100, 0.125);
        is(5, 7, 100, 5_f64.powf(1.75) / 7_f64.powf(0.75));
        // Two thirds of the store: a quarter of the score.
        is(1, 16, 24, 0.125 / 4.0);
    }
}
