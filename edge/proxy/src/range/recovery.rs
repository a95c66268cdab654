//! Waits for upstream, and replaces a slow or failed response with a cached one. Every request with
//! a cache key ends here: a shared fetch, a range, a file in slices, and a request for one client.
//!
//! # Invariants
//! - [`recover`] alone serves a cached response in place of a failure. [`wait_or_recover`] has the
//!   only timer for a slow response, and [`wait_unless_hung`] the one for an origin that hangs.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Response;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_upstream::stale_timeout::StaleTimeout;
use tokio::time::timeout;

use crate::collapse::flight::{FetchResult, Flight, WaiterGuard};
use crate::collapse::inline_fetch::InlineFetch;
use crate::downstream::body::Body;
use crate::fetch::fallback::{find_fallback, lacks_fallback};
use crate::fetch::refresh::{refresh_after_fetch, start_refresh};
use crate::fetch::sibling;
use crate::fetch::waiting_request::{Failure, Waiter, with_deadline};
use crate::range::slices;
use crate::respond::can_satisfy;
use crate::respond::from_store::repeat_lookup;
use crate::site::fallback::Fallback;

/// A response replaces a stale one only after this much of its body has arrived, or all of it: an
/// origin that sends its head immediately and then stalls is slow, too. A distant origin sends this
/// much together with the head (RFC 6928: initially ten segments).
const MIN_FIRST_BYTES: u64 = 8 << 10;

const HANG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for a shared fetch. `inline`: the fetch, if its leader polls it. `None`: the result cannot
/// serve this request.
pub(crate) async fn wait_for_response(
    waiter: &Waiter<'_>,
    guard: &WaiterGuard,
    inline: Option<InlineFetch<'_>>,
) -> Option<Response<Body>> {
    let Waiter { context, key, forward, is_leader, .. } = *waiter;
    if is_leader {
        refresh_after_fetch(context, key, forward, guard);
    }
    let has_failed_before = !is_leader && guard.failure_expiry().is_some();
    let result = match inline {
        Some(inline) => waiter.run_inline(guard, inline).await,
        None => match wait_for_result(waiter, guard).await {
            Ok(result) => result,
            Err(cached) => return Some(cached),
        },
    };
    let failure = match &result {
        FetchResult::ServerError { .. } if !waiter.may_share_failure(guard, &result) => {
            return None;
        }
        FetchResult::ServerError { status, .. } => Some(Failure::from_status(*status)),
        // The leader's own request was at fault.
        FetchResult::Failed(error) if error.is_client_error() && !is_leader => return None,
        // One that has waited in vain has had its attempt.
        FetchResult::Failed(_)
            if has_failed_before && !waiter.may_share_failure(guard, &result) =>
        {
            return None;
        }
        FetchResult::Failed(error) => Some(Failure::from_error(error)),
        FetchResult::AlreadyCached | FetchResult::Cancelled => {
            return repeat_lookup(context, key).ok();
        }
        FetchResult::Complete(_)
        | FetchResult::Shared(_)
        | FetchResult::Validated(_)
        | FetchResult::ValidatedForLeader(_)
        | FetchResult::Sliced { .. }
        | FetchResult::Private => None,
    };
    // An owner has searched the siblings already.
    if let Some(failure) = failure
        && let Some(stale) = Box::pin(recover(waiter, failure, guard.owner().is_none())).await
    {
        return Some(stale);
    }
    if let Some(response) = waiter.serve_result(guard, result) {
        return Some(response);
    }
    Box::pin(slices::serve_fetched(waiter, guard)).await
}

/// The result of `flight`. It is a failure if the client's timeout expires first, although the
/// fetch continues. `Err`: a cached response replaces a slow one.
async fn wait_for_result(
    waiter: &Waiter<'_>,
    flight: &Flight,
) -> Result<FetchResult, Response<Body>> {
    if has_early_fallback(waiter) {
        let waiting = wait_for_first_bytes(flight);
        match wait_or_recover(waiter, flight.started_at(), waiting).await? {
            Some(Some(result)) => return Ok(result),
            Some(None) => {
                if let Some(stale) = Box::pin(recover(waiter, Failure::INCOMPLETE, false)).await {
                    return Err(stale);
                }
            }
            None => {}
        }
    }
    let waiting = pin!(with_deadline(waiter.context, flight.wait_for_result()));
    let result = wait_unless_hung(waiter, flight.started_at(), waiting).await?;
    Ok(result.unwrap_or_else(|error| FetchResult::Failed(Arc::new(error))))
}

/// The result of `flight`, after enough of the body has arrived; `None`: the body failed before
/// that.
async fn wait_for_first_bytes(flight: &Flight) -> Option<FetchResult> {
    let result = flight.wait_for_result().await;
    match &result {
        FetchResult::Shared(arriving) if !arriving.body.wait_for_bytes(MIN_FIRST_BYTES).await => {
            None
        }
        _ => Some(result),
    }
}

/// Whether a cached response may end the wait of this request. Most misses have none, and need no timer.
pub(crate) fn may_end_wait(waiter: &Waiter<'_>) -> bool {
    let context = waiter.context;
    context.site.resilience.serve_stale_after.is_some()
        && (waiter.forward.stale.is_some()
            || context.site.rules.has_last_resort(context.client.plan.rules()))
}

