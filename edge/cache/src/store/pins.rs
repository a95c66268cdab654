//! Pinned responses: the edge keeps them cached until a given time, for example before a launch.
//!
//! A pin is a key and a time. While the store holds the key, the pin has no entry. A response that
//! the store evicts or does not admit moves here, within a limit of its own. Pinned responses
//! follow the same rules of freshness and purging as any other.
//!
//! # Invariants
//! - An entry is either in the store or here: it moves under the store's lock of its key.
//! - Entries and keys never take more than `max_bytes` bytes. Entries that do not fit are dropped
//!   and counted.
//! - Without pins a lookup costs one atomic load, and only after a miss in the store.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use foldhash::fast::RandomState;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::store::key::CacheKey;
use crate::store::table::TableUpdate;

/// Memory that a pin takes in addition to its key and entry.
const OVERHEAD: u64 = 128;

/// The pins of a store whose entries are `S`.
#[derive(Debug)]
pub(crate) struct Pins<S> {
    table: RwLock<Table<S>>,
    /// Number of pins, readable without the lock.
    count: AtomicUsize,
    max_bytes: AtomicU64,
    /// Pinned entries that were dropped for lack of memory.
    dropped: AtomicU64,
}

#[derive(Debug)]
struct Table<S> {
    pins: HashMap<CacheKey, Pin<S>, RandomState>,
    bytes: u64,
}

#[derive(Debug)]
struct Pin<S> {
    until: Instant,
    pinned: Option<PinnedEntry<S>>,
}

#[derive(Debug)]
struct PinnedEntry<S> {
    entry: S,
    weight: u32,
}

fn key_weight(key: &CacheKey) -> u64 {
    OVERHEAD + key.as_str().len() as u64
}

fn weight<S>(pinned: Option<&PinnedEntry<S>>) -> u64 {
    pinned.map_or(0, |pinned| u64::from(pinned.weight))
}

impl<S: Clone> Pins<S> {
    /// Creates an empty table with a memory limit of `max_bytes`.
    pub(crate) fn new(max_bytes: u64) -> Self {
        let table = RwLock::new(Table { pins: HashMap::default(), bytes: 0 });
        Self {
            table,
            count: AtomicUsize::new(0),
            max_bytes: max_bytes.into(),
            dropped: AtomicU64::new(0),
        }
    }

    fn max_bytes(&self) -> u64 {
        self.max_bytes.load(Ordering::Relaxed)
    }

