//! A flight: one running fetch, its result, and the requests that wait for it.
//!
//! # Invariants
//! - Every waiting request gets the result, even if other requests leave.
//! - A waiting request holds a [`WaiterGuard`] until it reads the body or its client leaves. So a body is
//!   never abandoned just before a request reads it.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::{HeaderMap, Response, StatusCode};
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::partial::ContentRange;
use meridian_edge_rules::vary::Vary;
use meridian_edge_rules::verdict::Storable;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::collapse::arriving_body::Flow;
use crate::error::FetchError;
use crate::purge::epochs::{Stamp, Tags};
use crate::store::Stored;
use crate::store::header_lines::HeaderLines;
use crate::store::not_stored::Reason;
use crate::store::ticket::{NO_TICKET, Ticket};
use crate::upstream::body::UpstreamBody;

/// A storable response whose body is still arriving.
#[derive(Debug)]
pub(crate) struct Partial {
    pub(crate) head: Storable,
    pub(crate) tags: Tags,
    pub(crate) surrogate: HeaderMap, // for other edges only
    pub(crate) flow: Arc<Flow>,
    /// Length of the arriving body, if the origin states it.
    pub(crate) length: Option<u64>,
    /// The arriving part, if it is not the complete response of `head`.
    pub(crate) part: Option<ContentRange>,
    /// Whether the edge will also offer it in other codings.
    pub(crate) has_forms: bool,
    /// Its fields as they will be stored, if they are known already.
    pub(crate) lines: Option<HeaderLines>,
}

/// The result of a fetch.
#[derive(Debug, Clone)]
pub(crate) enum FetchResult {
    /// A response that arrived complete. It is in the cache, unless a purge has overtaken it.
    Complete(Stored),
    /// A response that may be shared while its body arrives.
    Shared(Arc<Partial>),
    /// The stored response, validated (304).
    Validated(Stored),
    /// The stored body with the headers of a 304 that may not be cached.
    ValidatedForLeader(Stored),
    /// No fetch was needed, because the response is stored by now. Waiting requests look into the
    /// store.
    Stored,
    /// The fetch was given up without a result. A request that has joined meanwhile starts a new one.
    Cancelled,
    /// The head of a file that is cached in slices, and the status of the upstream response.
    Sliced { object: Stored, status: StatusCode },
    /// A response for the leader alone.
    Private,
    /// Upstream answered with a server error. The leader gets the answer, the followers share the
    /// failure instead of all asking a failing upstream.
    Refused { upstream: Arc<str>, status: StatusCode },
    /// No usable answer.
    Failed(Arc<FetchError>),
}

/// One running fetch.
#[derive(Debug)]
pub(crate) struct Flight {
    /// Distinguishes it from other flights with the same key.
    number: u64,
    began: Instant,
    /// Taken before the request leaves, and held while the result may be used.
    stamp: Stamp,
    /// An earlier stamp that replaces it.
    backdated: OnceLock<Arc<Stamp>>,
    result: Mutex<Option<FetchResult>>,
    landed: Notify,
    /// The answer for the leader alone.
    private: Mutex<Option<Response<UpstreamBody>>>,
    /// Why that is not cached.
    pub(crate) not_stored: OnceLock<Reason>,
    /// Number of waiters.
    waiting: AtomicUsize,
    /// Notified when a waiter leaves.
    left: Notify,
    /// If the fetch fails, all requests until this time share the failure.
    fails_until: OnceLock<Instant>,
    /// The stamp of an answer from a shield.
    filled: OnceLock<u64>,
    /// `Vary` of the stored response that the leader's request selected.
    selecting: OnceLock<Vary>,
    /// Taken before the request leaves.
    ticket: OnceLock<Ticket>,
    /// What only the leader gets of a shared response.
    personal_headers: OnceLock<Box<HeaderMap>>,
}

