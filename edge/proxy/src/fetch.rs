//! A fetch that clients share, in five steps:
//!
//! 1. **join**: a request joins a running fetch, or leads a new one
//!    ([`crate::collapse::shared_fetch`])
//! 2. **send**: sends the request to the URL's owner, shields and origins ([`task`], [`attempts`])
//! 3. **judge**: decides whether the response may be cached
//! 4. **apply**: outdates or withdraws older responses ([`apply`])
//! 5. **deliver**: hands the response to the [waiting requests](waiting_request), and caches its
//!    [`body`]
//!
//! The first step runs in each request. The others, [`run`], run once and outlive the leader's
//! client.

mod affinity;
pub(crate) mod apply;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod diagnosis;
pub(crate) mod disk_read;
mod failure_ttl;
pub(crate) mod fallback;
mod for_function;
pub(crate) mod guest_check;
mod guest_request;
pub(crate) mod last_resort;
mod not_storable;
mod origin_path;
mod recheck;
pub(crate) mod refresh;
pub(crate) mod request_head;
pub(crate) mod revalidation;
pub(crate) mod send_options;
pub mod sibling;
pub(crate) mod slice_run;
mod source_rank;
mod span;
pub(crate) mod storing;
pub(crate) mod task;
mod uncompressed;
mod upstream_order;
pub(crate) mod waiting_request;

use std::sync::Arc;

use http::header::SET_COOKIE;
use http::response::Parts;
use http::{Response, StatusCode};
use http_body::Body as _;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::not_stored::NotStoredReason;
use meridian_edge_http::batch::join_batch;
use meridian_edge_semantics::age::age_value;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::verdict::{Draft, Source, Storable, Verdict};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::flight::FetchResult;
use crate::downstream::client_request::{ClientRequest, Recipient};
use crate::fetch::apply::{Uncacheable, apply_uncached};
use crate::fetch::attempts::UpstreamResponse;
use crate::fetch::body::check_size;
use crate::fetch::request_head::Purpose;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::list_surrogate_headers;
use crate::fetch::task::{Fetch, ReceivedHead};
use crate::respond::negotiate::vary_if_compressible;
use crate::respond::{forbid_caching, shield_headers};
use crate::site::Site;
use crate::state::request_context::RequestContext;

/// The recipients of a response.
enum Delivery {
    /// All waiting requests, and the cache.
    Shared(Draft),
    /// Like `Shared`, but cached in slices. Includes the length of the file.
    Sliced(Draft, u64),
    LeaderOnly(NotStoredReason),
    /// The leader only: a shield has not reported which purges it has applied, so the response may
    /// already have been purged.
    UnknownAge,
}

/// Fetches a complete response for the requests that have joined `task`.
pub(crate) async fn run(task: Fetch) {
    let sending = task.send_request(|validated| match validated {
        Some(stored) => Purpose::Validate(&stored.head().validators),
        None => Purpose::Store,
    });
    if let Some(received) = sending.await {
        // Under load, yields so that ready fetches take the next step together.
        join_batch().await;
        handle_response(&task, received).await;
    }
}

/// Handles a non-partial response: decides whether it may be cached, updates older entries, and
/// delivers it.
pub(crate) async fn handle_response(task: &Fetch, received: ReceivedHead<'_>) {
    let ReceivedHead { reply: UpstreamResponse { mut response, upstream }, validated, times } =
        received;
    let fill = ShieldFill::from_response(&response);
    // A shield's last-resort copy is not the origin's answer, so it must not change this cache.
    if fill.is_some_and(ShieldFill::is_last_resort) {
        return not_storable::deliver_to_leader(
            task,
            &upstream,
            response,
            NotStoredReason::LAST_RESORT,
            times.received,
        );
    }
    if response.status() == StatusCode::NOT_MODIFIED {
        let Some(stored) = validated else { return fail_unexpected_304(task, &upstream) };
        return task.apply_not_modified(stored, response.headers(), fill, &times);
    }
    let verdict = task.judge(Source::Get, &response_view(&response), fill, &times);
    let delivery = apply_verdict(task, verdict, &mut response, fill, &times);
    if let Some((head, body)) = deliver(task, delivery, &upstream, response, &times) {
        task.store_body(&upstream, head, body, &times).await;
    }
}

