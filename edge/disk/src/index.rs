//! The in-memory index from key hash to the newest record: 16 bytes per key, up to 20 with free
//! slots.
//!
//! It consists of 256 tables, each sorted by hash with gaps. A key's slot is proportional to its
//! hash, or shortly after that. So a table can grow by an eighth, unlike a power-of-two table, and
//! a search ends at the first greater hash.
//!
//! Keys with the same hash replace each other; the record contains the full key.

#![expect(clippy::indexing_slicing, reason = "all positions come from searches in the same table")]

use std::fmt;

use parking_lot::{Mutex, MutexGuard};

const SHARDS: usize = 256;
/// Extra slots after the last bucket, for keys whose slot is taken.
const OVERFLOW_SLOTS: usize = 16;
const FREE: [u64; 2] = [0; 2];

/// The location of a record, packed into 64 bits: its offset in the segment (32 bits), its length
/// (8, rounded up to an eighth), its use count (2), and the low bits of the segment number (22).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location(u64);

impl Location {
    /// The key was removed: its records in older segments are invalid.
    pub(crate) const TOMBSTONE: Self = Self(3 << 40);
    const ONE_USE: u64 = 1 << 40;
    const USES_MASK: u64 = 3 << 40;
    const SEGMENT_SHIFT: u32 = 42;

    pub(crate) fn new(segment: u32, offset: u32, units: u32) -> Self {
        let size = u64::from(encode_size(units.max(1)));
        Self(u64::from(offset) | size << 32 | u64::from(segment) << Self::SEGMENT_SHIFT)
    }

    pub(crate) const fn is_tombstone(self) -> bool {
        self.size() == 0
    }

    #[expect(clippy::cast_possible_truncation, reason = "that is the field")]
    pub(crate) const fn offset(self) -> u32 {
        self.0 as u32
    }

    #[expect(clippy::cast_possible_truncation, reason = "that is the field")]
    const fn size(self) -> u8 {
        (self.0 >> 32) as u8
    }

    /// An upper bound of the record's length, in `UNIT`s of 64 bytes.
    pub(crate) const fn units(self) -> u64 {
        match self.size() {
            exact @ 0..16 => exact as u64,
            size => (8 + size as u64 % 8) << (size / 8 - 1),
        }
    }

    pub(crate) const fn uses(self) -> u64 {
        (self.0 & Self::USES_MASK) / Self::ONE_USE
    }

    /// The full segment number, reconstructed from its low 22 bits and the number of the newest
    /// segment.
    pub(crate) const fn segment(self, newest: u32) -> u32 {
        let last = (self.0 >> Self::SEGMENT_SHIFT) as u32;
        newest.wrapping_sub(newest.wrapping_sub(last) % (1 << 22))
    }

    pub(crate) const fn is_in(self, segment: u32) -> bool {
        !self.is_tombstone() && self.0 >> Self::SEGMENT_SHIFT == segment as u64 % (1 << 22)
    }

    const fn with_use(self) -> Self {
        if self.0 & Self::USES_MASK == Self::USES_MASK {
            self
        } else {
            Self(self.0 + Self::ONE_USE)
        }
    }

    const fn is_same(self, other: Self) -> bool {
        self.0 & !Self::USES_MASK == other.0 & !Self::USES_MASK
    }
}

/// Encodes a length in 8 bits, like a tiny float: exact up to 15, larger values rounded up to four
/// significant bits.
#[expect(clippy::cast_possible_truncation, reason = "29 sizes of 8 steps are 248 values at most")]
const fn encode_size(units: u32) -> u8 {
    if units < 16 {
        return units as u8;
    }
    let shift = 28 - units.leading_zeros();
    let top = units.div_ceil(1 << shift);
    // `top` is in 8..=16; a value of 16 carries into the next exponent.
    ((shift + 1) * 8 + top - 8) as u8
}

/// Maps key hashes to record locations.
pub(crate) struct Index {
    shards: Vec<Mutex<Shard>>,
}

