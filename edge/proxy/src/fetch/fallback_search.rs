//! Finds the cached response that a waiting request gets if upstream fails.

use http::header::COOKIE;
use http::{HeaderMap, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::coding::can_decode;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_site::evaluate;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::resilience::guard::PastOpenBreaker;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::fetch::sibling::is_absent;
use crate::site::fallback_check::{Fallback, remove_cookies, select_fallback};
use crate::state::request_context::RequestContext;

/// The reason for a stale response: the origin's circuit breaker is open.
pub(crate) const BREAKER_OPEN: &str = "breaker-open";

/// Why a client gets no response from upstream.
#[derive(Clone, Copy)]
pub(crate) struct Failure {
    pub(crate) cause: FallbackCause,
    /// For `Cache-Status`, like the next.
    pub(crate) status: Option<StatusCode>,
    pub(crate) detail: Option<&'static str>,
}

impl Failure {
    /// The origin answers no request.
    pub(crate) const HUNG: Self =
        Self { cause: FallbackCause::Disconnected, status: None, detail: Some("slow-upstream") };

    /// The origin takes too long.
    pub(crate) const SLOW: Self =
        Self { cause: FallbackCause::Slow, status: None, detail: Some("slow-upstream") };
    /// The origin's response started but was incomplete.
    pub(crate) const INCOMPLETE: Self = Self {
        cause: FallbackCause::Incomplete,
        status: None,
        detail: Some("http_response_incomplete"),
    };

    pub(crate) fn from_error(error: &FetchError) -> Self {
        let is_open = matches!(*error, FetchError::DestinationUnavailable { .. });
        let detail = Some(if is_open { BREAKER_OPEN } else { error.token() });
        Self { cause: FallbackCause::Disconnected, status: None, detail }
    }

    pub(crate) const fn from_status(status: StatusCode, cause: FallbackCause) -> Self {
        Self { cause, status: Some(status), detail: None }
    }
}

/// What a 5xx says about the origin.
pub(crate) fn classify_server_error<B>(response: &Response<B>) -> FallbackCause {
    // Treat a parent's own error as a lost connection: it sends one if the origin does not respond.
    if ShieldFill::from_response(response).is_some_and(|fill| fill.verdict == HopVerdict::Error) {
        return FallbackCause::Disconnected;
    }
    let is_breaker_open = response.extensions().get::<PastOpenBreaker>().is_some();
    FallbackCause::from_status(response.status(), is_breaker_open)
}

/// The response that may replace `failure` now.
pub(crate) fn find_fallback(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    failure: FallbackCause,
) -> Option<Fallback> {
    find_variant(context, key, forward, failure).or_else(|| find_outage_copy(context, key, failure))
}

fn find_outage_copy(
    context: &RequestContext,
    key: &CacheKey,
    failure: FallbackCause,
) -> Option<Fallback> {
    let RequestContext { core, site, client, .. } = context;
    let store = &core.edge.store;
    if failure.is_transient() || !store.has_outage_copies() {
        return None;
    }
    let find = |key: &CacheKey, matched: RuleSet| {
        let copy = store.find_outage_copy(key.as_str(), core.now())?;
        if !can_decode(&client.headers, &unpack_head(copy.head()).original_headers()) {
            return None;
        }
        Fallback::check(site, matched, store, &copy, failure, context.fallback_client(), core.now())
    };
    find(key, client.plan.rules()).or_else(|| {
        let cookieless = context.find_cookieless_key()?;
        find(&cookieless.key, cookieless.plan.rules())
    })
}

/// The client's own variant, or else the one that anonymous clients get.
fn find_variant(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    failure: FallbackCause,
) -> Option<Fallback> {
    let client = &context.client;
    if let Some(own) = find_own_variant(context, key, forward, failure) {
        return Some(own);
    }
    // Look again: a sibling may have supplied a copy since the lookup, or another encoding may fit.
    if !failure.is_transient()
        && is_absent_or_stale(forward)
        && let Some(moved) = look_up(context, key, client.plan.rules(), &client.headers, failure)
        && let Some(own) = check_fallback(context, &moved, failure)
    {
        return Some(own);
    }
    // The anonymous page is better than an error, but worse than a wait for the client's own.
    if failure.is_transient() {
        return None;
    }
    if client.headers.contains_key(COOKIE)
        && let Some(copy) = find_anonymous_copy(context, key, client.plan.rules(), failure)
    {
        return Some(copy);
    }
    let cookieless = context.find_cookieless_key()?;
    find_anonymous_copy(context, &cookieless.key, cookieless.plan.rules(), failure)
}

/// Whether only the disk or a sibling can have the client's variant in a state that replaces a failure.
pub(crate) fn lacks_fallback(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> bool {
    is_absent_or_stale(forward)
        && find_own_variant(context, key, forward, FallbackCause::Disconnected).is_none()
}

fn is_absent_or_stale(forward: &Forward<CacheObject>) -> bool {
    is_absent(forward) || forward.reason == Fwd::Stale
}

fn find_anonymous_copy(
    context: &RequestContext,
    key: &CacheKey,
    matched: RuleSet,
    cause: FallbackCause,
) -> Option<Fallback> {
    let RequestContext { core, site, client, .. } = context;
    if !site.rules.has_last_resort(matched) {
        return None;
    }
    let copy = look_up(context, key, matched, &remove_cookies(&client.headers), cause)?;
    if is_closed_to(context, &copy) {
        return None;
    }
    let client = context.fallback_client().with_other_variant();
    Fallback::check(site, matched, &core.edge.store, &copy, cause, client, core.now())
}

/// Whether a stale response is as good as a retry, or as a request to a failing origin. A guest's
/// page is not, for a logged-in user.
pub(crate) fn has_stale_fallback(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> bool {
    if forward.is_for_others() {
        return false;
    }
    let fallback = find_own_variant(context, key, forward, FallbackCause::Unavailable);
    fallback.is_some_and(|fallback| !fallback.is_last_resort())
}

fn find_own_variant(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    failure: FallbackCause,
) -> Option<Fallback> {
    let client = &context.client;
    let found_before = select_stale(forward, failure)?;
    if client.ticket().is_void() {
        // The response was withdrawn while the request waited, even if it has left the cache since.
        // Look it up again.
        let found = look_up(context, key, client.plan.rules(), &client.headers, failure)?;
        return check_fallback(context, &found, failure);
    }
    // A newer response may have come while the request waited.
    let is_superseded = |current: &CacheObject| {
        !current.head().is_latest() && current.head().vary == found_before.head().vary
    };
    if failure.is_transient()
        && context.core.edge.store.variants(key.as_str()).iter().any(is_superseded)
    {
        return None;
    }
    check_fallback(context, found_before, failure)
}

fn select_stale(forward: &Forward<CacheObject>, failure: FallbackCause) -> Option<&CacheObject> {
    if failure.is_transient() { forward.find_own_stale() } else { forward.stale.as_ref() }
}

fn look_up(
    context: &RequestContext,
    key: &CacheKey,
    matched: RuleSet,
    headers: &HeaderMap,
    failure: FallbackCause,
) -> Option<CacheObject> {
    let RequestContext { core, client, .. } = context;
    let now = core.now();
    let store = &core.edge.store;
    let key = key.as_str();
    let found = match store.lookup(key, headers, now) {
        Lookup::VaryMiss => select_fallback(store, key, &store.variants(key), headers, now),
        found => found,
    };
    let requester = client.describe_requester(&context.site, matched, headers);
    match evaluate::decide_cache(&requester, &client.method, found, now) {
        Decision::Serve { stored, .. } => Some(stored),
        Decision::Forward(forward) => select_stale(&forward, failure).cloned(),
        Decision::Unsatisfiable => None,
    }
}

fn check_fallback(
    context: &RequestContext,
    stored: &CacheObject,
    failure: FallbackCause,
) -> Option<Fallback> {
    let RequestContext { core, site, client, .. } = context;
    if is_closed_to(context, stored) {
        return None;
    }
    let matched = client.plan.rules();
    Fallback::check(
        site,
        matched,
        &core.edge.store,
        stored,
        failure,
        context.fallback_client(),
        core.now(),
    )
}

/// Whether the origin would probably refuse this client the page, for its address.
fn is_closed_to(context: &RequestContext, stored: &CacheObject) -> bool {
    stored.head().needs_own_fetch()
        && context
            .core
            .edge
            .refusals
            .excludes(context.locate(stored.key()), || context.find_network())
}
