//! The policy of a Meridian edge: GDSF with other exponents, a penalty for very large objects, use
//! counts of evicted objects, and at most a fifth of a full store for objects requested only once.
//!
//! The edge keeps these counts in an approximate table; here each object has its own. Errors, of
//! which the edge keeps even less, are not simulated.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::policies::cache::Cache;
use crate::policies::ranks::Rank;

/// Limit of counted uses.
pub(super) const MAX_USES: u32 = 63;

/// Queues: objects requested once, and the others.
pub(super) const NEW: usize = 0;
pub(super) const POPULAR: usize = 1;

/// The share of a full store for objects requested once: one of so many parts.
pub(super) const PARTS: u64 = 5;

pub(super) struct Meridian<'a> {
    sizes: &'a [u64],
    capacity: u64,
    /// Size of each queue.
    used: [u64; 2],
    held: Vec<bool>,
    count: usize,
    /// Includes evicted objects.
    uses: Vec<u32>,
    ranks: Vec<Rank>,
    /// Ranks when the objects were queued. As at the edge, a use does not change them.
    queues: [BinaryHeap<Reverse<(Rank, u32)>>; 2],
    /// Score of the last evicted object. That of [`POPULAR`] only rises if both queues competed.
    floors: [f64; 2],
    now: u64,
    /// New objects since the counts of evicted ones were halved.
    came: usize,
}

/// Score of an object after `uses` requests, without the floor: uses^1.75 / size^0.75, and less for
/// objects above a third of the store.
pub(super) fn compute_score(uses: u32, size: u64, capacity: u64) -> f64 {
    let size = size.max(1) as f64;
    let own = (f64::from(uses).powi(7) / size.powi(3)).sqrt().sqrt();
    let thirds = (3.0 * size / capacity as f64).max(1.0);
    own / thirds.powi(2)
}

/// The queue of an object after `uses` requests.
fn queue(uses: u32) -> usize {
    if uses > 1 { POPULAR } else { NEW }
}

impl<'a> Meridian<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64]) -> Self {
        Self {
            sizes,
            capacity,
            used: [0; 2],
            held: vec![false; sizes.len()],
            count: 0,
            uses: vec![0; sizes.len()],
            ranks: vec![(0, 0); sizes.len()],
            queues: Default::default(),
            floors: [0.0; 2],
            now: 0,
            came: 0,
        }
    }

    /// Counts a request, and returns the object's queue.
    fn use_once(&mut self, object: u32) -> usize {
        let at = object as usize;
        self.uses[at] = (self.uses[at] + 1).min(MAX_USES);
        let queue = queue(self.uses[at]);
        let own = compute_score(self.uses[at], self.sizes[at], self.capacity);
        // Non-negative floats are ordered like their bits.
        self.ranks[at] = ((self.floors[queue] + own).to_bits(), self.now);
        queue
    }

    fn forget(&mut self) {
        self.came += 1;
        if self.came > self.count.max(128) {
            self.came = 0;
            let gone = self.uses.iter_mut().zip(&self.held).filter(|(_, held)| !**held);
            gone.for_each(|(uses, _)| *uses /= 2);
        }
    }

    fn enter(&mut self, queue: usize, object: u32) {
        self.queues[queue].push(Reverse((self.ranks[object as usize], object)));
        self.used[queue] += self.sizes[object as usize];
    }

    /// Evicts the next object, or gives it a later turn if it was used since it was queued.
    fn make_room(&mut self) -> Option<()> {
        let is_full = self.used[NEW] > self.capacity / PARTS;
        let first = |queue: usize| self.queues[queue].peek().map(|Reverse(first)| (*first, queue));
        let (_, from) =
            if is_full { first(NEW) } else { first(NEW).into_iter().chain(first(POPULAR)).min() }?;
        let Reverse((noted, object)) = self.queues[from].pop()?;
        let at = object as usize;
        self.used[from] -= self.sizes[at];
        let queue = queue(self.uses[at]);
        if queue != from || self.ranks[at] > noted {
            self.enter(queue, object);
            return Some(());
        }
        self.held[at] = false;
        self.count -= 1;
        let score = f64::from_bits(noted.0);
        self.floors[from] = self.floors[from].max(score);
        if !is_full {
            self.floors = self.floors.map(|floor| floor.max(score));
        }
        Some(())
    }
}

impl Cache for Meridian<'_> {
    fn ask(&mut self, object: u32) -> bool {
        let at = object as usize;
        self.now += 1;
        if self.held[at] {
            self.use_once(object);
            return true;
        }
        if self.sizes[at] > self.capacity {
            return false;
        }
        self.forget();
        let queue = self.use_once(object);
        self.enter(queue, object);
        self.held[at] = true;
        self.count += 1;
        while self.used[NEW] + self.used[POPULAR] > self.capacity && self.make_room().is_some() {}
        false
    }

    fn holds(&self, object: u32) -> bool {
        self.held[object as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::compute_score;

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
