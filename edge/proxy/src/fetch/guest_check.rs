//! Makes the edge the first guest of a static asset.
//!
//! A browser gets its cookies with the first page, so it never requests an asset anonymously. If
//! cookies alone kept a response out of the cache, the edge repeats the request
//! [as a guest](super::guest_request), and caches that response if it is the same.
//!
//! # Invariants
//! - The client's request goes first, and its response is never cached.
//! - A guest's placeholder is not cached: the bodies are compared, and not only their validators.
//! - A check that fails changes only a copy that was cached before.

mod expected;

use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderValue, SET_COOKIE};
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_meta::Audience;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::ResponseView;
use meridian_edge_semantics::partial::{complete_headers, if_range};
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::shield_response::ShieldFill;
use tokio::sync::OwnedSemaphorePermit;
use tracing::debug;

use crate::collapse::flight::{FetchResult, Hop};
use crate::collapse::{CollapseRole, FetchPurpose, JoinFilter};
use crate::fetch::diagnosis::{examine_asset, excuse_cookies};
use crate::fetch::guest_check::expected::{
    Expected, Part, describe_response, locate_body, predict_guest_head, remove_asset_cookie,
};
use crate::fetch::guest_request::{Renewal, build_guest_context, choose_renewal};
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::check_size;
use crate::fetch::{Fetch, ReceivedHead};
use crate::state::request_context::RequestContext;

/// A copy without a TTL serves only in outages, so it is fetched again only after this many seconds.
const OUTAGE_COPY_INTERVAL: i64 = 3600;

/// Starts the check that `response` calls for, if any. It goes to the client of `visit` alone; call
/// this before any of its body is read.
pub(crate) fn follow_uncached(
    visit: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    response: &mut Response<UpstreamBody>,
) {
    examine_asset(visit, response);
    // Only the edge next to the origin checks, and its children then get its copy.
    if visit.identity().is_anonymous()
        || response.status().is_server_error()
        || ShieldFill::from_response(response).is_some()
    {
        return;
    }
    let stale = forward.stale.as_ref();
    if stale.is_some_and(|stale| choose_renewal(visit, stale) == Some(Renewal::Refresh)) {
        return;
    }
    if let Some(expected) = describe_response(visit, response) {
        return check_when_read(visit, key, forward, expected, response.body_mut());
    }
    let Some(stale) = stale else { return };
    let validators = &stale.head().validators;
    let is_confirmed = match response.status() {
        StatusCode::NOT_MODIFIED => validators.is_confirmed_by(response.headers()),
        StatusCode::OK if visit.client.method == Method::HEAD => {
            validators.matches_head(response.headers(), stale.body().len())
        }
        _ => false,
    };
    revalidate_expired(visit, key, stale, is_confirmed);
}

/// Starts a check once the client has read enough of `body`, if the limits allow it.
fn check_when_read(
    visit: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    expected: Expected,
    body: &mut UpstreamBody,
) {
    let RequestContext { core, site, .. } = visit;
    let was_refused = core.edge.collapse.is_uncacheable(&build_flight_key(key), core.mono());
    if was_refused {
        return;
    }
    let has_copy = is_cached(visit, key, &expected);
    if !has_copy && !site.guest_budget.count_request(expected.kind) {
        return;
    }
    if expected.has_ttl {
        excuse_cookies(visit, key, forward);
    }
    if has_copy {
        return;
    }
    let length = expected.part.as_ref().map_or(u64::MAX, |part| part.bytes.end - part.bytes.start);
    let visit = visit.clone();
    let key = key.clone();
    let start = move |hash| start_check(visit, &key, expected, hash);
    body.take_sample(BodySample::new(0..length, start));
}

/// Whether a check would add nothing to the cache.
fn is_cached(visit: &RequestContext, key: &CacheKey, expected: &Expected) -> bool {
    let copy = find_copy(visit, key);
    copy.is_some_and(|copy| has_same_validators(&copy.head().validators, &expected.validators))
}

