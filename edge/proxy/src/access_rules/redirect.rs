//! `check_redirect` and `redirects`: send clients to another URL.

use std::sync::Arc;

use http::{Request, StatusCode, header};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::evaluate;
use meridian_edge_site::rules::RuleSet;

use crate::access_rules::decision::AccessDecision;
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

pub(crate) fn check_redirect(
    core: &Arc<Core>,
    site: &Arc<Site>,
    matched: RuleSet,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<AccessDecision> {
    let target = Destination::resolve(request.uri());
    let headers = request.headers();
    let (status, location) = site
        .find_redirect(matched, &evaluate::request_url(state.scheme(headers), &target, headers))?;
    let detail = "a rule of this site redirects to another URL";
    let mut response = respond::problem(request.method(), status, "redirected", detail);
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, location);
    if matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT) {
        headers.remove(header::CACHE_CONTROL); // browsers may cache permanent redirects
    }
    Some(AccessDecision::Respond(core.count_response(site, Outcome::Redirected, response)))
}
