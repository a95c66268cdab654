//! The disk behind the memory of a Meridian edge: a log of everything until it is full, then of what was
//! requested twice. Its oldest part makes room; what was requested since it was written is then written
//! again, up to a quarter.
//!
//! Absent on purpose: segments, which free up to 256 MiB at a time, and the limit of the write rate.

use std::collections::VecDeque;

use crate::policies::cache::Cache;

/// Requests after which an object is written to a full disk, as by default at the edge.
const MIN_USES: u8 = 2;

/// One of so many parts of what leaves may be written again.
const PARTS: u64 = 4;

/// Memory with a disk behind it, which answers what the memory has let go.
pub(crate) struct WithDisk<'a> {
    memory: Box<dyn Cache + 'a>,
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    /// What is on disk, the oldest first.
    log: VecDeque<u32>,
    held: Vec<bool>,
    /// Whether it was requested since it was written.
    is_used: Vec<bool>,
    /// Counted up to [`MIN_USES`].
    uses: Vec<u8>,
    /// Size of what has left, less [`PARTS`] times what was written again; at most the capacity.
    spare: u64,
}

impl<'a> WithDisk<'a> {
    pub(crate) fn new(memory: Box<dyn Cache + 'a>, capacity: u64, sizes: &'a [u64]) -> Self {
        Self {
            memory,
            sizes,
            capacity,
            used: 0,
            log: VecDeque::new(),
            held: vec![false; sizes.len()],
            is_used: vec![false; sizes.len()],
            uses: vec![0; sizes.len()],
            spare: capacity,
        }
    }

    fn write(&mut self, object: u32) {
        self.log.push_back(object);
        self.used += self.sizes[object as usize];
        self.held[object as usize] = true;
        self.is_used[object as usize] = false;
    }

    /// Drops the oldest object, or writes it again.
    fn make_room(&mut self) -> Option<()> {
        let object = self.log.pop_front()?;
        let size = self.sizes[object as usize];
        self.used -= size;
        self.held[object as usize] = false;
        self.spare = (self.spare + size).min(self.capacity);
        if self.is_used[object as usize] && self.spare >= PARTS * size {
            self.spare -= PARTS * size;
            self.write(object);
        }
        Some(())
    }
}

impl Cache for WithDisk<'_> {
    fn ask(&mut self, object: u32) -> bool {
        let at = object as usize;
        let is_hit = self.memory.ask(object) || self.held[at];
        self.uses[at] = (self.uses[at] + 1).min(MIN_USES);
        self.is_used[at] = true;
        let is_admitted =
            self.uses[at] == MIN_USES || self.used < self.capacity - self.capacity / 32;
        if !self.held[at] && is_admitted && self.sizes[at] <= self.capacity {
            self.write(object);
            while self.used > self.capacity && self.make_room().is_some() {}
        }
        is_hit
    }

    fn holds(&self, object: u32) -> bool {
        self.memory.holds(object) || self.held[object as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::WithDisk;
    use crate::policies::Policy;
    use crate::policies::cache::Cache;

    /// The hits of `asked`, objects of size 1, with room for one in memory.
    fn hits(disk: u64, asked: &[u32]) -> Vec<bool> {
        let sizes = [1; 16];
        let mut cache = WithDisk::new(Policy::Lru.cache(1, &sizes), disk, &sizes);
        asked.iter().map(|object| cache.ask(*object)).collect()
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
        let mut asked: Vec<u32> = (0..4).collect();
        asked.extend([0, 9]); // 0 is used again; 9 only takes its place in memory
        asked.extend(twice(4..8));
        asked.extend([0, 1]);
        let found = hits(4, &asked);
        assert_eq!(found[found.len() - 2..], [true, false], "{found:?}");
    }
}
