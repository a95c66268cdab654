//! What this edge, as a parent, adds to responses for another edge: purge tags, and a [`HopResponse`]
//! in the extensions, which becomes headers last of all.
//!
//! The shield has checked a served response against every purge that the child requires: the
//! request has waited for these purges, or has bypassed the cache. So a current response is as good
//! as a new fetch. Only a response that a soft purge has outdated keeps its own, older stamp.
//! One that the shield could not confirm after its restart has no known stamp. An owner between a
//! peer and a shield confirms no more than that shield has confirmed.
//!
//! # Invariants
//! - Only other edges of this CDN get these headers.

use http::Response;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict, UNKNOWN_CURSOR};
use meridian_edge_upstream::resilience::guard::PastOpenBreaker;
use meridian_edge_upstream::shield_protocol::ChildEdge;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::downstream::request_state::Recipient;
use crate::state::Core;
use crate::state::owner::report_withdrawal;

/// Describes a response that is forwarded from an origin, or from a shield.
pub(crate) fn add_for_origin<B>(
    child: &ChildEdge,
    affinity_cookie: Option<HeaderValue>,
    response: &mut Response<B>,
) {
    let fill = ShieldFill::from_response(response);
    let is_current = fill.is_none_or(ShieldFill::is_current);
    let is_past_open_breaker = response.extensions().get::<PastOpenBreaker>().is_some();
    response.extensions_mut().insert(HopResponse {
        verdict: fill.map_or(HopVerdict::Shared, |fill| fill.verdict),
        fill_cursor: if is_current { child.cursor_header.clone() } else { Some(UNKNOWN_CURSOR) },
        lifetime: fill.and_then(ShieldFill::lifetime),
        has_rule_ttl: fill.is_some_and(|fill| fill.has_rule_ttl),
        is_for_anyone: fill.is_some_and(|fill| fill.is_for_anyone),
        is_fallback: fill.is_some_and(|fill| fill.is_fallback),
        affinity_cookie,
        is_behind: false,
        is_past_open_breaker,
        withdrawn: None,
    });
}

/// Describes a response that is served from the cache entry under `key`.
pub(crate) fn add_for_cached<B>(
    core: &Core,
    recipient: Recipient<'_>,
    request: &HeaderMap,
    key: &str,
    stored: &CacheObject,
    response: &mut Response<B>,
) {
    let Recipient::Edge(child) = recipient else { return };
    let cursor = if core.edge.lag.is_unconfirmed(stored.mark().stamp()) {
        Some(UNKNOWN_CURSOR)
    } else if core.edge.store.purge_state(key, stored) == PurgeState::Current {
        child.cursor_header.clone()
    } else {
        find_cursor(core, stored.mark().stamp())
    };
    mark_shared(cursor, stored.head(), &stored.surrogate(), response);
    // Report a withdrawal with a cached error too, or the child would replace it with its own copy.
    if response.status().is_server_error() {
        report_withdrawal(core, &[key.into()], request, response);
    }
}

/// Keeps another edge from caching or sharing a response.
pub(crate) fn mark_personal<B>(response: &mut Response<B>) {
    if let Some(hop) = response.extensions_mut().get_mut::<HopResponse>() {
        hop.verdict = HopVerdict::Personal;
    }
}

/// Keeps another edge from giving a stale response to waiting clients that might get a better one.
pub(crate) fn mark_fallback<B>(response: &mut Response<B>) {
    if let Some(hop) = response.extensions_mut().get_mut::<HopResponse>() {
        hop.is_fallback = true;
    }
}

/// Keeps another edge from caching a response, but not from sharing its next fetch.
pub(crate) fn mark_substitute<B>(response: &mut Response<B>) {
    if let Some(hop) = response.extensions_mut().get_mut::<HopResponse>() {
        hop.fill_cursor = Some(UNKNOWN_CURSOR);
    }
}

/// Lets another edge cache a response that reflects the purges up to `fill_cursor`.
pub(crate) fn mark_shared<B, F>(
    fill_cursor: Option<HeaderValue>,
    head: &StoredHead<F>,
    surrogate: &HeaderMap,
    response: &mut Response<B>,
) {
    if response.status().is_client_error() && response.status() != head.status {
        return; // this edge has rejected the request's range, condition or encodings
    }
    add_tags(surrogate, response.headers_mut());
    let is_past_open_breaker = response.extensions().get::<PastOpenBreaker>().is_some();
    response.extensions_mut().insert(HopResponse {
        verdict: HopVerdict::Shared,
        fill_cursor,
        lifetime: Some(head.lifetime.get()),
        has_rule_ttl: head.lifetime_source == LifetimeSource::Rule && head.has_ttl(),
        is_for_anyone: head.is_for_anyone(),
        is_fallback: false,
        affinity_cookie: None,
        is_behind: false,
        is_past_open_breaker,
        withdrawn: None,
    });
}

pub(crate) fn find_cursor(core: &Core, stamp: u64) -> Option<HeaderValue> {
    HeaderValue::from_str(core.edge.cursors.cursor_for_stamp(stamp)?.as_str()).ok()
}

pub(crate) fn add_tags(surrogate: &HeaderMap, headers: &mut HeaderMap) {
    let missing: Vec<&HeaderName> =
        surrogate.keys().filter(|name| !headers.contains_key(*name)).collect();
    for name in missing {
        for value in surrogate.get_all(name) {
            headers.append(name.clone(), value.clone());
        }
    }
}
