//! Request collapsing (RFC 9111 §4): one request leads the fetch, the others follow.
//!
//! A flight is one running fetch. It begins with a leader; later requests for the same key follow.
//! When the head of the answer arrives, followers that match its `Vary` read the body as it comes
//! in. An answer that may not be shared goes only to the leader. The others send their own
//! requests, and for a while this key is not collapsed ([`Collapse::keep_apart`]), so that requests
//! for uncacheable pages do not queue.
//!
//! # Invariants
//! - A flight always lands: however its task ends, all waiting requests get a result.
//! - A flight leaves the table only after its response is in the store, so that one of them always
//!   has it. A new leader checks the store again.

pub(crate) mod arriving_body;
pub(crate) mod flight;
pub(crate) mod own_fetch;
pub(crate) mod runs;
pub(crate) mod shared_fetch;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use crate::collapse::flight::{FetchResult, Flight, Partial, WaiterGuard, lost};
use crate::collapse::runs::Runs;
use crate::purge::epochs::{Demand, Epochs, Tags};
use crate::store::key::CacheKey;

/// Number of tables, each with its own lock.
const SHARDS: usize = 16;
/// Limit per shard of keys remembered as uncacheable, and of keys remembered as shareable.
const MAX_KNOWN: usize = 1_024;
/// Limit per shard of remembered failures.
const MAX_FAILED: usize = 1_024;

/// What the body of a fetch is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Clients: after the last one leaves, the fetch continues only if the rest is worth it.
    ByClients,
    /// The store, in the background: it needs the complete body.
    ByStore,
}

/// The leader's handle of a flight. Dropping it lands the flight and removes it from the table.
pub(crate) struct Lead {
    pub(crate) flight: Arc<Flight>,
    pub(crate) wanted: Wanted,
    key: CacheKey,
    collapse: Arc<Collapse>,
}

impl Lead {
    pub(crate) fn key(&self) -> &CacheKey {
        &self.key
    }

    /// Registers the leader's own client as a waiter.
    pub(crate) fn add_waiter(&self) -> WaiterGuard {
        WaiterGuard::on(&self.flight)
    }
}

impl Drop for Lead {
    fn drop(&mut self) {
        if self.flight.result().is_none() {
            self.flight.land(lost());
        }
        self.collapse.remove(&self.key, &self.flight);
    }
}

/// How a request may get its answer.
pub(crate) enum Role {
    /// It fetches.
    Leader(Lead),
    /// It waits for a running fetch.
    Follower(WaiterGuard),
    /// It fetches for itself, because earlier answers could not be shared.
    Apart(Lead),
}

/// The running fetches, shared by all cores.
pub(crate) struct Collapse {
    shards: Vec<Mutex<Shard>>,
    pub(crate) runs: Runs,
    hasher: RandomState,
    flights: AtomicU64,
    /// Number of the next flight.
    next: AtomicU64,
    epochs: Arc<Epochs>,
    /// How long a key is remembered as uncacheable or shareable.
    known_for: Duration,
}

/// Keys, and until when they are remembered.
type Known = HashMap<CacheKey, Instant, RandomState>;

#[derive(Default)]
struct Shard {
    flights: HashMap<CacheKey, SmallVec<[Arc<Flight>; 1]>, RandomState>,
    apart: Known,
    shared: Known,
    /// Remembered failures, in the order of their expiry.
    failed: VecDeque<(Instant, CacheKey, Arc<Flight>)>,
}

impl Shard {
    fn remove(&mut self, key: &CacheKey, flight: &Arc<Flight>) {
        if let Some((key, mut flights)) = self.flights.remove_entry(key) {
            flights.retain(|other| !Arc::ptr_eq(other, flight));
            if !flights.is_empty() {
                self.flights.insert(key, flights);
            }
        }
    }

    /// Forgets expired failures.
    fn forget(&mut self, now: Instant) {
        while self.failed.front().is_some_and(|(until, _, _)| *until <= now)
            && let Some((_, key, flight)) = self.failed.pop_front()
        {
            self.remove(&key, &flight);
        }
    }
}

impl Collapse {
    pub(crate) fn new(epochs: Arc<Epochs>, known_for: Duration) -> Arc<Self> {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Arc::new(Self {
            shards,
            runs: Runs::default(),
            hasher: RandomState::default(),
            flights: AtomicU64::new(0),
            next: AtomicU64::new(0),
            epochs,
            known_for,
        })
    }

