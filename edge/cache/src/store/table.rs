//! The hash table of stored responses. When it is full, it evicts in the order of
//! [`crate::store::eviction_queue`].
//!
//! A hit takes a shared lock on one shard, and increments a counter in the entry. The eviction
//! queue is not updated: an entry's score is recomputed when it reaches the front of the queue, and
//! if the score has risen, the entry is queued again.
//!
//! # Invariants
//! - The weight of all entries is at most the capacity, except during a write.
//! - Each entry has exactly one position in the queue; removing the entry removes its position.
//! - Lock order: shard first, then queue.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use foldhash::fast::SeedableRandomState;
use hashbrown::HashTable;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use crate::store::eviction_queue::{ClassBalance, EvictionClass, EvictionQueue, QueuePosition};
use crate::store::eviction_score::{EvictionScore, MAX_USES};

/// Number of shards, high enough that cores rarely wait for each other.
const SHARDS: usize = 256;

/// A value of the table. It holds its own key, so that the table needs no copy.
pub(crate) trait TableValue: Clone {
    fn key(&self) -> &[u8];

    fn weight(&self) -> u32;

    /// The value's eviction class, if that does not depend on its use count.
    fn fixed_kind(&self) -> Option<EvictionClass>;
}

/// How to change a value.
#[derive(Debug)]
pub(crate) enum TableUpdate<V> {
    Keep,
    Put(V),
    Remove,
}

/// An event of an entry. It is reported under the lock of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableEvent {
    /// The entry has a new value.
    Inserted,
    /// The entry was used often enough for the lower tier.
    Popular,
    /// The entry was evicted to free capacity.
    Evicted,
    /// The entry was removed, or its new value does not fit.
    Removed,
}

/// A value with its eviction state. There are millions of entries, so the layout avoids padding.
#[derive(Debug)]
struct Entry<V> {
    value: V,
    /// The score of its [`QueuePosition`].
    score: EvictionScore,
    /// The score of the last evicted entry at the time of the last use.
    floor: AtomicU64,
    weight: u32,
    /// The class of its queue position.
    kind: EvictionClass,
    uses: AtomicU8,
}

impl<V: TableValue> Entry<V> {
    const fn position(&self) -> QueuePosition {
        QueuePosition { kind: self.kind, score: self.score }
    }

