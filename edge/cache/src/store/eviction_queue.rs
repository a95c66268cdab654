//! The order in which a full store evicts.
//!
//! The entry with the lowest score is evicted first. But entries that were requested only once
//! together take at most a fifth of a full store, and errors a 32nd: beyond that they evict each
//! other. So requests for URLs that are new, or do not exist, cannot evict popular responses,
//! however many there are. Last-resort copies have such a share, too. The small queue of S3-FIFO
//! (Yang et al., 2023) does the same.
//!
//! # Invariants
//! - The floor of popular entries is never above those of new ones and errors.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::store::eviction_score::{EvictionScore, FrequencySketch};

/// The class of an entry, which determines its share of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EvictionClass {
    /// An error response, such as 404.
    Error,
    /// Cached only for an outage.
    LastResort,
    /// Requested once.
    New,
    Popular,
}

impl EvictionClass {
    /// Classes with a limit come first.
    const ALL: [Self; 4] = [Self::Error, Self::LastResort, Self::New, Self::Popular];

    /// The class for a use count. `fixed`, if set, overrides it.
    pub(crate) const fn from_uses(uses: u8, fixed: Option<Self>) -> Self {
        match (fixed, uses) {
            (Some(kind), _) => kind,
            (None, ..=1) => Self::New,
            (None, _) => Self::Popular,
        }
    }

    /// The class after another use.
    const fn after_use(self) -> Self {
        match self {
            Self::Error | Self::LastResort => self,
            Self::New | Self::Popular => Self::Popular,
        }
    }
}

/// A value for each class.
#[derive(Debug, Default)]
struct PerClass<T> {
    error: T,
    last_resort: T,
    new: T,
    popular: T,
}

impl<T> PerClass<T> {
    const fn get(&self, kind: EvictionClass) -> &T {
        match kind {
            EvictionClass::Error => &self.error,
            EvictionClass::LastResort => &self.last_resort,
            EvictionClass::New => &self.new,
            EvictionClass::Popular => &self.popular,
        }
    }

    const fn get_mut(&mut self, kind: EvictionClass) -> &mut T {
        match kind {
            EvictionClass::Error => &mut self.error,
            EvictionClass::LastResort => &mut self.last_resort,
            EvictionClass::New => &mut self.new,
            EvictionClass::Popular => &mut self.popular,
        }
    }
}

/// The total weight of each class, and the floor of its scores: the score of the last evicted
/// entry.
#[derive(Debug)]
pub(crate) struct ClassBalance {
    capacity: AtomicU64,
    /// Max share of the capacity for last-resort copies (`cache.last_resort`).
    pub(crate) last_resort_share: f64,
    weights: PerClass<AtomicU64>,
    floors: PerClass<AtomicU64>,
}

