//! Requests in flight, by the client that they count for.
//!
//! # Invariants
//! - A place is given back when its [`Place`] is dropped, on every way: sent, broken off, never answered.
//! - A client takes memory only while it has a request in flight, and all of them at most `most` entries.
//!   Further clients share one.
//!
//! Absent on purpose: idle times. Such a count must not be forgotten while a response is being sent,
//! however long that takes.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::limit::counters::Who;

/// Parts with a lock of their own.
const SHARDS: usize = 16;

type Counts = HashMap<Who, u32, RandomState>;

/// The requests in flight that one limit counts.
#[derive(Debug)]
pub struct InFlight {
    shards: [Mutex<Counts>; SHARDS],
    hasher: RandomState,
    clients: AtomicUsize,
    most: usize,
}

/// A request in flight, until it is dropped.
#[derive(Debug)]
pub struct Place {
    of: Arc<InFlight>,
    who: Who,
}

/// Places in several limits. It takes the memory of a pointer: most requests have none.
#[derive(Debug, Default)]
pub struct Places(Option<Box<Held>>);

#[derive(Debug)]
struct Held(Vec<Place>);

impl Places {
    /// No places.
    pub const NONE: Self = Self(None);

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds all of `others`.
    pub fn append(&mut self, others: Self) {
        let Some(others) = others.0 else { return };
        match &mut self.0 {
            Some(held) => held.0.extend(others.0),
            nothing => *nothing = Some(others),
        }
    }
}

impl From<Vec<Place>> for Places {
    fn from(places: Vec<Place>) -> Self {
        Self((!places.is_empty()).then(|| Box::new(Held(places))))
    }
}

impl InFlight {
    /// Counts for at most `most` clients.
    pub fn new(most: usize) -> Self {
        let hasher = RandomState::new();
        let shards = std::array::from_fn(|_| Mutex::new(HashMap::with_hasher(hasher.clone())));
        Self { shards, hasher, clients: AtomicUsize::new(0), most }
    }

    /// A place for one more request of `who`, if fewer than `limit` are in flight.
    pub fn enter(self: &Arc<Self>, who: Who, limit: u32) -> Option<Place> {
        let who = if self.has_room_for(&who) { who } else { Who::Others };
        let mut counts = self.shard(&who);
        let count = counts.entry(who).or_insert_with(|| {
            self.clients.fetch_add(1, Ordering::Relaxed);
            0
        });
        if *count >= limit {
            return None;
        }
        *count += 1;
        Some(Place { of: Arc::clone(self), who })
    }

    /// Clients with a request in flight.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Threads that ask at the same time may exceed the limit by their number.
    fn has_room_for(&self, who: &Who) -> bool {
        self.clients() < self.most || self.shard(who).contains_key(who)
    }

    fn shard(&self, who: &Who) -> MutexGuard<'_, Counts> {
        let hash = self.hasher.hash_one(who);
        let shard = usize::try_from(hash >> 56).unwrap_or_default() % SHARDS;
        let shard = self.shards.get(shard).unwrap_or(&self.shards[0]);
        shard.lock()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.of.shard(&self.who);
        let Some(count) = counts.get_mut(&self.who) else { return };
        *count = count.saturating_sub(1);
        if *count == 0 {
            counts.remove(&self.who);
            self.of.clients.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_free_again_when_dropped() {
        let counts = Arc::new(InFlight::new(10));
        let (a, b) = (Who::Address(1), Who::Address(2));
        let first = counts.enter(a, 2);
        let second = counts.enter(a, 2);
        assert!(first.is_some() && second.is_some());
        assert!(counts.enter(a, 2).is_none());
        assert!(counts.enter(b, 2).is_some(), "another client has its own places");
        drop(first);
        let third = counts.enter(a, 2);
        assert!(third.is_some());
        drop((second, third));
        assert_eq!(counts.clients(), 0, "nothing is kept of clients without a request");
    }

    #[test]
    fn places_of_several_limits_are_held_together() {
        let counts = Arc::new(InFlight::new(10));
        let enter = |n| Vec::from_iter(counts.enter(Who::Address(n), 1));
        let mut held = Places::NONE;
        for places in [vec![], enter(1), vec![], enter(2)] {
            held.append(places.into());
        }
        assert_eq!((held.is_empty(), counts.clients()), (false, 2));
        drop(held);
        assert_eq!(counts.clients(), 0);
        assert!(Places::from(vec![]).is_empty());
        assert_eq!(size_of::<Places>(), size_of::<usize>());
    }

    #[test]
    fn further_clients_share_places_when_the_table_is_full() {
        let counts = Arc::new(InFlight::new(100));
        let enter = |n: u128| counts.enter(Who::Address(n), 5);
        let known: Vec<_> = (0..100).filter_map(enter).collect();
        assert_eq!(known.len(), 100);
        let further: Vec<_> = (100..1_000).filter_map(enter).collect();
        assert_eq!(further.len(), 5, "all of them have the places of one client");
        assert!(enter(7).is_some(), "a known client keeps its own");
        assert!(counts.clients() <= 101);
    }
}
