//! Serves requests from the cache, including responses that were cached while the request waited.
//!
//! If the cached part does not contain the requested range, the request goes upstream
//! (`fwd=partial`).

use std::time::{Duration, Instant};

use http::Response;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::{CacheKey, resource, scheme};
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Decision, Forward};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_site::origin_links::{restore_query, rewrite_origin_links};

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestFacts;
use crate::function_runtime::cache_sources::{STALE, SourceReport};
use crate::respond::from_store::{forward_for_missing, hit_outcome};
use crate::respond::{self, shield_headers};
use crate::site::Site;
use crate::site::sources::report_vary;
use crate::slices::{self, disk_resume};
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::traffic::counters::LagAction;

/// What a hit needs of its request.
pub(crate) struct HitRequest<'a> {
    pub(crate) facts: &'a RequestFacts,
    pub(crate) view: RequestView<'a>,
    pub(crate) authority: Option<&'a str>,
    pub(crate) query: Option<&'a str>,
}

/// A cached response that satisfies a request.
pub(crate) struct CacheHit<'a> {
    pub(crate) key: &'a str,
    pub(crate) stored: &'a CacheObject,
    pub(crate) age: Duration,
    pub(crate) ttl: i64,
    pub(crate) now: Instant,
}

/// Builds the response for any hit, including conditional, range and stale ones. `copy_request` is
/// called for a body on disk, whose rest comes from upstream if the disk fails.
pub(crate) fn serve_hit(
    core: &Core,
    site: &Site,
    request: &HitRequest<'_>,
    hit: &CacheHit<'_>,
    copy_request: impl FnOnce() -> RequestContext,
) -> Response<Body> {
    let HitRequest { facts, ref view, authority, query } = *request;
    let CacheHit { key, stored, age, ttl, now } = *hit;
    let matched = facts.plan.rules();
    let recipient = facts.recipient();
    core.record_for_estimate(key, || stored.weight());
    let lag = site.control_loss(matched, now).and_then(|_| {
        core.count_lag_action(site, LagAction::Served);
        site.describe_lag(now)
    });
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = lag.as_deref().or(stored.body().source());
    let status = CacheStatus { hit: true, ttl: Some(ttl), detail, ..status };
    let mut response = respond::from_stored(core, site, recipient, view, stored, age, &status);
    if !facts.is_from_edge() {
        let target = resource(key).split_targets().next().map_or("", |url| url.target);
        let headers = response.headers_mut();
        rewrite_origin_links(site, view.method, target, scheme(key), authority, headers);
    }
    let mut response = core.count_response(site, hit_outcome(ttl), response);
    shield_headers::add_for_cached(core, recipient, view.headers, key, stored, &mut response);
    if response.status().is_redirection() {
        restore_query(site, matched, query, authority, &mut response);
    }
    if disk_resume::can_resume(core, site, recipient, view, stored, &response) {
        response.body_mut().set_fallback(disk_resume::build_fallback(copy_request(), key, stored));
    }
    // The Cache API of a function has to know what its responses are made of.
    if let Some(sources) = facts.cache_sources() {
        sources.add_tags(&site.name, stored.mark().tags());
        let report = if ttl > 0 {
            report_vary(sources, site, matched, view.headers, &stored.head().vary)
        } else {
            SourceReport(Err(STALE))
        };
        response.extensions_mut().insert(report);
    }
    response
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
    let RequestContext { core, site, client, .. } = context;
    let view = context.view();
    let now = core.now();
    match context.decide_cache(key, now) {
        Decision::Serve { stored, age, ttl, .. } if respond::can_satisfy(&view, &stored) => {
            let authority = client.authority.as_deref();
            let request = HitRequest { facts: client, view, authority, query: client.query() };
            let hit = CacheHit { key: key.as_str(), stored: &stored, age, ttl, now: now.mono };
            LateLookup::Hit(serve_hit(core, site, &request, &hit, || context.to_background()))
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

/// Whether a request could be served without a fetch.
pub(crate) fn is_fresh_and_complete(context: &RequestContext, key: &CacheKey) -> bool {
    match repeat_lookup(context, key) {
        LateLookup::Hit(_) => true,
        LateLookup::SlicedHead(stored) => slices::has_all_slices(&context.core.edge, &stored),
        LateLookup::Forward(_) | LateLookup::Unsatisfiable => false,
    }
}
