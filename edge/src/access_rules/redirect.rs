//! `redirect` and `redirects`: send clients to another URL.

use std::sync::Arc;

use http::{Request, StatusCode, header};
use meridian_control_node::client_body::ClientBody;

use crate::access_rules::passage::Passage;
use crate::downstream::request_state::RequestState;
use crate::http::destination::Destination;
use crate::respond;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::site::{Site, evaluate};
use crate::state::Core;

pub(crate) fn redirect(
    core: &Arc<Core>,
    site: &Arc<Site>,
    matched: Matched,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Passage> {
    let (target, fields) = (Destination::resolve(request.uri()), request.headers());
    let (status, location) =
        site.find_redirect(matched, &evaluate::asked(state.scheme(fields), &target, fields))?;
    let detail = "a rule of this site redirects to another URL";
    let mut response = respond::problem(request.method(), status, "redirected", detail);
    let fields = response.headers_mut();
    fields.insert(header::LOCATION, location);
    if matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT) {
        fields.remove(header::CACHE_CONTROL); // browsers may remember these
    }
    Some(Passage::Answer(core.counted(site, Outcome::Redirected, response)))
}
