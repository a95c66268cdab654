//! Where the newest record of each key is: 16 bytes for each, up to 20 with the free slots.
//!
//! 256 tables, each sorted by hash with gaps: a key's slot is where its hash is in proportion, or
//! soon after. So a table can grow by an eighth, which a table of powers of two cannot, and a search
//! ends at the first greater hash.
//!
//! Keys with the same hash replace each other; the record tells its whole key.

#![expect(clippy::indexing_slicing, reason = "all positions come from searches in the same table")]

use std::fmt;

use parking_lot::{Mutex, MutexGuard};

const SHARDS: usize = 256;
/// Slots after the last home, for keys whose slot is taken.
const TAIL: usize = 16;
const FREE: [u64; 2] = [0; 2];

/// Where a record is, in 64 bits: its place in the segment (32 bits), its length (8, rounded up to
/// an eighth), how often it was used (2), and the last bits of the segment's number (22).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place(u64);

impl Place {
    /// The key was dropped: what older segments have of it does not count.
    pub(crate) const DROPPED: Self = Self(3 << 40);
    const USE: u64 = 1 << 40;
    const USES: u64 = 3 << 40;
    const SEGMENT: u32 = 42;

    pub(crate) fn new(segment: u32, offset: u32, units: u32) -> Self {
        let size = u64::from(size_of(units.max(1)));
        Self(u64::from(offset) | size << 32 | u64::from(segment) << Self::SEGMENT)
    }

    pub(crate) const fn is_dropped(self) -> bool {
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

    /// At least the length of the record, in units.
    pub(crate) const fn units(self) -> u64 {
        match self.size() {
            exact @ 0..16 => exact as u64,
            size => (8 + size as u64 % 8) << (size / 8 - 1),
        }
    }

    pub(crate) const fn uses(self) -> u64 {
        (self.0 & Self::USES) / Self::USE
    }

    /// The number of the segment, if the newest one has the number `newest`.
    pub(crate) const fn segment(self, newest: u32) -> u32 {
        let last = (self.0 >> Self::SEGMENT) as u32;
        newest.wrapping_sub(newest.wrapping_sub(last) % (1 << 22))
    }

    pub(crate) const fn is_in(self, segment: u32) -> bool {
        !self.is_dropped() && self.0 >> Self::SEGMENT == segment as u64 % (1 << 22)
    }

    const fn used(self) -> Self {
        if self.0 & Self::USES == Self::USES { self } else { Self(self.0 + Self::USE) }
    }

    const fn is_same(self, other: Self) -> bool {
        self.0 & !Self::USES == other.0 & !Self::USES
    }
}

/// A length in 8 bits: up to 15 as it is, larger ones rounded up to four significant bits.
#[expect(clippy::cast_possible_truncation, reason = "29 sizes of 8 steps are 248 values at most")]
const fn size_of(units: u32) -> u8 {
    if units < 16 {
        return units as u8;
    }
    let shift = 28 - units.leading_zeros();
    let top = units.div_ceil(1 << shift);
    // From 8 to 16; 16 is the 8 of the next size.
    ((shift + 1) * 8 + top - 8) as u8
}

/// The places of all keys.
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

    fn all(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|shard| shard.lock())
    }

    /// The place of a record; dropped keys have none.
    pub(crate) fn get(&self, hash: u64) -> Option<Place> {
        let shard = self.shard(hash);
        let place = shard.find(hash).ok().map(|at| Place(shard.slots[at][1]));
        place.filter(|place| !place.is_dropped())
    }

    /// The same for a record that is used: it survives its segment.
    pub(crate) fn take_use(&self, hash: u64) -> Option<Place> {
        let mut shard = self.shard(hash);
        let at = shard.find(hash).ok()?;
        let place = Place(shard.slots[at][1]);
        if place.is_dropped() {
            return None;
        }
        shard.slots[at][1] = place.used().0;
        Some(place)
    }

    pub(crate) fn insert(&self, hash: u64, place: Place) {
        self.shard(hash).insert(hash, place, true);
    }

    /// Only if nothing is known of the key; returns whether that was so.
    pub(crate) fn insert_older(&self, hash: u64, place: Place) -> bool {
        self.shard(hash).insert(hash, place, false)
    }

    /// A record moved, unless it was replaced or dropped meanwhile.
    pub(crate) fn replace(&self, hash: u64, from: Place, to: Place) -> bool {
        let mut shard = self.shard(hash);
        let found = shard.find(hash).ok().filter(|&at| Place(shard.slots[at][1]).is_same(from));
        if let Some(at) = found {
            shard.slots[at][1] = to.0;
        }
        found.is_some()
    }

    /// Whether there was a record.
    pub(crate) fn remove(&self, hash: u64) -> bool {
        self.shard(hash).remove(hash, |_| true)
    }

    /// The same unless it has moved.
    pub(crate) fn remove_from(&self, hash: u64, place: Place) -> bool {
        self.shard(hash).remove(hash, |found| found.is_same(place))
    }

    /// Goes through all places, and keeps some.
    pub(crate) fn retain(&self, mut keep: impl FnMut(u64, Place) -> bool) {
        self.all().for_each(|mut shard| shard.retain(&mut keep));
    }

    /// Shows all places.
    pub(crate) fn scan(&self, mut see: impl FnMut(u64, Place)) {
        for shard in self.all() {
            let taken = shard.slots.iter().filter(|slot| slot[1] != 0);
            taken.for_each(|slot| see(slot[0], Place(slot[1])));
        }
    }

    pub(crate) fn clear(&self) {
        self.all().for_each(|mut shard| *shard = Shard::default());
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> u64 {
        self.all().map(|shard| shard.count as u64).sum()
    }

    /// Bytes of memory.
    pub(crate) fn memory(&self) -> u64 {
        self.all().map(|shard| size_of_val(&shard.slots[..]) as u64).sum()
    }
}

