//! The order in which a full store evicts.
//!
//! The entry with the lowest score leaves first. But entries that were requested only once together
//! keep at most a fifth of a full store, and errors a 32nd: beyond that they evict each other. So
//! requests for URLs that are new, or do not exist, cannot evict popular responses, however many
//! there are. Last-resort copies have such a share, too. The small queue of S3-FIFO (Yang et al.,
//! 2023) does the same.
//!
//! # Invariants
//! - The floor of popular entries is never above those of new ones and errors.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::store::eviction_score::{EvictionScore, Memory};

/// What is known of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The origin answered with an error, such as 404.
    Error,
    /// Kept only for an outage.
    LastResort,
    /// Requested once.
    New,
    Popular,
}

impl Kind {
    /// Those with a limit come first.
    const ALL: [Self; 4] = [Self::Error, Self::LastResort, Self::New, Self::Popular];

    /// `fixed`: the kind of a value whatever its uses, if it has one.
    pub(crate) const fn of(uses: u8, fixed: Option<Self>) -> Self {
        match (fixed, uses) {
            (Some(kind), _) => kind,
            (None, ..=1) => Self::New,
            (None, _) => Self::Popular,
        }
    }

    /// The kind after another use.
    const fn used(self) -> Self {
        match self {
            Self::Error | Self::LastResort => self,
            Self::New | Self::Popular => Self::Popular,
        }
    }
}

/// A value for each kind.
#[derive(Debug, Default)]
struct Each<T> {
    error: T,
    last_resort: T,
    new: T,
    popular: T,
}

impl<T> Each<T> {
    const fn of(&self, kind: Kind) -> &T {
        match kind {
            Kind::Error => &self.error,
            Kind::LastResort => &self.last_resort,
            Kind::New => &self.new,
            Kind::Popular => &self.popular,
        }
    }

    const fn of_mut(&mut self, kind: Kind) -> &mut T {
        match kind {
            Kind::Error => &mut self.error,
            Kind::LastResort => &mut self.last_resort,
            Kind::New => &mut self.new,
            Kind::Popular => &mut self.popular,
        }
    }
}

/// The weight of the entries of each kind, and the floor of their scores: the score of the last
/// evicted one.
#[derive(Debug)]
pub(crate) struct Balance {
    capacity: AtomicU64,
    /// `cache.last_resort`.
    pub(crate) last_resort_share: f64,
    weights: Each<AtomicU64>,
    floors: Each<AtomicU64>,
}

