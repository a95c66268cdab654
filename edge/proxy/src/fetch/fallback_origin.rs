//! Withdraws a page that the first origin no longer has, whatever `fallback_origin` answers.
//!
//! That origin's 404 says nothing about the fallback's own pages, which must survive its outage. So
//! each response records who made it, in a surrogate header: these stay with it in the cache, on
//! disk and between edges. A response without that header counts as the first origin's.

use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_edge_base::message::header_kinds::SURROGATE_SOURCE;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::server::Upstream;

use crate::state::request_context::RequestContext;

const FIRST: &str = "origin";
const FALLBACK: &str = "fallback_origin";

/// Records in the response of `upstream` which origin has made it. Another edge has done so.
pub(super) fn mark_source(upstream: &Upstream, fallback: &Upstream, headers: &mut HeaderMap) {
    if !upstream.is_shield {
        let source = if upstream.name == fallback.name { FALLBACK } else { FIRST };
        headers.insert(SURROGATE_SOURCE, HeaderValue::from_static(source));
    }
}

pub(super) fn is_from_fallback(headers: &HeaderMap) -> bool {
    headers.get(SURROGATE_SOURCE).is_some_and(|source| source == FALLBACK)
}

/// Whether this is another edge's own error, which does not say whether the page still exists.
pub(super) fn is_inconclusive(status: StatusCode, headers: &HeaderMap) -> bool {
    status.is_server_error() && !headers.contains_key(SURROGATE_SOURCE)
}

/// The request's key, if it has a usable response of the first origin.
pub(super) fn find_first_origin_key(context: &RequestContext) -> Option<CacheKey> {
    let RequestContext { core, site, client, .. } = context;
    let key = client.build_key(site)?;
    let is_first = |old: &CacheObject| {
        !old.is_withdrawn()
            && !old.head().status.is_server_error()
            && !is_from_fallback(&old.surrogate())
    };
    core.edge.store.variants(key.as_str()).iter().any(is_first).then_some(key)
}

/// Applies a 404 of the first origin to its cached responses. `ticket` stays valid, so that the
/// fallback's response is cached.
pub(super) fn withdraw_deleted(context: &RequestContext, ticket: &Ticket) {
    let RequestContext { core, client, .. } = context;
    let Some(key) = find_first_origin_key(context).filter(|_| !core.is_rehearsal()) else { return };
    let now = core.now();
    let missing = ResponseView { status: StatusCode::NOT_FOUND, headers: &HeaderMap::new() };
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: true };
    let finding = context.site_request().judge(Source::Pass, &missing, &times).old;
    core.edge.store.apply_finding(&key, ticket, &finding, &client.headers, context.identity(), now);
}

/// Whether `response` is the fallback's, and so must not reinstate a withdrawn response of `key`.
pub(super) fn confirms_deletion(
    context: &RequestContext,
    key: &CacheKey,
    response: &HeaderMap,
) -> bool {
    let is_deleted = |old: &CacheObject| old.is_withdrawn() && !is_from_fallback(&old.surrogate());
    is_from_fallback(response)
        && context.core.edge.store.variants(key.as_str()).iter().any(is_deleted)
}
