//! Finds the cached response that a waiting request gets if upstream fails.

use http::HeaderMap;
use http::header::COOKIE;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Decision, Forward, Lookup};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::fallback::FallbackCause;

use crate::fetch::sibling::is_absent;
use crate::site::evaluate;
use crate::site::fallback::{Fallback, remove_cookies, select_fallback};
use crate::site::rules::RuleSet;
use crate::state::request_context::RequestContext;

/// The response that may replace `failure` now: the client's own variant, or else the copy that anonymous clients get.
pub(crate) fn find_fallback(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    failure: FallbackCause,
) -> Option<Fallback> {
    let client = &context.client;
    if let Some(own) = find_own_variant(context, key, forward, failure) {
        return Some(own);
    }
    // A sibling may have supplied one since the lookup, or another encoding may fit.
    if failure != FallbackCause::Slow
        && is_absent(forward)
        && let Some(moved) = look_up(context, key, client.matched, &client.headers)
        && let Some(own) = check_fallback(context, &moved, failure)
    {
        return Some(own);
    }
    // The anonymous page is better than an error, but worse than a wait for the client's own.
    if failure == FallbackCause::Slow {
        return None;
    }
    if client.headers.contains_key(COOKIE)
        && let Some(copy) = find_anonymous_copy(context, key, client.matched)
    {
        return Some(copy);
    }
    let cookieless = context.find_cookieless_key()?;
    find_anonymous_copy(context, &cookieless.key, cookieless.matched)
}

fn find_anonymous_copy(
    context: &RequestContext,
    key: &CacheKey,
    matched: RuleSet,
) -> Option<Fallback> {
    let RequestContext { core, site, client, .. } = context;
    if !site.rules.has_last_resort(matched) {
        return None;
    }
    let copy = look_up(context, key, matched, &remove_cookies(&client.headers))?;
    Fallback::check(site, matched, &core.edge.store, &copy, FallbackCause::OtherVariant, core.now())
}

/// Whether a stale response would replace a failure, so that the fetch needs no retries.
pub(crate) fn has_stale_fallback(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> bool {
    let fallback = find_own_variant(context, key, forward, FallbackCause::Disconnected);
    fallback.is_some_and(|fallback| !fallback.is_last_resort())
}

fn find_own_variant(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    failure: FallbackCause,
) -> Option<Fallback> {
    let found_before = forward.stale.as_ref()?;
    if context.client.ticket().is_void() {
        // The response was withdrawn while the request waited, even if it has left the cache since.
        // Look it up again.
        let found = look_up(context, key, context.client.matched, &context.client.headers)?;
        return check_fallback(context, &found, failure);
    }
    check_fallback(context, found_before, failure)
}

fn look_up(
    context: &RequestContext,
    key: &CacheKey,
    matched: RuleSet,
    headers: &HeaderMap,
) -> Option<CacheObject> {
    let RequestContext { core, site, client, .. } = context;
    let now = core.now();
    let store = &core.edge.store;
    let key = key.as_str();
    let found = match store.lookup(key, headers, now) {
        Lookup::VaryMiss => select_fallback(store, key, &store.variants(key), headers, now),
        found => found,
    };
    let request = RequestView { method: &client.method, headers };
    match evaluate::decide_cache(site, matched, &request, found, now) {
        Decision::Serve { stored, .. } => Some(stored),
        Decision::Forward(forward) => forward.stale,
        Decision::Unsatisfiable => None,
    }
}

fn check_fallback(
    context: &RequestContext,
    stored: &CacheObject,
    failure: FallbackCause,
) -> Option<Fallback> {
    let RequestContext { core, site, client, .. } = context;
    Fallback::check(site, client.matched, &core.edge.store, stored, failure, core.now())
}
