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

pub(super) struct Meridian<'a> {
    sizes: &'a [u64],
    capacity: u64,
    /// Size of each queue.
    used: [u64; 2],
    cached: Vec<bool>,
    count: usize,
    /// Use counts, including those of evicted objects.
    uses: Vec<u32>,
    ranks: Vec<Rank>,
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
    /// The value of `halvings` when each object was evicted.
    evicted_at: Vec<u32>,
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
fn queue_for(uses: u32) -> usize {
    if uses > 1 { POPULAR } else { NEW }
}

impl<'a> Meridian<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64]) -> Self {
        Self {
            sizes,
            capacity,
            used: [0; 2],
            cached: vec![false; sizes.len()],
            count: 0,
            uses: vec![0; sizes.len()],
            ranks: vec![(0, 0); sizes.len()],
            queues: Default::default(),
            floors: [0.0; 2],
            now: 0,
            inserted: 0,
            halvings: 0,
            evicted_at: vec![0; sizes.len()],
        }
    }

    /// Counts a request, and returns the object's queue.
    fn record_use(&mut self, object: u32) -> usize {
        let index = object as usize;
        self.uses[index] = (self.uses[index] + 1).min(MAX_USES);
        let queue = queue_for(self.uses[index]);
        let score = compute_score(self.uses[index], self.sizes[index], self.capacity);
        // Non-negative floats are ordered like their bits.
        self.ranks[index] = ((self.floors[queue] + score).to_bits(), self.now);
        queue
    }

    fn age_count(&mut self, index: usize) {
        self.inserted += 1;
        if self.inserted > self.count.max(128) {
            self.inserted = 0;
            self.halvings += 1;
        }
        let missed = self.halvings - self.evicted_at[index];
        self.uses[index] = self.uses[index].checked_shr(missed).unwrap_or(0);
    }

    fn enqueue(&mut self, queue: usize, object: u32) {
        self.queues[queue].push(Reverse((self.ranks[object as usize], object)));
        self.used[queue] += self.sizes[object as usize];
    }

    /// Evicts the next object, or requeues it if it was used since it was queued.
    fn evict_next(&mut self) -> Option<()> {
        let is_full = self.used[NEW] > self.capacity / NEW_QUOTA_DIVISOR;
        let first = |queue: usize| self.queues[queue].peek().map(|Reverse(first)| (*first, queue));
        let (_, from) =
            if is_full { first(NEW) } else { first(NEW).into_iter().chain(first(POPULAR)).min() }?;
        let Reverse((queued, object)) = self.queues[from].pop()?;
        let index = object as usize;
        self.used[from] -= self.sizes[index];
        let queue = queue_for(self.uses[index]);
        if queue != from || self.ranks[index] > queued {
            self.enqueue(queue, object);
            return Some(());
        }
        self.cached[index] = false;
        self.evicted_at[index] = self.halvings;
        self.count -= 1;
        let score = f64::from_bits(queued.0);
        self.floors[from] = self.floors[from].max(score);
        if !is_full {
            self.floors = self.floors.map(|floor| floor.max(score));
        }
        Some(())
    }
}

impl Cache for Meridian<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        self.now += 1;
        if self.cached[index] {
            self.record_use(object);
            return true;
        }
        if self.sizes[index] > self.capacity {
            return false;
        }
        self.age_count(index);
        let queue = self.record_use(object);
        self.enqueue(queue, object);
        self.cached[index] = true;
        self.count += 1;
        while self.used[NEW] + self.used[POPULAR] > self.capacity && self.evict_next().is_some() {}
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.cached[object as usize]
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
        assert!(cache.halvings > 0 && cache.uses.iter().all(|uses| *uses == 1));
        assert!(!cache.access(0));
        assert_eq!(cache.uses[0], 1, "its first use is forgotten");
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