    /// Counts a use, and returns the new use count.
    fn record_use(&self, balance: &ClassBalance) -> u8 {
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

    /// The entry's current class and score, which may differ from those in the queue.
    fn current_rank(&self, capacity: u64) -> (EvictionClass, EvictionScore) {
        let uses = self.uses.load(Ordering::Relaxed);
        let floor = EvictionScore::from_bits(self.floor.load(Ordering::Relaxed));
        let score = EvictionScore::new(uses, self.weight, capacity, floor);
        (EvictionClass::from_uses(uses, self.value.fixed_kind()), score)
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
    balance: ClassBalance,
    queue: Mutex<EvictionQueue>,
    evicted: AtomicU64,
}

impl<V: TableValue> Table<V> {
    pub(crate) fn new(capacity: u64) -> Self {
        Self::with_hasher(capacity, SeedableRandomState::random())
    }

    /// Limits last-resort copies to this share of a full table.
    pub(crate) fn limit_last_resort(mut self, share: f64) -> Self {
        self.balance.last_resort_share = share;
        self
    }

    /// A table with a fixed hash seed, for reproducible tests.
    #[cfg(test)]
    pub(crate) fn repeatable(capacity: u64) -> Self {
        Self::with_hasher(capacity, SeedableRandomState::fixed())
    }

    fn with_hasher(capacity: u64, hasher: SeedableRandomState) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Shard(RwLock::new(HashTable::new()))).collect(),
            hasher,
            balance: ClassBalance::new(capacity),
            queue: Mutex::new(EvictionQueue::new()),
            evicted: AtomicU64::new(0),
        }
    }

    fn shard(&self, hash: u64) -> &Shard<V> {
        // Use the middle bits: the table within the shard uses the lowest bits and the highest
        // seven.
        let index = usize::try_from(hash >> 40).unwrap_or_default() % SHARDS;
        self.shards.get(index).expect("there are as many shards as that")
    }

    fn queue(&self) -> MutexGuard<'_, EvictionQueue> {
        self.queue.lock()
    }

    /// The value of `key`; counts as a use.
    #[cfg(test)]
    pub(crate) fn get(&self, key: &str) -> Option<V> {
        self.get_and_notify(key, u8::MAX, |_| {})
    }

    /// The value of `key`; counts as a use. `on_popular` is called when the use count reaches
    /// `min_uses`.
    pub(crate) fn get_and_notify(
        &self,
        key: &str,
        min_uses: u8,
        on_popular: impl FnOnce(&V),
    ) -> Option<V> {
        let hash = self.hasher.hash_one(key.as_bytes());
        let shard = self.shard(hash).0.read();
        let entry = shard.find(hash, |entry| entry.value.key() == key.as_bytes())?;
        if entry.record_use(&self.balance) == min_uses {
            on_popular(&entry.value);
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

    pub(crate) fn raise_uses(&self, key: &str, uses: u8) {
        let hash = self.hasher.hash_one(key.as_bytes());
        let shard = self.shard(hash).0.read();
        if let Some(entry) = shard.find(hash, |entry| entry.value.key() == key.as_bytes()) {
            entry.uses.fetch_max(uses.min(MAX_USES), Ordering::Relaxed);
        }
    }

    /// Like [`Table::modify`], without a callback for events.
    #[cfg(test)]
    pub(crate) fn change(&self, key: &str, change: impl FnOnce(Option<&V>) -> TableUpdate<V>) {
        self.modify(key, change, |_, _, _| {});
    }

    /// Changes the value of `key` atomically. `notify` is called for each entry that changes, in the same
    /// step, with the number of its uses.
    pub(crate) fn modify(
        &self,
        key: &str,
        change: impl FnOnce(Option<&V>) -> TableUpdate<V>,
        mut notify: impl FnMut(TableEvent, &V, u8),
    ) {
        let hash = self.hasher.hash_one(key.as_bytes());
        let _old; // dropped after the lock is released
        let mut shard = self.shard(hash).write();
        match shard.find_entry(hash, |entry| entry.value.key() == key.as_bytes()) {
            Ok(mut occupied) => match change(Some(&occupied.get().value)) {
                TableUpdate::Keep => return,
                TableUpdate::Put(value) if self.fits(&value) => {
                    let entry = occupied.get_mut();
                    let weight = value.weight();
                    self.balance.add(entry.kind, weight);
                    self.balance.subtract(entry.kind, entry.weight);
                    entry.weight = weight;
                    _old = std::mem::replace(&mut entry.value, value);
                    notify(TableEvent::Inserted, &entry.value, *entry.uses.get_mut());
                }
                TableUpdate::Put(_) | TableUpdate::Remove => {
                    let (entry, _) = occupied.remove();
                    self.balance.subtract(entry.kind, entry.weight);
                    self.queue().remove(entry.position(), hash);
                    notify(TableEvent::Removed, &entry.value, entry.uses.into_inner());
                    _old = entry.value;
                }
            },
            Err(vacant) => match change(None) {
                TableUpdate::Put(value) if self.fits(&value) => {
                    let mut entry = self.new_entry(hash, value);
                    notify(TableEvent::Inserted, &entry.value, *entry.uses.get_mut());
                    vacant.into_table().insert_unique(hash, entry, |entry| {
                        self.hasher.hash_one(entry.value.key())
                    });
                }
                TableUpdate::Put(value) => return notify(TableEvent::Removed, &value, 0),
                TableUpdate::Keep | TableUpdate::Remove => return,
            },
        }
        drop(shard);
        self.evict_to_fit(notify);
    }

    /// Grows the table, or shrinks it immediately. `notify` is called for each evicted entry, as by
    /// [`Table::modify`].
    pub(crate) fn resize(&self, capacity: u64, notify: impl FnMut(TableEvent, &V, u8)) {
        self.balance.set_capacity(capacity);
        self.evict_to_fit(notify);
    }

    fn fits(&self, value: &V) -> bool {
        u64::from(value.weight()) <= self.balance.capacity()
    }

    fn new_entry(&self, hash: u64, value: V) -> Entry<V> {
        let weight = value.weight();
        let mut queue = self.queue();
        let entries = queue.len();
        let uses = queue.sketch.record_insert(hash, entries);
        let kind = EvictionClass::from_uses(uses, value.fixed_kind());
        let floor = self.balance.floor(kind);
        let score = EvictionScore::new(
            uses,
            weight,
            self.balance.capacity(),
            EvictionScore::from_bits(floor),
        );
        let position = queue.push(kind, score, hash);
        self.balance.add(kind, weight);
        let uses = AtomicU8::new(uses);
        let floor = AtomicU64::new(floor);
        Entry { value, score: position.score, floor, weight, kind, uses }
    }

    /// Evicts entries until the rest fits.
    fn evict_to_fit(&self, mut notify: impl FnMut(TableEvent, &V, u8)) {
        let capacity = self.balance.capacity();
        while self.balance.weight() > capacity {
            let Some((position, hash)) = self.queue().pop_victim(&self.balance) else { return };
            let _entry; // dropped after the lock is released
            let mut shard = self.shard(hash).write();
            let Ok(mut occupied) = shard.find_entry(hash, |entry| entry.position() == position)
            else {
                continue; // removed concurrently
            };
            let (kind, score) = occupied.get().current_rank(capacity);
            let mut queue = self.queue();
            queue.remove(position, hash); // in case the entry was replaced concurrently and queued at the same position
            let has_room = self.balance.weight() <= capacity; // another thread has evicted meanwhile
            if has_room || kind != position.kind || score > position.score {
                let entry = occupied.get_mut();
                entry.score = queue.push(kind, score, hash).score;
                entry.kind = kind;
                self.balance.add(kind, entry.weight);
                self.balance.subtract(position.kind, entry.weight);
                continue;
            }
            let (entry, _) = occupied.remove();
            self.balance.record_eviction(kind, position.score);
            self.balance.subtract(kind, entry.weight);
            self.evicted.fetch_add(1, Ordering::Relaxed);
            let uses = entry.uses.load(Ordering::Relaxed);
            queue.sketch.record_uses(hash, uses);
            drop(queue);
            notify(TableEvent::Evicted, &entry.value, uses);
            _entry = entry;
        }
    }

    /// All values; each shard is read when the iteration reaches it.
    pub(crate) fn values(&self) -> impl Iterator<Item = V> {
        self.values_with_uses().map(|(_, value)| value)
    }

    /// Like [`Table::values`], with the use count of each.
    pub(crate) fn values_with_uses(&self) -> impl Iterator<Item = (u8, V)> {
        self.shards.iter().flat_map(|shard| {
            let shard = shard.0.read();
            let read = |entry: &Entry<V>| (entry.uses.load(Ordering::Relaxed), entry.value.clone());
            shard.iter().map(read).collect::<Vec<_>>()
        })
    }

    /// Like [`Table::values`], but only the values used at least `min_uses` times.
    pub(crate) fn popular_values(&self, min_uses: u8) -> impl Iterator<Item = V> {
        self.shards.iter().flat_map(move |shard| {
            let shard = shard.0.read();
            let is_popular = |entry: &&Entry<V>| entry.uses.load(Ordering::Relaxed) >= min_uses;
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

    pub(crate) fn capacity(&self) -> u64 {
        self.balance.capacity()
    }

    /// Weight that can be added without an eviction.
    pub(crate) fn free_capacity(&self) -> u64 {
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

        fn fixed_kind(&self) -> Option<EvictionClass> {
            (self.0.contains('?')).then_some(EvictionClass::Error)
        }
    }

    fn key(n: u32) -> String {
        format!("s http  /{n}")
    }

    impl Table<Thing> {
        fn put(&self, n: u32, weight: u32) {
            self.change(&key(n), |_| TableUpdate::Put((key(n), weight)));
        }

        fn weight_of(&self, n: u32) -> Option<u32> {
            self.get(&key(n)).map(|(_, weight)| weight)
        }
    }

    /// Checks that the table's counters match its contents.
    fn is_sound(table: &Table<Thing>) {
        let all: Vec<_> = table.values().collect();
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

    #[test]
    fn concurrent_evictions_remove_no_more_than_needed() {
        let table = Table::new(200);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for n in 0..20_000 {
                    table.put(n, 100);
                    assert!(n == 0 || table.weight() >= 200, "{n}");
                }
            });
            while !writer.is_finished() {
                table.resize(200, |_, _, _| {}); // as the timer of the memory budget does
            }
        });
    }

    /// The share of requests for 75 popular images that hit in a store with twice their size, while
    /// 40,000 other URLs are requested `times` times each.
    fn hits_of_images(other: impl Fn(u32) -> String, times: u32) -> f64 {
        let table = Table::repeatable(16 << 20);
        let ask = |key: &str, weight| {
            let hit = table.get(key).is_some();
            if !hit {
                table.change(key, |_| TableUpdate::Put((key.to_owned(), weight)));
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
                            0 => table.change(&key(name), |_| TableUpdate::Remove),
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
                        0 => TableUpdate::Keep,
                        1 => TableUpdate::Remove,
                        _ => TableUpdate::Put((key(n), step)),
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
                    table.change(&key(n), |_| TableUpdate::Remove);
                } else {
                    table.put(n, weight);
                }
                is_sound(&table);
            }
        }
    }
}
