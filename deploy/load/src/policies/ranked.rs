//! Policies that evict the object with the lowest score: LFU, and GDSF (Cherkasova, 1998).

use crate::policies::cache::Cache;
use crate::policies::ranks::Ranks;

/// The score of an object.
#[derive(Clone, Copy)]
pub(super) enum EvictionScore {
    /// Requests since it was stored.
    Frequency,
    /// The same divided by its size, plus the score of the last evicted object, so that unused
    /// objects are overtaken.
    FrequencyOverSize,
}

pub(super) struct Ranked<'a> {
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    worth: EvictionScore,
    /// Requests since it was stored; 0 if it is not.
    asked: Vec<u32>,
    ranks: Ranks,
    /// Score of the last evicted object.
    evicted: f64,
    now: u64,
}

impl<'a> Ranked<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64], worth: EvictionScore) -> Self {
        let (asked, ranks) = (vec![0; sizes.len()], Ranks::new(sizes.len()));
        Self { sizes, capacity, used: 0, worth, asked, ranks, evicted: 0.0, now: 0 }
    }

    fn worth(&self, object: u32) -> u64 {
        let asked = self.asked[object as usize];
        match self.worth {
            EvictionScore::Frequency => u64::from(asked),
            // Non-negative floats are ordered like their bits.
            EvictionScore::FrequencyOverSize => {
                let size = self.sizes[object as usize].max(1) as f64;
                (self.evicted + f64::from(asked) / size).to_bits()
            }
        }
    }

    fn evict_above(&mut self, most: u64) {
        while self.used > most {
            let Some((least, (worth, _))) = self.ranks.pop() else { break };
            self.asked[least as usize] = 0;
            self.used -= self.sizes[least as usize];
            if matches!(self.worth, EvictionScore::FrequencyOverSize) {
                self.evicted = f64::from_bits(worth);
            }
        }
    }
}

impl Cache for Ranked<'_> {
    fn ask(&mut self, object: u32) -> bool {
        let (at, size) = (object as usize, self.sizes[object as usize]);
        self.now += 1;
        if self.asked[at] > 0 {
            self.asked[at] += 1;
            self.ranks.raise(object, (self.worth(object), self.now));
            return true;
        }
        if size > self.capacity {
            return false;
        }
        if matches!(self.worth, EvictionScore::Frequency) {
            self.evict_above(self.capacity - size);
        }
        self.asked[at] = 1;
        self.used += size;
        self.ranks.push(object, (self.worth(object), self.now));
        // If size counts, the new object may have the lowest score itself.
        self.evict_above(self.capacity);
        false
    }

    fn holds(&self, object: u32) -> bool {
        self.asked[object as usize] > 0
    }
}
