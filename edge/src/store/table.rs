//! The hash table of stored responses. When it is full, it evicts in the order of
//! [`crate::store::eviction_queue`].
//!
//! A hit takes a shared lock on one shard, and increments a counter in the entry. The eviction
//! queue is not updated: an entry's score is computed when its turn comes, and if it has risen, the
//! entry gets a later turn.
//!
//! # Invariants
//! - The weight of all entries is at most the capacity, except during a write.
//! - Each entry has exactly one turn in the queue; removing the entry removes its turn.
//! - Lock order: shard first, then queue.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use foldhash::fast::SeedableRandomState;
use hashbrown::HashTable;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use crate::store::eviction_queue::{Balance, Kind, Queue, Turn};
use crate::store::eviction_score::{EvictionScore, MAX_USES};

/// Number of shards, high enough that cores rarely wait for each other.
const SHARDS: usize = 256;

/// A value of the table. It holds its own key, so that the table needs no copy.
pub(crate) trait TableValue: Clone {
    fn key(&self) -> &[u8];

    fn weight(&self) -> u32;

    /// Its kind, if that does not depend on its uses.
    fn fixed_kind(&self) -> Option<Kind>;
}

/// How to change a value.
#[derive(Debug)]
pub(crate) enum Change<V> {
    Keep,
    Put(V),
    Remove,
}

/// What happened to an entry. It is told under the lock of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// It has a new value.
    Placed,
    /// It was used often enough for the tier behind.
    Popular,
    /// Others needed its room.
    Evicted,
    /// It was removed, or its new value does not fit.
    Removed,
}

/// There are millions: it has no padding that could be avoided.
#[derive(Debug)]
struct Entry<V> {
    value: V,
    /// Of its [`Turn`].
    score: EvictionScore,
    /// The score of the last evicted entry at the time of the last use.
    floor: AtomicU64,
    weight: u32,
    /// Of its turn, too.
    kind: Kind,
    uses: AtomicU8,
}

impl<V: TableValue> Entry<V> {
    const fn turn(&self) -> Turn {
        Turn { kind: self.kind, score: self.score }
    }

    /// Counts a use, and returns their number.
    fn used(&self, balance: &Balance) -> u8 {
        // Two simultaneous uses may count as one, which is cheaper and accurate enough.
        let uses = self.uses.load(Ordering::Relaxed);
        if uses < MAX_USES {
            self.uses.store(uses + 1, Ordering::Relaxed);
        }
        let floor = balance.floor_when_used(self.kind);
        if self.floor.load(Ordering::Relaxed) != floor {
            self.floor.store(floor, Ordering::Relaxed);
        }
        uses + 1
    }

    /// Its kind and score now.
    fn standing(&self, capacity: u64) -> (Kind, EvictionScore) {
        let uses = self.uses.load(Ordering::Relaxed);
        let floor = EvictionScore::from_bits(self.floor.load(Ordering::Relaxed));
        let score = EvictionScore::new(uses, self.weight, capacity, floor);
        (Kind::of(uses, self.value.fixed_kind()), score)
    }
}

/// Aligned to cache lines, so that shards do not slow each other down.
#[derive(Debug)]
#[repr(align(128))]
struct Shard<V>(RwLock<HashTable<Entry<V>>>);

impl<V> Shard<V> {
    fn write(&self) -> RwLockWriteGuard<'_, HashTable<Entry<V>>> {
        self.0.write()
    }
}

/// A table from keys to values.
#[derive(Debug)]
pub(crate) struct Table<V> {
    shards: Box<[Shard<V>]>,
    hasher: SeedableRandomState,
    balance: Balance,
    queue: Mutex<Queue>,
    evicted: AtomicU64,
}

impl<V: TableValue> Table<V> {
    pub(crate) fn new(capacity: u64) -> Self {
        Self::hashing(capacity, SeedableRandomState::random())
    }

    /// Limits last-resort copies to this share of a full table.
    pub(crate) fn limit_last_resort(mut self, share: f64) -> Self {
        self.balance.last_resort_share = share;
        self
    }

    /// A table with a fixed hash seed, for reproducible tests.
    #[cfg(test)]
    pub(crate) fn repeatable(capacity: u64) -> Self {
        Self::hashing(capacity, SeedableRandomState::fixed())
    }

