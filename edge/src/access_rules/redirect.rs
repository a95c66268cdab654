//! `redirect`: sends clients to another URL.

use std::sync::Arc;

use http::{Request, StatusCode, header};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::redirect::Redirect;

use crate::access_rules::passage::Passage;
use crate::downstream::client_request::Peer;
use crate::respond;
use crate::site::outcome::Outcome;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::store::key::spelled;

pub(crate) fn redirect(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &Redirect,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
) -> Option<Passage> {
    let (target, fields) = (request.uri(), request.headers());
    let path = spelled(target.path());
    let location = rule.location(&evaluate::asked(peer.scheme(fields), target, &path, fields))?;
    let detail = "a rule of this site redirects to another URL";
    let mut response = respond::problem(request.method(), rule.status, "redirected", detail);
    let fields = response.headers_mut();
    fields.insert(header::LOCATION, location);
    if matches!(rule.status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT) {
        fields.remove(header::CACHE_CONTROL); // browsers may remember these
    }
    Some(Passage::Answer(core.counted(site, Outcome::Redirected, response)))
}
