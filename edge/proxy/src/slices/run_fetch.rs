//! Requests consecutive slices (a `SliceRun`), and checks that the response contains them.
//!
//! # Invariants
//! - Bytes that may not be cached never reach another client, or another edge under a cached head.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::Body as _;
use meridian_edge_base::error::FetchError;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::partial::{
    ContentRange, complete_headers, if_range, varies_beyond_cors, varies_by_more,
};
use meridian_edge_semantics::ranges::ByteRange;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::fetch_result::{FetchResult, PrivateResponse, Provenance};
use crate::collapse::slice_runs::{SliceError, SliceRun};
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::slice_run::{RunBody, RunTask, SliceHead, SlicedBody};
use crate::fetch::storing::prepare_head;
use crate::fetch::{Fetch, Judged, ReceivedHead};
use crate::state::request_context::RequestContext;

/// A response with at least the first requested slice.
struct SliceResponse {
    /// The head of the file.
    head: Result<Storable, NotStored>,
    provenance: Provenance,
    /// The headers of the file, as received.
    headers: HeaderMap,
    content: ContentRange,
    /// Index of the slice after the last complete one in the response.
    end: u64,
    /// `false` if the response came from a shield that has not reported which purges it has
    /// applied.
    may_store: bool,
}

impl SliceResponse {
    /// Whether all clients of the head of `run` may get this response to `request`.
    fn is_shared(&self, run: &SliceRun, request: &HeaderMap) -> bool {
        let cached = &run.object.head().vary;
        self.head.as_ref().is_ok_and(|head| !varies_by_more(&head.vary, cached, request))
    }
}

/// How a `SliceRun` is requested. Each form is the fallback for the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestForm {
    IfRange,
    /// A 206 for `If-Range` may omit `Last-Modified` (RFC 9110 §15.3.7), which proves the version.
    Range,
    /// For an origin whose 206 is unusable, such as one that is shorter than a slice.
    WholeFile,
}

fn format_range(slices: &Range<u64>, size: u64, length: u64) -> HeaderValue {
    let end = slices.end.saturating_mul(size).min(length);
    let last = if end == u64::MAX { String::new() } else { end.saturating_sub(1).to_string() };
    let text = format!("bytes={}-{last}", slices.start.saturating_mul(size));
    HeaderValue::try_from(text).expect("it has only ASCII")
}

/// Fetches or revalidates the head of a file, together with these slices.
pub(crate) async fn fetch_head(fetch: Fetch, slices: Range<u64>) {
    let RequestContext { core, site, .. } = &fetch.context;
    let size = site.ranges.slice_size;
    let range = format_range(&slices, size, u64::MAX);
    let received = fetch.send_request(|validated| Purpose::for_part(&range, validated));
    let mut received = match received.await {
        Ok(received) => received,
        Err(error) => return fetch.fail(error),
    };
    let status = received.reply.response.status();
    match status {
        StatusCode::PARTIAL_CONTENT => {}
        // The range begins beyond the end, or the file is empty.
        StatusCode::RANGE_NOT_SATISFIABLE => {
            return fetch
                .leader
                .flight
                .complete(FetchResult::ForLeader(PrivateResponse::default()));
        }
        _ => return fetch.handle_response(received).await,
    }
    let part = check_part(&fetch, &mut received, slices.start, size).filter(|part| part.may_store);
    let body = received.reply.response.into_body();
    let times = &received.times;
    match part {
        Some(SliceResponse { head: Ok(head), provenance, content, .. })
            if content.is_complete() && !fetch.needs_slices(&head, content.complete_length) =>
        {
            fetch.store_body(&received.reply.upstream, head, provenance, body, times).await;
        }
        // Without a strong validator, later slices could belong to another version.
        Some(SliceResponse { head: Ok(head), provenance, content, end, .. })
            if if_range(&head.validators).is_some() =>
        {
            let first = SlicedBody { status, slices: slices.start..end, body };
            fetch.store_sliced(head, provenance, content.complete_length, first, times);
        }
        Some(_) | None => {
            core.edge.collapse.mark_uncacheable(&fetch.key, times.received.mono);
            fetch.leader.flight.complete(FetchResult::ForLeader(PrivateResponse::default()));
        }
    }
}

