//! Request collapsing (RFC 9111 §4): one request leads the fetch, the others follow.
//!
//! A `Flight` is one in-flight fetch. It begins with a leader; later requests for the same key
//! follow. When the response head arrives, followers that match its `Vary` read the body as it
//! arrives. A response that may not be shared goes only to the leader. The others send their own
//! requests, and for a while this key is not collapsed ([`Collapser::mark_uncacheable`]), so that
//! requests for uncacheable pages do not queue. A response without a TTL is cached, but not shared
//! either: its clients revalidate it in parallel ([`JoinFilter`]).
//!
//! # Invariants
//! - A `Flight` always completes: however its task ends, all waiting requests get a result.
//! - A `Flight` leaves the table only after its response is in the store, so the response is always
//!   in one of the two. A new leader checks the store again.
//! - Another edge never follows a `Flight` that goes to a peer. Two edges that take each other for
//!   the owner of a URL would wait for each other.

pub(crate) mod fetch_result;
pub(crate) mod flight;
pub(crate) mod inline_fetch;
pub(crate) mod shared_body;
pub(crate) mod slice_runs;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use http::HeaderMap;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::{Epochs, RequiredEpoch, Tags};
use meridian_edge_cache::store::key::CacheKey;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use crate::collapse::fetch_result::{ArrivingResponse, FetchResult, SharedResponse};
use crate::collapse::flight::{FetchStart, Flight, WaiterGuard};
use crate::collapse::slice_runs::SliceRuns;

/// Number of tables, each with its own lock.
const SHARDS: usize = 16;
/// Limit per shard of keys remembered as uncacheable, and of keys remembered as shareable.
const MAX_REMEMBERED: usize = 1_024;
/// Limit per shard of remembered failures.
const MAX_FAILED: usize = 1_024;

/// Which fetches a request may join.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JoinFilter<'a> {
    /// The purges that were applied before the request arrived. Older fetches must not match them.
    pub(crate) required: RequiredEpoch,
    /// The IDs of fetches whose responses did not match.
    pub(crate) tried: &'a [u64],
    /// The URL's last response had no TTL, so the next one will not be shared either.
    pub(crate) needs_own_fetch: bool,
}

impl JoinFilter<'_> {
    /// Any fetch that reflects the `required` purges.
    pub(crate) const fn new(required: RequiredEpoch) -> Self {
        Self { required, tried: &[], needs_own_fetch: false }
    }
}

/// The leader's handle to a `Flight`. Dropping it completes the `Flight` and removes it from the
/// table.
pub(crate) struct LeaderGuard {
    pub(crate) flight: Arc<Flight>,
    /// Other requests do not wait for it, but may share its failure.
    pub(crate) is_parallel: bool,
    /// The key under which other requests find it.
    pub(crate) key: CacheKey,
    collapse: Arc<Collapser>,
}

impl LeaderGuard {
    /// Registers the leader's own client as a waiter.
    pub(crate) fn add_waiter(&self) -> WaiterGuard {
        WaiterGuard::new(&self.flight)
    }

    /// Ends a fetch that is not needed. Followers may have joined, and a plain drop would fail them.
    pub(crate) fn finish_cached(self) {
        self.flight.complete(FetchResult::Retry);
    }
}

impl Drop for LeaderGuard {
    fn drop(&mut self) {
        if self.flight.result().is_none() {
            let error = Arc::new(FetchError::ProxyInternalError);
            self.flight.complete(FetchResult::Failed { error, shared_until: None });
        }
        self.collapse.remove(&self.key, &self.flight);
    }
}

/// The role of a request in collapsing.
pub(crate) enum CollapseRole {
    /// Runs the fetch.
    Leader(LeaderGuard),
    /// Waits for a running fetch.
    Follower(WaiterGuard),
    /// Runs a fetch of its own, because earlier responses could not be shared.
    Uncollapsed(LeaderGuard),
}

/// The running fetches, shared by all cores.
pub struct Collapser {
    shards: Vec<Mutex<Shard>>,
    pub(crate) runs: SliceRuns,
    hasher: RandomState,
    flight_count: AtomicU64,
    /// ID of the next `Flight`.
    next_id: AtomicU64,
    epochs: Arc<Epochs>,
    /// How long a key is remembered as uncacheable or shareable.
    remember_for: Duration,
}

