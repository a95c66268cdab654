//! Serves requests from the cache, including responses that were cached while the request waited.
//!
//! If the cached part does not contain the requested range, the request goes upstream
//! (`fwd=partial`).

use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::{CacheKey, resource, scheme};
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_site::origin_links::rewrite_origin_links;
use meridian_edge_site::rules::RuleSet;

use crate::downstream::body::Body;
use crate::downstream::client_request::Recipient;
use crate::respond::{self, shield_headers};
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::traffic::counters::LagAction;
use crate::traffic::outcome::Outcome;

/// A cached response that satisfies a request.
pub(crate) struct CacheHit<'a> {
    pub(crate) key: &'a str,
    pub(crate) stored: &'a CacheObject,
    pub(crate) age: Duration,
    pub(crate) ttl: i64,
    /// The rules that match the request.
    pub(crate) matched: RuleSet,
    pub(crate) recipient: Recipient<'a>,
}

pub(crate) fn serve_hit(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    client_host: Option<&str>,
    hit: &CacheHit<'_>,
    now: Instant,
) -> Response<Body> {
    let CacheHit { key, stored, age, ttl, matched, recipient } = *hit;
    core.record_for_estimate(key, || stored.weight());
    let lag = site.control_loss(matched, now).and_then(|_| {
        core.count_lag_action(site, LagAction::Served);
        site.describe_lag(now)
    });
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = lag.as_deref().or(stored.body().source());
    let status = CacheStatus { hit: true, ttl: Some(ttl), detail, ..status };
    let mut response = respond::from_stored(core, site, recipient, request, stored, age, &status);
    if let Recipient::Client = recipient {
        let target = resource(key).split_targets().next().map_or("", |url| url.target);
        let headers = response.headers_mut();
        rewrite_origin_links(site, request.method, target, scheme(key), client_host, headers);
    }
    let mut response = core.count_response(site, hit_outcome(ttl), response);
    shield_headers::add_for_cached(core, recipient, request.headers, key, stored, &mut response);
    response
}

/// Serves a hit for a request that was about to go upstream.
fn serve_late_hit(
    context: &RequestContext,
    key: &CacheKey,
    stored: &CacheObject,
    age: Duration,
    ttl: i64,
    now: Instant,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let key = key.as_str();
    let matched = client.plan.rules();
    let recipient = client.recipient();
    let hit = CacheHit { key, stored, age, ttl, matched, recipient };
    let authority = client.authority.as_deref();
    let mut response = serve_hit(core, site, &context.view(), authority, &hit, now);
    context.restore_query(&mut response);
    context.report_source(stored.head(), stored.mark().tags(), &mut response);
    response
}

/// The error for `only-if-cached` without a usable stored response (RFC 9111 §5.2.1.7).
pub(crate) fn only_if_cached_error(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
) -> Response<Body> {
    let detail = "only-if-cached is set, but no usable response is cached";
    let status = StatusCode::GATEWAY_TIMEOUT;
    let edge = &core.edge.name;
    let error = "proxy_internal_response"; // upstream was not contacted
    let mut response =
        respond::proxy_error(edge, error, request.method, status, "only_if_cached", detail);
    let status = CacheStatus { detail: Some("only-if-cached"), ..site.cache_status(edge, None) };
    respond::add_cache_status(response.headers_mut(), &status);
    core.count_response(site, Outcome::Rejected, response)
}

/// The outcome of a request that was served from the cache.
pub(crate) const fn hit_outcome(ttl: i64) -> Outcome {
    if ttl > 0 { Outcome::Hit } else { Outcome::HitStale }
}

/// How to fetch the missing part of a stored response. A response that would be refreshed in the
/// background is validated now instead.
pub fn forward_for_missing(revalidate: Option<Forward<CacheObject>>) -> Forward<CacheObject> {
    revalidate.unwrap_or(Forward { reason: Fwd::Partial, validate: None, stale: None, store: true })
}

/// What the cache has for a request that is about to go upstream.
pub(crate) enum LateLookup {
    Hit(Response<Body>),
    /// The fresh head of a file in slices, which may still have to be fetched.
    SlicedHead(CacheObject),
    Forward(Forward<CacheObject>),
    /// Nothing usable, and the request may not be forwarded.
    Unsatisfiable,
}

pub(crate) fn repeat_lookup(context: &RequestContext, key: &CacheKey) -> LateLookup {
    let view = context.view();
    let now = context.core.now();
    match context.decide_cache(key, now) {
        Decision::Serve { stored, age, ttl, .. } if respond::can_satisfy(&view, &stored) => {
            LateLookup::Hit(serve_late_hit(context, key, &stored, age, ttl, now.mono))
        }
        Decision::Serve { stored, revalidate: None, .. }
            if matches!(stored.body(), StoredBody::Sliced { .. }) =>
        {
            LateLookup::SlicedHead(stored)
        }
        Decision::Serve { revalidate, .. } => LateLookup::Forward(forward_for_missing(revalidate)),
        Decision::Forward(forward) => LateLookup::Forward(forward),
        Decision::Unsatisfiable => LateLookup::Unsatisfiable,
    }
}
