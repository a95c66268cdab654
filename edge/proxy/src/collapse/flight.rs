//! `Flight`: one in-flight fetch, its result, and the requests that wait for it.
//!
//! # Invariants
//! - Every waiting request gets the result, even if other requests are cancelled.
//! - A waiting request holds a [`WaiterGuard`] until it reads the body or its client disconnects.
//!   So a body is never abandoned just before a request reads it.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::{HeaderMap, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::{Stamp, Tags};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderLines;
use meridian_edge_cache::store::not_stored::NotStoredReason;
use meridian_edge_cache::store::ticket::{NO_TICKET, Ticket};
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_semantics::identity::Identity;
use meridian_edge_semantics::partial::ContentRange;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::Storable;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::collapse::shared_body::SharedBody;

/// A storable response whose body is still arriving.
#[derive(Debug)]
pub(crate) struct ArrivingResponse {
    pub(crate) head: Storable,
    pub(crate) tags: Tags,
    pub(crate) surrogate: HeaderMap, // for other edges only
    pub(crate) body: Arc<SharedBody>,
    /// Length of the arriving body, if the origin states it.
    pub(crate) length: Option<u64>,
    /// The arriving part, if it is not the complete response of `head`.
    pub(crate) part: Option<ContentRange>,
    /// Whether the edge will also serve it in other encodings.
    pub(crate) has_encodings: bool,
    /// The headers as they will be stored, if already known.
    pub(crate) header_lines: Option<HeaderLines>,
}

impl ArrivingResponse {
    /// Whether a client that needs its own fetch saves the download by waiting until this one is
    /// cached, and revalidating it.
    pub(crate) fn is_worth_revalidating(&self) -> bool {
        self.length.is_some()
            && self.part.is_none()
            && !self.head.validators.is_empty()
            && !self.body.is_spilled()
    }
}

/// The result of a fetch.
#[derive(Debug, Clone)]
pub(crate) enum FetchResult {
    /// A response that arrived complete. It is in the cache, unless it was purged in the meantime.
    Complete(CacheObject),
    /// A response that may be shared while its body arrives.
    Shared(Arc<ArrivingResponse>),
    /// The stored response, validated (304).
    Validated(CacheObject),
    /// The stored body with the headers of a 304 that may not be cached.
    ValidatedForLeader(CacheObject),
    /// No fetch was needed, because the response has been cached in the meantime. Waiting requests
    /// repeat their lookup.
    AlreadyCached,
    /// The fetch was cancelled without a result. A request that has joined meanwhile starts a new
    /// one.
    Cancelled,
    /// The head of a file that is cached in slices, and the status of the upstream response.
    Sliced { object: CacheObject, status: StatusCode },
    /// A response for the leader alone.
    Private,
    /// Upstream returned a server error. The leader gets the response. A follower gets a cached
    /// one in its place, or sends its own request.
    ServerError { cause: FallbackCause, status: StatusCode },
    /// No usable response.
    Failed(Arc<FetchError>),
}

/// The place of a request in the region cache.
#[derive(Debug)]
pub(crate) enum Hop {
    /// A fetch that it leads goes to this owner.
    ToOwner(Arc<Upstream>),
    /// It came from another edge.
    FromEdge,
    Direct,
}

