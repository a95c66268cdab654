//! Keeps one copy of what many stored responses have in common.
//!
//! # Invariants
//! - All shared copies take at most [`ROOM`] bytes, in addition to the capacity of the store. What does not fit
//!   belongs to its response alone, which is weighed with it.
//! - What came only once is not shared, so it cannot take the room of what is common.

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::{RwLock, RwLockWriteGuard};

/// Bytes of all shared copies.
const ROOM: usize = 4 << 20;
/// The largest shared copy.
const MAX_INTERNED: usize = 4 << 10;
/// Hashes of what came once; a new one replaces the old one in its place.
const PLACES: usize = 4_096;

/// What can be shared.
pub(super) trait Common: Eq + Hash {
    /// Its memory in bytes.
    fn weight(&self) -> usize;
}

/// See the module.
#[derive(Debug)]
pub(super) struct Interner<T> {
    hasher: RandomState,
    came_once: Box<[AtomicU64]>,
    shared: RwLock<Shared<T>>,
}

#[derive(Debug)]
struct Shared<T> {
    copies: HashTable<Arc<T>>,
    weight: usize,
    /// Attempts until unused copies are looked for again.
    pause: usize,
}

impl<T: Common> Interner<T> {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::default(),
            came_once: (0..PLACES).map(|_| AtomicU64::new(0)).collect(),
            shared: RwLock::new(Shared { copies: HashTable::new(), weight: 0, pause: 0 }),
        }
    }

    /// The shared copy that has the hash of `key`, and `is_same`.
    pub(super) fn find(&self, key: impl Hash, is_same: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        let hash = self.hasher.hash_one(key);
        self.shared.read().copies.find(hash, |copy| is_same(copy)).cloned()
    }

    /// Replaces `own` by the shared copy, if there is one. Returns the bytes that `own` takes alone.
    pub(super) fn share(&self, own: &mut Arc<T>) -> usize {
        if let Some(known) = self.find(&**own, |copy| *copy == **own) {
            *own = known;
            return 0;
        }
        let (hash, weight) = (self.hasher.hash_one(&**own), own.weight());
        if weight > MAX_INTERNED || !self.came_before(hash) {
            return weight;
        }
        let mut shared = self.write();
        let shared = &mut *shared;
        if !shared.has_room(weight) {
            return weight;
        }
        match shared.copies.entry(
            hash,
            |copy| **copy == **own,
            |copy| self.hasher.hash_one(&**copy),
        ) {
            Entry::Occupied(known) => *own = Arc::clone(known.get()),
            Entry::Vacant(place) => {
                place.insert(Arc::clone(own));
                shared.weight += weight;
            }
        }
        0
    }

    fn write(&self) -> RwLockWriteGuard<'_, Shared<T>> {
        self.shared.write()
    }

    /// Whether the last one in its place had this hash.
    fn came_before(&self, hash: u64) -> bool {
        let place = usize::try_from(hash >> 32).unwrap_or_default() % PLACES;
        let place = self.came_once.get(place);
        place.is_some_and(|place| place.swap(hash, Ordering::Relaxed) == hash)
    }
}

impl<T: Common> Shared<T> {
    /// Whether there is room for `weight` more, if need be after unused copies are dropped.
    fn has_room(&mut self, weight: usize) -> bool {
        if self.weight + weight > ROOM {
            if self.pause > 0 {
                self.pause -= 1;
                return false;
            }
            // Only this table has those that are dropped, and it is locked.
            self.copies.retain(|copy| Arc::strong_count(copy) > 1);
            self.weight = self.copies.iter().map(|copy| copy.weight()).sum();
            self.pause = self.copies.len();
        }
        self.weight + weight <= ROOM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Common for String {
        fn weight(&self) -> usize {
            self.len()
        }
    }

    /// The copy that is kept, and its weight.
    fn kept(interner: &Interner<String>, text: &str) -> (Arc<String>, usize) {
        let mut own = Arc::new(text.to_owned());
        let weight = interner.share(&mut own);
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
        let held: Vec<_> = (0..2 * ROOM / MAX_INTERNED).map(twice).collect();
        let free = held.iter().filter(|[_, (_, weight)]| *weight == 0).count();
        assert_eq!(free, ROOM / MAX_INTERNED, "the others are weighed with their responses");
        assert!(interner.write().weight <= ROOM);
        drop(held);
        // The room of copies that are no longer used is found again.
        assert!((0..2 * ROOM / MAX_INTERNED).any(|_| kept(&interner, &text(usize::MAX)).1 == 0));
        assert!(interner.write().weight <= MAX_INTERNED);
        let large = "x".repeat(MAX_INTERNED + 1);
        assert!((0..3).all(|_| kept(&interner, &large).1 == MAX_INTERNED + 1));
    }
}