impl Flight {
    pub(crate) fn new(number: u64, stamp: Stamp, began: Instant) -> Arc<Self> {
        Arc::new(Self {
            number,
            began,
            stamp,
            backdated: OnceLock::new(),
            result: Mutex::new(None),
            landed: Notify::new(),
            private: Mutex::new(None),
            not_stored: OnceLock::new(),
            waiting: AtomicUsize::new(0),
            left: Notify::new(),
            fails_until: OnceLock::new(),
            filled: OnceLock::new(),
            selecting: OnceLock::new(),
            ticket: OnceLock::new(),
            personal_headers: OnceLock::new(),
        })
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// When the fetch began.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Number of purges applied before the request left.
    pub(crate) fn stamp(&self) -> u64 {
        self.backdated.get().map_or(self.stamp.epoch(), |earlier| earlier.epoch())
    }

    /// Treats the fetch as if it had begun when its site was `retired`. Call it before landing.
    pub(crate) fn backdate(&self, retired: Option<&Arc<Stamp>>) {
        if let Some(retired) = retired.filter(|retired| retired.epoch() < self.stamp.epoch()) {
            self.backdated.get_or_init(|| Arc::clone(retired));
        }
    }

    /// Limits the purges that the answer takes into account to `stamp`. Call it before landing.
    pub(crate) fn fill(&self, stamp: u64) {
        let _first = self.filled.set(stamp);
    }

    /// Number of purges that the answer takes into account.
    pub(crate) fn filled(&self) -> u64 {
        self.filled.get().map_or(self.stamp(), |filled| self.stamp().min(*filled))
    }

    /// Whether the answer is known to be older than its own fetch.
    pub(crate) fn is_older(&self) -> bool {
        self.filled.get().is_some_and(|filled| (1..self.stamp()).contains(filled))
    }

    /// Only the first ticket is kept.
    pub(crate) fn set_ticket(&self, issue: impl FnOnce() -> Ticket) {
        self.ticket.get_or_init(issue);
    }

    pub(crate) fn ticket(&self) -> &Ticket {
        self.ticket.get().unwrap_or(&NO_TICKET)
    }

    /// Call it before landing.
    pub(crate) fn set_personal_headers(&self, headers: Box<HeaderMap>) {
        drop(self.personal_headers.set(headers));
    }

    /// Completes the leader's response from the cached head.
    pub(crate) fn add_personal_headers(&self, response: &mut HeaderMap) {
        if let Some(personal) = self.personal_headers.get() {
            response.extend(HeaderMap::clone(personal));
        }
    }

    /// Sets what the leader asks upstream for. Call it before landing.
    pub(crate) fn leads_with(&self, forward: &Forward<Stored>) {
        if let Some(vary) = selecting(forward) {
            let _first = self.selecting.set(vary.clone());
        }
    }

    /// Whether a response with `vary` also answers a request with these fields. A response without
    /// `Vary` does not if the store has one whose `Vary` selects this request but not the leader's:
    /// upstream would probably answer this request differently.
    pub(crate) fn answers(
        &self,
        vary: &Vary,
        request: &HeaderMap,
        forward: &Forward<Stored>,
    ) -> bool {
        let known = selecting(forward);
        vary.matches(request)
            && (!vary.is_empty() || known.is_none() || known == self.selecting.get())
    }

    pub(crate) fn result(&self) -> MutexGuard<'_, Option<FetchResult>> {
        self.result.lock()
    }

    /// Sets the result, and wakes all waiting requests. None may depend on another to wake it: an HTTP/2 stream is not
    /// polled while its client does not read.
    pub(crate) fn land(&self, result: FetchResult) {
        let _before = self.result().replace(result); // dropped after the lock is released
        self.landed.notify_waiters();
    }

    /// Stores `response` for the leader.
    pub(crate) fn leave(&self, response: Response<UpstreamBody>) {
        *self.private.lock() = Some(response);
    }

    /// Takes the response that only the leader gets.
    pub(crate) fn take(&self) -> Option<Response<UpstreamBody>> {
        self.private.lock().take()
    }

