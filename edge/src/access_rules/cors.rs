//! `cors`: answers preflight requests, and says which web pages may read a response.

use std::sync::Arc;

use http::{Method, Request, Response, StatusCode, header};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::cors::{Cors, Fields};

use crate::access_rules::passage::Passage;
use crate::downstream::body::Body;
use crate::http::extra_fields::{Change, Extra};
use crate::respond;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::state::Core;

pub(crate) fn cors(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &Cors,
    request: &Request<ClientBody>,
) -> Option<Passage> {
    let (method, fields) = (request.method(), request.headers());
    let is_preflight = *method == Method::OPTIONS
        && fields.contains_key(header::ORIGIN)
        && fields.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    if !is_preflight {
        return Some(Passage::Open(said(rule, rule.fields(fields))));
    }
    let Some(more) = rule.preflight(fields) else {
        let detail = "CORS: this origin is not allowed to read responses of this site";
        let (edge, error) = (&core.edge.name, "http_request_denied");
        let status = StatusCode::FORBIDDEN;
        let response = respond::own_error(edge, error, method, status, "wrong_origin", detail);
        return Some(Passage::Answer(core.counted(site, Outcome::Denied, response)));
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let all = rule.fields(fields).into_iter().chain(more);
    response.headers_mut().extend(all.filter_map(|(name, value)| Some((name, value?))));
    response.headers_mut().extend(rule.vary().map(|by| (header::VARY, by)));
    Some(Passage::Answer(core.counted(site, Outcome::Preflight, response)))
}

/// What the rule says counts more than what the site's own server does.
fn said(rule: &Cors, fields: Fields) -> Extra {
    let mut extra = Extra::default();
    for (name, value) in fields {
        extra.push(name, value.map_or(Change::Remove, Change::Set));
    }
    if let Some(by) = rule.vary() {
        extra.push(header::VARY, Change::Add(by));
    }
    extra
}