/// Awaits `waiting`, for a request that was sent at `since`. If an origin or a page hangs meanwhile,
/// the `Err` is the cached response that would replace its timeout.
pub(crate) async fn wait_unless_hung<T>(
    waiter: &Waiter<'_>,
    since: Instant,
    mut waiting: Pin<&mut impl Future<Output = T>>,
) -> Result<T, Response<Body>> {
    if !may_end_wait(waiter) {
        return Ok(waiting.await);
    }
    let Waiter { context, key, .. } = *waiter;
    let origins = context.site.origins_for(context.client.plan.rules());
    let mut slow_call = origins.iter().map(|origin| origin.guard.slow_call_threshold()).max();
    while !is_hung(waiter, since) {
        if let Ok(done) = timeout(HANG_POLL_INTERVAL, waiting.as_mut()).await {
            return Ok(done);
        }
        // One interval later than the call itself is reported as slow.
        let now = context.core.mono();
        let waited = now.saturating_duration_since(since + HANG_POLL_INTERVAL);
        if let Some(limit) = slow_call.take_if(|limit| waited >= *limit)
            && let Some(copy) = Box::pin(find_quick_page(waiter, limit)).await
        {
            origins.iter().for_each(|origin| origin.guard.record_overdue_page(now));
            // If the page has only become slow, the next copy shows that, and guests wait again.
            start_refresh(context, key, copy.stored());
            break;
        }
    }
    match Box::pin(recover(waiter, Failure::HUNG, true)).await {
        Some(cached) => Err(cached),
        None => Ok(waiting.await),
    }
}

/// The copy of the page that a guest waits for, if it came well within `slow_call`. A long poll is
/// no page, and a logged-in user's page may take longer than a guest's.
async fn find_quick_page(waiter: &Waiter<'_>, slow_call: Duration) -> Option<Fallback> {
    let Waiter { context, key, forward, .. } = *waiter;
    let is_from_script =
        context.client.headers.get("sec-fetch-dest").is_some_and(|dest| dest == "empty");
    if is_from_script || !context.is_guest() {
        return None;
    }
    sibling::load_fallbacks(context, key, lacks_fallback(context, key, forward)).await;
    let copy = find_complete_fallback(waiter, Failure::HUNG.cause)?;
    let head = copy.stored().head();
    let kind = ContentKind::from_headers(&unpack_head(head).original_headers());
    // The age on arrival includes the time that the origin took.
    (kind == ContentKind::Page && head.initial_age.get() < slow_call / 2).then_some(copy)
}

/// Each request first waits as for a stale response, so an origin that has recovered can answer it.
fn is_hung(waiter: &Waiter<'_>, since: Instant) -> bool {
    let context = waiter.context;
    let now = context.core.mono();
    let origins = context.site.origins_for(context.client.plan.rules());
    context.site.resilience.serve_stale_after.is_some_and(|wait| now >= since + wait)
        && origins.iter().any(|origin| origin.guard.is_unresponsive(now))
}

/// Whether a cached response would replace an incomplete one now. Most replace a slow one too.
fn has_early_fallback(waiter: &Waiter<'_>) -> bool {
    waiter.context.site.resilience.serve_stale_after.is_some()
        && find_complete_fallback(waiter, FallbackCause::Incomplete).is_some()
}

/// Awaits `waiting`, for a request that was sent at `since`, until the client should get a cached
/// response instead, which is the `Err`. `None`: that has gone meanwhile, so the client waits on.
pub(crate) async fn wait_or_recover<T>(
    waiter: &Waiter<'_>,
    since: Instant,
    waiting: impl Future<Output = T>,
) -> Result<Option<T>, Response<Body>> {
    let context = waiter.context;
    let Some(stale_after) = context.site.resilience.serve_stale_after else { return Ok(None) };
    let stale_timeout = StaleTimeout(context.site.origins_for(context.client.plan.rules()));
    let mut waiting = pin!(waiting);
    let remaining = |limit: Duration| {
        limit.saturating_sub(context.core.mono().saturating_duration_since(since))
    };
    let first_wait = remaining(stale_timeout.first_wait(stale_after));
    if let Ok(done) = timeout(first_wait, waiting.as_mut()).await {
        return Ok(Some(done));
    }
    if !stale_timeout.is_silent(since)
        && let Ok(done) = timeout(remaining(stale_after), waiting).await
    {
        return Ok(Some(done));
    }
    stale_timeout.record_timeout(since);
    Box::pin(recover(waiter, Failure::SLOW, false)).await.map_or(Ok(None), Err)
}

/// The cached response that replaces `failure`. `may_search`: look on the disk and at siblings too.
pub(crate) async fn recover(
    waiter: &Waiter<'_>,
    failure: Failure,
    may_search: bool,
) -> Option<Response<Body>> {
    let Waiter { context, key, forward, .. } = *waiter;
    if may_search {
        sibling::load_fallbacks(context, key, lacks_fallback(context, key, forward)).await;
    }
    if !failure.cause.is_transient() {
        let found = find_fallback(context, key, forward, failure.cause)?;
        slices::search_slices(context, found.stored()).await;
    }
    // After all waits, because a purge or withdrawal may have come meanwhile.
    let fallback = find_complete_fallback(waiter, failure.cause)?;
    if can_satisfy(&context.view(), fallback.stored()) {
        return Some(waiter.serve_fallback(&fallback, failure));
    }
    slices::serve_fallback(waiter, &fallback).await
}

/// The response that may replace a failure, if the cache has all bytes that the request needs.
fn find_complete_fallback(waiter: &Waiter<'_>, cause: FallbackCause) -> Option<Fallback> {
    let Waiter { context, key, forward, .. } = *waiter;
    let fallback = find_fallback(context, key, forward, cause)?;
    let request = &context.view();
    let is_complete = can_satisfy(request, fallback.stored())
        || slices::is_probable_hit(&context.core.edge, request, fallback.stored());
    is_complete.then_some(fallback)
}