    /// Changes the limit. Existing entries stay until their pins expire.
    pub(crate) fn set_max_bytes(&self, max_bytes: u64) {
        self.max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    fn read(&self) -> RwLockReadGuard<'_, Table<S>> {
        self.table.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table<S>> {
        self.table.write()
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Pins `key` at least until `until`, even if nothing is stored yet. `false` if there is no
    /// memory left.
    pub(crate) fn pin(&self, key: &CacheKey, until: Instant) -> bool {
        let mut table = self.write();
        if let Some(pin) = table.pins.get_mut(key) {
            pin.until = pin.until.max(until);
            return true;
        }
        if table.bytes + key_weight(key) > self.max_bytes() {
            return false;
        }
        table.bytes += key_weight(key);
        table.pins.insert(key.clone(), Pin { until, pinned: None });
        self.count.store(table.pins.len(), Ordering::Release);
        true
    }

    /// Keeps an evicted `entry` if its key is pinned.
    pub(crate) fn on_evicted(&self, key: &str, entry: &S, weigh: impl FnOnce(&S) -> u32) {
        if self.is_empty() {
            return;
        }
        let mut table = self.write();
        let Table { pins, bytes } = &mut *table;
        let Some(pin) = pins.get_mut(key) else { return };
        self.store_entry(pin, bytes, PinnedEntry { entry: entry.clone(), weight: weigh(entry) });
    }

    fn store_entry(&self, pin: &mut Pin<S>, bytes: &mut u64, pinned: PinnedEntry<S>) {
        *bytes -= weight(pin.pinned.as_ref());
        pin.pinned = (*bytes + u64::from(pinned.weight) <= self.max_bytes()).then_some(pinned);
        *bytes += weight(pin.pinned.as_ref());
        if pin.pinned.is_none() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        !self.is_empty() && self.read().pins.contains_key(key)
    }

    /// The entry for `key`, if it was moved here from the store.
    pub(crate) fn get(&self, key: &str) -> Option<S> {
        if self.is_empty() {
            return None;
        }
        self.read().pins.get(key)?.pinned.as_ref().map(|pinned| pinned.entry.clone())
    }

    /// Changes the entry of `key`; `weigh` gives the new weight. Returns `change` uncalled, as
    /// `Err`, if there is no entry.
    pub(crate) fn modify<F: FnOnce(Option<&S>) -> TableUpdate<S>>(
        &self,
        key: &str,
        weigh: impl FnOnce(&S) -> u32,
        change: F,
    ) -> Result<(), F> {
        if self.is_empty() {
            return Err(change);
        }
        let mut table = self.write();
        let Table { pins, bytes } = &mut *table;
        let Some(pin) = pins.get_mut(key) else { return Err(change) };
        let Some(pinned) = &pin.pinned else { return Err(change) };
        match change(Some(&pinned.entry)) {
            TableUpdate::Keep => {}
            TableUpdate::Put(entry) => {
                let weight = weigh(&entry);
                self.store_entry(pin, bytes, PinnedEntry { entry, weight });
            }
            TableUpdate::Remove => {
                *bytes -= u64::from(pinned.weight);
                pin.pinned = None;
            }
        }
        Ok(())
    }

    pub(crate) fn entries(&self) -> Vec<S> {
        if self.is_empty() {
            return Vec::new();
        }
        let table = self.read();
        let pinned = |pin: &Pin<S>| Some(pin.pinned.as_ref()?.entry.clone());
        table.pins.values().filter_map(pinned).collect()
    }

    /// Removes expired pins, and returns their entries to the store.
    pub(crate) fn expire(&self, now: Instant) -> Vec<(CacheKey, S)> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut table = self.write();
        let Table { pins, bytes } = &mut *table;
        let mut released = Vec::new();
        for (key, pin) in pins.extract_if(|_, pin| pin.until <= now) {
            *bytes -= key_weight(&key) + weight(pin.pinned.as_ref());
            released.extend(pin.pinned.map(|pinned| (key, pinned.entry)));
        }
        self.count.store(pins.len(), Ordering::Release);
        released
    }

    /// Number of pins, their memory, and how many entries were dropped for lack of memory.
    pub(crate) fn stats(&self) -> (u64, u64, u64) {
        let table = self.read();
        (table.pins.len() as u64, table.bytes, self.dropped.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn key(name: &str) -> CacheKey {
        CacheKey::from(name)
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn keeps_evicted_entries_until_the_pin_expires() {
        let (pins, now) = (Pins::new(1_000), Instant::now());
        pins.on_evicted("a", &1, |_| 10);
        assert_eq!(pins.get("a"), None, "it is not pinned");
        assert!(pins.pin(&key("a"), now + Duration::from_secs(5)));
        assert_eq!(pins.get("a"), None, "the store has it");
        pins.on_evicted("a", &1, |_| 10);
        pins.on_evicted("a", &2, |_| 20);
        assert_eq!((pins.get("a"), pins.stats().1), (Some(2), key_weight(&key("a")) + 20));
        assert!(
            pins.pin(&key("a"), now + Duration::from_secs(1)),
            "which does not make it shorter"
        );
        assert!(pins.expire(now + Duration::from_secs(4)).is_empty());
        assert_eq!(pins.expire(now + Duration::from_secs(5)), [(key("a"), 2)]);
        assert_eq!(pins.stats(), (0, 0, 0));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn drops_and_counts_entries_that_do_not_fit() {
        let (pins, now) = (Pins::new(key_weight(&key("a")) * 2 + 10), Instant::now());
        assert!(pins.pin(&key("a"), now) && pins.pin(&key("b"), now));
        assert!(!pins.pin(&key("c"), now));
        pins.on_evicted("a", &1, |_| 10);
        pins.on_evicted("b", &1, |_| 1);
        assert_eq!((pins.get("a"), pins.get("b"), pins.stats().2), (Some(1), None, 1));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn pinned_entries_can_change() {
        let pins = Pins::new(1_000);
        let (a, weigh) = ("a", |entry: &u32| *entry);
        assert!(pins.modify(a, weigh, |_| TableUpdate::Put(1)).is_err());
        pins.pin(&key(a), Instant::now());
        assert!(pins.modify(a, weigh, |_| TableUpdate::Put(1)).is_err(), "the store has it");
        pins.on_evicted(a, &10, |_| 10);
        assert!(pins.modify(a, weigh, |held| TableUpdate::Put(held.unwrap() + 5)).is_ok());
        assert_eq!((pins.get("a"), pins.stats().1), (Some(15), key_weight(&key(a)) + 15));
        assert!(pins.modify(a, weigh, |_| TableUpdate::Remove).is_ok());
        assert_eq!((pins.get("a"), pins.stats().1), (None, key_weight(&key(a))));
    }
}
