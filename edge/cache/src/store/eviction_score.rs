//! The score of a stored response: a full store evicts the lowest.
//!
//! Greedy-Dual-Size-Frequency (Cherkasova, 1998) with other exponents: uses^1.75 / weight^0.75,
//! plus the score of the last evicted entry at the last use. So small and popular responses stay,
//! large ones need more requests, and unused ones are overtaken in time. An entry of more than a
//! third of the store would evict all others, so its score falls with the square of that.
//! Measurements: deploy/manual/internals/benchmarks.md.
//!
//! # Invariants
//! - The score of a stored response never falls while its weight stays the same.

/// Limit for the counted uses: with more, formerly popular responses would stay too long.
pub(crate) const MAX_USES: u8 = 63;

/// The low bits of a score, which order equal scores by arrival.
const SEQUENCE_MASK: u64 = (1 << 20) - 1;

/// An eviction score. Newly used entries start from the score of the last evicted one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvictionScore(u64); // non-negative floats are ordered like their bits

impl EvictionScore {
    /// The score after `uses` of an entry that takes `weight` of a store of `capacity`.
    pub(crate) fn new(uses: u8, weight: u32, capacity: u64, floor: Self) -> Self {
        let weight = f64::from(weight.max(1));
        let base = (f64::from(uses).powi(7) / weight.powi(3)).sqrt().sqrt();
        let thirds = (3.0 * weight / capacity as f64).max(1.0);
        Self((f64::from_bits(floor.0) + base / thirds.powi(2)).to_bits() & !SEQUENCE_MASK)
    }

    pub(crate) const fn to_bits(self) -> u64 {
        self.0
    }

    /// Orders equal scores by arrival `sequence`, which may wrap around.
    pub(crate) const fn with_sequence(self, sequence: u64) -> Self {
        Self(self.0 | sequence & SEQUENCE_MASK)
    }

    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

/// Approximate use counts of evicted entries, so that a returning entry keeps its popularity. This
/// is a count-min sketch: each entry has four shared counters, of which the lowest is closest to
/// the truth. With fewer counters, or slower decay, new entries would often appear to have been
/// seen before.
#[derive(Debug)]
pub(crate) struct FrequencySketch {
    /// The counters. The length is a power of two.
    counts: Vec<u8>,
    /// New entries since all counters were halved.
    insertions: usize,
}

impl FrequencySketch {
    pub(crate) fn new() -> Self {
        Self { counts: vec![0; 4096], insertions: 0 }
    }

    /// The indices of an entry's counters.
    fn indices(&self, hash: u64) -> [usize; 4] {
        let mask = self.counts.len() - 1;
        let step = hash.rotate_right(32) | 1;
        [0, 1, 2, 3].map(|nth| {
            let index = hash.wrapping_add(step.wrapping_mul(nth));
            usize::try_from(index).unwrap_or_default() & mask
        })
    }

    /// Returns the initial use count of a new entry; `entries` is the number of stored entries.
    pub(crate) fn record_insert(&mut self, hash: u64, entries: usize) -> u8 {
        self.insertions += 1;
        if self.insertions > entries.max(128) {
            self.insertions = 0;
            self.counts.iter_mut().for_each(|count| *count /= 2);
        }
        if self.counts.len() < 8 * entries {
            self.counts.extend_from_within(..); // duplicated, so each entry's counts survive the wider index mask
        }
        let counts = self.indices(hash).map(|index| self.counts.get(index).copied());
        let before = counts.into_iter().flatten().min().unwrap_or_default();
        let uses = before.saturating_add(1).min(MAX_USES);
        self.record_uses(hash, uses);
        uses
    }

    /// Remembers that an entry was used at least `uses` times.
    pub(crate) fn record_uses(&mut self, hash: u64, uses: u8) {
        for index in self.indices(hash) {
            if let Some(count) = self.counts.get_mut(index) {
                *count = uses.max(*count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_popular_and_recent_entries_score_higher() {
        let score =
            |uses, weight| EvictionScore::new(uses, weight, u64::MAX, EvictionScore::default());
        assert!(score(2, 1_000) > score(1, 1_000));
        assert!(score(1, 1_000) > score(1, 2_000));
        assert!(score(6, 60_000) > score(1, 1_000), "six uses for sixty times the place");
        assert!(score(5, 60_000) < score(1, 1_000));
        let floor = score(MAX_USES, 1_000);
        let late = EvictionScore::new(1, u32::MAX, u64::MAX, floor);
        assert!(late > floor, "who comes now is above who went");
        assert_eq!(score(1, 0), score(1, 1));
    }

    #[test]
    fn large_entries_need_more_uses() {
        let score =
            |uses, capacity| EvictionScore::new(uses, 1_000, capacity, EvictionScore::default());
        assert_eq!(score(1, 3_000), score(1, u64::MAX), "a third is much");
        assert!(score(1, 2_999) < score(1, 3_000));
        assert!(score(3, 1_000) < score(1, 3_000), "nine times less for all of it");
        assert!(score(4, 1_000) > score(1, 3_000));
    }

    #[test]
    fn remembers_evicted_entries_for_a_while() {
        let mut memory = FrequencySketch::new();
        assert_eq!(memory.record_insert(7, 0), 1);
        memory.record_uses(7, 40);
        assert_eq!(memory.record_insert(7, 5_000), 41, "also when there is more room");
        assert_eq!(memory.record_insert(8, 5_000), 1);
        memory.record_uses(7, MAX_USES);
        assert_eq!(memory.record_insert(7, 0), MAX_USES);
        for stranger in 0..2_000 {
            memory.record_insert(1_000 + stranger, 0);
        }
        assert_eq!(memory.record_insert(7, 0), 1);
    }
}