impl fmt::Debug for Index {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Index").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Index {
    pub(crate) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| Mutex::default()).collect() }
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        let shard = &self.shards[usize::from(hash.to_be_bytes()[0])];
        shard.lock()
    }

    fn lock_each(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|shard| shard.lock())
    }

    /// The location of a key's record. `None` also for a tombstone.
    pub(crate) fn get(&self, hash: u64) -> Option<Location> {
        let shard = self.shard(hash);
        let location = shard.find(hash).ok().map(|at| Location(shard.slots[at][1]));
        location.filter(|location| !location.is_tombstone())
    }

    /// Looks up a record and counts a use, so that it survives the eviction of its segment.
    pub(crate) fn get_and_touch(&self, hash: u64) -> Option<Location> {
        let mut shard = self.shard(hash);
        let at = shard.find(hash).ok()?;
        let location = Location(shard.slots[at][1]);
        if location.is_tombstone() {
            return None;
        }
        shard.slots[at][1] = location.with_use().0;
        Some(location)
    }

    pub(crate) fn insert(&self, hash: u64, location: Location) {
        self.shard(hash).insert(hash, location, true);
    }

    /// Inserts only if the key has no entry. Returns whether it was inserted.
    pub(crate) fn insert_if_absent(&self, hash: u64, location: Location) -> bool {
        self.shard(hash).insert(hash, location, false)
    }

    /// Updates a key's location from `from` to `to`. Returns `false` if its record was replaced or
    /// removed in the meantime.
    pub(crate) fn replace(&self, hash: u64, from: Location, to: Location) -> bool {
        let mut shard = self.shard(hash);
        let found = shard.find(hash).ok().filter(|&at| Location(shard.slots[at][1]).is_same(from));
        if let Some(at) = found {
            shard.slots[at][1] = to.0;
        }
        found.is_some()
    }

    /// Removes a key. Returns whether it had a record.
    pub(crate) fn remove(&self, hash: u64) -> bool {
        self.shard(hash).remove(hash, |_| true)
    }

    /// Removes a key if its record is still at this location.
    pub(crate) fn remove_if_at(&self, hash: u64, location: Location) -> bool {
        self.shard(hash).remove(hash, |found| found.is_same(location))
    }

    /// Keeps only the entries for which `keep` returns `true`.
    pub(crate) fn retain(&self, mut keep: impl FnMut(u64, Location) -> bool) {
        self.lock_each().for_each(|mut shard| shard.retain(&mut keep));
    }

    /// Visits all entries.
    pub(crate) fn scan(&self, mut visit: impl FnMut(u64, Location)) {
        for shard in self.lock_each() {
            let occupied = shard.slots.iter().filter(|slot| slot[1] != 0);
            occupied.for_each(|slot| visit(slot[0], Location(slot[1])));
        }
    }

    /// Iterates over the key hashes, without holding a lock in between.
    pub(crate) fn list_hashes(&self) -> impl Iterator<Item = u64> {
        self.lock_each().flat_map(|shard| {
            let occupied = shard.slots.iter().filter(|slot| slot[1] != 0);
            occupied.map(|slot| slot[0]).collect::<Vec<_>>()
        })
    }

    pub(crate) fn clear(&self) {
        self.lock_each().for_each(|mut shard| *shard = Shard::default());
    }

    pub(crate) fn list_locations(&self, shard: u8) -> Vec<Location> {
        let shard = self.shards[usize::from(shard)].lock();
        let locations = shard.slots.iter().map(|slot| Location(slot[1]));
        locations.filter(|location| !location.is_tombstone()).collect() // nor a free slot
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> u64 {
        self.lock_each().map(|shard| shard.count as u64).sum()
    }

    /// Memory used by the index, in bytes.
    pub(crate) fn memory(&self) -> u64 {
        self.lock_each().map(|shard| size_of_val(&shard.slots[..]) as u64).sum()
    }
}

/// A table for all hashes with the same first byte.
#[derive(Debug, Default)]
struct Shard {
    /// Hash and location, sorted by hash. Location 0 marks a free slot.
    slots: Vec<[u64; 2]>,
    /// The number of slots that hashes map to, without the overflow slots.
    buckets: usize,
    count: usize,
}

impl Shard {
    #[expect(clippy::cast_possible_truncation, reason = "it is less than `homes`")]
    fn bucket(&self, hash: u64) -> usize {
        ((u128::from(hash << 8) * self.buckets as u128) >> 64) as usize
    }

    /// `Ok` with the key's slot, or `Err` with the slot at which to insert it.
    fn find(&self, hash: u64) -> Result<usize, usize> {
        let mut at = self.bucket(hash);
        while let Some(&[found, location]) = self.slots.get(at) {
            if location == 0 || found > hash {
                return Err(at);
            }
            if found == hash {
                return Ok(at);
            }
            at += 1;
        }
        Err(at)
    }

    /// Returns whether the key is new.
    fn insert(&mut self, hash: u64, location: Location, replaces: bool) -> bool {
        if let Ok(at) = self.find(hash) {
            if replaces {
                self.slots[at][1] = location.0;
            }
            return false;
        }
        // Grow at a load factor of 92 %.
        if (self.count + 1) * 25 > self.buckets * 23 {
            self.resize(self.buckets + self.buckets / 8 + 8);
        }
        loop {
            let (Ok(at) | Err(at)) = self.find(hash);
            let free = self.slots.iter().skip(at).position(|slot| slot[1] == 0);
            if let Some(free) = free {
                self.slots[at..=at + free].rotate_right(1);
                self.slots[at] = [hash, location.0];
                self.count += 1;
                return true;
            }
            // The overflow slots are full.
            self.resize(self.buckets + self.buckets / 8 + 8);
        }
    }