/// The copy that the client of `visit` would get: as a hit or, without a TTL, in an outage.
fn find_copy(visit: &RequestContext, key: &CacheKey) -> Option<CacheObject> {
    let now = visit.core.now();
    visit.core.edge.store.list_usable(key, now).into_iter().find(|stored| {
        let head = stored.head();
        let is_usable = if head.needs_own_fetch() {
            head.ttl(now) > -OUTAGE_COPY_INTERVAL
        } else {
            head.ttl(now) > 0 && visit.admits(head)
        };
        is_usable
            && head.status == StatusCode::OK
            && !stored.is_withdrawn()
            && !matches!(stored.body(), StoredBody::Parts(_))
            && head.vary.matches(&visit.client.headers)
    })
}

fn has_same_validators(one: &Validators, other: &Validators) -> bool {
    one.etag == other.etag && one.last_modified == other.last_modified
}

fn build_flight_key(key: &CacheKey) -> CacheKey {
    key.subkey("guest")
}

/// Prepares the only check of `key`. No client can join it, since its response is not proven yet.
fn lead_check(
    visit: &RequestContext,
    key: &CacheKey,
    vary: &Vary,
    validate: Option<CacheObject>,
) -> Option<(Fetch, OwnedSemaphorePermit)> {
    let core = &visit.core;
    if core.is_rehearsal() {
        return None;
    }
    let permit = Arc::clone(&core.edge.background).try_acquire_owned().ok()?;
    let context = build_guest_context(visit, key, vary)?;
    let role = core.edge.collapse.join(
        &build_flight_key(key),
        &context.client.headers,
        JoinFilter::ANY,
        core.edge.epochs.required_epoch(),
        Hop::Direct,
        core.mono(),
    );
    let CollapseRole::Leader(mut leader) = role else { return None };
    leader.purpose = FetchPurpose::GuestCheck;
    let forward = Forward { reason: Fwd::ForOthers, validate, stale: None, store: true };
    Some((Fetch { context, key: key.clone(), forward, leader }, permit))
}

fn start_check(visit: RequestContext, key: &CacheKey, expected: Expected, hash: u128) {
    let Some((fetch, permit)) = lead_check(&visit, key, &expected.vary, None) else { return };
    // Another check may have ended while the client was reading.
    if is_cached(&visit, key, &expected) || !visit.site.guest_budget.try_spend(expected.kind) {
        return fetch.leader.flight.complete(FetchResult::Cancelled);
    }
    let tasks = visit.core.tasks.clone();
    drop(tasks.spawn(async move {
        let RequestContext { core, site, .. } = &visit;
        let is_equal = fetch_and_compare(&fetch, &expected, hash).await.is_some();
        // A copy that this client cannot use would be fetched again for each of its requests.
        if is_equal && find_copy(&visit, &fetch.key).is_some() {
            site.guest_budget.refund(expected.kind);
        } else {
            debug!(key = %fetch.key, "not cached: a guest gets another response");
            core.edge.collapse.mark_uncacheable(fetch.leader.key(), core.mono());
        }
        drop(permit);
    }));
}

