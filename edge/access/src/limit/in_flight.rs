//! Counts requests in flight, by client.
//!
//! # Invariants
//! - Dropping a [`InFlightPermit`] releases it, whether the response was sent, aborted or never
//!   started.
//! - A client uses memory only while it has a request in flight. There are at most `max_keys`
//!   entries; further clients share one.
//!
//! There is no idle timeout: a count must last as long as its response is being sent.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::limit::counters::CounterKey;

/// Number of shards, each with its own lock.
const SHARDS: usize = 16;

type Counts = HashMap<CounterKey, u32, RandomState>;

/// The requests in flight that one limit counts.
#[derive(Debug)]
pub struct InFlight {
    shards: [Mutex<Counts>; SHARDS],
    hasher: RandomState,
    clients: AtomicUsize,
    max_keys: usize,
}

/// Counts as one request in flight until it is dropped.
#[derive(Debug)]
pub struct InFlightPermit {
    owner: Arc<InFlight>,
    key: CounterKey,
}

/// Permits of several limits. Pointer-sized, because most requests have none.
#[derive(Debug, Default)]
pub struct InFlightPermits(Option<Box<PermitList>>);

#[derive(Debug)]
struct PermitList(Vec<InFlightPermit>);

impl InFlightPermits {
    /// No permits.
    pub const NONE: Self = Self(None);

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds all of `others`.
    pub fn append(&mut self, others: Self) {
        let Some(others) = others.0 else { return };
        match &mut self.0 {
            Some(list) => list.0.extend(others.0),
            nothing => *nothing = Some(others),
        }
    }
}

impl From<Vec<InFlightPermit>> for InFlightPermits {
    fn from(permits: Vec<InFlightPermit>) -> Self {
        Self((!permits.is_empty()).then(|| Box::new(PermitList(permits))))
    }
}

impl InFlight {
    /// Tracks at most `max_keys` clients.
    pub fn new(max_keys: usize) -> Self {
        let hasher = RandomState::new();
        let shards = std::array::from_fn(|_| Mutex::new(HashMap::with_hasher(hasher.clone())));
        Self { shards, hasher, clients: AtomicUsize::new(0), max_keys }
    }

    /// Acquires a permit, if fewer than `limit` requests of this key are in flight.
    pub fn try_acquire(self: &Arc<Self>, key: CounterKey, limit: u32) -> Option<InFlightPermit> {
        let key = if self.has_capacity_for(&key) { key } else { CounterKey::Shared };
        let mut counts = self.shard(&key);
        let count = counts.entry(key).or_insert_with(|| {
            self.clients.fetch_add(1, Ordering::Relaxed);
            0
        });
        if *count >= limit {
            return None;
        }
        *count += 1;
        Some(InFlightPermit { owner: Arc::clone(self), key })
    }

    /// Number of clients with a request in flight.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Whether `key` is tracked or can be added. Concurrent callers may exceed `max_keys` by one
    /// key each.
    fn has_capacity_for(&self, key: &CounterKey) -> bool {
        self.clients() < self.max_keys || self.shard(key).contains_key(key)
    }

    fn shard(&self, key: &CounterKey) -> MutexGuard<'_, Counts> {
        let hash = self.hasher.hash_one(key);
        let shard = usize::try_from(hash >> 56).unwrap_or_default() % SHARDS;
        let shard = self.shards.get(shard).unwrap_or(&self.shards[0]);
        shard.lock()
    }
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        let mut counts = self.owner.shard(&self.key);
        let Some(count) = counts.get_mut(&self.key) else { return };
        *count = count.saturating_sub(1);
        if *count == 0 {
            counts.remove(&self.key);
            self.owner.clients.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_free_again_when_dropped() {
        let counts = Arc::new(InFlight::new(10));
        let (a, b) = (CounterKey::Address(1), CounterKey::Address(2));
        let first = counts.try_acquire(a, 2);
        let second = counts.try_acquire(a, 2);
        assert!(first.is_some() && second.is_some());
        assert!(counts.try_acquire(a, 2).is_none());
        assert!(counts.try_acquire(b, 2).is_some(), "another client has its own places");
        drop(first);
        let third = counts.try_acquire(a, 2);
        assert!(third.is_some());
        drop((second, third));
        assert_eq!(counts.clients(), 0, "nothing is kept of clients without a request");
    }

    #[test]
    fn places_of_several_limits_are_held_together() {
        let counts = Arc::new(InFlight::new(10));
        let enter = |n| Vec::from_iter(counts.try_acquire(CounterKey::Address(n), 1));
        let mut held = InFlightPermits::NONE;
        for places in [vec![], enter(1), vec![], enter(2)] {
            held.append(places.into());
        }
        assert_eq!((held.is_empty(), counts.clients()), (false, 2));
        drop(held);
        assert_eq!(counts.clients(), 0);
        assert!(InFlightPermits::from(vec![]).is_empty());
        assert_eq!(size_of::<InFlightPermits>(), size_of::<usize>());
    }

    #[test]
    fn further_clients_share_places_when_the_table_is_full() {
        let counts = Arc::new(InFlight::new(100));
        let enter = |n: u128| counts.try_acquire(CounterKey::Address(n), 5);
        let known: Vec<_> = (0..100).filter_map(enter).collect();
        assert_eq!(known.len(), 100);
        let further: Vec<_> = (100..1_000).filter_map(enter).collect();
        assert_eq!(further.len(), 5, "all of them have the places of one client");
        assert!(enter(7).is_some(), "a known client keeps its own");
        assert!(counts.clients() <= 101);
    }
}
