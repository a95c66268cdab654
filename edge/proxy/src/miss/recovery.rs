//! Replaces a slow or failed response with a cached one, for every kind of miss.
//!
//! # Invariants
//! - [`Miss::recover`] alone serves a cached response in place of a failure.
//!   [`Miss::wait_unless_slow`] has the only timer for a slow response, and
//!   [`Miss::wait_unless_hung`] the one for an origin that hangs.

use std::pin::pin;
use std::time::{Duration, Instant};

use http::Response;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_upstream::stale_timeout::StaleTimeout;
use tokio::time::timeout;

use crate::collapse::fetch_result::{FetchResult, SharedResponse};
use crate::collapse::flight::Flight;
use crate::downstream::body::Body;
use crate::fetch::fallback_search::{Failure, find_fallback, lacks_fallback};
use crate::fetch::refresh::start_refresh;
use crate::fetch::sibling;
use crate::miss::Miss;
use crate::respond::can_satisfy;
use crate::site::fallback_check::Fallback;
use crate::slices;

/// A response replaces a stale one only after this much of its body has arrived, or all of it: an
/// origin that sends its head immediately and then stalls is slow, too. A distant origin sends this
/// much together with the head (RFC 6928: initially ten segments).
const MIN_FIRST_BYTES: u64 = 8 << 10;

