//! `PURGE`: an operator purges the URL of the request, as with Varnish and nginx.
//!
//! Without a token of this edge it is a method like any other, which the origin answers. As at the admin listener,
//! `identity.strict` refuses tokens in clear text.

use http::{HeaderValue, Request, Response, StatusCode, header};
use meridian_config::shared::Scope;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::tokens::Denied;
use meridian_control_wire::purge::PurgeOrder;
use meridian_control_wire::selector::Selector;
use serde_json::json;

use crate::downstream::body::Body;
use crate::downstream::client_request::Peer;
use crate::http::host;
use crate::respond::problem;
use crate::state::Edge;

/// Why a strict edge refuses a token.
const IN_CLEAR_TEXT: &str =
    "tokens from other machines are refused over plain HTTP (identity.strict = true): use https";

/// Whether the request is a purge by an operator of this edge.
pub(crate) fn is_order(edge: &Edge, request: &Request<ClientBody>) -> bool {
    let is_known = || {
        let settings = edge.settings();
        let by = settings.tokens.authorize(request.headers(), Scope::Purge);
        !matches!(by, Err(Denied::NoToken | Denied::UnknownToken))
    };
    request.method().as_str() == "PURGE" && is_known()
}

/// `None`: the request is for the origin.
pub(crate) fn answer(
    edge: &Edge,
    request: &Request<ClientBody>,
    peer: Peer<'_>,
) -> Option<Response<Body>> {
    let method = request.method();
    if method.as_str() != "PURGE" {
        return None;
    }
    let refused = |status, code, rule: &str| Some(problem(method, status, code, rule));
    let settings = edge.settings();
    let by = match settings.tokens.authorize(request.headers(), Scope::Purge) {
        Err(Denied::NoToken | Denied::UnknownToken) => return None,
        _ if !takes_tokens(edge, peer) => {
            return refused(StatusCode::FORBIDDEN, "forbidden", IN_CLEAR_TEXT);
        }
        Ok(by) => by,
        Err(denied @ Denied::MissingScope { .. }) => {
            return refused(StatusCode::FORBIDDEN, "forbidden", &denied.to_string());
        }
    };
    let selector = match Selector::url(url(request)) {
        Ok(selector) => selector,
        Err(rule) => return refused(StatusCode::BAD_REQUEST, "bad_request", &rule),
    };
    match edge.purge_alone(&PurgeOrder { selectors: vec![selector], soft: false }) {
        Ok(receipt) => {
            tracing::info!(by, epoch = receipt.epoch, "URL purged at this edge only");
            let mut response = Response::new(Body::whole(json!(receipt).to_string().into()));
            let fields = response.headers_mut();
            let json = HeaderValue::from_static("application/json");
            fields.insert(header::CONTENT_TYPE, json);
            fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
            Some(response)
        }
        Err(rule) => refused(StatusCode::CONFLICT, "has_control_plane", rule),
    }
}

/// Whether a token may come over the connection of this client.
fn takes_tokens(edge: &Edge, peer: Peer<'_>) -> bool {
    let is_https = peer.connection.opened_for().is_some();
    is_https || edge.certificate.takes_tokens(peer.connection.node(), peer.address.ip())
}

/// The URL that a GET with the same target and host would have.
fn url(request: &Request<ClientBody>) -> String {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    match host::authority(request.uri(), request.headers()) {
        Some(host) if !host.is_empty() => format!("http://{host}{target}"),
        Some(_) | None => target.to_owned(),
    }
}
