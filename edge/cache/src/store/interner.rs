//! Interns values that many stored responses have in common.
//!
//! # Invariants
//! - All shared copies take at most [`CAPACITY`] bytes, in addition to the capacity of the store. A
//!   value that does not fit belongs to its response alone, and adds to its weight.
//! - A value seen only once is not interned, so it cannot displace common ones.

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::{RwLock, RwLockWriteGuard};

/// Max bytes of all shared copies.
const CAPACITY: usize = 4 << 20;
/// Max size of one shared copy.
const MAX_INTERNED: usize = 4 << 10;
/// Slots for the hashes of values seen once; a new hash replaces the old one in its slot.
const SLOTS: usize = 4_096;

/// A value that can be interned.
pub(super) trait Internable: Eq + Hash {
    /// Memory used by the value, in bytes.
    fn weight(&self) -> usize;
}

#[derive(Debug)]
pub(super) struct Interner<T> {
    hasher: RandomState,
    seen_once: Box<[AtomicU64]>,
    shared: RwLock<Shared<T>>,
}

#[derive(Debug)]
struct Shared<T> {
    copies: HashTable<Arc<T>>,
    weight: usize,
    /// Number of insertions that must fail before the next scan for unused copies.
    cleanup_delay: usize,
}

impl<T: Internable> Interner<T> {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::default(),
            seen_once: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            shared: RwLock::new(Shared { copies: HashTable::new(), weight: 0, cleanup_delay: 0 }),
        }
    }

    /// Finds the shared copy with the hash of `key` for which `is_same` is true.
    pub(super) fn find(&self, key: impl Hash, is_same: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        let hash = self.hasher.hash_one(key);
        self.shared.read().copies.find(hash, |copy| is_same(copy)).cloned()
    }

    /// Replaces `value` by the shared copy, if there is one. Returns the bytes to charge to the
    /// caller: 0 if the value is shared.
    pub(super) fn intern(&self, value: &mut Arc<T>) -> usize {
        if let Some(existing) = self.find(&**value, |copy| *copy == **value) {
            *value = existing;
            return 0;
        }
        let hash = self.hasher.hash_one(&**value);
        let weight = value.weight();
        if weight > MAX_INTERNED || !self.check_and_record(hash) {
            return weight;
        }
        let mut shared = self.write();
        let shared = &mut *shared;
        if !shared.ensure_capacity(weight) {
            return weight;
        }
        match shared.copies.entry(
            hash,
            |copy| **copy == **value,
            |copy| self.hasher.hash_one(&**copy),
        ) {
            Entry::Occupied(existing) => *value = Arc::clone(existing.get()),
            Entry::Vacant(slot) => {
                slot.insert(Arc::clone(value));
                shared.weight += weight;
            }
        }
        0
    }

    fn write(&self) -> RwLockWriteGuard<'_, Shared<T>> {
        self.shared.write()
    }

    /// Records `hash`, and returns whether its slot already held it.
    fn check_and_record(&self, hash: u64) -> bool {
        let slot = usize::try_from(hash >> 32).unwrap_or_default() % SLOTS;
        let slot = self.seen_once.get(slot);
        slot.is_some_and(|slot| slot.swap(hash, Ordering::Relaxed) == hash)
    }
}

impl<T: Internable> Shared<T> {
    /// Whether `weight` more bytes fit, after dropping unused copies if necessary.
    fn ensure_capacity(&mut self, weight: usize) -> bool {
        if self.weight + weight > CAPACITY {
            if self.cleanup_delay > 0 {
                self.cleanup_delay -= 1;
                return false;
            }
            // Only this table references the dropped copies, and it is locked.
            self.copies.retain(|copy| Arc::strong_count(copy) > 1);
            self.weight = self.copies.iter().map(|copy| copy.weight()).sum();
            self.cleanup_delay = self.copies.len();
        }
        self.weight + weight <= CAPACITY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Internable for String {
        fn weight(&self) -> usize {
            self.len()
        }
    }

    /// The copy that is kept, and its weight.
    fn kept(interner: &Interner<String>, text: &str) -> (Arc<String>, usize) {
        let mut own = Arc::new(text.to_owned());
        let weight = interner.intern(&mut own);
        (own, weight)
    }

    #[test]
    fn what_comes_again_is_shared() {
        let interner = Interner::new();
        let (first, second, third) =
            (kept(&interner, "a"), kept(&interner, "a"), kept(&interner, "a"));
        assert_eq!([first.1, second.1, third.1], [1, 0, 0]);
        assert!(!Arc::ptr_eq(&first.0, &second.0) && Arc::ptr_eq(&second.0, &third.0));
        assert_eq!(kept(&interner, "b").1, 1);
        assert_eq!(*third.0, "a");
    }

    #[test]
    fn shared_copies_have_a_limit() {
        let interner = Interner::new();
        let text = |n: usize| format!("{n:0width$}", width = MAX_INTERNED);
        let twice = |n| [kept(&interner, &text(n)), kept(&interner, &text(n))];
        let held: Vec<_> = (0..2 * CAPACITY / MAX_INTERNED).map(twice).collect();
        let free = held.iter().filter(|[_, (_, weight)]| *weight == 0).count();
        assert_eq!(free, CAPACITY / MAX_INTERNED, "the others are weighed with their responses");
        assert!(interner.write().weight <= CAPACITY);
        drop(held);
        // The room of copies that are no longer used is found again.
        assert!(
            (0..2 * CAPACITY / MAX_INTERNED).any(|_| kept(&interner, &text(usize::MAX)).1 == 0)
        );
        assert!(interner.write().weight <= MAX_INTERNED);
        let large = "x".repeat(MAX_INTERNED + 1);
        assert!((0..3).all(|_| kept(&interner, &large).1 == MAX_INTERNED + 1));
    }
}