const HANG_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Miss<'_> {
    /// The cached response that replaces `failure`. `may_search`: look on the disk and at siblings too.
    pub(super) async fn recover(
        &self,
        failure: Failure,
        may_search: bool,
    ) -> Option<Response<Body>> {
        let Self { context, key, forward, .. } = self;
        if may_search {
            sibling::load_fallbacks(context, key, lacks_fallback(context, key, forward)).await;
        }
        if !failure.cause.is_transient() {
            let found = find_fallback(context, key, forward, failure.cause)?;
            slices::search_slices(context, found.stored()).await;
        }
        // Select the copy after all waits, because a purge or withdrawal may have come meanwhile.
        let fallback = self.find_complete_fallback(failure.cause)?;
        if can_satisfy(&context.view(), fallback.stored()) {
            return Some(self.serve_fallback(&fallback, failure));
        }
        self.serve_slices(fallback.stored(), None).await
    }

    /// Whether a cached response may end the wait. Most misses have none, and need no timer.
    pub(super) fn may_serve_stale_early(&self) -> bool {
        let site = &self.context.site;
        site.resilience.hang_wait.is_some()
            && (self.forward.stale.is_some()
                || self.context.core.edge.store.has_outage_copies()
                || site.rules.has_last_resort(self.context.client.plan.rules()))
    }

    /// The cached response that replaces that of `flight`, if it is slow, breaks off at once, or
    /// hangs. `None`: the flight has its result, or nothing can replace it.
    pub(super) async fn replace_if_slow(&self, flight: &Flight) -> Option<Response<Body>> {
        let has_own_stale = self.find_complete_fallback(FallbackCause::Incomplete).is_some();
        let waiting = self.context.with_deadline(wait_for_first_bytes(flight, has_own_stale));
        match self.wait_or_replace(flight.start.at, waiting).await {
            Ok(Ok(false)) => Box::pin(self.recover(Failure::INCOMPLETE, false)).await,
            Ok(_) => None,
            Err(stale) => Some(*stale),
        }
    }

    /// Awaits `waiting`, for a request that was sent at `since`.
    ///
    /// # Errors
    /// The cached response that ends the wait.
    pub(super) async fn wait_or_replace<T>(
        &self,
        since: Instant,
        waiting: impl Future<Output = T>,
    ) -> Result<T, Box<Response<Body>>> {
        let mut waiting = pin!(waiting);
        if let Some(stale_after) = self.context.site.resilience.serve_stale_after
            && self.find_complete_fallback(FallbackCause::Slow).is_some()
        {
            if let Some(done) = self.wait_unless_slow(since, stale_after, waiting.as_mut()).await {
                return Ok(done);
            }
            if let Some(stale) = Box::pin(self.recover(Failure::SLOW, false)).await {
                return Err(Box::new(stale));
            }
        }
        if let Some(done) = self.wait_unless_hung(since, waiting.as_mut()).await {
            return Ok(done);
        }
        match Box::pin(self.recover(Failure::HUNG, true)).await {
            Some(copy) => Err(Box::new(copy)),
            None => Ok(waiting.await),
        }
    }

    /// `None`: the request is so slow that the client should get a stale response.
    async fn wait_unless_slow<T>(
        &self,
        since: Instant,
        stale_after: Duration,
        waiting: impl Future<Output = T>,
    ) -> Option<T> {
        let context = self.context;
        let mut waiting = pin!(waiting);
        let stale_timeout = StaleTimeout(context.site.origins_for(context.client.plan.rules()));
        let remaining = |limit: Duration| {
            limit.saturating_sub(context.core.mono().saturating_duration_since(since))
        };
        let first_wait = remaining(stale_timeout.first_wait(stale_after));
        if let Ok(done) = timeout(first_wait, waiting.as_mut()).await {
            return Some(done);
        }
        if !stale_timeout.is_silent(since)
            && let Ok(done) = timeout(remaining(stale_after), waiting).await
        {
            return Some(done);
        }
        stale_timeout.record_timeout(since);
        None
    }

    /// `None`: an origin or this URL hangs, so the client should get the response that would replace
    /// its timeout.
    async fn wait_unless_hung<T>(
        &self,
        since: Instant,
        waiting: impl Future<Output = T>,
    ) -> Option<T> {
        let Self { context, key, .. } = self;
        let mut waiting = pin!(waiting);
        let origins = context.site.origins_for(context.client.plan.rules());
        let mut slow_call = origins.iter().map(|origin| origin.guard.slow_call_threshold()).max();
        while !self.is_hung(since) {
            if let Ok(done) = timeout(HANG_POLL_INTERVAL, waiting.as_mut()).await {
                return Some(done);
            }
            // Allow one extra interval, so that the call itself is reported as slow first.
            let now = context.core.mono();
            let waited = now.saturating_duration_since(since + HANG_POLL_INTERVAL);
            if let Some(limit) = slow_call.take_if(|limit| waited >= *limit)
                && let Some(copy) = Box::pin(self.find_quick_copy(limit)).await
            {
                origins.iter().for_each(|origin| origin.guard.record_overdue_page(now));
                // If the page has only become slow, the next copy shows that, and guests wait again.
                start_refresh(context, key, copy.stored());
                break;
            }
        }
        None
    }

    /// The copy that a guest could get, if it came well within `slow_call`. A user's page may take
    /// longer than a guest's.
    async fn find_quick_copy(&self, slow_call: Duration) -> Option<Fallback> {
        let Self { context, key, forward, .. } = self;
        if !context.is_guest() {
            return None;
        }
        sibling::load_fallbacks(context, key, lacks_fallback(context, key, forward)).await;
        let copy = self.find_complete_fallback(Failure::HUNG.cause)?;
        let head = copy.stored().head();
        let may_be_long_poll = !head.has_ttl()
            && (context.fallback_client().is_script || head.kind == ContentKind::Other);
        (!may_be_long_poll && head.delay.get() < slow_call / 2).then_some(copy)
    }

    /// Each request first waits as for a stale response, so an origin that has recovered can answer it.
    fn is_hung(&self, since: Instant) -> bool {
        let context = self.context;
        let now = context.core.mono();
        let origins = context.site.origins_for(context.client.plan.rules());
        context.site.resilience.hang_wait.is_some_and(|wait| now >= since + wait)
            && origins.iter().any(|origin| origin.guard.is_unresponsive(now))
    }

    /// The response that may replace a failure, if the cache has all bytes that the request needs.
    fn find_complete_fallback(&self, cause: FallbackCause) -> Option<Fallback> {
        let Self { context, key, forward, .. } = self;
        let fallback = find_fallback(context, key, forward, cause)?;
        let request = &context.view();
        let is_complete = can_satisfy(request, fallback.stored())
            || slices::is_probable_hit(&context.core.edge, request, fallback.stored());
        is_complete.then_some(fallback)
    }
}

/// Waits for the result of `flight` and, if the client `has_own_stale`, for the start of its body.
/// `false`: the body broke off.
async fn wait_for_first_bytes(flight: &Flight, has_own_stale: bool) -> bool {
    match flight.wait_for_result().await {
        FetchResult::Shared(SharedResponse::Arriving(arriving), _) if has_own_stale => {
            arriving.body.wait_for_bytes(MIN_FIRST_BYTES).await
        }
        _ => true,
    }
}