/// Keys with their expiry times.
type KeyExpiries = HashMap<CacheKey, Instant, RandomState>;

#[derive(Default)]
struct Shard {
    flights: HashMap<CacheKey, SmallVec<Arc<Flight>, 1>, RandomState>,
    uncacheable: KeyExpiries,
    shareable: KeyExpiries,
    /// Files whose slices have disagreed.
    unstable: KeyExpiries,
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

    /// Removes expired failures.
    fn remove_expired(&mut self, now: Instant) {
        while self.failed.front().is_some_and(|(until, _, _)| *until <= now)
            && let Some((_, key, flight)) = self.failed.pop_front()
        {
            self.remove(&key, &flight);
        }
    }
}

impl Collapser {
    pub fn new(epochs: Arc<Epochs>, remember_for: Duration) -> Arc<Self> {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Arc::new(Self {
            shards,
            runs: SliceRuns::default(),
            hasher: RandomState::default(),
            flight_count: AtomicU64::new(0),
            next_id: AtomicU64::new(0),
            epochs,
            remember_for,
        })
    }

    fn shard(&self, key: &CacheKey) -> MutexGuard<'_, Shard> {
        let hash = usize::try_from(self.hasher.hash_one(key) >> 32).unwrap_or_default();
        let shard = self.shards.get(hash % SHARDS).or(self.shards.first());
        shard.expect("there is at least one shard").lock()
    }

    /// Joins a fetch for `key` that matches `request`, or else leads one that begins with `start`.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: &CacheKey,
        request: &HeaderMap,
        is_from_edge: bool,
        filter: JoinFilter<'_>,
        now: Instant,
        start: impl FnOnce() -> FetchStart,
    ) -> CollapseRole {
        let mut shard = self.shard(key);
        shard.remove_expired(now);
        let is_uncacheable = shard.uncacheable.get(key).is_some_and(|until| now < *until);
        let is_joinable = |flight: &&Arc<Flight>| {
            // A request that needs its own response joins only a failed fetch, which takes no wait.
            if (is_uncacheable || filter.needs_own_fetch) && flight.failure_expiry().is_none() {
                return false;
            }
            // Another edge's request must not join a fetch through an owner, which may be that same
            // edge.
            if is_from_edge && flight.start.owner.is_some() {
                return false;
            }
            // The tags are not known yet, so a follower checks the purges again with the response.
            let tags = &Tags::default();
            !filter.tried.contains(&flight.id)
                && self.epochs.may_share(filter.required, flight.stamp(), &key.resource(), tags)
                && flight.is_joinable(request, now)
        };
        if let Some(flight) = shard.flights.get(key).and_then(|all| all.iter().find(is_joinable)) {
            return CollapseRole::Follower(WaiterGuard::new(flight));
        }
        if is_uncacheable {
            drop(shard);
            return CollapseRole::Uncollapsed(self.lead_unlisted(key, start()));
        }
        let mut leader = self.lead_unlisted(key, start());
        leader.is_parallel = filter.needs_own_fetch;
        if !leader.is_parallel {
            shard.flights.entry(key.clone()).or_default().push(Arc::clone(&leader.flight));
        }
        drop(shard);
        CollapseRole::Leader(leader)
    }

    /// Leads a fetch that is not in the table, so that no other request can follow it.
    pub(crate) fn lead_unlisted(
        self: &Arc<Self>,
        key: &CacheKey,
        start: FetchStart,
    ) -> LeaderGuard {
        self.flight_count.fetch_add(1, Relaxed);
        let flight = Flight::new(self.next_id.fetch_add(1, Relaxed), start);
        LeaderGuard { flight, is_parallel: false, key: key.clone(), collapse: Arc::clone(self) }
    }

    fn remove(&self, key: &CacheKey, flight: &Arc<Flight>) {
        let mut shard = self.shard(key);
        let is_listed = || {
            shard
                .flights
                .get(key)
                .is_some_and(|flights| flights.iter().any(|other| Arc::ptr_eq(other, flight)))
        };
        // A failed fetch stays in the table until it expires, so that later requests share the
        // failure.
        match flight.failure_expiry() {
            Some(until) if is_listed() && shard.failed.len() < MAX_FAILED => {
                shard.failed.push_back((until, key.clone(), Arc::clone(flight)));
            }
            Some(_) | None => shard.remove(key, flight),
        }
        drop(shard);
        self.flight_count.fetch_sub(1, Relaxed);
    }

    /// A response for `key` that is still arriving and that `request` may read.
    pub(crate) fn find_arriving(
        &self,
        key: &CacheKey,
        request: &HeaderMap,
    ) -> Option<Arc<ArrivingResponse>> {
        let shard = self.shard(key);
        shard.flights.get(key)?.iter().find_map(|flight| match flight.result()? {
            FetchResult::Shared(SharedResponse::Arriving(partial), _) => {
                partial.head.vary.matches(request).then(|| Arc::clone(partial))
            }
            _ => None,
        })
    }

    /// Remembers that responses for `key` may not be shared (hit-for-pass).
    pub(crate) fn mark_uncacheable(&self, key: &CacheKey, now: Instant) {
        remember_key(&mut self.shard(key).uncacheable, key, now, self.remember_for);
    }

    /// Remembers that responses for `key` may be shared, even those to requests with credentials.
    pub(crate) fn mark_shareable(&self, key: &CacheKey, now: Instant) {
        remember_key(&mut self.shard(key).shareable, key, now, self.remember_for);
    }

    /// Whether `key` is remembered as shareable, and not as uncacheable.
    pub(crate) fn was_shareable(&self, key: &CacheKey, now: Instant) -> bool {
        let shard = self.shard(key);
        let contains = |keys: &KeyExpiries| keys.get(key).is_some_and(|until| now < *until);
        contains(&shard.shareable) && !contains(&shard.uncacheable)
    }

    /// Remembers that two requests for the slices of `key` have got different versions.
    pub(crate) fn mark_unstable(&self, key: &CacheKey, now: Instant) {
        remember_key(&mut self.shard(key).unstable, key, now, Duration::from_hours(24));
    }

    pub(crate) fn is_unstable(&self, key: &CacheKey, now: Instant) -> bool {
        self.shard(key).unstable.get(key).is_some_and(|until| now < *until)
    }

    /// Resumes collapsing for `key`, after a shareable response.
    pub(crate) fn clear_uncacheable(&self, key: &CacheKey) {
        let mut shard = self.shard(key);
        if !shard.uncacheable.is_empty() {
            shard.uncacheable.remove(key);
        }
    }

    /// Lets other requests share the failure of `leader`'s fetch, even if its key is not being
    /// collapsed.
    pub(crate) fn share_failure(&self, leader: &LeaderGuard) {
        let mut shard = self.shard(&leader.key);
        let flights = shard.flights.entry(leader.key.clone()).or_default();
        if !flights.iter().any(|other| Arc::ptr_eq(other, &leader.flight)) {
            flights.push(Arc::clone(&leader.flight));
        }
    }

    /// Whether requests for `key` are currently not collapsed.
    pub fn is_uncacheable(&self, key: &CacheKey, now: Instant) -> bool {
        self.shard(key).uncacheable.get(key).is_some_and(|until| now < *until)
    }

    /// Number of running fetches.
    pub fn flight_count(&self) -> u64 {
        self.flight_count.load(Relaxed)
    }
}