    fn hashing(capacity: u64, hasher: SeedableRandomState) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Shard(RwLock::new(HashTable::new()))).collect(),
            hasher,
            balance: Balance::new(capacity),
            queue: Mutex::new(Queue::new()),
            evicted: AtomicU64::new(0),
        }
    }

    fn shard(&self, hash: u64) -> &Shard<V> {
        // The table within the shard uses the lowest bits and the highest seven.
        let place = usize::try_from(hash >> 40).unwrap_or_default() % SHARDS;
        self.shards.get(place).expect("there are as many shards as that")
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// The value of `key`; counts as a use.
    #[cfg(test)]
    pub(crate) fn get(&self, key: &str) -> Option<V> {
        self.get_telling(key, u8::MAX, |_| {})
    }

    /// The same. `popular` is called at the use with this number.
    pub(crate) fn get_telling(
        &self,
        key: &str,
        popular_from: u8,
        popular: impl FnOnce(&V),
    ) -> Option<V> {
        let hash = self.hasher.hash_one(key.as_bytes());
        let shard = self.shard(hash).0.read();
        let entry = shard.find(hash, |entry| entry.value.key() == key.as_bytes())?;
        if entry.used(&self.balance) == popular_from {
            popular(&entry.value);
        }
        Some(entry.value.clone())
    }

    /// The value of `key`; does not count as a use.
    pub(crate) fn peek(&self, key: &str) -> Option<V> {
        let hash = self.hasher.hash_one(key.as_bytes());
        let shard = self.shard(hash).0.read();
        let entry = shard.find(hash, |entry| entry.value.key() == key.as_bytes())?;
        Some(entry.value.clone())
    }

    /// Like [`Table::change_telling`], without a callback for events.
    #[cfg(test)]
    pub(crate) fn change(&self, key: &str, change: impl FnOnce(Option<&V>) -> Change<V>) {
        self.change_telling(key, change, |_, _, _| {});
    }

    /// Changes the value of `key` atomically. `tell` is called for each entry that changes, in the same
    /// step, with the number of its uses.
    pub(crate) fn change_telling(
        &self,
        key: &str,
        change: impl FnOnce(Option<&V>) -> Change<V>,
        mut tell: impl FnMut(Event, &V, u8),
    ) {
        let hash = self.hasher.hash_one(key.as_bytes());
        let _old; // dropped after the lock is released
        let mut shard = self.shard(hash).write();
        match shard.find_entry(hash, |entry| entry.value.key() == key.as_bytes()) {
            Ok(mut held) => match change(Some(&held.get().value)) {
                Change::Keep => return,
                Change::Put(value) if self.fits(&value) => {
                    let (entry, weight) = (held.get_mut(), value.weight());
                    self.balance.add(entry.kind, weight);
                    self.balance.subtract(entry.kind, entry.weight);
                    entry.weight = weight;
                    _old = std::mem::replace(&mut entry.value, value);
                    tell(Event::Placed, &entry.value, *entry.uses.get_mut());
                }
                Change::Put(_) | Change::Remove => {
                    let (entry, _) = held.remove();
                    self.balance.subtract(entry.kind, entry.weight);
                    self.queue().remove(entry.turn(), hash);
                    tell(Event::Removed, &entry.value, entry.uses.into_inner());
                    _old = entry.value;
                }
            },
            Err(absent) => match change(None) {
                Change::Put(value) if self.fits(&value) => {
                    let mut entry = self.entry(hash, value);
                    tell(Event::Placed, &entry.value, *entry.uses.get_mut());
                    absent.into_table().insert_unique(hash, entry, |entry| {
                        self.hasher.hash_one(entry.value.key())
                    });
                }
                Change::Put(value) => return tell(Event::Removed, &value, 0),
                Change::Keep | Change::Remove => return,
            },
        }
        drop(shard);
        self.make_room(tell);
    }

    /// Makes the table larger, or smaller at once. `tell` is called for each evicted entry, as by
    /// [`Table::change_telling`].
    pub(crate) fn resize(&self, capacity: u64, tell: impl FnMut(Event, &V, u8)) {
        self.balance.set_capacity(capacity);
        self.make_room(tell);
    }

    fn fits(&self, value: &V) -> bool {
        u64::from(value.weight()) <= self.balance.capacity()
    }

    fn entry(&self, hash: u64, value: V) -> Entry<V> {
        let weight = value.weight();
        let mut queue = self.queue();
        let others = queue.len();
        let uses = queue.memory.comes(hash, others);
        let kind = Kind::of(uses, value.fixed_kind());
        let floor = self.balance.floor(kind);
        let score = EvictionScore::new(
            uses,
            weight,
            self.balance.capacity(),
            EvictionScore::from_bits(floor),
        );
        let turn = queue.line_up(kind, score, hash);
        self.balance.add(kind, weight);
        let (uses, floor) = (AtomicU8::new(uses), AtomicU64::new(floor));
        Entry { value, score: turn.score, floor, weight, kind, uses }
    }

    /// Evicts entries until the rest fits.
    fn make_room(&self, mut tell: impl FnMut(Event, &V, u8)) {
        let capacity = self.balance.capacity();
        while self.balance.weight() > capacity {
            let Some((turn, hash)) = self.queue().next(&self.balance) else { return };
            let _entry; // dropped after the lock is released
            let mut shard = self.shard(hash).write();
            let Ok(mut held) = shard.find_entry(hash, |entry| entry.turn() == turn) else {
                continue; // removed just now
            };
            let (kind, score) = held.get().standing(capacity);
            let mut queue = self.queue();
            queue.remove(turn, hash); // belongs to an entry that was replaced just now
            if kind != turn.kind || score > turn.score {
                let entry = held.get_mut();
                entry.score = queue.line_up(kind, score, hash).score;
                entry.kind = kind;
                self.balance.add(kind, entry.weight);
                self.balance.subtract(turn.kind, entry.weight);
                continue;
            }
            let (entry, _) = held.remove();
            self.balance.evicting(kind, turn.score);
            self.balance.subtract(kind, entry.weight);
            self.evicted.fetch_add(1, Ordering::Relaxed);
            let uses = entry.uses.load(Ordering::Relaxed);
            queue.memory.remember(hash, uses);
            drop(queue);
            tell(Event::Evicted, &entry.value, uses);
            _entry = entry;
        }
    }

    /// All values; each shard is read when the iteration reaches it.
    pub(crate) fn all(&self) -> impl Iterator<Item = V> {
        self.shards.iter().flat_map(|shard| {
            let shard = shard.0.read();
            shard.iter().map(|entry| entry.value.clone()).collect::<Vec<_>>()
        })
    }

    /// All values that were used at least this often, like [`Table::all`].
    pub(crate) fn popular(&self, from: u8) -> impl Iterator<Item = V> {
        self.shards.iter().flat_map(move |shard| {
            let shard = shard.0.read();
            let is_popular = |entry: &&Entry<V>| entry.uses.load(Ordering::Relaxed) >= from;
            shard.iter().filter(is_popular).map(|entry| entry.value.clone()).collect::<Vec<_>>()
        })
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.queue().len()
    }

    /// Weight of all entries.
    pub(crate) fn weight(&self) -> u64 {
        self.balance.weight()
    }

    /// Weight that can be added without an eviction.
    pub(crate) fn room(&self) -> u64 {
        self.balance.capacity().saturating_sub(self.balance.weight())
    }

    /// Number of evicted entries.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::thread;

    use proptest::prelude::*;

    use super::*;

    /// Name and weight; errors have "?" in their names.
    type Thing = (String, u32);

    impl TableValue for Thing {
        fn key(&self) -> &[u8] {
            self.0.as_bytes()
        }

        fn weight(&self) -> u32 {
            self.1
        }

        fn fixed_kind(&self) -> Option<Kind> {
            (self.0.contains('?')).then_some(Kind::Error)
        }
    }

    fn key(n: u32) -> String {
        format!("s http  /{n}")
    }

    impl Table<Thing> {
        fn put(&self, n: u32, weight: u32) {
            self.change(&key(n), |_| Change::Put((key(n), weight)));
        }

        fn weight_of(&self, n: u32) -> Option<u32> {
            self.get(&key(n)).map(|(_, weight)| weight)
        }
    }

    /// Checks that the table's counters match its contents.
    fn is_sound(table: &Table<Thing>) {
        let all: Vec<_> = table.all().collect();
        let weight: u64 = all.iter().map(|(_, weight)| u64::from(*weight)).sum();
        assert_eq!((table.len(), table.weight()), (all.len(), weight));
        assert!(weight <= table.balance.capacity(), "{weight}");
    }

    #[test]
    fn keeps_used_entries_and_evicts_the_others() {
        let table = Table::new(1_000);
        table.put(0, 100);
        for n in 1..1_000 {
            assert_eq!(table.weight_of(0), Some(100), "{n}");
            table.put(n, 100);
        }
        assert_eq!((table.len(), table.evicted()), (10, 990));
        // Formerly popular entries leave when others become popular.
        for n in 1_000..100_000 {
            table.put(n, 100);
            table.weight_of(n);
        }
        assert_eq!(table.weight_of(0), None);
        is_sound(&table);
    }

    /// The share of requests for 75 popular images that hit in a store with twice their size, while
    /// 40,000 other URLs are requested `times` times each.
    fn hits_of_images(other: impl Fn(u32) -> String, times: u32) -> f64 {
        let table = Table::repeatable(16 << 20);
        let ask = |key: &str, weight| {
            let hit = table.get(key).is_some();
            if !hit {
                table.change(key, |_| Change::Put((key.to_owned(), weight)));
            }
            hit
        };
        let image = |n: u32| ask(&key(n % 75), 50_000 + n % 75 * 1_330);
        for n in 0..225 {
            image(n);
        }
        let (mut asked, mut hits) = (0, 0);
        for n in 0..40_000 {
            for _ in 0..times {
                ask(&other(n), 800 + n % 200);
            }
            if n % 100 == 0 {
                (asked, hits) = (asked + 1, hits + u32::from(image(n / 100)));
            }
        }
        is_sound(&table);
        f64::from(hits) / f64::from(asked)
    }

    #[test]
    fn one_time_requests_do_not_evict_popular_responses() {
        assert_eq!(hits_of_images(|n| format!("s http  /missing?{n}"), 1), 1.0);
        assert_eq!(hits_of_images(|n| format!("s http  /new/{n}"), 1), 1.0);
        // Errors have little room, however often they are requested.
        assert_eq!(hits_of_images(|n| format!("s http  /missing?{n}"), 3), 1.0);
        // Pages that are requested again compete with the images.
        assert!(hits_of_images(|n| format!("s http  /new/{n}"), 3) < 0.9);
    }

    #[test]
    fn rejects_entries_larger_than_the_capacity() {
        let table = Table::new(1_000);
        for (weight, want) in [(1_000, Some(1_000)), (1_001, None), (0, Some(0))] {
            table.put(1, weight);
            assert_eq!(table.weight_of(1), want);
            is_sound(&table);
        }
    }

    #[test]
    fn concurrent_changes_keep_it_consistent() {
        let table = Table::new(5_000);
        thread::scope(|scope| {
            for thread in 0..4 {
                let table = &table;
                scope.spawn(move || {
                    for n in 0..20_000_u32 {
                        let name = n.wrapping_mul(7 + thread) % 300;
                        match n % 5 {
                            0 => table.change(&key(name), |_| Change::Remove),
                            1 | 2 => table.put(name, n % 200),
                            _ => drop(table.weight_of(name)),
                        }
                    }
                });
            }
        });
        is_sound(&table);
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_with_enough_room(steps in prop::collection::vec((0..20_u32, 0..9_u32), 0..200)) {
            let (table, mut map) = (Table::new(u64::MAX), HashMap::new());
            for (n, step) in steps {
                prop_assert_eq!(table.weight_of(n), map.get(&n).copied());
                table.change(&key(n), |held| {
                    assert_eq!(held.map(|(_, weight)| weight), map.get(&n));
                    match step {
                        0 => Change::Keep,
                        1 => Change::Remove,
                        _ => Change::Put((key(n), step)),
                    }
                });
                match step {
                    0 => {}
                    1 => drop(map.remove(&n)),
                    _ => drop(map.insert(n, step)),
                }
            }
            is_sound(&table);
            prop_assert_eq!(table.len(), map.len());
        }

        #[test]
        fn stays_consistent_for_any_changes(steps in prop::collection::vec((0..40_u32, 0..600_u32), 0..400)) {
            let table = Table::new(1_000);
            for (n, weight) in steps {
                if weight > 500 {
                    table.change(&key(n), |_| Change::Remove);
                } else {
                    table.put(n, weight);
                }
                is_sound(&table);
            }
        }
    }
}