    fn shard(&self, key: &CacheKey) -> MutexGuard<'_, Shard> {
        let hash = usize::try_from(self.hasher.hash_one(key) >> 32).unwrap_or_default();
        let shard = self.shards.get(hash % SHARDS).or(self.shards.first());
        shard.expect("there is at least one shard").lock()
    }

    /// Joins a fetch for `key` that suits `request`, or begins one. `tried` lists the flights whose
    /// answers did not match. A fetch does not suit if a purge was applied after its start and
    /// before this request (`demand`).
    pub(crate) fn join(
        self: &Arc<Self>,
        key: &CacheKey,
        request: &HeaderMap,
        tried: &[u64],
        demand: Demand,
        now: Instant,
    ) -> Role {
        let mut shard = self.shard(key);
        shard.forget(now);
        let is_apart = shard.apart.get(key).is_some_and(|until| now < *until);
        let suits = |flight: &&Arc<Flight>| {
            (!is_apart || flight.failure().is_some())
                && !tried.contains(&flight.number())
                && self.epochs.may_share(demand, flight.stamp(), &key.resource(), &Tags::default())
                && flight.suits(request, now)
        };
        if let Some(flight) = shard.flights.get(key).and_then(|all| all.iter().find(suits)) {
            return Role::Follower(WaiterGuard::on(flight));
        }
        if is_apart {
            drop(shard);
            return Role::Apart(self.lead(key, &self.flight(now)));
        }
        let flight = self.flight(now);
        shard.flights.entry(key.clone()).or_default().push(Arc::clone(&flight));
        drop(shard);
        Role::Leader(self.lead(key, &flight))
    }

    /// Leads a fetch that no other request may follow.
    pub(crate) fn lead_alone(self: &Arc<Self>, key: &CacheKey, now: Instant) -> Lead {
        self.lead(key, &self.flight(now))
    }

    fn flight(&self, now: Instant) -> Arc<Flight> {
        Flight::new(self.next.fetch_add(1, Relaxed), self.epochs.stamp(), now)
    }

    fn lead(self: &Arc<Self>, key: &CacheKey, flight: &Arc<Flight>) -> Lead {
        self.flights.fetch_add(1, Relaxed);
        let (flight, key, collapse) = (Arc::clone(flight), key.clone(), Arc::clone(self));
        Lead { flight, wanted: Wanted::ByClients, key, collapse }
    }

    fn remove(&self, key: &CacheKey, flight: &Arc<Flight>) {
        let mut shard = self.shard(key);
        let is_listed = || {
            shard
                .flights
                .get(key)
                .is_some_and(|flights| flights.iter().any(|other| Arc::ptr_eq(other, flight)))
        };
        match flight.failure() {
            Some(until) if is_listed() && shard.failed.len() < MAX_FAILED => {
                shard.failed.push_back((until, key.clone(), Arc::clone(flight)));
            }
            Some(_) | None => shard.remove(key, flight),
        }
        drop(shard);
        self.flights.fetch_sub(1, Relaxed);
    }

    /// A response for `key` that is still arriving and that `request` may read.
    pub(crate) fn arriving(&self, key: &CacheKey, request: &HeaderMap) -> Option<Arc<Partial>> {
        let shard = self.shard(key);
        shard.flights.get(key)?.iter().find_map(|flight| match &*flight.result() {
            Some(FetchResult::Shared(partial)) => {
                partial.head.vary.matches(request).then(|| Arc::clone(partial))
            }
            None
            | Some(
                FetchResult::Complete(_)
                | FetchResult::Validated(_)
                | FetchResult::ValidatedForLeader(_)
                | FetchResult::Stored
                | FetchResult::Cancelled
                | FetchResult::Sliced { .. }
                | FetchResult::Private
                | FetchResult::Refused { .. }
                | FetchResult::Failed(_),
            ) => None,
        })
    }

    /// Remembers that answers for `key` may not be shared.
    pub(crate) fn keep_apart(&self, key: &CacheKey, now: Instant) {
        remember(&mut self.shard(key).apart, key, now, self.known_for);
    }

    /// Remembers that answers for `key` may be shared, even those to requests with credentials.
    pub(crate) fn share(&self, key: &CacheKey, now: Instant) {
        remember(&mut self.shard(key).shared, key, now, self.known_for);
    }

    /// Whether answers are remembered as shareable, and not as uncacheable.
    pub(crate) fn is_shared(&self, key: &CacheKey, now: Instant) -> bool {
        let shard = self.shard(key);
        let knows = |keys: &Known| keys.get(key).is_some_and(|until| now < *until);
        knows(&shard.shared) && !knows(&shard.apart)
    }

    /// Collapses requests for `key` again, after an answer could be shared.
    pub(crate) fn bring_together(&self, key: &CacheKey) {
        let mut shard = self.shard(key);
        if !shard.apart.is_empty() {
            shard.apart.remove(key);
        }
    }

    /// Lets requests share the failure of `lead`, although they are not being collapsed.
    pub(crate) fn share_failure(&self, lead: &Lead) {
        let mut shard = self.shard(&lead.key);
        let flights = shard.flights.entry(lead.key.clone()).or_default();
        if !flights.iter().any(|other| Arc::ptr_eq(other, &lead.flight)) {
            flights.push(Arc::clone(&lead.flight));
        }
    }

    /// Whether requests for `key` are currently not collapsed.
    pub(crate) fn is_apart(&self, key: &CacheKey, now: Instant) -> bool {
        self.shard(key).apart.get(key).is_some_and(|until| now < *until)
    }

    /// Number of running fetches.
    pub(crate) fn flights(&self) -> u64 {
        self.flights.load(Relaxed)
    }
}