/// Remembers a key until `now` plus `ttl`, within the limit.
fn remember_key(keys: &mut KeyExpiries, key: &CacheKey, now: Instant, ttl: Duration) {
    if keys.len() >= MAX_REMEMBERED && !keys.contains_key(key) {
        // Frees an eighth in one pass, so that few requests pay for the scan. Any key may be
        // dropped: that costs one more round of waiting if it is requested again.
        let mut budget = 0..MAX_REMEMBERED - MAX_REMEMBERED / 8;
        keys.retain(|_, until| now < *until && budget.next().is_some());
    }
    keys.insert(key.clone(), now + ttl);
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use meridian_edge_cache::purge::epochs::EpochLimits;
    use meridian_edge_cache::purge::selector::{PurgeStrength, Selector};

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn now() -> Instant {
        Instant::now()
    }

    fn join(collapse: &Arc<Collapser>, tried: &[u64]) -> CollapseRole {
        let demand = collapse.epochs.required_epoch();
        join_at(collapse, JoinFilter { tried, ..JoinFilter::new(demand) }, now())
    }

    fn join_at(collapse: &Arc<Collapser>, filter: JoinFilter<'_>, now: Instant) -> CollapseRole {
        let start = || FetchStart::for_test(collapse.epochs.stamp(), now);
        collapse.join(&CacheKey::from("s http  /k"), &HeaderMap::new(), false, filter, now, start)
    }

    fn collapse() -> Arc<Collapser> {
        Collapser::new(
            Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 0),
            Duration::from_secs(30),
        )
    }

    fn lead(role: CollapseRole) -> LeaderGuard {
        match role {
            CollapseRole::Leader(lead) => lead,
            CollapseRole::Follower(_) | CollapseRole::Uncollapsed(_) => panic!("it should lead"),
        }
    }

    fn expect_follower(role: CollapseRole) -> WaiterGuard {
        match role {
            CollapseRole::Follower(guard) => guard,
            CollapseRole::Leader(_) | CollapseRole::Uncollapsed(_) => panic!("it should follow"),
        }
    }

    #[tokio::test]
    async fn dropped_leads_land_and_leave_the_table() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        let follower = expect_follower(join(&collapse, &[]));
        drop(first);
        assert!(matches!(follower.wait_for_result().await, FetchResult::Failed { .. }));
        assert_eq!(collapse.flight_count(), 0);
        lead(join(&collapse, &[]));
    }

    #[tokio::test]
    async fn followers_look_into_the_store() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        let follower = expect_follower(join(&collapse, &[]));
        first.flight.complete(FetchResult::Retry);
        drop(first);
        assert!(matches!(follower.wait_for_result().await, FetchResult::Retry));
    }

    #[tokio::test]
    async fn failures_are_remembered_for_a_while() {
        let collapse = collapse();
        let demand = collapse.epochs.required_epoch();
        let began = now();
        let at = |millis| began + Duration::from_millis(millis);
        let ask = |now| join_at(&collapse, JoinFilter::new(demand), now);
        let refused = |shared_until| FetchResult::ServerError {
            response: Default::default(),
            shared_until,
            cause: meridian_edge_semantics::fallback::FallbackCause::Unavailable,
            status: StatusCode::BAD_GATEWAY,
        };
        let first = lead(ask(began));
        first.flight.complete(refused(Some(at(1_000))));
        drop(first);
        for late in [0, 999] {
            let follower = expect_follower(ask(at(late)));
            let result = follower.wait_for_result().await;
            assert!(matches!(result, FetchResult::ServerError { .. }), "{late}");
        }
        let second = lead(ask(at(1_000)));
        second.flight.complete(FetchResult::ForLeader(Default::default())); // not a failure
        drop(second);
        let third = lead(ask(at(1_001)));
        third.flight.complete(refused(None)); // not remembered
        drop(third);
        lead(ask(at(1_002)));
        assert_eq!(collapse.flight_count(), 0);
        assert!(collapse.shards.iter().all(|shard| shard.lock().flights.is_empty()));
    }

    #[test]
    fn flights_are_awaited_until_the_last_waiter_leaves() {
        let collapse = collapse();
        let first = lead(join(&collapse, &[]));
        assert!(!first.flight.has_waiters());
        let (own, follower) = (first.add_waiter(), expect_follower(join(&collapse, &[])));
        drop(own);
        assert!(first.flight.has_waiters());
        let number = follower.id;
        drop(follower);
        assert!(!first.flight.has_waiters());
        lead(join(&collapse, &[number])); // a flight without a matching answer is not joined again
    }

    #[test]
    fn requests_after_a_purge_do_not_join_older_fetches() {
        let collapse = collapse();
        let before = lead(join(&collapse, &[]));
        expect_follower(join(&collapse, &[]));
        collapse
            .epochs
            .apply([Selector::Prefix { site: None, path: "/other" }], PurgeStrength::Hard);
        expect_follower(join(&collapse, &[])); // the purge does not matter here
        collapse
            .epochs
            .apply([Selector::Prefix { site: Some("s"), path: "/k" }], PurgeStrength::Soft);
        let after = lead(join(&collapse, &[]));
        assert_eq!((before.flight.stamp(), after.flight.stamp()), (0, 2));
        assert_eq!(expect_follower(join(&collapse, &[])).id, after.flight.id);
    }
}
