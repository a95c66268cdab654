//! Withdraws a page that its source no longer has, whatever the next source answers. The sources of
//! a URL are ranked: the origin, once for each candidate of `try_files`, and then `fallback_origin`.
//!
//! A 404 says nothing about the pages of later sources, which must survive an outage. So each
//! response records its source, in a surrogate header: these stay with it in the cache, on disk and
//! between edges. A response without that header counts as the first source's.

use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_edge_base::message::header_kinds::SURROGATE_SOURCE;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::verdict::Source;

use crate::state::request_context::RequestContext;

pub(super) const FALLBACK_RANK: usize = usize::MAX;

const FIRST: &str = "origin";
const FALLBACK: &str = "fallback_origin";

pub(super) fn write_rank(headers: &mut HeaderMap, rank: usize) {
    let source = match rank {
        0 => HeaderValue::from_static(FIRST),
        FALLBACK_RANK => HeaderValue::from_static(FALLBACK),
        _ => HeaderValue::from(rank),
    };
    headers.insert(SURROGATE_SOURCE, source);
}

pub(super) fn read_rank(headers: &HeaderMap) -> usize {
    match headers.get(SURROGATE_SOURCE).and_then(|source| source.to_str().ok()) {
        Some(FALLBACK) => FALLBACK_RANK,
        source => source.and_then(|number| number.parse().ok()).unwrap_or(0),
    }
}

/// Whether `response` cannot confirm `stored`: the validators of two sources match only by chance.
pub(super) fn has_other_source(response: &HeaderMap, stored: &CacheObject) -> bool {
    response.contains_key(SURROGATE_SOURCE) && read_rank(response) != read_rank(&stored.surrogate())
}

/// Whether this is another edge's own error, which does not say whether the page still exists.
pub(super) fn is_inconclusive(status: StatusCode, headers: &HeaderMap) -> bool {
    status.is_server_error() && !headers.contains_key(SURROGATE_SOURCE)
}

/// The request's key, if it has a usable response of a source before `rank`.
pub(super) fn find_earlier_key(context: &RequestContext, rank: usize) -> Option<CacheKey> {
    let RequestContext { core, site, client, .. } = context;
    let key = client.build_key(site)?;
    let is_earlier = |old: &CacheObject| {
        !old.is_withdrawn()
            && !old.head().status.is_server_error()
            && read_rank(&old.surrogate()) < rank
    };
    core.edge.store.variants(key.as_str()).iter().any(is_earlier).then_some(key)
}

/// Applies the 404s of the sources before `rank` to their cached responses. `ticket` stays valid, so
/// that the next source's response is cached.
pub(super) fn withdraw_deleted(context: &RequestContext, rank: usize, ticket: &Ticket) {
    let Some(key) = find_earlier_key(context, rank) else { return };
    let now = context.core.now();
    let missing = ResponseView { status: StatusCode::NOT_FOUND, headers: &HeaderMap::new() };
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: true };
    let finding = context.site_request().judge(Source::Pass, &missing, &times).old;
    // A 404 for a client with credentials may be for that client alone, so it gets a recheck.
    let replaced_for = context.identity().is_anonymous().then_some(&context.client.headers);
    context.apply_finding(&key, ticket, &finding, None, replaced_for);
}

/// The first source with a withdrawn response of `key`. No later source may reinstate that.
pub(super) fn find_withdrawn_rank(context: &RequestContext, key: &CacheKey) -> usize {
    let variants = context.core.edge.store.variants(key.as_str());
    let withdrawn = variants.iter().filter(|old| old.is_withdrawn());
    withdrawn.map(|old| read_rank(&old.surrogate())).min().unwrap_or(FALLBACK_RANK)
}