/// Remembers a key until `now` plus `time`, within the limit.
fn remember(keys: &mut Known, key: &CacheKey, now: Instant, time: Duration) {
    if keys.len() >= MAX_KNOWN && !keys.contains_key(key) {
        // Frees an eighth at once, so that few requests pay for the scan. Any key may go: that costs one more
        // round of waiting if it is requested again.
        let mut room = 0..MAX_KNOWN - MAX_KNOWN / 8;
        keys.retain(|_, until| now < *until && room.next().is_some());
    }
    keys.insert(key.clone(), now + time);
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::purge::epochs::Limits;
    use crate::purge::selector::{Selector, Strength};

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn now() -> Instant {
        Instant::now()
    }

    fn join(collapse: &Arc<Collapse>, tried: &[u64]) -> Role {
        let key = CacheKey::from("s http  /k");
        let demand = collapse.epochs.demand();
        collapse.join(&key, &HeaderMap::new(), tried, demand, now())
    }

    fn collapse() -> Arc<Collapse> {
        Collapse::new(Epochs::new(Limits { selectors: 100, shards: 1 }, 0), Duration::from_secs(30))
    }

    fn lead(role: Role) -> Lead {
        match role {
            Role::Leader(lead) => lead,
            Role::Follower(_) | Role::Apart(_) => panic!("it should lead"),
        }
    }

    fn expect_follower(role: Role) -> WaiterGuard {
        match role {
            Role::Follower(guard) => guard,
            Role::Leader(_) | Role::Apart(_) => panic!("it should follow"),
        }
    }

    #[tokio::test]
    async fn dropped_leads_land_and_leave_the_table() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        let follower = expect_follower(join(&collapse, &[]));
        drop(first);
        assert!(matches!(follower.landed().await, FetchResult::Failed(_)));
        assert_eq!(collapse.flights(), 0);
        lead(join(&collapse, &[]));
    }

    #[tokio::test]
    async fn followers_look_into_the_store() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        let follower = expect_follower(join(&collapse, &[]));
        first.flight.land(FetchResult::Stored);
        drop(first);
        assert!(matches!(follower.landed().await, FetchResult::Stored));
    }

    #[tokio::test]
    async fn failures_are_remembered_for_a_while() {
        let collapse = collapse();
        let key = CacheKey::from("s http  /k");
        let demand = collapse.epochs.demand();
        let began = now();
        let at = |millis| began + Duration::from_millis(millis);
        let ask = |now| collapse.join(&key, &HeaderMap::new(), &[], demand, now);
        let refused =
            || FetchResult::Refused { upstream: "o".into(), status: StatusCode::BAD_GATEWAY };
        let first = lead(ask(began));
        first.flight.fail_until(at(1_000));
        first.flight.land(refused());
        drop(first);
        for late in [0, 999] {
            let result = expect_follower(ask(at(late))).landed().await;
            assert!(matches!(result, FetchResult::Refused { .. }), "{late}");
        }
        let second = lead(ask(at(1_000)));
        second.flight.fail_until(at(2_000));
        second.flight.land(FetchResult::Private); // not a failure
        drop(second);
        let third = lead(ask(at(1_001)));
        third.flight.land(refused()); // not remembered
        drop(third);
        lead(ask(at(1_002)));
        assert_eq!(collapse.flights(), 0);
        assert!(collapse.shards.iter().all(|shard| shard.lock().flights.is_empty()));
    }

    #[test]
    fn flights_are_awaited_until_the_last_waiter_leaves() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        assert!(!first.flight.is_awaited());
        let (own, follower) = (first.add_waiter(), expect_follower(join(&collapse, &[])));
        drop(own);
        assert!(first.flight.is_awaited());
        let number = follower.number();
        drop(follower);
        assert!(!first.flight.is_awaited());
        lead(join(&collapse, &[number])); // a flight without a matching answer is not joined again
    }

    #[test]
    fn requests_after_a_purge_do_not_join_older_fetches() {
        let collapse = collapse();
        let before = lead(join(&collapse, &[]));
        expect_follower(join(&collapse, &[]));
        collapse.epochs.apply([Selector::Prefix { site: None, path: "/other" }], Strength::Hard);
        expect_follower(join(&collapse, &[])); // the purge does not matter here
        collapse.epochs.apply([Selector::Prefix { site: Some("s"), path: "/k" }], Strength::Soft);
        let after = lead(join(&collapse, &[]));
        assert_eq!((before.flight.stamp(), after.flight.stamp()), (0, 2));
        assert_eq!(expect_follower(join(&collapse, &[])).number(), after.flight.number());
    }
}