/// One running fetch, shared by the task that runs it and the requests that wait for it.
///
/// The fetch calls, in this order:
/// 1. [`Self::new`] with the purge stamp, and [`Self::set_hop`], before others can find it.
/// 2. Before it sends the request: [`Self::backdate`], [`Self::set_ticket`] and
///    [`Self::set_leader`]. A later ticket would miss a withdrawal in between.
/// 3. With the response head or the error, those that apply: [`Self::set_fill_stamp`], [`Self::mark_fallback`],
///    [`Self::set_personal_headers`], [`Self::set_transient`], [`Self::set_private_response`] and
///    [`Self::set_failure_expiry`].
/// 4. [`Self::complete`]. Waiting requests may read all of the above at once, on other cores. If a
///    shared body then breaks off, a second call may replace the result with the failure.
/// 5. Once the response is cached, it drops its [`LeaderGuard`](crate::collapse::LeaderGuard).
///
/// A request calls:
/// 1. [`Self::is_joinable`], unless it is the leader, and then [`WaiterGuard::new`].
/// 2. [`Self::wait_for_result`].
/// 3. [`Self::can_serve`], and compares [`Self::stamp`] with the purges again: `Vary` and tags are
///    known only now. The leader alone may call [`Self::take_private_response`] and
///    [`Self::add_personal_headers`].
/// 4. It drops the guard, after it has a reader for the body.
#[derive(Debug)]
pub(crate) struct Flight {
    /// Distinguishes this fetch from others with the same key.
    id: u64,
    started_at: Instant,
    /// The purge stamp, taken before the request is sent and held while the result may be used.
    stamp: Stamp,
    /// An earlier stamp that overrides `stamp`.
    backdated: OnceLock<Arc<Stamp>>,
    result: Mutex<Option<FetchResult>>,
    completed: Notify,
    /// The response for the leader alone.
    private_response: Mutex<Option<Response<UpstreamBody>>>,
    /// Why the private response is not cached.
    pub(crate) not_stored: OnceLock<NotStoredReason>,
    waiters: AtomicUsize,
    /// Notified when a waiter is dropped.
    waiter_left: Notify,
    /// If the fetch fails, all requests until this time share the failure.
    fails_until: OnceLock<Instant>,
    /// The stamp of a response from a shield.
    fill_stamp: OnceLock<u64>,
    /// `Vary` of the stored response that the leader's request selected.
    leader_vary: OnceLock<Vary>,
    /// The leader's request has no credentials outside the cache key.
    is_anonymous: AtomicBool,
    /// The store's ticket for caching the response, issued before the request is sent.
    ticket: OnceLock<Ticket>,
    /// Headers of a shared response that only the leader gets.
    personal_headers: OnceLock<Box<HeaderMap>>,
    /// The peer that is tried first.
    owner: OnceLock<Arc<Upstream>>,
    /// The response goes to the waiting requests, but not into the cache: its owner has it.
    is_transient: AtomicBool,
    /// A parent has sent the response in place of a failure.
    is_fallback: AtomicBool,
}