    /// Waits for the result. The deadline of the fetch limits the wait.
    ///
    /// Cancel safe.
    pub(crate) async fn landed(&self) -> FetchResult {
        loop {
            let landing = self.landed.notified(); // before the check, so that no wake-up is lost
            if let Some(result) = self.result().clone() {
                return result;
            }
            landing.await;
        }
    }

    /// If this fetch fails, all requests until `until` share the failure, so that a dead URL costs
    /// one attempt instead of one per request.
    pub(crate) fn fail_until(&self, until: Instant) {
        let _first = self.fails_until.set(until);
    }

    /// A failed flight stays listed, and must not keep the connection of an error that its leader has not taken.
    pub(crate) fn release_failed_response(&self) {
        if self.fails_until.get().is_some() && !self.is_awaited() {
            drop(self.take());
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
    pub(crate) fn failure(&self) -> Option<Instant> {
        match &*self.result() {
            Some(FetchResult::Refused { .. } | FetchResult::Failed(_)) => {
                self.fails_until.get().copied()
            }
            Some(
                FetchResult::Shared(_)
                | FetchResult::Complete(_)
                | FetchResult::Validated(_)
                | FetchResult::ValidatedForLeader(_)
                | FetchResult::Stored
                | FetchResult::Cancelled
                | FetchResult::Sliced { .. }
                | FetchResult::Private,
            )
            | None => None,
        }
    }

    /// Whether a follower with these fields may still use the result.
    pub(crate) fn suits(&self, request: &HeaderMap, now: Instant) -> bool {
        if self.ticket().is_void() {
            return false;
        }
        match &*self.result() {
            None => true,
            Some(FetchResult::Shared(partial)) => partial.head.vary.matches(request),
            Some(FetchResult::Refused { .. } | FetchResult::Failed(_)) => {
                self.fails_until.get().is_some_and(|until| now < *until)
            }
            Some(
                FetchResult::Complete(_)
                | FetchResult::Validated(_)
                | FetchResult::ValidatedForLeader(_)
                | FetchResult::Stored
                | FetchResult::Cancelled
                | FetchResult::Sliced { .. }
                | FetchResult::Private,
            ) => false,
        }
    }

    /// Whether any request waits. Check it before the readers: a request that drops its guard is
    /// already reading, or never will.
    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Waits until all waiters have left.
    ///
    /// Cancel safe.
    pub(crate) async fn forsaken(&self) {
        while self.is_awaited() {
            self.wait_for_departure().await;
        }
    }

    /// Waits until a waiter leaves, counting from the last call.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_departure(&self) {
        self.left.notified().await;
    }
}

/// `Vary` of the stored response that the request selected.
fn selecting(forward: &Forward<Stored>) -> Option<&Vary> {
    let stored = forward.validate.as_ref().or(forward.stale.as_ref())?;
    Some(&stored.head().vary).filter(|vary| !vary.is_empty())
}

pub(crate) fn lost() -> FetchResult {
    FetchResult::Failed(Arc::new(FetchError::ProxyInternalError))
}

/// Held by a request that waits for a flight, including the leader's, until it has its answer.
#[derive(Debug)]
pub(crate) struct WaiterGuard(Arc<Flight>);

impl WaiterGuard {
    pub(crate) fn on(flight: &Arc<Flight>) -> Self {
        flight.waiting.fetch_add(1, Ordering::SeqCst);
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
        if self.0.waiting.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.release_failed_response();
        }
        self.0.left.notify_one(); // kept if no task waits for it now
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::purge::epochs::{Epochs, Limits};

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
        let epochs = Epochs::new(Limits { selectors: 100, shards: 1 }, 0);
        let flight = Flight::new(0, epochs.stamp(), now());
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let waker = std::task::Waker::from(Arc::clone(&woken));
        let mut context = std::task::Context::from_waker(&waker);
        let mut waiting: Vec<_> = (0..1_000).map(|_| Box::pin(flight.landed())).collect();
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_pending()));
        flight.land(FetchResult::Stored);
        assert_eq!(woken.0.load(Relaxed), 1_000);
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_ready()));
    }
}
