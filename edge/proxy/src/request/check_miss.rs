//! The phases between the cache and upstream: purge requests end here, and all others pass the
//! checks for misses.

use http::{Request, Response, StatusCode};
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::decide::Fwd;

use crate::access_rules::limits;
use crate::downstream::body::Body;
use crate::request::response_future::ResponseFuture;
use crate::request::session::{FetchPlan, Phase, Session, Step, Wait};
use crate::request::{purge_method, reject};
use crate::respond;
use crate::state::Edge;

/// Handles `PURGE` and related methods. Other requests that bypass the cache continue.
pub(super) fn intercept_purge(session: &mut Session<'_, '_>, reason: Fwd) -> Step {
    let Session { core, site, request, state, .. } = session;
    if !state.is_from_edge()
        && let Some(purging) = purge_method::handle_purge(core, site, request, state)
    {
        return Step::Respond(ResponseFuture::pending(purging));
    }
    Step::Next(Phase::CheckMiss(FetchPlan::Pass(reason)))
}

/// Applies the auth service and the rate limits that are for misses only. This happens before the
/// request leads or joins a fetch, so that a rejection is never shared.
pub(super) fn check_miss(session: &mut Session<'_, '_>, plan: FetchPlan) -> Step {
    let Session { core, site, request, state, .. } = session;
    let is_miss = !matches!(plan, FetchPlan::CachedSlices(_));
    if is_miss && state.miss_auth.is_some() {
        return Step::Wait(Wait::MissAuth(plan));
    }
    if let Some(rejection) = reject_unforwardable(&core.edge, request, state.is_from_edge()) {
        return session.reject(rejection);
    }
    if !is_miss {
        return Step::Next(Phase::StartFetch(plan, AccessEffects::default()));
    }
    match limits::check_miss(core, site, request, state) {
        Ok(limits) => Step::Next(Phase::StartFetch(plan, limits)),
        Err(rejection) => Step::Respond(ResponseFuture::ready(*rejection)),
    }
}

/// Rejects a request that has passed this edge before (RFC 8586), or whose expectation cannot be
/// met.
fn reject_unforwardable(
    edge: &Edge,
    request: &Request<ClientBody>,
    is_from_edge: bool,
) -> Option<Response<Body>> {
    // Skip the check for other edges: a shield gets its own client's request back from the URL's
    // owner. The tiers keep that from looping.
    if !is_from_edge && edge.cdn_loop.detects_loop(request.headers()) {
        let detail = "request loop detected: the address of an origin points back to this edge";
        let error = "proxy_loop_detected";
        let status = StatusCode::LOOP_DETECTED;
        let method = request.method();
        return Some(respond::proxy_error(
            &edge.name,
            error,
            method,
            status,
            "loop_detected",
            detail,
        ));
    }
    Some(respond::with_proxy_status(&edge.name, reject::check_expectation(request)?))
}
