//! Decides which requests go upstream unchanged, although their responses could be shared.
//!
//! Before a shared fetch, the edge removes everything from the request that is not in the cache
//! key, or that concerns one client's own copy. But a response to credentials is usually for one
//! client (RFC 9111 §3.5), and credentials may sign the head. So if the edge would have to remove
//! something from a request with credentials, that request goes upstream alone and unchanged.
//!
//! # Invariants
//! - If a request contains more than the cache key, its response is neither stored nor shared.
//! - A request that may be signed is never changed.

use http::header::{IF_MATCH, IF_UNMODIFIED_SINCE, RANGE};
use http::{HeaderMap, Method, StatusCode};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::verdict::Source;

use crate::fetch::request_head::Purpose;
use crate::range::slices::is_cached;
use crate::state::request_context::RequestContext;

/// The purpose of a request whose response this edge does not cache. A child edge may still do so.
pub(super) fn choose_uncached_purpose(
    context: &RequestContext,
    body: &RequestBody,
) -> Purpose<'static> {
    let RequestContext { core, site, client, .. } = context;
    let Some(child) = &client.child else { return Purpose::Pass };
    // For an older release, assume it of every request that it could have sent for its cache.
    let is_shared = child.hop.is_shared.unwrap_or_else(|| {
        client.method == Method::GET
            && matches!(body, RequestBody::Empty)
            && !core.is_rehearsal()
            && !site.rules.bypasses(client.plan.rules())
            && !client.has_unkeyed_url(site)
    });
    if is_shared { Purpose::Relay } else { Purpose::Pass }
}

/// Whether a GET goes upstream alone and unchanged.
pub(crate) fn must_pass_unchanged(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> bool {
    let RequestContext { core, site, client, .. } = context;
    // Only the origin can evaluate these preconditions (RFC 9111 §4.3.2). With a range, they refer
    // to cached bytes.
    let has_precondition =
        client.headers.keys().any(|name| matches!(*name, IF_MATCH | IF_UNMODIFIED_SINCE));
    if has_precondition && forward.reason != Fwd::Partial && !client.headers.contains_key(RANGE) {
        return true;
    }
    if !client.has_http_auth() || !(client.is_client_specific() || client.has_unkeyed_input(site)) {
        return false;
    }
    if client.is_signed() {
        return !is_cached(core, key, client);
    }
    // A response that is known to be shareable is fetched for all clients. So clients that only
    // send conditional or range requests fill the store, too.
    let was_shareable = !matches!(forward.reason, Fwd::UriMiss | Fwd::Miss)
        || core.edge.collapse.was_shareable(key, core.mono());
    client.has_override() || !was_shareable
}

/// Remembers whether the response to a request with credentials may be shared.
pub(crate) fn record_shareability(
    context: &RequestContext,
    key: &CacheKey,
    status: StatusCode,
    headers: &HeaderMap,
) {
    let core = &context.core;
    let now = core.now();
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    let response = ResponseView { status, headers }.to_complete();
    if context.site_request().judge(Source::Get, &response, &times).new.is_ok() {
        core.edge.collapse.mark_shareable(key, now.mono);
    }
}
