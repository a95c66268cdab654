//! The phases between the cache and upstream: purges end here, and every other request passes one check.

use http::{Request, Response, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::decide::Fwd;

use crate::access_rules::limits;
use crate::downstream::body::Body;
use crate::http::extra_fields::Extra;
use crate::request::answer::Answer;
use crate::request::session::{FetchPlan, Phase, Session, Step, Wait};
use crate::request::{purge_method, reject};
use crate::respond;
use crate::state::Edge;

/// Answers `PURGE` and its relatives. Other requests that bypass the cache go on.
pub(super) fn intercept_purge(session: &mut Session<'_, '_>, why: Fwd) -> Step {
    let Session { core, site, request, state, .. } = session;
    if state.child.is_none()
        && let Some(purging) = purge_method::answer(core, site, request, state)
    {
        return Step::Respond(Answer::later(purging));
    }
    Step::Next(Phase::CheckMiss(FetchPlan::Pass(why)))
}

/// Applies the auth service and the rate limits that are for misses only. This happens before the request leads or
/// joins a fetch, so that a refusal is never shared.
pub(super) fn check_miss(session: &mut Session<'_, '_>, plan: FetchPlan) -> Step {
    let Session { core, site, request, state, .. } = session;
    let is_miss = !matches!(plan, FetchPlan::CachedSlices(_));
    if is_miss && state.miss_auth.is_some() {
        return Step::Wait(Wait::MissAuth(plan));
    }
    if let Some(refusal) = refuse_unforwardable(&core.edge, request) {
        return session.refuse(refusal);
    }
    if !is_miss {
        return Step::Next(Phase::StartFetch(plan, Extra::default()));
    }
    match limits::upstream(core, site, request, state) {
        Ok(limits) => Step::Next(Phase::StartFetch(plan, limits)),
        Err(refusal) => Step::Respond(Answer::ready(*refusal)),
    }
}

/// Refuses a request that has passed this edge before (RFC 8586), or whose expectation cannot be met.
fn refuse_unforwardable(edge: &Edge, request: &Request<ClientBody>) -> Option<Response<Body>> {
    if edge.own_loop.closes(request.headers()) {
        let detail = "request loop detected: the address of an origin points back to this edge";
        let (error, status) = ("proxy_loop_detected", StatusCode::LOOP_DETECTED);
        let method = request.method();
        return Some(respond::own_error(
            &edge.name,
            error,
            method,
            status,
            "loop_detected",
            detail,
        ));
    }
    Some(respond::with_proxy_status(&edge.name, reject::unmet_expectation(request)?))
}
