//! Takes, withdraws and serves last-resort copies ([`meridian_edge_rules::last_resort`]).
//!
//! A cacheable response is its own copy. Any other is copied while its only client reads it, so requests never
//! collapse on it.
//!
//! # Invariants
//! - A copy has the stamp of its fetch, so a purge during the transfer removes it.
//! - A copy is served only after upstream has failed, and no other cache may keep it.

use std::time::Duration;

use http::{HeaderValue, Response, header};
use http_body::Body as _;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::last_resort::withdraws;
use meridian_edge_rules::stored::StoredHead;

use crate::collapse::{Lead, Wanted};
use crate::downstream::body::Body;
use crate::fetch::request_head::varies_by_edge;
use crate::fetch::storing::{prepare, whole};
use crate::http::event_stream::is_event_stream;
use crate::purge::epochs::{Mark, PurgeState};
use crate::purge::tags::labels;
use crate::respond;
use crate::site::evaluate;
use crate::state::request_context::RequestContext;
use crate::store::body_copy::BodyCopy;
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;
use crate::store::{Fate, MAX_COPY, Stored};
use crate::upstream::body::UpstreamBody;
use crate::upstream::peer_edges::{LAST_RESORT, LIFETIME};
use crate::upstream::shield_response::Fill;

/// A copy is replaced at most this often, so that a busy page costs little CPU time and few disk writes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The name, within the key of a URL, under which its last withdrawal is remembered.
const WITHDRAWN: &str = "withdrawn";

/// Copies a response that has neither TTL nor validator, if the rules want that.
pub(super) fn take_copy(
    context: &RequestContext,
    key: &CacheKey,
    lead: &Lead,
    response: &mut Response<UpstreamBody>,
    times: &Exchange,
) {
    let RequestContext { core, site, client, .. } = context;
    let store = &core.edge.store;
    let is_recent = |old: &Stored| {
        let (head, interval) =
            (old.head(), REFRESH_INTERVAL.min(old.head().last_resort.get() / 10));
        head.is_last_resort_only()
            && head.vary.matches(&client.headers)
            && times.received.mono.saturating_duration_since(head.arrived) < interval
            && store.purge_state(key.as_str(), old) == PurgeState::Current
    };
    if !site.rules.has_last_resort(client.matched)
        || (lead.wanted == Wanted::ByClients && store.variants(key.as_str()).iter().any(is_recent))
        || is_event_stream(response.headers())
        || varies_by_edge(response.headers())
    {
        return;
    }
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let head = evaluate::build_head(
        site,
        client.matched,
        &context.view(),
        &view,
        times,
        client.cache_options(),
        true,
    );
    let head = head.map(|draft| draft.finish(|| view.headers.clone()));
    if let Some(head) = head.ok().filter(StoredHead::is_last_resort_only) {
        store_when_read(context, key, lead, head, response.body_mut(), times);
    }
}

/// Stores the response under `key` once all of `body` has been read.
pub(crate) fn store_when_read(
    context: &RequestContext,
    key: &CacheKey,
    lead: &Lead,
    mut head: StoredHead,
    body: &mut UpstreamBody,
    times: &Exchange,
) {
    let edge = &context.core.edge;
    let max = MAX_COPY.min(edge.settings().cache.max_body.get());
    if body.size_hint().lower() > max {
        return;
    }
    let surrogate = prepare(&context.site, &mut head, times);
    let tags = labels(&edge.epochs, || key.resource(), &surrogate, &head.headers);
    let mark = Mark::new(lead.flight.filled(), tags);
    // The body outlives its flight, and purges since its start must not be forgotten.
    let stamp = edge.epochs.hold(lead.flight.stamp());
    let (context, key, sent) = (context.clone(), key.clone(), times.sent.mono);
    body.copy_to(BodyCopy::new(&edge.memory, max, move |body| {
        // A slow client may finish long after the page has become private.
        let withdrawal = context.core.edge.not_stored.last(&key.within(WITHDRAWN));
        if withdrawal.is_some_and(|withdrawal| withdrawal.at > sent) {
            return;
        }
        let copy = whole(&context.site, &key, head, &surrogate, body, mark);
        let keep_newer = |old: &Stored| {
            let is_newer = old.head().arrived > copy.head().arrived;
            (is_newer && !old.head().status.is_server_error()).then(|| old.clone())
        };
        context.core.edge.store.insert_over(&copy, &context.client.headers, keep_newer);
        drop(stamp);
    }));
}

/// Removes the copies of all variants if `response` shows that the page is gone or no longer public.
pub(crate) fn withdraw_copies<B>(context: &RequestContext, key: &CacheKey, response: &Response<B>) {
    let RequestContext { core, site, client, .. } = context;
    if client.matched.is_empty()
        || !site.rules.has_last_resort(client.matched)
        || core.is_rehearsal()
        || Fill::of(response).is_some_and(|fill| fill.is_last_resort)
    {
        return;
    }
    let view = ResponseView { status: response.status(), headers: response.headers() };
    if withdraws(evaluate::is_anonymous(site, client.matched, &client.headers), &view) {
        core.edge.not_stored.note(&key.within(WITHDRAWN), Reason(WITHDRAWN), core.mono());
        core.edge.store.update(key, |old| match old.head() {
            head if head.is_last_resort_only() => Fate::Drop,
            head if head.has_last_resort() => Fate::Replace(old.without_last_resort()),
            _ => Fate::Keep,
        });
    }
}

/// The copy that may replace a failure now.
pub(super) fn find_copy<'f>(
    context: &RequestContext,
    key: &CacheKey,
    forward: &'f Forward<Stored>,
) -> Option<&'f Stored> {
    let RequestContext { core, site, client, .. } = context;
    forward.stale.as_ref().filter(|copy| {
        !evaluate::find_last_resort_time(site, client.matched, copy, core.now()).is_zero()
            && core.edge.store.purge_state(key.as_str(), copy) != PurgeState::Purged
    })
}

pub(super) fn serve_copy(
    context: &RequestContext,
    copy: &Stored,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    // A 304 would claim that the origin has confirmed the client's own copy.
    let mut headers = client.headers.clone();
    headers.remove(header::IF_NONE_MATCH);
    headers.remove(header::IF_MODIFIED_SINCE);
    let request = RequestView { method: &client.method, headers: &headers };
    let age = copy.head().current_age(core.now());
    let mut response = respond::from_stored(core, site, &request, copy, age, status);
    let headers = response.headers_mut();
    respond::forbid_caching(headers);
    if client.child.is_some() {
        headers.insert(LAST_RESORT, HeaderValue::from_static("yes"));
        headers.insert(LIFETIME, HeaderValue::from(0)); // for earlier releases with `override_no_store`
    }
    response
}
