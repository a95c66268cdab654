//! Policies that evict the object with the lowest score: LFU, and GDSF (Cherkasova, 1998).

use crate::policies::cache::Cache;
use crate::policies::rank_heap::RankHeap;

/// The score of an object.
#[derive(Clone, Copy)]
pub(super) enum EvictionScore {
    /// Requests since the object was cached.
    Frequency,
    /// Frequency divided by size, plus the score of the last evicted object, so that unused objects
    /// age.
    FrequencyOverSize,
}

pub(super) struct Ranked<'a> {
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    scoring: EvictionScore,
    /// Requests since each object was cached; 0 if it is not cached.
    uses: Vec<u32>,
    ranks: RankHeap,
    /// Score of the last evicted object.
    evicted: f64,
    now: u64,
}

impl<'a> Ranked<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64], scoring: EvictionScore) -> Self {
        let uses = vec![0; sizes.len()];
        let ranks = RankHeap::new(sizes.len());
        Self { sizes, capacity, used: 0, scoring, uses, ranks, evicted: 0.0, now: 0 }
    }

    fn score(&self, object: u32) -> u64 {
        let uses = self.uses[object as usize];
        match self.scoring {
            EvictionScore::Frequency => u64::from(uses),
            // Non-negative floats are ordered like their bits.
            EvictionScore::FrequencyOverSize => {
                let size = self.sizes[object as usize].max(1) as f64;
                (self.evicted + f64::from(uses) / size).to_bits()
            }
        }
    }

    fn evict_above(&mut self, max: u64) {
        while self.used > max {
            let Some((victim, (score, _))) = self.ranks.pop() else { break };
            self.uses[victim as usize] = 0;
            self.used -= self.sizes[victim as usize];
            if matches!(self.scoring, EvictionScore::FrequencyOverSize) {
                self.evicted = f64::from_bits(score);
            }
        }
    }
}

impl Cache for Ranked<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        let size = self.sizes[object as usize];
        self.now += 1;
        if self.uses[index] > 0 {
            self.uses[index] += 1;
            self.ranks.raise(object, (self.score(object), self.now));
            return true;
        }
        if size > self.capacity {
            return false;
        }
        if matches!(self.scoring, EvictionScore::Frequency) {
            // LFU evicts before inserting, because the new object has the lowest possible count.
            self.evict_above(self.capacity - size);
        }
        self.uses[index] = 1;
        self.used += size;
        self.ranks.push(object, (self.score(object), self.now));
        // With a size-aware score, the new object may be the one that is evicted.
        self.evict_above(self.capacity);
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.uses[object as usize] > 0
    }
}
