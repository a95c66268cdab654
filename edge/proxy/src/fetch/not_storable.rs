//! Delivers uncacheable responses to the leader of a fetch, and records why they were not cached.

use std::sync::Arc;

use http::{HeaderMap, Response, StatusCode, header};
use meridian_config::tracking::is_session_cookie;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::not_stored::{NotStoredEntry, NotStoredReason};
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::last_resort::is_redirect;
use meridian_edge_semantics::storable::NotStorable;
use meridian_edge_semantics::time::Now;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;

use crate::collapse::flight::FetchResult;
use crate::fetch::diagnosis::{judge_set_cookies, record_not_stored, refine_reason};
use crate::fetch::guest_check::follow_uncached;
use crate::fetch::task::Fetch;

/// Max length of a redirect's target that is recorded for outage reports.
const MAX_LOCATION: usize = 128;

/// Delivers a shield's response of unknown age to the leader only. The next one may have a known
/// age, so later requests still share fetches.
pub(crate) fn deliver_unknown_age(task: &Fetch, response: Response<UpstreamBody>, received: Now) {
    let Fetch { context, key, leader, .. } = task;
    context.core.edge.not_stored.record_reason(key, NotStoredReason::UNKNOWN_AGE, received.mono);
    record_not_stored(context, NotStoredReason::UNKNOWN_AGE);
    let _first = leader.flight.not_stored.set(NotStoredReason::UNKNOWN_AGE);
    leader.flight.set_private_response(response);
    leader.flight.complete(FetchResult::Private);
}

/// Gives an uncacheable response to the leader only.
pub(crate) fn deliver_to_leader(
    task: &Fetch,
    upstream: &Upstream,
    mut response: Response<UpstreamBody>,
    reason: NotStoredReason,
    received: Now,
) {
    let Fetch { context, key, forward, leader } = task;
    let status = response.status();
    record_reason(task, reason, status, response.headers(), received);
    task.remember_server_error(&response);
    follow_uncached(context, key, forward, &mut response);
    leader.flight.set_private_response(response);
    // An error does not stop collapsing: a failing origin would get all requests at once.
    if status.is_server_error() {
        let upstream = Arc::from(upstream.name.as_str());
        leader.flight.complete(FetchResult::ServerError { upstream, status });
        leader.flight.release_failed_response();
    } else {
        // Such clients do not collapse anyway, and those of the cached response still should.
        if !forward.is_for_others() {
            context.core.edge.collapse.mark_uncacheable(key, received.mono);
        }
        leader.flight.complete(FetchResult::Private);
    }
}

/// Gives a cached body with the uncacheable headers of a 304 to the leader only.
pub(super) fn deliver_validated(
    task: &Fetch,
    personal: CacheObject,
    reason: NotStoredReason,
    received: Now,
) {
    let Fetch { context, key, leader, .. } = task;
    let headers = personal.head().headers.to_map();
    record_reason(task, reason, personal.head().status, &headers, received);
    record_not_stored(context, refine_reason(context, reason, &headers));
    context.core.edge.collapse.mark_uncacheable(key, received.mono);
    leader.flight.complete(FetchResult::ValidatedForLeader(personal));
}

fn record_reason(
    task: &Fetch,
    reason: NotStoredReason,
    status: StatusCode,
    headers: &HeaderMap,
    received: Now,
) {
    let _first = task.leader.flight.not_stored.set(reason);
    let had_cookies = task.context.client.headers.contains_key(header::COOKIE);
    let entry = NotStoredEntry {
        reason,
        at: received.mono,
        status: Some(status),
        had_cookies,
        had_session: list_cookies(&task.context.client.headers)
            .any(|cookie| str::from_utf8(cookie.name).is_ok_and(is_session_cookie)),
        may_strip_cookies: reason.0 == NotStorable::SetCookie.token()
            && headers.contains_key(header::SET_COOKIE)
            && judge_set_cookies(&task.context, headers),
        is_no_cache_redirect: is_redirect(status)
            && CacheControl::from_headers(headers).no_cache.is_unqualified(),
        location: read_location(task, reason, headers)
            .filter(|_| is_redirect(status))
            .map(Arc::from),
    };
    task.context.core.edge.not_stored.record(&task.key, entry);
}

/// As much of `Location` as reports may show. The redirect of one client may have a secret.
fn read_location<'h>(
    task: &Fetch,
    reason: NotStoredReason,
    headers: &'h HeaderMap,
) -> Option<&'h str> {
    let location = headers.get(header::LOCATION)?.to_str().ok()?;
    if location.len() > MAX_LOCATION || !task.context.identity().is_empty() {
        return None;
    }
    if matches!(reason.0, "status" | "no-lifetime" | "no-validator") {
        return Some(location);
    }
    location.split(['?', ';', '#']).next() // top lists have its path anyway
}
