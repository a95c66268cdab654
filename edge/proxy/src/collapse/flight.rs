//! `Flight`: one in-flight fetch, its result, and the requests that wait for it.
//!
//! # Invariants
//! - Every waiting request gets the result, even if other requests are cancelled.
//! - A waiting request holds a [`WaiterGuard`] until it reads the body or its client disconnects.
//!   So a body is never abandoned just before a request reads it.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::HeaderMap;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::Stamp;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_upstream::server::Upstream;
use tokio::sync::Notify;

use crate::collapse::fetch_result::{FetchResult, SharedResponse};

/// The consumer of a fetch's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchPurpose {
    /// Clients. After the last one disconnects, the fetch continues only if the rest is worth
    /// caching.
    Clients,
    /// Like `Clients`, for further slices, which they reach only through the head of their file. If
    /// those counted as purged after a site change, a long download would fetch each many times.
    Slices,
    /// Like `Clients`, but sent as a guest in place of a user's request.
    Renewal,
    /// A background fill: the store needs the complete body.
    Background,
    /// Like `Background`, but not through the URL's owner, which would answer from its cache.
    ForcedSeed,
    /// Like `Background`, to find out whether a guest gets what a client with cookies got. It goes
    /// straight to the origin, and a refusal is no failure.
    GuestCheck,
    /// None: only the head shows whether a withdrawn page is still public.
    Recheck,
}

/// What is fixed before a fetch sends its request.
#[derive(Debug)]
pub(crate) struct FetchStart {
    pub(crate) purpose: FetchPurpose,
    pub(crate) at: Instant,
    /// Shows later whether a purge has come in between.
    pub(crate) stamp: Stamp,
    /// The right to cache the response. It becomes void if the origin withdraws the URL.
    pub(crate) ticket: Ticket,
    /// The peer that is tried first.
    pub(crate) owner: Option<Arc<Upstream>>,
    /// The leader's request has no credentials outside the cache key.
    pub(crate) is_anonymous: bool,
}

#[cfg(test)]
impl FetchStart {
    pub(crate) fn for_test(stamp: Stamp, at: Instant) -> Self {
        let purpose = FetchPurpose::Clients;
        Self { purpose, at, stamp, ticket: Ticket::none(), owner: None, is_anonymous: true }
    }
}

/// One running fetch, shared by the task that runs it and the requests that wait for it.
#[derive(Debug)]
pub(crate) struct Flight {
    /// Distinguishes this fetch from others with the same key.
    pub(crate) id: u64,
    pub(crate) start: FetchStart,
    result: OnceLock<FetchResult>,
    /// The failure of a shared body that has broken off, for requests that are not reading it yet.
    broken_body: OnceLock<Box<FetchResult>>,
    completed: Notify,
    waiters: AtomicUsize,
    /// Notified when a waiter is dropped.
    waiter_left: Notify,
}

impl Flight {
    pub(crate) fn new(id: u64, start: FetchStart) -> Arc<Self> {
        Arc::new(Self {
            id,
            start,
            result: OnceLock::new(),
            broken_body: OnceLock::new(),
            completed: Notify::new(),
            waiters: AtomicUsize::new(0),
            waiter_left: Notify::new(),
        })
    }

    /// Number of purges applied before the request was sent.
    pub(crate) fn stamp(&self) -> u64 {
        self.start.stamp.epoch()
    }

    pub(crate) fn result(&self) -> Option<&FetchResult> {
        self.broken_body.get().map(Box::as_ref).or(self.result.get())
    }

    /// Sets the result, and wakes all waiting requests. No waiter may depend on another to wake it:
    /// an HTTP/2 stream is not polled while its client does not read.
    pub(crate) fn complete(&self, result: FetchResult) {
        let is_first = self.result.set(result).is_ok();
        debug_assert!(is_first, "a fetch has one result");
        self.completed.notify_waiters();
        self.release_unread_error();
    }

    /// Reports that the body of the shared response has broken off with `error`.
    pub(crate) fn break_off(&self, error: Arc<FetchError>, shared_until: Option<Instant>) {
        self.broken_body.get_or_init(|| Box::new(FetchResult::Failed { error, shared_until }));
    }

    /// Waits for the result. The deadline of the fetch limits the wait.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_result(&self) -> &FetchResult {
        loop {
            let notified = self.completed.notified(); // before the check, so that no wake-up is lost
            if let Some(result) = self.result() {
                return result;
            }
            notified.await;
        }
    }

    /// A failed `Flight` stays in the table, so it must release the connection of an error response
    /// that its leader never took.
    fn release_unread_error(&self) {
        if let Some(FetchResult::ServerError { response, shared_until: Some(_), .. }) =
            self.result()
            && !self.has_waiters()
        {
            drop(response.take());
        }
    }

    /// Until when the failure is shared, if the fetch failed.
    pub(crate) fn failure_expiry(&self) -> Option<Instant> {
        match self.result()? {
            FetchResult::ServerError { shared_until, .. }
            | FetchResult::Failed { shared_until, .. } => *shared_until,
            _ => None,
        }
    }

    /// Whether a follower with these headers may still use the result.
    pub(crate) fn is_joinable(&self, request: &HeaderMap, now: Instant) -> bool {
        if self.start.ticket.is_void() {
            return false;
        }
        match self.result() {
            None => true,
            Some(FetchResult::Shared(SharedResponse::Arriving(arriving), _)) => {
                arriving.head.vary.matches(request)
                    && (!arriving.head.needs_own_fetch() || arriving.is_worth_revalidating())
            }
            Some(_) => self.failure_expiry().is_some_and(|until| now < until),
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
        self.0.waiters.fetch_sub(1, Ordering::SeqCst);
        self.0.release_unread_error();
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
        let flight = Flight::new(0, FetchStart::for_test(epochs.stamp(), now()));
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let waker = std::task::Waker::from(Arc::clone(&woken));
        let mut context = std::task::Context::from_waker(&waker);
        let mut waiting: Vec<_> = (0..1_000).map(|_| Box::pin(flight.wait_for_result())).collect();
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_pending()));
        flight.complete(FetchResult::Retry);
        assert_eq!(woken.0.load(Relaxed), 1_000);
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(&mut context).is_ready()));
    }
}
