//! `check_cors`: responds to preflight requests, and adds CORS headers to other responses.

use std::sync::Arc;

use http::{Method, Request, Response, StatusCode, header};
use meridian_edge_access::cors::{Cors, CorsHeaders};
use meridian_edge_base::message::header_edits::{AccessEffects, HeaderAction};
use meridian_edge_http::client_body::ClientBody;

use crate::access_rules::decision::AccessDecision;
use crate::downstream::body::Body;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

pub(crate) fn check_cors(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &Cors,
    request: &Request<ClientBody>,
) -> Option<AccessDecision> {
    let method = request.method();
    let headers = request.headers();
    let is_preflight = *method == Method::OPTIONS
        && headers.contains_key(header::ORIGIN)
        && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    if !is_preflight {
        return Some(AccessDecision::Allow(build_effects(rule, rule.response_headers(headers))));
    }
    let Some(preflight) = rule.preflight_headers(headers) else {
        let detail = "CORS: this origin is not allowed to read responses of this site";
        let edge = &core.edge.name;
        let error = "http_request_denied";
        let status = StatusCode::FORBIDDEN;
        let response = respond::proxy_error(edge, error, method, status, "wrong_origin", detail);
        return Some(AccessDecision::Respond(core.count_response(site, Outcome::Denied, response)));
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let all = rule.response_headers(headers).into_iter().chain(preflight);
    response.headers_mut().extend(all.filter_map(|(name, value)| Some((name, value?))));
    response.headers_mut().extend(rule.vary().map(|vary| (header::VARY, vary)));
    Some(AccessDecision::Respond(core.count_response(site, Outcome::Preflight, response)))
}

/// The rule's headers override the origin's.
fn build_effects(rule: &Cors, headers: CorsHeaders) -> AccessEffects {
    let mut effects = AccessEffects::default();
    for (name, value) in headers {
        effects.push(name, value.map_or(HeaderAction::Remove, HeaderAction::Set));
    }
    if let Some(vary) = rule.vary() {
        effects.push(header::VARY, HeaderAction::Add(vary));
    }
    effects
}