/// Caches the guest's response if it has the expected `hash`. `None`: it has not.
async fn fetch_and_compare(fetch: &Fetch, expected: &Expected, hash: u128) -> Option<()> {
    let RequestContext { core, site, .. } = &fetch.context;
    // Of a file in slices, only the compared bytes are fetched now.
    let sliced = expected.part.as_ref().filter(|part| {
        part.file_length > site.ranges.slice_above && if_range(&expected.validators).is_some()
    });
    let range = sliced.and_then(|Part { bytes, .. }| {
        HeaderValue::try_from(format!("bytes={}-{}", bytes.start, bytes.end - 1)).ok()
    });
    let purpose = range.as_ref().map_or(Purpose::Store, |it| Purpose::Part(it, Condition::Always));
    let received = fetch.send_request(|_| purpose).await?;
    let status = received.reply.response.status();
    if !matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
        apply_to_older_copy(fetch, &received);
        return None;
    }
    let (bytes, file_length) = locate_body(&received.reply.response)?;
    let mut headers = received.reply.response.headers().clone();
    if status == StatusCode::PARTIAL_CONTENT {
        headers = complete_headers(&headers, sliced.and(file_length)?);
    }
    remove_asset_cookie(&mut headers);
    let view = ResponseView { status: StatusCode::OK, headers: &headers };
    let Ok(draft) = fetch.context.judge(Source::Get, &view, None, &received.times).new else {
        apply_to_older_copy(fetch, &received);
        return None;
    };
    let head = draft.finish(|| headers);
    let mut compared = 0..u64::MAX;
    if let Some(part) = &expected.part {
        if file_length != Some(part.file_length)
            || !has_same_validators(&head.validators, &expected.validators)
        {
            return None;
        }
        compared = part.bytes.start.checked_sub(bytes.start)?..part.bytes.end - bytes.start;
    }

    let ReceivedHead { reply, times, .. } = received;
    let mut body = reply.response.into_body();
    check_size(core, &body).ok()?;
    let flight = Arc::clone(&fetch.leader.flight);
    flight.set_transient(true);
    body.take_sample(BodySample::new(compared.clone(), move |own| {
        flight.set_transient(own != hash)
    }));
    if status == StatusCode::OK {
        fetch.store_body(&reply.upstream, head, body, &times).await;
    } else {
        let mut received = 0;
        while received < compared.end {
            let frame = body.frame().await?.ok()?;
            received += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        if !fetch.leader.flight.is_transient() {
            let none =
                SlicedBody { status, slices: 0..0, body: UpstreamBody::Complete(Bytes::new()) };
            fetch.store_sliced(head, file_length?, none, &times);
        }
    }
    (!fetch.leader.flight.is_transient()).then_some(())
}

/// Revalidates an expired asset as a guest. It is renewed only if it `is_confirmed` for the client
/// of `visit` too; a new version has to be compared first.
pub(super) fn revalidate_expired(
    visit: &RequestContext,
    key: &CacheKey,
    stale: &CacheObject,
    is_confirmed: bool,
) {
    if choose_renewal(visit, stale) != Some(Renewal::GuestCheck) {
        return;
    }
    let validate = Some(stale.clone()).filter(|stale| !stale.head().validators.is_empty());
    let Some((fetch, permit)) = lead_check(visit, key, &stale.head().vary, validate) else {
        return;
    };
    drop(visit.core.tasks.spawn(async move {
        let Some(mut received) = fetch.send_request(Purpose::for_complete).await else { return };
        let response = &mut received.reply.response;
        if response.status() != StatusCode::NOT_MODIFIED {
            apply_to_older_copy(&fetch, &received);
        } else if let Some(stored) = received.validated.filter(|_| is_confirmed) {
            response.headers_mut().remove(SET_COOKIE);
            fetch.apply_not_modified(stored, response.headers(), None, &received.times);
        }
        drop(permit);
    }));
}

/// Outdates or withdraws a cached copy, like the response to any guest.
fn apply_to_older_copy(fetch: &Fetch, received: &ReceivedHead<'_>) {
    let Fetch { context, key, leader, .. } = fetch;
    if context.core.edge.store.variants(key.as_str()).is_empty() {
        return;
    }
    let response = &received.reply.response;
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let ticket = leader.flight.ticket();
    context.apply_uncached(key, ticket, Source::Pass, &view, None, &received.times);
}

/// The request for further slices of `file`, if it is a guest's asset whose slices would not be
/// cached for the cookies of `visit`.
pub(crate) fn build_slice_context(
    visit: &RequestContext,
    key: &CacheKey,
    file: &CacheObject,
) -> Option<RequestContext> {
    let head = file.head();
    if visit.identity().is_anonymous() || head.audience() != Audience::Anyone {
        return None;
    }
    let headers = unpack_head(head).original_headers();
    if !ContentKind::from_headers(&headers).is_static_asset() {
        return None;
    }
    predict_guest_head(visit, &headers)?;
    build_guest_context(visit, key, &head.vary)
}
