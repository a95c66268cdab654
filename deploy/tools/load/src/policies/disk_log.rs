//! Simulates the disk tier of a Meridian edge: a log that admits every object until it is full,
//! then only objects requested twice. The oldest segment is evicted first; its objects that were
//! requested since they were written are rewritten, up to half of the segment.
//!
//! The write rate limit is not simulated.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::policies::cache::Cache;

/// Requests after which an object is written to a full disk, as by default at the edge.
const MIN_USES: u8 = 2;

/// Hit counts on disk saturate at this value, as at the edge.
const MAX_HITS: u8 = 3;

/// A memory cache with a disk tier, which serves objects that were evicted from memory.
pub(crate) struct WithDisk<'a> {
    memory: Box<dyn Cache + 'a>,
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    /// The objects on disk, oldest first.
    log: VecDeque<u32>,
    on_disk: Vec<bool>,
    /// Requests for each object since it was written.
    hits: Vec<u8>,
    /// Requests for each object, counted up to [`MIN_USES`].
    uses: Vec<u8>,
}

impl<'a> WithDisk<'a> {
    pub(crate) fn new(memory: Box<dyn Cache + 'a>, capacity: u64, sizes: &'a [u64]) -> Self {
        Self {
            memory,
            sizes,
            capacity,
            used: 0,
            log: VecDeque::new(),
            on_disk: vec![false; sizes.len()],
            hits: vec![0; sizes.len()],
            uses: vec![0; sizes.len()],
        }
    }

    fn write(&mut self, object: u32) {
        self.log.push_back(object);
        self.used += self.sizes[object as usize];
        self.on_disk[object as usize] = true;
        self.hits[object as usize] = 0;
    }

    /// Drops the oldest 64th of the log, and writes its most used objects again.
    fn evict_segment(&mut self) {
        let mut segment = Vec::new();
        let mut bytes = 0;
        while bytes < (self.capacity / 64).max(1)
            && let Some(object) = self.log.pop_front()
        {
            bytes += self.sizes[object as usize];
            self.on_disk[object as usize] = false;
            segment.extend((self.hits[object as usize] > 0).then_some(object));
        }
        self.used -= bytes;
        segment.sort_by_key(|object| {
            (Reverse(self.hits[*object as usize]), self.sizes[*object as usize])
        });
        let mut budget = bytes / 2;
        for object in segment {
            if let Some(left) = budget.checked_sub(self.sizes[object as usize]) {
                budget = left;
                self.write(object);
            }
        }
    }
}

impl Cache for WithDisk<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        let is_hit = self.memory.access(object) || self.on_disk[index];
        self.uses[index] = (self.uses[index] + 1).min(MIN_USES);
        self.hits[index] = (self.hits[index] + 1).min(MAX_HITS);
        let is_admitted =
            self.uses[index] == MIN_USES || self.used < self.capacity - self.capacity / 32;
        if !self.on_disk[index] && is_admitted && self.sizes[index] <= self.capacity {
            self.write(object);
            while self.used > self.capacity {
                self.evict_segment();
            }
        }
        is_hit
    }

    fn access_copy(&mut self, object: u32) -> bool {
        self.memory.access(object)
    }

    fn contains(&self, object: u32) -> bool {
        self.memory.contains(object) || self.on_disk[object as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::WithDisk;
    use crate::policies::Policy;
    use crate::policies::cache::Cache;

    /// The hits of `asked`, objects of size 1, with room for one in memory.
    fn hits(disk: u64, asked: &[u32]) -> Vec<bool> {
        let sizes = [1; 256];
        let mut cache = WithDisk::new(Policy::Lru.build_cache(1, &sizes), disk, &sizes);
        asked.iter().map(|object| cache.access(*object)).collect()
    }

    #[test]
    fn admits_everything_until_it_is_full() {
        assert_eq!(hits(4, &[1, 2, 1, 2]), [false, false, true, true]);
        let when_full = &hits(2, &[8, 9, 1, 2, 1, 2, 1, 2])[2..];
        assert_eq!(when_full, [false, false, false, false, true, true]);
    }

    #[test]
    fn the_oldest_leave_unless_they_were_used() {
        let twice = |objects: std::ops::Range<u32>| objects.flat_map(|object| [object, object]);
        let mut asked: Vec<u32> = (0..124).collect();
        asked.extend([0, 9]); // 0 is used again; 9 only takes its place in memory
        asked.extend(twice(124..132));
        asked.extend([0, 1]);
        let found = hits(128, &asked);
        assert_eq!(found[found.len() - 2..], [true, false], "{found:?}");
    }
}
