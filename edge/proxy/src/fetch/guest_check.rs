//! Makes the edge the first guest of a static asset, or of a response that claims to be public.
//!
//! A browser gets its cookies with the first page, so it never requests an asset anonymously. If
//! cookies alone kept a response out of the cache, the edge repeats the request
//! [as a guest](super::guest_request), and caches that response if it is the same. Once it has
//! expired, [only the guest's request](crate::miss) is sent, except for
//! [media with a guessed TTL](crate::state::media_checks).
//!
//! # Invariants
//! - The client's request goes first, and its response is never cached.
//! - A guest's placeholder is not cached: the bodies are compared, and not only their validators.
//! - A check that fails changes only a copy that was cached before.
//! - The guest's request waits until the client has read its body, so that a slow client holds no
//!   further connection to the origin.

mod expected;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::header::{COOKIE, HeaderMap, HeaderValue, SET_COOKIE};
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::last_resort::is_redirect;
use meridian_edge_semantics::partial::{complete_headers, if_range};
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::targeted::CACHING_HEADERS;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::shield_response::ShieldFill;
use tracing::debug;

use crate::collapse::fetch_result::{FetchResult, Provenance, Storage};
use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter};
use crate::fetch::diagnosis::{examine_asset, excuse_cookies, record_refused_check};
use crate::fetch::guest_check::expected::{
    Expected, Part, describe_response, locate_body, predict_guest_head,
};
use crate::fetch::guest_request::build_guest_context;
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::revalidation::is_private;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::check_size;
use crate::fetch::{Fetch, ReceivedHead};
use crate::site::guest_checks::{Announcement, Folder};
use crate::state::request_context::RequestContext;

/// Starts the check that `response` calls for, if any. It goes to the client of `visit` alone; call
/// this before any of its body is read.
pub(crate) fn follow_uncached(
    visit: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    response: &mut Response<UpstreamBody>,
    kind: ContentKind,
) {
    if kind.is_static_asset() {
        examine_asset(visit, response);
    }
    // Only the edge next to the origin checks, and its children then get its copy.
    if visit.identity().is_anonymous() || ShieldFill::from_response(response).is_some() {
        return;
    }
    let RequestContext { core, site, client, .. } = visit;
    if is_personal_media(forward, response, kind) {
        return core.edge.media_checks.record_personal(key.as_str());
    }
    let Some(expected) = describe_response(visit, response) else { return };
    // The check has the client's address, so it cannot make a copy where that may matter.
    if !expected.has_ttl && core.edge.refusals.has_refusal(visit.locate(key.as_str())) {
        return;
    }
    let now = core.mono();
    if core.is_rehearsal() || core.edge.collapse.is_uncacheable(&build_flight_key(key), now) {
        return;
    }
    let Some(folder) = site.guest_checks.open_folder(&client.target, expected.kind, now) else {
        return;
    };
    let is_cached = is_cached(visit, key, &expected);
    if !is_cached
        && expected.is_guessed_media
        && !core.edge.media_checks.admit_check(key.as_str(), now)
    {
        return;
    }
    let is_first_request = expected.has_ttl && excuse_cookies(visit, key, forward);
    if is_cached {
        return;
    }
    let announcement = expected.has_ttl.then(|| site.guest_checks.announce(key, now)).flatten();
    let length = expected.part.as_ref().map_or(u64::MAX, |part| part.bytes.end - part.bytes.start);
    let is_gzip = expected.is_gzip;
    let check = Check {
        visit: visit.clone(),
        key: key.clone(),
        expected,
        folder,
        is_first_request,
        _announcement: announcement,
    };
    response.body_mut().take_sample(build_sample(0..length, is_gzip, |hash| check.start(hash)));
}

/// Whether a user got its own response at the URL of an image, audio or video.
fn is_personal_media(
    forward: &Forward<CacheObject>,
    response: &Response<UpstreamBody>,
    kind: ContentKind,
) -> bool {
    let is_media =
        forward.stale.as_ref().is_some_and(|old| old.head().is_guessed_media()) || kind.is_media();
    let status = response.status();
    is_media && status.as_u16() < 400 && (is_redirect(status) || is_private(response.headers()))
}

fn build_sample(
    bytes: Range<u64>,
    is_gzip: bool,
    done: impl FnOnce(u128) + Send + Sync + 'static,
) -> BodySample {
    let is_whole = bytes.end == u64::MAX;
    let mut sample = BodySample::new(bytes, done);
    if is_gzip && is_whole {
        sample.decode_gzip();
    }
    sample
}

/// Whether a check would add nothing to the cache.
fn is_cached(visit: &RequestContext, key: &CacheKey, expected: &Expected) -> bool {
    let copy = find_copy(visit, key);
    copy.is_some_and(|copy| copy.head().validators.is_same_version(&expected.validators))
}