impl Flight {
    pub(crate) fn new(id: u64, stamp: Stamp, started_at: Instant) -> Arc<Self> {
        Arc::new(Self {
            id,
            started_at,
            stamp,
            backdated: OnceLock::new(),
            result: Mutex::new(None),
            completed: Notify::new(),
            private_response: Mutex::new(None),
            not_stored: OnceLock::new(),
            waiters: AtomicUsize::new(0),
            waiter_left: Notify::new(),
            fails_until: OnceLock::new(),
            fill_stamp: OnceLock::new(),
            leader_vary: OnceLock::new(),
            is_anonymous: AtomicBool::new(false),
            ticket: OnceLock::new(),
            personal_headers: OnceLock::new(),
            owner: OnceLock::new(),
            is_transient: AtomicBool::new(false),
            is_fallback: AtomicBool::new(false),
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Number of purges applied before the request was sent.
    pub(crate) fn stamp(&self) -> u64 {
        self.backdated.get().map_or(self.stamp.epoch(), |earlier| earlier.epoch())
    }

    /// Treats the fetch as if it had started when its site was `retired`.
    pub(crate) fn backdate(&self, retired: Option<&Arc<Stamp>>) {
        if let Some(retired) = retired.filter(|retired| retired.epoch() < self.stamp.epoch()) {
            self.backdated.get_or_init(|| Arc::clone(retired));
        }
    }

    /// Records that the response reflects purges only up to `stamp`.
    pub(crate) fn set_fill_stamp(&self, stamp: u64) {
        let _first = self.fill_stamp.set(stamp);
    }

    pub(crate) fn mark_fallback(&self) {
        self.is_fallback.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_fallback(&self) -> bool {
        self.is_fallback.load(Ordering::Relaxed)
    }

    /// Number of purges that the response reflects.
    pub(crate) fn fill_stamp(&self) -> u64 {
        self.fill_stamp.get().map_or(self.stamp(), |fill_stamp| self.stamp().min(*fill_stamp))
    }

    /// Whether the response is known to reflect fewer purges than were applied when its fetch
    /// started.
    pub(crate) fn is_older_than_fetch(&self) -> bool {
        self.fill_stamp.get().is_some_and(|fill_stamp| (1..self.stamp()).contains(fill_stamp))
    }

    /// Only the first ticket is kept.
    pub(crate) fn set_ticket(&self, issue: impl FnOnce() -> Ticket) {
        self.ticket.get_or_init(issue);
    }

    pub(crate) fn ticket(&self) -> &Ticket {
        self.ticket.get().unwrap_or(&NO_TICKET)
    }

    /// The ticket for storing the body.
    pub(crate) fn store_ticket(&self) -> &Ticket {
        if self.is_transient() { &NO_TICKET } else { self.ticket() }
    }

    pub(crate) fn set_hop(&self, hop: Hop) {
        if let Hop::ToOwner(owner) = hop {
            drop(self.owner.set(owner));
        }
    }

    pub(crate) fn owner(&self) -> Option<&Arc<Upstream>> {
        self.owner.get()
    }

    /// Sets whether the body stays out of the cache.
    pub(crate) fn set_transient(&self, is_transient: bool) {
        self.is_transient.store(is_transient, Ordering::Relaxed);
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.is_transient.load(Ordering::Relaxed)
    }

    /// Sets the headers that only the leader gets.
    pub(crate) fn set_personal_headers(&self, headers: Box<HeaderMap>) {
        drop(self.personal_headers.set(headers));
    }

    /// Adds the leader-only headers to a response built from the cached head.
    pub(crate) fn add_personal_headers(&self, response: &mut HeaderMap) {
        if let Some(personal) = self.personal_headers.get() {
            response.extend(HeaderMap::clone(personal));
        }
    }

    /// Records the leader's credentials, and the `Vary` of the stored response that it selected.
    pub(crate) fn set_leader(&self, identity: &Identity, forward: &Forward<CacheObject>) {
        self.is_anonymous.store(identity.is_anonymous(), Ordering::Relaxed);
        if let Some(vary) = selected_vary(forward) {
            let _first = self.leader_vary.set(vary.clone());
        }
    }

    /// Whether a response with `vary` can also serve a request with these headers. A response
    /// without `Vary` cannot if the store has one whose `Vary` selects this request but not the
    /// leader's: upstream would probably respond differently to this request.
    pub(crate) fn can_serve(
        &self,
        vary: &Vary,
        request: &HeaderMap,
        forward: &Forward<CacheObject>,
    ) -> bool {
        let selected = selected_vary(forward);
        vary.matches(request)
            && (!vary.is_empty() || selected.is_none() || selected == self.leader_vary.get())
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.is_anonymous.load(Ordering::Relaxed)
    }

    pub(crate) fn result(&self) -> MutexGuard<'_, Option<FetchResult>> {
        self.result.lock()
    }

    /// Sets the result, and wakes all waiting requests. No waiter may depend on another to wake it:
    /// an HTTP/2 stream is not polled while its client does not read.
    pub(crate) fn complete(&self, result: FetchResult) {
        let _previous = self.result().replace(result); // dropped after the lock is released
        self.completed.notify_waiters();
    }

    /// Stores `response` until the leader takes it.
    pub(crate) fn set_private_response(&self, response: Response<UpstreamBody>) {
        *self.private_response.lock() = Some(response);
    }

    /// Completes the fetch with a response for the leader alone.
    pub(crate) fn complete_private(&self, response: Response<UpstreamBody>) {
        self.set_private_response(response);
        self.complete(FetchResult::Private);
    }

    /// Takes the response that only the leader gets.
    pub(crate) fn take_private_response(&self) -> Option<Response<UpstreamBody>> {
        self.private_response.lock().take()
    }

    /// Waits for the result. The deadline of the fetch limits the wait.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_result(&self) -> FetchResult {
        loop {
            let notified = self.completed.notified(); // before the check, so that no wake-up is lost
            if let Some(result) = self.result().clone() {
                return result;
            }
            notified.await;
        }
    }

    /// If this fetch fails, all requests until `until` share the failure, so that a dead URL costs
    /// one attempt instead of one per request.
    pub(crate) fn set_failure_expiry(&self, until: Instant) {
        let _first = self.fails_until.set(until);
    }

    /// A failed `Flight` stays in the table, so it must release the connection of an error response
    /// that its leader never took.
    pub(crate) fn release_failed_response(&self) {
        if self.fails_until.get().is_some() && !self.has_waiters() {
            drop(self.take_private_response());
        }
    }

    /// Why the fetch got no response, if it has failed.
    pub(crate) fn error(&self) -> Option<Arc<FetchError>> {
        match &*self.result() {
            Some(FetchResult::Failed(error)) => Some(Arc::clone(error)),
            _ => None,
        }
    }

    /// Until when the failure is shared, if the fetch failed.
    pub(crate) fn failure_expiry(&self) -> Option<Instant> {
        match &*self.result() {
            Some(FetchResult::ServerError { .. } | FetchResult::Failed(_)) => {
                self.fails_until.get().copied()
            }
            Some(
                FetchResult::Shared(_)
                | FetchResult::Complete(_)
                | FetchResult::Validated(_)
                | FetchResult::ValidatedForLeader(_)
                | FetchResult::AlreadyCached
                | FetchResult::Cancelled
                | FetchResult::Sliced { .. }
                | FetchResult::Private,
            )
            | None => None,
        }
    }

    /// Whether a follower with these headers may still use the result.
    pub(crate) fn is_joinable(&self, request: &HeaderMap, now: Instant) -> bool {
        if self.ticket().is_void() {
            return false;
        }
        match &*self.result() {
            None => true,
            Some(FetchResult::Shared(partial)) => {
                partial.head.vary.matches(request)
                    && (!partial.head.needs_own_fetch() || partial.is_worth_revalidating())
            }
            Some(FetchResult::ServerError { .. } | FetchResult::Failed(_)) => {
                self.fails_until.get().is_some_and(|until| now < *until)
            }
            Some(
                FetchResult::Complete(_)
                | FetchResult::Validated(_)
                | FetchResult::ValidatedForLeader(_)
                | FetchResult::AlreadyCached
                | FetchResult::Cancelled
                | FetchResult::Sliced { .. }
                | FetchResult::Private,
            ) => false,
        }
    }

    /// Whether the response has no TTL, so that each follower needs its own.
    pub(crate) fn needs_own_fetch(&self) -> bool {
        match &*self.result() {
            Some(FetchResult::Shared(arriving)) => arriving.head.needs_own_fetch(),
            Some(
                FetchResult::Complete(object)
                | FetchResult::Validated(object)
                | FetchResult::Sliced { object, .. },
            ) => object.head().needs_own_fetch(),
            _ => false,
        }
    }

    /// Whether any request is waiting. Check this before the body's reader count: a request that
    /// drops its `WaiterGuard` is already reading, or never will.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::SeqCst) > 0
    }

    /// Waits until all waiters are dropped.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_until_abandoned(&self) {
        while self.has_waiters() {
            self.wait_for_departure().await;
        }
    }