/// A table for all hashes with the same first byte.
#[derive(Debug, Default)]
struct Shard {
    /// Hash and place, sorted by hash; place 0: free.
    slots: Vec<[u64; 2]>,
    /// The slots that hashes are spread over.
    homes: usize,
    count: usize,
}

impl Shard {
    #[expect(clippy::cast_possible_truncation, reason = "it is less than `homes`")]
    fn home(&self, hash: u64) -> usize {
        ((u128::from(hash << 8) * self.homes as u128) >> 64) as usize
    }

    /// The slot of a key, or the one that it belongs in.
    fn find(&self, hash: u64) -> Result<usize, usize> {
        let mut at = self.home(hash);
        while let Some(&[found, place]) = self.slots.get(at) {
            if place == 0 || found > hash {
                return Err(at);
            }
            if found == hash {
                return Ok(at);
            }
            at += 1;
        }
        Err(at)
    }

    /// Whether the key is new.
    fn insert(&mut self, hash: u64, place: Place, replaces: bool) -> bool {
        if let Ok(at) = self.find(hash) {
            if replaces {
                self.slots[at][1] = place.0;
            }
            return false;
        }
        if (self.count + 1) * 25 > self.homes * 23 {
            self.spread(self.homes + self.homes / 8 + 8);
        }
        loop {
            let (Ok(at) | Err(at)) = self.find(hash);
            let free = self.slots.iter().skip(at).position(|slot| slot[1] == 0);
            if let Some(free) = free {
                self.slots[at..=at + free].rotate_right(1);
                self.slots[at] = [hash, place.0];
                self.count += 1;
                return true;
            }
            // The tail is full.
            self.spread(self.homes + self.homes / 8 + 8);
        }
    }

    fn remove(&mut self, hash: u64, condition: impl FnOnce(Place) -> bool) -> bool {
        let found = self.find(hash).ok().filter(|&at| condition(Place(self.slots[at][1])));
        let Some(mut at) = found else { return false };
        let was_record = !Place(self.slots[at][1]).is_dropped();
        // Those behind it come nearer to their homes.
        while let Some(&next) = self.slots.get(at + 1) {
            if next[1] == 0 || self.home(next[0]) > at {
                break;
            }
            self.slots[at] = next;
            at += 1;
        }
        self.slots[at] = FREE;
        self.count -= 1;
        was_record
    }

    fn retain(&mut self, keep: &mut impl FnMut(u64, Place) -> bool) {
        let (mut next, mut count) = (0, 0);
        for at in 0..self.slots.len() {
            let slot = std::mem::replace(&mut self.slots[at], FREE);
            if slot[1] != 0 && keep(slot[0], Place(slot[1])) {
                // Never after `at`: all before it that are kept took fewer slots.
                let to = self.home(slot[0]).max(next);
                self.slots[to] = slot;
                next = to + 1;
                count += 1;
            }
        }
        self.count = count;
        if count * 2 < self.homes {
            self.spread(count + count / 4 + 8);
        }
    }

    /// Gives the table another size.
    fn spread(&mut self, homes: usize) {
        self.homes = homes;
        let old = std::mem::replace(&mut self.slots, vec![FREE; homes + TAIL]);
        let mut next = 0;
        for slot in old.into_iter().filter(|slot| slot[1] != 0) {
            let to = self.home(slot[0]).max(next);
            if to >= self.slots.len() {
                self.slots.resize(to + TAIL, FREE);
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
            let stated = Place::new(1, 2, units).units();
            let exact = u64::from(units);
            assert!(stated >= exact && stated <= exact + exact / 8, "{units}: {stated}");
        }
    }

    #[test]
    fn places_know_their_segment_after_many_others() {
        for newest in [5, 1 << 22, 1 << 30, u32::MAX] {
            for segment in [newest, newest - 1, newest - 5] {
                let place = Place::new(segment, u32::MAX, 1);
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
            index.insert(hash ^ hash >> 32, Place::new(1, n, 1));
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
            let mut place = Place::new(1, 0, 1);
            for (key, step) in steps {
                let hash = (key << 40) | (key % 7);
                place.0 += 1;
                match step {
                    0..4 => {
                        index.insert(hash, place);
                        map.insert(hash, place);
                    }
                    4 => {
                        index.insert_older(hash, place);
                        map.entry(hash).or_insert(place);
                    }
                    5 => {
                        let odd = |place: Place| place.offset() % 2 == 1;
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