impl Balance {
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            capacity: capacity.into(),
            last_resort_share: 1.0,
            weights: Each::default(),
            floors: Each::default(),
        }
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    pub(crate) fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    pub(crate) fn weight(&self) -> u64 {
        Kind::ALL.iter().map(|kind| self.weights.of(*kind).load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn add(&self, kind: Kind, weight: u32) {
        self.weights.of(kind).fetch_add(weight.into(), Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self, kind: Kind, weight: u32) {
        self.weights.of(kind).fetch_sub(weight.into(), Ordering::Relaxed);
    }

    fn is_above_limit(&self, kind: Kind) -> bool {
        let (weight, capacity) = (self.weights.of(kind).load(Ordering::Relaxed), self.capacity());
        match kind {
            Kind::Error => weight > capacity / 32,
            Kind::LastResort => weight as f64 > capacity as f64 * self.last_resort_share,
            Kind::New => weight > capacity / 5,
            Kind::Popular => false,
        }
    }

    /// The floor for a new entry.
    pub(crate) fn floor(&self, kind: Kind) -> u64 {
        self.floors.of(kind).load(Ordering::Relaxed)
    }

    /// The floor for an entry of this kind that is used again.
    pub(crate) fn floor_when_used(&self, kind: Kind) -> u64 {
        self.floor(kind.used())
    }

    /// Records the score of an entry that is being evicted. Popular entries only age with it if it
    /// lost against them, not if its own kind had too much.
    pub(crate) fn evicting(&self, kind: Kind, score: EvictionScore) {
        let only_it = self.is_above_limit(kind);
        for other in Kind::ALL {
            if other == kind || !only_it {
                self.floors.of(other).fetch_max(score.to_bits(), Ordering::Relaxed);
            }
        }
    }
}

/// An entry's place in the order: its score when it got the place, and the hash of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn {
    pub(crate) kind: Kind,
    pub(crate) score: EvictionScore,
}

/// The turns of all entries.
#[derive(Debug)]
pub(crate) struct Queue {
    turns: Each<BTreeSet<(EvictionScore, u64)>>,
    last: u64,
    pub(crate) memory: Memory,
}

impl Queue {
    pub(crate) fn new() -> Self {
        Self { turns: Each::default(), last: 0, memory: Memory::new() }
    }

    /// Makes the turn unique, even if two keys have the same hash.
    pub(crate) fn line_up(&mut self, kind: Kind, score: EvictionScore, hash: u64) -> Turn {
        loop {
            self.last += 1;
            let score = score.in_line(self.last);
            if self.turns.of_mut(kind).insert((score, hash)) {
                return Turn { kind, score };
            }
        }
    }

    /// Removes and returns the next turn for eviction, with the hash of the key.
    pub(crate) fn next(&mut self, balance: &Balance) -> Option<(Turn, u64)> {
        let first = |kind: Kind| self.turns.of(kind).first().map(|(score, _)| (*score, kind));
        let all = Kind::ALL.into_iter().filter_map(first);
        let above = all.clone().find(|(_, kind)| balance.is_above_limit(*kind));
        let (_, kind) = above.or_else(|| all.min_by_key(|(score, _)| *score))?;
        let (score, hash) = self.turns.of_mut(kind).pop_first()?;
        Some((Turn { kind, score }, hash))
    }

    pub(crate) fn remove(&mut self, turn: Turn, hash: u64) {
        self.turns.of_mut(turn.kind).remove(&(turn.score, hash));
    }

    pub(crate) fn len(&self) -> usize {
        Kind::ALL.iter().map(|kind| self.turns.of(*kind).len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Weights of errors, new and popular entries in a store of 3,200, and their scores, each with
    /// one entry: the kind that is evicted.
    fn next(weights: [u32; 3], scores: [u32; 3]) -> Kind {
        let (balance, mut queue) = (Balance::new(3_200), Queue::new());
        for ((kind, weight), score) in
            [Kind::Error, Kind::New, Kind::Popular].into_iter().zip(weights).zip(scores)
        {
            balance.add(kind, weight);
            let floor = EvictionScore::from_bits(f64::from(score).to_bits());
            queue.line_up(kind, EvictionScore::new(1, 1_000, u64::MAX, floor), 7);
        }
        let (turn, _) = queue.next(&balance).unwrap();
        balance.evicting(turn.kind, turn.score);
        let popular_ages = balance.floor(Kind::Popular) > 0;
        assert_eq!(popular_ages, !balance.is_above_limit(turn.kind));
        turn.kind
    }

    #[test]
    fn the_lowest_score_leaves_unless_a_kind_has_too_much() {
        assert_eq!(next([100, 640, 2_600], [2, 3, 1]), Kind::Popular);
        assert_eq!(next([100, 640, 2_600], [2, 1, 3]), Kind::New);
        assert_eq!(next([100, 640, 2_600], [1, 2, 3]), Kind::Error);
        assert_eq!(next([100, 641, 2_600], [2, 3, 1]), Kind::New);
        assert_eq!(next([101, 641, 2_600], [2, 3, 1]), Kind::Error);
    }

    #[test]
    fn errors_never_become_popular() {
        for (uses, is_error, kind) in [
            (1, false, Kind::New),
            (2, false, Kind::Popular),
            (1, true, Kind::Error),
            (63, true, Kind::Error),
        ] {
            assert_eq!(Kind::of(uses, is_error.then_some(Kind::Error)), kind);
            assert_eq!(kind.used(), Kind::of(uses + 1, is_error.then_some(Kind::Error)));
        }
    }
}