impl ClassBalance {
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            capacity: capacity.into(),
            last_resort_share: 1.0,
            weights: PerClass::default(),
            floors: PerClass::default(),
        }
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    pub(crate) fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    pub(crate) fn weight(&self) -> u64 {
        EvictionClass::ALL.iter().map(|kind| self.weights.get(*kind).load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn add(&self, kind: EvictionClass, weight: u32) {
        self.weights.get(kind).fetch_add(weight.into(), Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self, kind: EvictionClass, weight: u32) {
        self.weights.get(kind).fetch_sub(weight.into(), Ordering::Relaxed);
    }

    fn is_above_limit(&self, kind: EvictionClass) -> bool {
        let weight = self.weights.get(kind).load(Ordering::Relaxed);
        let capacity = self.capacity();
        match kind {
            EvictionClass::Error => weight > capacity / 32,
            EvictionClass::LastResort => weight as f64 > capacity as f64 * self.last_resort_share,
            EvictionClass::New => weight > capacity / 5,
            EvictionClass::Popular => false,
        }
    }

    /// The floor for a new entry.
    pub(crate) fn floor(&self, kind: EvictionClass) -> u64 {
        self.floors.get(kind).load(Ordering::Relaxed)
    }

    /// The floor for an entry of this class that is used again.
    pub(crate) fn floor_when_used(&self, kind: EvictionClass) -> u64 {
        self.floor(kind.after_use())
    }

    /// Raises the floors to the score of an entry that is being evicted. If its class was over its
    /// limit, only that class's floor rises, so popular entries do not age.
    pub(crate) fn record_eviction(&self, kind: EvictionClass, score: EvictionScore) {
        let is_over_limit = self.is_above_limit(kind);
        for other in EvictionClass::ALL {
            if other == kind || !is_over_limit {
                self.floors.get(other).fetch_max(score.to_bits(), Ordering::Relaxed);
            }
        }
    }
}

/// An entry's position in the queue: its class and score when it was queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QueuePosition {
    pub(crate) kind: EvictionClass,
    pub(crate) score: EvictionScore,
}

/// The queue positions of all entries.
#[derive(Debug)]
pub(crate) struct EvictionQueue {
    positions: PerClass<BTreeSet<(EvictionScore, u64)>>,
    sequence: u64,
    pub(crate) sketch: FrequencySketch,
}

impl EvictionQueue {
    pub(crate) fn new() -> Self {
        Self { positions: PerClass::default(), sequence: 0, sketch: FrequencySketch::new() }
    }

    /// Queues an entry at a unique position, even if two keys have the same hash.
    pub(crate) fn push(
        &mut self,
        kind: EvictionClass,
        score: EvictionScore,
        hash: u64,
    ) -> QueuePosition {
        loop {
            self.sequence += 1;
            let score = score.with_sequence(self.sequence);
            if self.positions.get_mut(kind).insert((score, hash)) {
                return QueuePosition { kind, score };
            }
        }
    }

    /// Removes and returns the position of the next entry to evict, with the hash of its key.
    pub(crate) fn pop_victim(&mut self, balance: &ClassBalance) -> Option<(QueuePosition, u64)> {
        let first =
            |kind: EvictionClass| self.positions.get(kind).first().map(|(score, _)| (*score, kind));
        let all = EvictionClass::ALL.into_iter().filter_map(first);
        let above = all.clone().find(|(_, kind)| balance.is_above_limit(*kind));
        let (_, kind) = above.or_else(|| all.min_by_key(|(score, _)| *score))?;
        let (score, hash) = self.positions.get_mut(kind).pop_first()?;
        Some((QueuePosition { kind, score }, hash))
    }

    pub(crate) fn remove(&mut self, turn: QueuePosition, hash: u64) {
        self.positions.get_mut(turn.kind).remove(&(turn.score, hash));
    }

    pub(crate) fn len(&self) -> usize {
        EvictionClass::ALL.iter().map(|kind| self.positions.get(*kind).len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Weights of errors, new and popular entries in a store of 3,200, and their scores, each with
    /// one entry: the kind that is evicted.
    fn next(weights: [u32; 3], scores: [u32; 3]) -> EvictionClass {
        let (balance, mut queue) = (ClassBalance::new(3_200), EvictionQueue::new());
        for ((kind, weight), score) in
            [EvictionClass::Error, EvictionClass::New, EvictionClass::Popular]
                .into_iter()
                .zip(weights)
                .zip(scores)
        {
            balance.add(kind, weight);
            let floor = EvictionScore::from_bits(f64::from(score).to_bits());
            queue.push(kind, EvictionScore::new(1, 1_000, u64::MAX, floor), 7);
        }
        let (turn, _) = queue.pop_victim(&balance).unwrap();
        balance.record_eviction(turn.kind, turn.score);
        let popular_ages = balance.floor(EvictionClass::Popular) > 0;
        assert_eq!(popular_ages, !balance.is_above_limit(turn.kind));
        turn.kind
    }

    #[test]
    fn the_lowest_score_leaves_unless_a_kind_has_too_much() {
        assert_eq!(next([100, 640, 2_600], [2, 3, 1]), EvictionClass::Popular);
        assert_eq!(next([100, 640, 2_600], [2, 1, 3]), EvictionClass::New);
        assert_eq!(next([100, 640, 2_600], [1, 2, 3]), EvictionClass::Error);
        assert_eq!(next([100, 641, 2_600], [2, 3, 1]), EvictionClass::New);
        assert_eq!(next([101, 641, 2_600], [2, 3, 1]), EvictionClass::Error);
    }

    #[test]
    fn errors_never_become_popular() {
        for (uses, is_error, kind) in [
            (1, false, EvictionClass::New),
            (2, false, EvictionClass::Popular),
            (1, true, EvictionClass::Error),
            (63, true, EvictionClass::Error),
        ] {
            assert_eq!(
                EvictionClass::from_uses(uses, is_error.then_some(EvictionClass::Error)),
                kind
            );
            assert_eq!(
                kind.after_use(),
                EvictionClass::from_uses(uses + 1, is_error.then_some(EvictionClass::Error))
            );
        }
    }
}
