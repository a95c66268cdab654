//! `redirect` and `redirects`: send clients to another URL.

use std::sync::Arc;

use http::{HeaderValue, Request, StatusCode, header};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::target::Asked;

use crate::access_rules::passage::Passage;
use crate::downstream::client_request::Peer;
use crate::respond;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::store::key::spelled;

/// Where the last of these rules sends a client that has a redirect for it.
pub(crate) fn find_redirect(
    site: &Site,
    matched: Matched,
    asked: &Asked<'_>,
) -> Option<(StatusCode, HeaderValue)> {
    for layers in matched.places().rev().filter_map(|place| site.access_rules.get(place)) {
        if let Some(found) = layers.redirects.as_ref().and_then(|table| table.find_redirect(asked))
        {
            return Some(found);
        }
        if let Some(rule) = &layers.redirect {
            return rule.as_ref().and_then(|rule| Some((rule.status, rule.location(asked)?)));
        }
    }
    None
}

pub(crate) fn redirect(
    core: &Arc<Core>,
    site: &Arc<Site>,
    matched: Matched,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
) -> Option<Passage> {
    let (target, fields) = (request.uri(), request.headers());
    let path = spelled(target.path());
    let (status, location) =
        find_redirect(site, matched, &evaluate::asked(peer.scheme(fields), target, &path, fields))?;
    let detail = "a rule of this site redirects to another URL";
    let mut response = respond::problem(request.method(), status, "redirected", detail);
    let fields = response.headers_mut();
    fields.insert(header::LOCATION, location);
    if matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT) {
        fields.remove(header::CACHE_CONTROL); // browsers may remember these
    }
    Some(Passage::Answer(core.counted(site, Outcome::Redirected, response)))
}