    fn remove(&mut self, hash: u64, condition: impl FnOnce(Location) -> bool) -> bool {
        let found = self.find(hash).ok().filter(|&at| condition(Location(self.slots[at][1])));
        let Some(mut at) = found else { return false };
        let was_record = !Location(self.slots[at][1]).is_tombstone();
        // Shift the following entries back towards their buckets.
        while let Some(&next) = self.slots.get(at + 1) {
            if next[1] == 0 || self.bucket(next[0]) > at {
                break;
            }
            self.slots[at] = next;
            at += 1;
        }
        self.slots[at] = FREE;
        self.count -= 1;
        was_record
    }

    fn retain(&mut self, keep: &mut impl FnMut(u64, Location) -> bool) {
        let mut next = 0;
        let mut count = 0;
        for at in 0..self.slots.len() {
            let slot = std::mem::replace(&mut self.slots[at], FREE);
            if slot[1] != 0 && keep(slot[0], Location(slot[1])) {
                // `to` never exceeds `at`, because the retained entries before it need no more
                // slots than they had.
                let to = self.bucket(slot[0]).max(next);
                self.slots[to] = slot;
                next = to + 1;
                count += 1;
            }
        }
        self.count = count;
        if count * 2 < self.buckets {
            self.resize(count + count / 4 + 8);
        }
    }

    fn resize(&mut self, buckets: usize) {
        self.buckets = buckets;
        let old = std::mem::replace(&mut self.slots, vec![FREE; buckets + OVERFLOW_SLOTS]);
        let mut next = 0;
        for slot in old.into_iter().filter(|slot| slot[1] != 0) {
            let to = self.bucket(slot[0]).max(next);
            if to >= self.slots.len() {
                self.slots.resize(to + OVERFLOW_SLOTS, FREE);
            }
            self.slots[to] = slot;
            next = to + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_are_rounded_up_by_an_eighth_at_most() {
        let all = (1..100_000).chain((0..32).map(|bit| 1 << bit)).chain([u32::MAX]);
        for units in all {
            let stated = Location::new(1, 2, units).units();
            let exact = u64::from(units);
            assert!(stated >= exact && stated <= exact + exact / 8, "{units}: {stated}");
        }
    }

    #[test]
    fn places_know_their_segment_after_many_others() {
        for newest in [5, 1 << 22, 1 << 30, u32::MAX] {
            for segment in [newest, newest - 1, newest - 5] {
                let place = Location::new(segment, u32::MAX, 1);
                assert_eq!((place.segment(newest), place.offset()), (segment, u32::MAX));
                assert!(place.is_in(segment) && !place.is_in(segment.wrapping_add(1)));
            }
        }
    }

    #[test]
    fn keys_take_20_bytes_each() {
        let (index, mut hash) = (Index::new(), 1_u64);
        for n in 1..=300_000 {
            hash = hash
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            index.insert(hash ^ hash >> 32, Location::new(1, n, 1));
            if n == 1 << 18 || n == 280_000 || n == 300_000 {
                assert_eq!(index.len(), u64::from(n));
                assert!(index.memory() <= 20 * u64::from(n), "{n}: {}", index.memory());
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Few different hashes, so that homes are shared.
        #[test]
        fn it_is_a_map(steps in proptest::collection::vec((0_u64..300, 0_u8..8), 1..800)) {
            let (index, mut map) = (Index::new(), BTreeMap::new());
            let mut place = Location::new(1, 0, 1);
            for (key, step) in steps {
                let hash = (key << 40) | (key % 7);
                place.0 += 1;
                match step {
                    0..4 => {
                        index.insert(hash, place);
                        map.insert(hash, place);
                    }
                    4 => {
                        index.insert_if_absent(hash, place);
                        map.entry(hash).or_insert(place);
                    }
                    5 => {
                        let odd = |place: Location| place.offset() % 2 == 1;
                        index.retain(|_, place| odd(place));
                        map.retain(|_, place| odd(*place));
                    }
                    _ => assert_eq!(index.remove(hash), map.remove(&hash).is_some()),
                }
                assert_eq!(index.len(), map.len() as u64);
            }
            for key in 0..300 {
                let hash = (key << 40) | (key % 7);
                assert_eq!(index.get(hash), map.get(&hash).copied());
            }
        }
    }
}
