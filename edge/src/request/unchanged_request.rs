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
use http::{HeaderMap, StatusCode};
use meridian_edge_rules::coding::is_usual;
use meridian_edge_rules::decide::{Forward, Fwd};
use meridian_edge_rules::exchange::{Exchange, ResponseView};
use meridian_edge_rules::verdict::Source;

use crate::downstream::client_request::ClientRequest;
use crate::range::slices::is_here;
use crate::site::Site;
use crate::site::evaluate;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::{CacheKey, counted};

/// Whether a request has fields outside the cache key, apart from ranges and conditions.
pub(crate) fn says_more(site: &Site, client: &ClientRequest) -> bool {
    client.has_override()
        || !is_usual(&client.headers)
        || counted(&client.target, evaluate::query(site, client.matched))
            .is_some_and(|counted| counted != client.target)
}

/// Whether a GET goes upstream alone and unchanged.
pub(crate) fn goes_alone(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
) -> bool {
    let RequestContext { core, site, client, .. } = context;
    // Only the origin can evaluate these (RFC 9111 §4.3.2). With a range they are about cached bytes.
    let has_precondition =
        client.headers.keys().any(|name| matches!(*name, IF_MATCH | IF_UNMODIFIED_SINCE));
    if has_precondition && forward.why != Fwd::Partial && !client.headers.contains_key(RANGE) {
        return true;
    }
    if !client.has_credentials() || !(client.is_particular() || says_more(site, client)) {
        return false;
    }
    if client.is_signed() {
        return !is_here(core, key, client);
    }
    // A response that is known to be shareable is fetched for all clients. So clients that only
    // send conditional or range requests fill the store, too.
    let is_for_all = forward.why != Fwd::UriMiss || core.edge.collapse.is_shared(key, core.mono());
    client.has_override() || !is_for_all
}

/// Remembers whether the response to a request with credentials may be shared.
pub(crate) fn learn(
    context: &RequestContext,
    key: &CacheKey,
    status: StatusCode,
    answer: &HeaderMap,
) {
    let core = &context.core;
    let now = core.now();
    let times = Exchange { sent: now, received: now, is_age_sure: false };
    // A 206 and a 304 say the same as the whole response would.
    let is_of_whole = [StatusCode::PARTIAL_CONTENT, StatusCode::NOT_MODIFIED].contains(&status);
    let status = if is_of_whole { StatusCode::OK } else { status };
    let response = ResponseView { status, headers: answer };
    if context.site_request().judge(Source::Get, &response, &times).new.is_ok() {
        core.edge.collapse.share(key, now.mono);
    }
}