/// Fetches the slices of a `SliceRun`. Mirrors may have different validators for one file, so the
/// file has changed only if no origin has the version of its head. `is_for_guest`: the edge sends
/// the request as a guest, in place of its client.
pub(super) async fn fetch_run(fetch: Fetch, task: RunTask, is_for_guest: bool) {
    let RequestContext { core, site, client, .. } = &fetch.context;
    let run = Arc::clone(&task.run);
    let validators = &run.object.head().validators;
    let length = run.object.body().len();
    let slices = run.remaining();
    let size = run.slice_size;
    let range = format_range(&slices, size, length);
    let origins = site.origins_for(client.plan.rules());
    let mut excluded = Vec::new();
    let no_validators = Validators::default();
    let mut form = RequestForm::IfRange;
    let mut may_differ_by_client = !fetch.context.identity().is_anonymous();
    loop {
        let purpose = match form {
            RequestForm::IfRange => {
                Purpose::Part(&range, Condition::IfUnchanged(validators, &excluded))
            }
            RequestForm::Range => {
                Purpose::Part(&range, Condition::IfUnchanged(&no_validators, &excluded))
            }
            RequestForm::WholeFile => Purpose::Store,
        };
        let mut received = match fetch.send_request(|_| purpose).await {
            Ok(received) if !received.reply.response.status().is_server_error() => received,
            _ if !excluded.is_empty() => break, // the failure of another mirror must not be shared
            failed => return fail_run(&fetch, &run, failed),
        };
        if is_for_guest {
            received.reply.response.headers_mut().remove(SET_COOKIE);
        }
        let response = &received.reply.response;
        let is_part = response.status() == StatusCode::PARTIAL_CONTENT;
        if is_part
            && form == RequestForm::IfRange
            && Validators::from_headers(response.headers()).is_empty()
        {
            form = RequestForm::Range;
            continue;
        }
        if let Some(part) = check_part(&fetch, &mut received, slices.start, size)
            && may_continue(&fetch.context, &run, &part, &received.times)
        {
            return receive_run(&fetch, task, part, received).await;
        }
        may_differ_by_client |= is_part; // a new version is a 200
        if form == RequestForm::WholeFile {
            break;
        }
        excluded.push(received.reply.upstream.name.clone());
        if origins.len() > 1 && origins.iter().any(|origin| !excluded.contains(&origin.name)) {
            continue;
        }
        // Starting again is cheaper than skipping to the slice.
        if !is_part || !run.leader.has_begun.load(Relaxed) {
            break;
        }
        form = RequestForm::WholeFile;
    }
    if may_differ_by_client {
        run.restrict_to_leader();
    }
    fetch.leader.flight.complete(FetchResult::Retry);
    core.edge.collapse.mark_unstable(&fetch.key, core.mono());
    core.edge.store.remove_partial(&fetch.key, &run.object);
    run.close(Some(&SliceError::Changed));
}

/// Whether the leader of `run` may get the bytes of `part` under the cached head.
fn may_continue(
    context: &RequestContext,
    run: &SliceRun,
    part: &SliceResponse,
    times: &ExchangeTimes,
) -> bool {
    let RequestContext { site, client, .. } = context;
    let cached = run.object.head();
    let is_same = |validators: &Validators, vary: &Vary| {
        run.object.is_same_version(validators, part.content.complete_length)
            && !varies_beyond_cors(vary, &cached.vary, &client.headers)
    };
    // Another edge would cache the bytes, so it has to request them with their own head.
    let must_restart = client.is_from_edge() || !run.leader.has_begun.load(Relaxed);
    if must_restart && !part.is_shared(run, &client.headers) {
        return false;
    }
    match &part.head {
        Ok(head) => is_same(&head.validators, &head.vary),
        // Continue despite these reasons, which are only precautions. With `private`, the origin
        // itself contradicts the cached head.
        Err(
            NotStored::Authorization
            | NotStored::Cookie
            | NotStored::IdentityHeader
            | NotStored::RequestNoStore
            | NotStored::SetCookie,
        ) => {
            let view = ResponseView { status: StatusCode::OK, headers: &part.headers };
            let head = context.site_request().build_personal_head(&view, times);
            Vary::from_headers(&client.headers, &part.headers, site.policy.language)
                .is_ok_and(|vary| is_same(&head.validators, &vary))
        }
        Err(_) => false,
    }
}