/// The copy that the client of `visit` would get: as a hit or, without a TTL, in an outage.
fn find_copy(visit: &RequestContext, key: &CacheKey) -> Option<CacheObject> {
    let now = visit.core.now();
    visit.core.edge.store.list_usable(key, now).into_iter().find(|stored| {
        let head = stored.head();
        let is_usable = if head.needs_own_fetch() {
            // A copy without a TTL serves only in outages, so renew it when half of its outage time
            // has passed.
            head.current_age(now)
                < head.stale_if_disconnected.get().max(head.last_resort_limit()) / 2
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

fn build_flight_key(key: &CacheKey) -> CacheKey {
    key.subkey("guest")
}

/// A check that waits for the hash of the client's body.
struct Check {
    visit: RequestContext,
    key: CacheKey,
    expected: Expected,
    folder: Folder,
    /// The client's miss was counted as one, since the check would cache the response.
    is_first_request: bool,
    _announcement: Option<Announcement>,
}

impl Check {
    fn start(self, hash: u128) {
        let core = Arc::clone(&self.visit.core);
        let Ok(permit) = Arc::clone(&core.edge.background).try_acquire_owned() else { return };
        let Some(fetch) = self.lead_fetch() else { return };
        drop(core.tasks.spawn(async move {
            self.run(&fetch, hash).await;
            drop(permit);
        }));
    }

    async fn run(self, fetch: &Fetch, hash: u128) {
        let Self { visit, key, expected, folder, .. } = &self;
        let core = &visit.core;
        let Some(turn) = folder.wait_for_turn().await else { return self.blame_cookies() };
        // Another check may have ended while the client was reading.
        if is_cached(visit, key, expected) {
            return fetch.leader.flight.complete(FetchResult::Retry);
        }
        let outcome = fetch_and_compare(fetch, expected, hash).await;
        // Record a success only if this client can use the copy, or each of its requests would
        // fetch it again.
        if outcome == CheckOutcome::Equal && find_copy(visit, key).is_some() {
            return turn.record_success();
        }
        debug!(%key, "not cached: a guest gets another response");
        self.blame_cookies();
        core.edge.collapse.mark_uncacheable(&fetch.leader.key, core.mono());
        // An equal response may have expired or been purged meanwhile, which is no refusal.
        if matches!(outcome, CheckOutcome::Different | CheckOutcome::Refused) {
            turn.record_refusal(core.mono());
        }
        if outcome == CheckOutcome::Different && expected.is_guessed_media {
            core.edge.media_checks.record_personal(key.as_str());
        }
    }

    fn blame_cookies(&self) {
        if self.is_first_request {
            record_refused_check(&self.visit);
        }
    }

    /// Prepares the only check of the key. No client can join it, since its response is not proven yet.
    fn lead_fetch(&self) -> Option<Fetch> {
        let Self { visit, key, expected, .. } = self;
        let core = &visit.core;
        let context = build_guest_context(visit, key, &expected.vary)?;
        let filter = JoinFilter::new(core.edge.epochs.required_epoch());
        let role =
            context.join_fetch(key, &build_flight_key(key), FetchPurpose::GuestCheck, filter);
        let CollapseRole::Leader(leader) = role else { return None };
        let forward = Forward { reason: Fwd::ForOthers, validate: None, stale: None, store: true };
        Some(Fetch { context, key: key.clone(), forward, leader })
    }
}

/// What the guest got, next to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckOutcome {
    Equal,
    /// A 200 or 206 that is not the same, or may not be cached.
    Different,
    /// Another status.
    Refused,
    OriginFailed,
}

/// Caches the guest's response if it has the expected `hash`.
async fn fetch_and_compare(fetch: &Fetch, expected: &Expected, hash: u128) -> CheckOutcome {
    let site = &fetch.context.site;
    // Of a file in slices, only the compared bytes are fetched now.
    let sliced = expected.part.as_ref().filter(|part| {
        part.file_length > site.ranges.slice_above && if_range(&expected.validators).is_some()
    });
    let range = sliced.and_then(|Part { bytes, .. }| {
        HeaderValue::try_from(format!("bytes={}-{}", bytes.start, bytes.end - 1)).ok()
    });
    let purpose = range.as_ref().map_or(Purpose::Store, |it| Purpose::Part(it, Condition::Always));
    let received = match fetch.send_request(|_| purpose).await {
        Ok(received) => received,
        Err(error) => {
            fetch.fail(error);
            return CheckOutcome::OriginFailed;
        }
    };
    let status = received.reply.response.status();
    if !matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
        apply_to_older_copy(fetch, &received);
        let has_failed = matches!(status.as_u16(), 502..=504);
        return if has_failed { CheckOutcome::OriginFailed } else { CheckOutcome::Refused };
    }
    let stored = store_if_equal(fetch, expected, hash, received, sliced).await;
    stored.map_or(CheckOutcome::Different, |()| CheckOutcome::Equal)
}

/// `sliced` is the part that was requested, if any. `None`: the response is not the same.
async fn store_if_equal(
    fetch: &Fetch,
    expected: &Expected,
    hash: u128,
    received: ReceivedHead<'_>,
    sliced: Option<&Part>,
) -> Option<()> {
    let core = &fetch.context.core;
    let status = received.reply.response.status();
    let (bytes, file_length) = locate_body(&received.reply.response)?;
    let mut headers = received.reply.response.headers().clone();
    if status == StatusCode::PARTIAL_CONTENT {
        headers = complete_headers(&headers, sliced.and(file_length)?);
    }
    let Some(head) = judge_guest(fetch, expected, headers, &received.times) else {
        apply_to_older_copy(fetch, &received);
        return None;
    };
    // Do not cache a response with `Vary: Cookie`: the client with cookies could not use it.
    if head.vary.names().any(|name| name == COOKIE) {
        return None;
    }
    let mut compared = 0..u64::MAX;
    if let Some(part) = &expected.part {
        if file_length != Some(part.file_length)
            || !head.validators.is_same_version(&expected.validators)
        {
            return None;
        }
        compared = part.bytes.start.checked_sub(bytes.start)?..part.bytes.end - bytes.start;
    }

    let ReceivedHead { reply, times, .. } = received;
    let mut body = reply.response.into_body();
    check_size(core, &body).ok()?;
    let is_proven = Arc::new(AtomicBool::new(false));
    let proof = Arc::clone(&is_proven);
    let compare = move |own| proof.store(own == hash, Ordering::Relaxed);
    body.take_sample(build_sample(compared.clone(), expected.is_gzip, compare));
    let mut provenance = Provenance::new(fetch.leader.flight.stamp(), &fetch.forward, None);
    provenance.storage = Storage::IfProven(Arc::clone(&is_proven));
    if status == StatusCode::OK {
        fetch.store_body(&reply.upstream, head, provenance, body, &times).await;
    } else {
        let mut received = 0;
        while received < compared.end {
            let frame = body.frame().await?.ok()?;
            received += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        if provenance.is_stored() {
            let none =
                SlicedBody { status, slices: 0..0, body: UpstreamBody::Complete(Bytes::new()) };
            fetch.store_sliced(head, provenance, file_length?, none, &times);
        }
    }
    is_proven.load(Ordering::Relaxed).then_some(())
}

/// The head to cache if the bodies turn out equal.
fn judge_guest(
    fetch: &Fetch,
    expected: &Expected,
    mut headers: HeaderMap,
    times: &ExchangeTimes,
) -> Option<Storable> {
    // Ignore the guest's `Set-Cookie`: the user got the same body without it.
    headers.remove(SET_COOKIE);
    let judge = |headers: &HeaderMap| {
        let view = ResponseView { status: StatusCode::OK, headers };
        fetch.context.judge(Source::Proven, &view, None, times).new
    };
    match judge(&headers) {
        Ok(draft) => Some(draft.finish(|| headers)),
        // Next.js marks a page as private only because it sets a cookie for a new visitor.
        Err(NotStored::Private | NotStored::NoStore) => {
            for name in &CACHING_HEADERS {
                headers.remove(name);
            }
            headers.extend(expected.public_headers.clone()?);
            let mut head = judge(&headers).ok()?.finish(|| headers);
            head.mark_user_headers();
            Some(head)
        }
        Err(_) => None,
    }
}

/// Outdates or withdraws a cached copy, like the response to any guest.
fn apply_to_older_copy(fetch: &Fetch, received: &ReceivedHead<'_>) {
    if !fetch.context.core.edge.store.variants(fetch.key.as_str()).is_empty() {
        fetch.apply_unstored(&received.reply.response, None, &received.times);
    }
}

/// The request of `visit` as a guest, if only that can renew `cached` or add slices to it.
pub(crate) fn build_guest_for(
    visit: &RequestContext,
    key: &CacheKey,
    cached: &CacheObject,
) -> Option<RequestContext> {
    let head = cached.head();
    if visit.identity().is_anonymous() || !head.may_fetch_as_guest() {
        return None;
    }
    let mut headers = unpack_head(head).original_headers();
    headers.extend(cached.surrogate());
    predict_guest_head(visit, &headers)?;
    build_guest_context(visit, key, &head.vary)
}