/// Applies `verdict` to the cached entries, checks this edge's limits, and returns who gets the
/// response.
#[inline]
fn apply_verdict(
    task: &Fetch,
    verdict: Verdict,
    response: &mut Response<UpstreamBody>,
    fill: Option<ShieldFill>,
    times: &ExchangeTimes,
) -> Delivery {
    let Fetch { context, key, leader, .. } = task;
    let is_age_unknown = fill.is_some_and(|fill| !fill.may_be_stored());
    let draft = match task.apply(verdict, fill) {
        Ok(draft) => draft,
        Err(Uncacheable { reason, last_resort }) => {
            // A copy of unknown age could bring a purged page back during an outage.
            if let Some(copy) = last_resort
                && !is_age_unknown
            {
                last_resort::take_copy(task, *copy, response, times);
            }
            return Delivery::LeaderOnly(NotStoredReason(reason.token()));
        }
    };
    // Even a cacheable 5xx must not replace a page that could be served stale.
    if response.status().is_server_error() && (is_age_unknown || has_older_response(task)) {
        return Delivery::LeaderOnly(NotStoredReason::SERVER_ERROR);
    }
    if is_age_unknown {
        return Delivery::UnknownAge;
    }
    if let Some(length) = task.find_sliced_length(&draft, response.headers(), response.body()) {
        return Delivery::Sliced(draft, length);
    }
    if let Err(too_large) = check_size(&context.core, response.body()) {
        // The verdict assumed that this response replaces the older one. Judge it again as one that
        // is not cached, so that the older one is outdated.
        let ticket = leader.flight.ticket();
        apply_uncached(context, key, ticket, Source::Pass, &response_view(response), fill, times);
        return Delivery::LeaderOnly(too_large);
    }
    Delivery::Shared(draft)
}

/// Hands the response to its recipients. A shared one is returned, since its body has to be
/// awaited.
#[inline]
fn deliver(
    task: &Fetch,
    delivery: Delivery,
    upstream: &Upstream,
    response: Response<UpstreamBody>,
    times: &ExchangeTimes,
) -> Option<(Storable, UpstreamBody)> {
    let Fetch { context, key, forward, .. } = task;
    let finish = |draft: Draft, response: Response<UpstreamBody>| {
        let (Parts { headers, .. }, mut body) = response.into_parts();
        let head = draft.finish(|| headers);
        diagnosis::compare_stored(context, key, forward.reason, &head, &mut body);
        (head, body)
    };
    match delivery {
        Delivery::Shared(draft) => return Some(finish(draft, response)),
        Delivery::Sliced(draft, length) => {
            let status = response.status();
            let (head, body) = finish(draft, response);
            let slices = 0..length.div_ceil(context.site.ranges.slice_size);
            task.store_sliced(head, length, SlicedBody { status, slices, body }, times);
        }
        Delivery::LeaderOnly(reason) => {
            diagnosis::examine_unstored(context, key, forward.reason, reason, &response, times);
            not_storable::deliver_to_leader(task, upstream, response, reason, times.received);
        }
        Delivery::UnknownAge => not_storable::deliver_unknown_age(task, response, times.received),
    }
    None
}

fn fail_unexpected_304(task: &Fetch, upstream: &Upstream) {
    let reason = "304 to a request without conditions";
    let error = FetchError::HttpProtocolError { upstream: upstream.name.clone(), reason };
    task.leader.flight.complete(FetchResult::Failed(Arc::new(error)));
}

fn response_view<B>(response: &Response<B>) -> ResponseView<'_> {
    ResponseView { status: response.status(), headers: response.headers() }
}

/// Whether caching an error could hide a good response, including one on a disk that is slow or
/// still loading.
fn has_older_response(task: &Fetch) -> bool {
    let RequestContext { core, site, .. } = &task.context;
    let store = &core.edge.store;
    let key = task.key.as_str();
    let is_good = |old: &CacheObject| {
        !old.head().status.is_server_error() && store.purge_state(key, old) != PurgeState::Purged
    };
    task.forward.stale.iter().chain(&store.variants(key)).any(is_good)
        || disk_read::find_disk(core, site, key).is_some()
        || core.edge.disk.as_ref().is_some_and(|disk| disk.is_loading())
}

/// Prepares a response that this edge does not cache for its only recipient.
pub(crate) fn prepare_uncached(
    site: &Site,
    client: &ClientRequest,
    mut response: Response<UpstreamBody>,
) -> Response<UpstreamBody> {
    let affinity_cookie = affinity::take_cookie(&mut response);
    // The client's own edge applies the rules, so it needs the origin's headers.
    if let Recipient::Edge(child) = client.recipient() {
        shield_headers::add_for_origin(child, affinity_cookie, &mut response);
        return response;
    }
    if ShieldFill::from_response(&response).is_some_and(|fill| fill.verdict == HopVerdict::Error) {
        return response; // like an error of this edge
    }
    let status = response.status();
    let matched = client.plan.rules();
    let effects = (!matched.is_empty())
        .then(|| site.rules.response_effects(matched, &site.policy, status, response.headers()));
    if !site.expose_surrogate_headers {
        for name in list_surrogate_headers(site, HeaderKinds::classify(response.headers())) {
            response.headers_mut().remove(name);
        }
    }
    if let Some(effects) = effects {
        effects.strip_headers(response.headers_mut());
        let age = age_value(response.headers());
        effects.edits.apply(response.headers_mut(), age);
        if ShieldFill::from_response(&response).is_some_and(ShieldFill::is_last_resort) {
            forbid_caching(response.headers_mut());
        }
    }
    if let Some(cookie) = affinity_cookie {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    let length = response.body().size_hint().exact();
    vary_if_compressible(site, status, response.headers_mut(), length);
    response
}