async fn receive_run(
    fetch: &Fetch,
    task: RunTask,
    part: SliceResponse,
    received: ReceivedHead<'_>,
) {
    let RequestContext { site, client, .. } = &fetch.context;
    let run = &task.run;
    let is_shared = part.is_shared(run, &client.headers);
    if !is_shared {
        run.restrict_to_leader();
        if let Some(sources) = client.cache_sources() {
            sources.forbid_puts("a part of a fetched file was for one client");
        }
    }
    let head = part.head.ok().filter(|_| is_shared && part.may_store).map(|mut head| {
        head.set_vary(run.object.head().vary.clone()); // a 206 may list fewer headers
        let surrogate = prepare_head(site, head.edit(), &received.times);
        SliceHead::new(fetch, head, surrogate, &part.provenance)
    });
    run.set_end(part.end);
    let skip = run.remaining().start * run.slice_size - part.content.range.first;
    task.receive_slices(head, RunBody::new(received.reply.response.into_body(), skip)).await;
}

/// Ends the fetch and its `run` after an error or a 5xx.
fn fail_run(fetch: &Fetch, run: &SliceRun, failed: Result<ReceivedHead<'_>, FetchError>) {
    let flight = &fetch.leader.flight;
    match failed {
        Ok(ReceivedHead { reply, .. }) => {
            let upstream = reply.upstream.name.clone();
            let error = FetchError::SharedFailure { upstream, status: reply.response.status() };
            let shared_until = fetch.share_server_error(&reply.response);
            flight.complete(FetchResult::Failed { error: error.into(), shared_until });
        }
        Err(error) => fetch.fail(error),
    }
    match flight.result() {
        Some(FetchResult::Failed { error, .. }) => {
            run.close(Some(&SliceError::Failed(Arc::clone(error))));
        }
        _ => run.close(None), // it was cancelled, because no client was waiting
    }
}

/// `None` if the response lacks slice number `first`. Origins may shorten or ignore a range.
fn check_part(
    fetch: &Fetch,
    received: &mut ReceivedHead<'_>,
    first: u64,
    size: u64,
) -> Option<SliceResponse> {
    let response = &mut received.reply.response;
    let length = response.body().size_hint().exact();
    let mut fill = ShieldFill::from_response(response);
    let content = match response.status() {
        StatusCode::PARTIAL_CONTENT => {
            ContentRange::from_headers(response.headers()).filter(|content| {
                content.range.first == first.saturating_mul(size)
                    && length.is_none_or(|length| length == content.range.length())
            })?
        }
        StatusCode::OK => {
            let range = ByteRange { first: 0, last: length?.checked_sub(1)? };
            ContentRange { range, complete_length: length? }
        }
        _ => {
            fetch.apply_unstored(response, fill, &received.times);
            return None;
        }
    };
    let after = content.range.last + 1;
    let end = if after == content.complete_length { after.div_ceil(size) } else { after / size };
    let headers = complete_headers(response.headers(), content.complete_length);
    if end <= first {
        return None;
    }
    let view = ResponseView { status: StatusCode::OK, headers: &headers };
    let may_store = fill.is_none_or(ShieldFill::may_be_stored);
    // Unstored slices only continue a file with the same strong validator, whose head was shareable.
    // So a download survives a parent that sends no verdict.
    if let Some(fill) = &mut fill
        && fill.verdict == HopVerdict::Personal
    {
        fill.verdict = HopVerdict::Shared;
    }
    let verdict = fetch.context.judge(Source::Get, &view, fill, &received.times);
    let (head, provenance) = match fetch.apply(verdict, fill) {
        Judged::Cacheable(draft, provenance) => (Ok(draft.finish(|| headers.clone())), provenance),
        Judged::Uncacheable { reason, provenance, .. } => (Err(reason), provenance),
    };
    if let UpstreamBody::Arriving(transfer) = response.body_mut() {
        transfer.expect_end(&received.reply.upstream, &headers);
    }
    Some(SliceResponse { head, provenance, headers, content, end, may_store })
}
