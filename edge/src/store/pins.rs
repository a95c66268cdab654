//! Pinned responses: the edge keeps them until a given time, for example before a launch.
//!
//! A pin is a key and a time. While the store holds the key, nothing else is kept here. A response
//! that the store evicts or does not admit moves here, within a limit of its own. Pinned responses
//! follow the same rules of freshness and purging as any other.
//!
//! # Invariants
//! - An entry is either in the store or here: it moves under the store's lock of its key.
//! - Entries and keys never take more than `most` bytes. Entries that do not fit are dropped and
//!   counted.
//! - Without pins a lookup costs one atomic load, and only if the store has no answer.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use foldhash::fast::RandomState;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::store::key::CacheKey;
use crate::store::table::Change;

/// Memory that a pin takes in addition to its key and entry.
const OVERHEAD: u64 = 128;

/// The pins of a store whose entries are `S`.
#[derive(Debug)]
pub(crate) struct Pins<S> {
    table: RwLock<Table<S>>,
    /// Number of pins, readable without the lock.
    count: AtomicUsize,
    most: AtomicU64,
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
    held: Option<Kept<S>>,
}

#[derive(Debug)]
struct Kept<S> {
    entry: S,
    weight: u32,
}

fn cost(key: &CacheKey) -> u64 {
    OVERHEAD + key.as_str().len() as u64
}

fn weight<S>(held: Option<&Kept<S>>) -> u64 {
    held.map_or(0, |held| u64::from(held.weight))
}

impl<S: Clone> Pins<S> {
    /// No pins yet; they may take `most` bytes.
    pub(crate) fn new(most: u64) -> Self {
        let table = RwLock::new(Table { pins: HashMap::default(), bytes: 0 });
        Self { table, count: AtomicUsize::new(0), most: most.into(), dropped: AtomicU64::new(0) }
    }

    fn most(&self) -> u64 {
        self.most.load(Ordering::Relaxed)
    }

    /// Changes the limit. Entries that are there stay until their pins end.
    pub(crate) fn set_most(&self, most: u64) {
        self.most.store(most, Ordering::Relaxed);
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
        if table.bytes + cost(key) > self.most() {
            return false;
        }
        table.bytes += cost(key);
        table.pins.insert(key.clone(), Pin { until, held: None });
        self.count.store(table.pins.len(), Ordering::Release);
        true
    }

    /// Keeps an evicted `entry` if its key is pinned.
    pub(crate) fn evicted(&self, key: &str, entry: &S, weigh: impl FnOnce(&S) -> u32) {
        if self.is_empty() {
            return;
        }
        let mut table = self.write();
        let Table { pins, bytes } = &mut *table;
        let Some(pin) = pins.get_mut(key) else { return };
        self.hold(pin, bytes, Kept { entry: entry.clone(), weight: weigh(entry) });
    }

    fn hold(&self, pin: &mut Pin<S>, bytes: &mut u64, held: Kept<S>) {
        *bytes -= weight(pin.held.as_ref());
        pin.held = (*bytes + u64::from(held.weight) <= self.most()).then_some(held);
        *bytes += weight(pin.held.as_ref());
        if pin.held.is_none() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The entry that is kept here for `key`.
    pub(crate) fn get(&self, key: &str) -> Option<S> {
        if self.is_empty() {
            return None;
        }
        self.read().pins.get(key)?.held.as_ref().map(|held| held.entry.clone())
    }

    /// Changes the entry of `key`; `weigh` gives the new weight. `Err`, without a change, if there
    /// is none.
    pub(crate) fn change<F: FnOnce(Option<&S>) -> Change<S>>(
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
        let Some(held) = &pin.held else { return Err(change) };
        match change(Some(&held.entry)) {
            Change::Keep => {}
            Change::Put(entry) => {
                let weight = weigh(&entry);
                self.hold(pin, bytes, Kept { entry, weight });
            }
            Change::Remove => {
                *bytes -= u64::from(held.weight);
                pin.held = None;
            }
        }
        Ok(())
    }

    /// All entries.
    pub(crate) fn all(&self) -> Vec<S> {
        if self.is_empty() {
            return Vec::new();
        }
        let table = self.read();
        let held = |pin: &Pin<S>| Some(pin.held.as_ref()?.entry.clone());
        table.pins.values().filter_map(held).collect()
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
            *bytes -= cost(&key) + weight(pin.held.as_ref());
            released.extend(pin.held.map(|held| (key, held.entry)));
        }
        self.count.store(pins.len(), Ordering::Release);
        released
    }

    /// Number of pins, their memory, and how many entries were dropped for lack of memory.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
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
        pins.evicted("a", &1, |_| 10);
        assert_eq!(pins.get("a"), None, "it is not pinned");
        assert!(pins.pin(&key("a"), now + Duration::from_secs(5)));
        assert_eq!(pins.get("a"), None, "the store has it");
        pins.evicted("a", &1, |_| 10);
        pins.evicted("a", &2, |_| 20);
        assert_eq!((pins.get("a"), pins.counts().1), (Some(2), cost(&key("a")) + 20));
        assert!(
            pins.pin(&key("a"), now + Duration::from_secs(1)),
            "which does not make it shorter"
        );
        assert!(pins.expire(now + Duration::from_secs(4)).is_empty());
        assert_eq!(pins.expire(now + Duration::from_secs(5)), [(key("a"), 2)]);
        assert_eq!(pins.counts(), (0, 0, 0));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn drops_and_counts_entries_that_do_not_fit() {
        let (pins, now) = (Pins::new(cost(&key("a")) * 2 + 10), Instant::now());
        assert!(pins.pin(&key("a"), now) && pins.pin(&key("b"), now));
        assert!(!pins.pin(&key("c"), now));
        pins.evicted("a", &1, |_| 10);
        pins.evicted("b", &1, |_| 1);
        assert_eq!((pins.get("a"), pins.get("b"), pins.counts().2), (Some(1), None, 1));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn pinned_entries_can_change() {
        let pins = Pins::new(1_000);
        let (a, weigh) = ("a", |entry: &u32| *entry);
        assert!(pins.change(a, weigh, |_| Change::Put(1)).is_err());
        pins.pin(&key(a), Instant::now());
        assert!(pins.change(a, weigh, |_| Change::Put(1)).is_err(), "the store has it");
        pins.evicted(a, &10, |_| 10);
        assert!(pins.change(a, weigh, |held| Change::Put(held.unwrap() + 5)).is_ok());
        assert_eq!((pins.get("a"), pins.counts().1), (Some(15), cost(&key(a)) + 15));
        assert!(pins.change(a, weigh, |_| Change::Remove).is_ok());
        assert_eq!((pins.get("a"), pins.counts().1), (None, cost(&key(a))));
    }
}