    /// Waits until a waiter is dropped; returns immediately if one was since the last call.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_departure(&self) {
        self.waiter_left.notified().await;
    }
}

/// `Vary` of the stored response that the request selected.
fn selected_vary(forward: &Forward<CacheObject>) -> Option<&Vary> {
    let stored = forward.validate.as_ref().or(forward.stale.as_ref())?;
    Some(&stored.head().vary).filter(|vary| !vary.is_empty())
}

pub(crate) fn cancelled_result() -> FetchResult {
    FetchResult::Failed(Arc::new(FetchError::ProxyInternalError))
}

/// Held by every request that waits for a `Flight`, including the leader, until it has its
/// response.
#[derive(Debug)]
pub(crate) struct WaiterGuard(Arc<Flight>);

impl WaiterGuard {
    pub(crate) fn new(flight: &Arc<Flight>) -> Self {
        flight.waiters.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(flight))
    }
}

impl Deref for WaiterGuard {
    type Target = Flight;

    fn deref(&self) -> &Flight {
        &self.0
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        if self.0.waiters.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.release_failed_response();
        }
        self.0.waiter_left.notify_one(); // stores a permit if no task is waiting
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use meridian_edge_cache::purge::epochs::{EpochLimits, Epochs};

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn now() -> Instant {
        Instant::now()
    }

    #[test]
    fn wakes_all_waiters_even_if_none_is_polled() {
        struct Woken(AtomicUsize);
        impl std::task::Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Relaxed);
            }
        }
        let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 0);
        let flight = Flight::new(0, epochs.stamp(), now());
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let waker = std::task::Waker::from(Arc::clone(&woken));
        let mut context = std::task::Context::from_waker(&waker);
        let mut waiting: Vec<_> = (0..1_000).map(|_| Box::pin(flight.wait_for_result())).collect();
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_pending()));
        flight.complete(FetchResult::AlreadyCached);
        assert_eq!(woken.0.load(Relaxed), 1_000);
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_ready()));
    }
}
