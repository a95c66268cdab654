//! Answers requests from the store, also when a response appears there during the request.
//!
//! If the stored part does not contain what the request asks for, the request goes upstream
//! (`fwd=partial`).

use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Decision, Forward, Fwd};
use meridian_edge_rules::exchange::RequestView;

use crate::collapse::shared_fetch::Found;
use crate::downstream::body::Body;
use crate::respond;
use crate::respond::shield_headers;
use crate::site::Site;
use crate::site::counters::Lagging;
use crate::site::evaluate;
use crate::site::origin_links::lead_back;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::{CacheKey, resource, scheme};
use crate::upstream::peer_edges::Child;

/// A stored response that answers a request.
pub(crate) struct StoredAnswer<'a> {
    pub(crate) key: &'a str,
    pub(crate) stored: &'a Stored,
    pub(crate) age: Duration,
    pub(crate) ttl: i64,
    /// The rules that match the request.
    pub(crate) matched: Matched,
    /// Set if another edge of this CDN sent the request.
    pub(crate) child: Option<&'a Child>,
}

/// Answers from the store.
pub(crate) fn hit(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    answer: &StoredAnswer<'_>,
    now: Instant,
) -> Response<Body> {
    let StoredAnswer { key, stored, age, ttl, matched, child } = *answer;
    core.estimate(key, || stored.weight());
    let lag = site.lost(matched, now).and_then(|_| {
        core.lagging(site, Lagging::Served);
        site.lag_in_words(now)
    });
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = lag.as_deref().or(stored.body().source());
    let status = CacheStatus { hit: true, ttl: Some(ttl), detail, ..status };
    let mut response = respond::from_stored(core, site, request, stored, age, &status);
    if child.is_none() {
        let asked = resource(key).places().next().map_or("", |place| place.target);
        let own = None; // the request for it had `default_host`
        lead_back(site, request.method, asked, scheme(key), own, response.headers_mut());
    }
    let mut response = core.counted(site, outcome(ttl), response);
    shield_headers::of_stored(core, child, key, stored, &mut response);
    response
}

/// The same for a request that was about to go upstream.
pub(crate) fn serve_late_hit(
    context: &RequestContext,
    key: &CacheKey,
    stored: &Stored,
    age: Duration,
    ttl: i64,
    now: Instant,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let (key, matched, child) = (key.as_str(), client.matched, client.child.as_deref());
    let answer = StoredAnswer { key, stored, age, ttl, matched, child };
    let mut response = hit(core, site, &context.view(), &answer, now);
    context.restore_query(&mut response);
    response
}

/// The error for `only-if-cached` without a usable stored response (RFC 9111 §5.2.1.7).
pub(crate) fn unsatisfiable(core: &Core, site: &Site, request: &RequestView<'_>) -> Response<Body> {
    let detail = "only-if-cached is set, but no usable response is cached";
    let status = StatusCode::GATEWAY_TIMEOUT;
    let edge = &core.edge.name;
    let error = "proxy_internal_response"; // upstream was not asked
    let mut response =
        respond::own_error(edge, error, request.method, status, "only_if_cached", detail);
    let status = CacheStatus { detail: Some("only-if-cached"), ..site.cache_status(edge, None) };
    respond::add_cache_status(response.headers_mut(), &status);
    core.counted(site, Outcome::Refused, response)
}

/// The outcome of a request that was answered from the store.
pub(crate) const fn outcome(ttl: i64) -> Outcome {
    if ttl > 0 { Outcome::Hit } else { Outcome::HitStale }
}

/// How to fetch the missing part of a stored response. A response that would be refreshed in the
/// background is validated now instead.
pub(crate) fn missing(revalidate: Option<Forward<Stored>>) -> Forward<Stored> {
    revalidate.unwrap_or(Forward { why: Fwd::Partial, validate: None, stale: None, store: true })
}

/// Looks into the store again. Returns a response, or how to ask upstream now.
pub(crate) fn stored_meanwhile(
    context: &RequestContext,
    key: &CacheKey,
) -> Result<Response<Body>, Option<Forward<Stored>>> {
    let RequestContext { core, site, client, .. } = context;
    let (view, now) = (context.view(), core.now());
    let found = core.edge.store.lookup(key.as_str(), &client.headers, now);
    match evaluate::decision(site, client.matched, &view, found, now) {
        Decision::Serve { stored, age, ttl, .. } if respond::suffices(&view, &stored) => {
            Ok(serve_late_hit(context, key, &stored, age, ttl, now.mono))
        }
        Decision::Serve { revalidate, .. } => Err(Some(missing(revalidate))),
        Decision::Forward(again) => Err(Some(again)),
        Decision::Unsatisfiable => Err(None),
    }
}

/// The same for a request that is about to fetch: updates `forward`.
pub(crate) fn find_again(
    context: &RequestContext,
    key: &CacheKey,
    forward: &mut Forward<Stored>,
) -> Found<Response<Body>> {
    match stored_meanwhile(context, key) {
        Ok(response) => return Found::Answer(response),
        Err(Some(again)) => *forward = again,
        Err(None) => {}
    }
    context.watch_stale(key, forward);
    Found::Nothing
}
