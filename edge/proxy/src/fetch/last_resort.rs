//! Stores and serves last-resort copies ([`meridian_edge_semantics::last_resort`]).
//!
//! A cacheable response is its own copy. Any other is copied while its only client reads it, so
//! requests never collapse on it.
//!
//! # Invariants
//! - A copy has the stamp and ticket of its fetch, so a purge or withdrawal during the transfer
//!   prevents it from being cached.
//! - A copy is served only after upstream has failed, and no other cache may store it.

use std::time::Duration;

use http::{Response, header};
use http_body::Body as _;
use meridian_edge_base::message::event_stream::is_event_stream;
use meridian_edge_cache::purge::epochs::{PurgeMark, PurgeState};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::body_copy::BodyCopy;
use meridian_edge_cache::store::commit::MergeAction;
use meridian_edge_cache::store::{CacheObject, MAX_LAST_RESORT_SIZE};
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::exchange::{ExchangeTimes, RequestView};
use meridian_edge_semantics::verdict::Storable;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};

use crate::collapse::fetch_result::Provenance;
use crate::collapse::flight::FetchPurpose;
use crate::downstream::body::Body;
use crate::fetch::Fetch;
use crate::fetch::storing::{build_entry, prepare_head};
use crate::respond;
use crate::state::request_context::RequestContext;

/// A copy is replaced at most this often, so that a busy page costs little CPU time and few disk writes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

impl Fetch {
    /// Copies a response that has neither TTL nor validator.
    pub(super) fn take_last_resort_copy(
        &self,
        head: Storable,
        provenance: &Provenance,
        response: &mut Response<UpstreamBody>,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, leader, .. } = self;
        let RequestContext { core, client, .. } = context;
        let store = &core.edge.store;
        let is_recent = |old: &CacheObject| {
            let head = old.head();
            let interval = REFRESH_INTERVAL.min(head.last_resort_limit() / 10);
            head.is_last_resort_only()
                && !old.is_withdrawn()
                && head.vary.matches(&client.headers)
                && times.received.mono.saturating_duration_since(head.arrived) < interval
                && store.purge_state(key.as_str(), old) == PurgeState::Current
        };
        let has_recent_copy = leader.flight.start.purpose == FetchPurpose::Clients
            && store.variants(key.as_str()).iter().any(is_recent);
        if !has_recent_copy && !is_event_stream(response.headers()) {
            self.store_when_read(head, provenance, response.body_mut(), times);
        }
    }

    /// Stores the response once all of `body` has been read.
    pub(crate) fn store_when_read(
        &self,
        mut head: Storable,
        provenance: &Provenance,
        body: &mut UpstreamBody,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, leader, .. } = self;
        let edge = &context.core.edge;
        let max = MAX_LAST_RESORT_SIZE.min(edge.settings().cache.max_body.get());
        if body.size_hint().lower() > max {
            return;
        }
        let surrogate = prepare_head(&context.site, head.edit(), times);
        let tags = hash_labels(&edge.epochs, || key.resource(), &surrogate, &head);
        let mark = PurgeMark::new(provenance.fill_stamp, tags);
        // The body outlives its `Flight`, so hold the stamp: purges since the fetch started must not be
        // forgotten.
        let stamp = edge.epochs.hold_stamp(leader.flight.stamp());
        let ticket = self.ticket().clone();
        let context = context.clone();
        let key = key.clone();
        body.copy_to(BodyCopy::new(&edge.memory, max, move |body| {
            let copy = build_entry(&context.site, &key, head, &surrogate, body, mark);
            let arrived = copy.head().arrived;
            let keep_newer = |old: &CacheObject| {
                let is_better =
                    old.head().arrived > arrived && !old.head().status.is_server_error();
                if is_better { MergeAction::KeepOld } else { MergeAction::Replace }
            };
            context.core.edge.store.commit_with(&ticket, copy, &context.client.headers, keep_newer);
            drop(stamp);
        }));
    }
}

pub(crate) fn serve_copy(
    context: &RequestContext,
    copy: &CacheObject,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    // Remove the conditions: a 304 would claim that the origin has confirmed the client's own copy.
    let mut headers = client.headers.clone();
    headers.remove(header::IF_NONE_MATCH);
    headers.remove(header::IF_MODIFIED_SINCE);
    let request = RequestView { method: &client.method, headers: &headers };
    let age = copy.head().current_age(core.now());
    let mut response =
        respond::from_stored(core, site, client.recipient(), &request, copy, age, status);
    respond::forbid_caching(response.headers_mut());
    if client.is_from_edge() {
        response.extensions_mut().insert(HopResponse::uncacheable(HopVerdict::LastResort));
    }
    response
}
