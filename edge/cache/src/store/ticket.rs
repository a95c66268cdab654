//! Tickets order fetches against withdrawals: a response that was requested before the origin withdrew its URL must not
//! enter the cache, or reach a later client, afterwards.
//!
//! A key is listed only while it has a ticket, so the table is as large as the number of running requests.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::fast::RandomState;
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};

const SHARDS: usize = 16;

type Shard = HashMap<u64, KeyState, RandomState>;

#[derive(Debug, Default)]
struct KeyState {
    tickets: usize,
    withdrawals: u64,
    /// The status of the responses that have caused all withdrawals after `status_since`.
    status: Option<StatusCode>,
    status_since: u64,
}

/// The keys that have tickets, by their hash.
#[derive(Debug, Default)]
pub(super) struct Tickets {
    shards: [Mutex<Shard>; SHARDS],
    hasher: RandomState,
}

impl Tickets {
    pub(super) fn issue(self: &Arc<Self>, key: &str) -> Ticket {
        let hash = self.hasher.hash_one(key);
        let mut shard = self.lock(hash);
        let state = shard.entry(hash).or_default();
        state.tickets += 1;
        let withdrawals = state.withdrawals.into();
        Ticket(Some(IssuedTicket { tickets: Arc::clone(self), hash, withdrawals }))
    }

    /// Voids all tickets of `key` except `own`, the ticket of the request whose response caused the
    /// withdrawal, with this `status`.
    pub(super) fn void_others(&self, key: &str, own: &Ticket, status: Option<StatusCode>) {
        let hash = self.hasher.hash_one(key);
        if let Some(state) = self.lock(hash).get_mut(&hash) {
            if state.status != status {
                state.status = status;
                state.status_since = state.withdrawals;
            }
            state.withdrawals += 1;
            if let Some(own) = own.0.as_ref().filter(|own| own.hash == hash) {
                own.withdrawals.store(state.withdrawals, Relaxed);
            }
        }
    }

    fn lock(&self, hash: u64) -> MutexGuard<'_, Shard> {
        let [first, ..] = &self.shards;
        let index = usize::try_from(hash >> 32).unwrap_or_default() % SHARDS;
        self.shards.get(index).unwrap_or(first).lock()
    }
}

/// The right to cache a response under one key. Take it before the request is sent.
#[derive(Debug)]
pub struct Ticket(Option<IssuedTicket>);

#[derive(Debug)]
struct IssuedTicket {
    tickets: Arc<Tickets>,
    hash: u64,
    /// The key's withdrawal count as last seen by this ticket. It changes only under the shard's
    /// lock.
    withdrawals: AtomicU64,
}

/// The ticket of a request that must not change the cache.
pub static NO_TICKET: Ticket = Ticket::none();

impl Ticket {
    pub const fn none() -> Self {
        Self(None)
    }

    /// Whether the URL was withdrawn since the ticket was issued.
    pub fn is_void(&self) -> bool {
        self.0.as_ref().is_some_and(|issued| {
            let shard = issued.tickets.lock(issued.hash);
            let current = shard.get(&issued.hash).map(|state| state.withdrawals);
            current != Some(issued.withdrawals.load(Relaxed))
        })
    }

    /// Makes the ticket valid again if only responses with `status` have voided it. On a busy page that
    /// is private or redirects, each guest's response would otherwise prevent the first outage copy.
    pub fn excuse_status(&self, status: StatusCode) {
        let Some(issued) = &self.0 else { return };
        if let Some(state) = issued.tickets.lock(issued.hash).get(&issued.hash)
            && state.status == Some(status)
            && state.status_since <= issued.withdrawals.load(Relaxed)
        {
            issued.withdrawals.store(state.withdrawals, Relaxed);
        }
    }

    pub(super) fn allows_write(&self) -> bool {
        self.0.is_some() && !self.is_void()
    }
}

impl Clone for Ticket {
    fn clone(&self) -> Self {
        Self(self.0.as_ref().map(|issued| {
            issued.tickets.lock(issued.hash).entry(issued.hash).or_default().tickets += 1;
            let withdrawals = issued.withdrawals.load(Relaxed).into();
            IssuedTicket { tickets: Arc::clone(&issued.tickets), hash: issued.hash, withdrawals }
        }))
    }
}

impl Drop for IssuedTicket {
    fn drop(&mut self) {
        if let Entry::Occupied(mut state) = self.tickets.lock(self.hash).entry(self.hash) {
            state.get_mut().tickets -= 1;
            if state.get().tickets == 0 {
                state.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_voids_only_older_tickets_of_its_key() {
        let tickets = Arc::new(Tickets::default());
        let [older, own, other] = ["a", "a", "b"].map(|key| tickets.issue(key));
        let copy = older.clone();
        drop(older);
        tickets.void_others("a", &own, None);
        let newer = tickets.issue("a");
        let allowed = [&copy, &own, &other, &newer, &NO_TICKET].map(Ticket::allows_write);
        assert_eq!(allowed, [false, true, true, true, false]);

        drop((copy, own, other, newer));
        assert!(tickets.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn only_the_expected_status_is_excused() {
        let [private, refused] = [StatusCode::OK, StatusCode::FORBIDDEN];
        for (statuses, is_void) in [
            (&[private, private][..], false),
            (&[private, refused], true),
            (&[refused, private], true),
        ] {
            let tickets = Arc::<Tickets>::default();
            let seed = tickets.issue("a");
            for status in statuses {
                tickets.void_others("a", &tickets.issue("a"), Some(*status));
            }
            seed.excuse_status(private);
            assert_eq!(seed.is_void(), is_void, "{statuses:?}");
        }
    }
}
