//! What a site demands of clients: HTTPS instead of clear text, a connection for each certificate, and a client
//! certificate.
//!
//! What counts is how the client reached this CDN: trusted proxies, front doors and other edges say it. A proof
//! for a certificate authority has to be answered before this step, since it is asked for in clear text.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use meridian_config::loopback::is_address;
use meridian_config::tls::ClearText;
use meridian_control_node::client_body::ClientBody;
use meridian_control_tls::client_roots::ClientRoots;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::host;
use crate::request::purge_method;
use crate::respond;
use crate::site::Site;
use crate::state::Edge;
use crate::tls::since_1970;

/// The end of names below `localhost`.
const LOCALHOST: &str = ".localhost";

/// The response, if the client has to come in another way.
pub(crate) fn refusal(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    if state.child.is_some() {
        return None; // that edge has checked its client
    }
    check_connection(edge, site, request, state).or_else(|| {
        check_client_certificate(edge, site, site.client_roots.as_ref()?, request.method(), state)
    })
}

/// The refusal of a site that requires a client certificate from `roots`, unless the connection has shown one to it.
fn check_client_certificate(
    edge: &Edge,
    site: &Site,
    roots: &Arc<ClientRoots>,
    method: &Method,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    const CODE: &str = "client_certificate_required";
    let chain = state.peer.connection.client_chain.get().filter(|chain| chain.site == site.name);
    let unchecked = |how: &str| format!("this site requires a client certificate: {how}");
    let detail = if state.inner.is_some() {
        unchecked("the function of another site cannot request it")
    } else if state.peer.trusted {
        // A certificate on this connection would be the proxy's.
        unchecked("connect to an edge directly, not through a front door or a proxy")
    } else if state.peer.connection.opened_for().is_none() {
        unchecked("use HTTPS")
    } else if let Some(chain) = chain {
        chain.check(roots, since_1970(edge.clock.now().wall)).err()?.to_string()
    } else {
        let detail = unchecked("open a connection with its name as SNI, over HTTP/1.1 or HTTP/2");
        let (error, status) = ("http_request_error", StatusCode::MISDIRECTED_REQUEST);
        return Some(respond::own_error(&edge.name, error, method, status, CODE, &detail));
    };
    edge.log_limit("site.client_certificates", Some(site), &detail);
    let (error, status) = ("http_request_denied", StatusCode::FORBIDDEN);
    Some(respond::own_error(&edge.name, error, method, status, CODE, &detail))
}

/// The refusal of a connection for another certificate, or in clear text.
fn check_connection(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    let (method, fields) = (request.method(), request.headers());
    if state.inner.is_none() && is_for_another_connection(edge, request, state) {
        let status = StatusCode::MISDIRECTED_REQUEST;
        let detail =
            "this connection was opened for a host with another certificate: open a new one";
        let error = "http_request_error";
        return Some(respond::own_error(
            &edge.name,
            error,
            method,
            status,
            "other_certificate",
            detail,
        ));
    }
    if site.https == ClearText::Allow || state.scheme(fields) == "https" {
        return None;
    }
    if purge_method::is_order(edge, site, request) {
        return None; // operators purge a URL of either scheme
    }
    if site.https == ClearText::Redirect
        && let Some(location) =
            over_https(state.peer.https_port.unwrap_or(edge.https_port), request)
    {
        return Some(redirect(method, location));
    }
    let (status, detail) = (StatusCode::FORBIDDEN, "site.https allows only HTTPS");
    edge.log_limit("site.https", Some(site), detail);
    let error = "http_request_denied";
    Some(respond::own_error(&edge.name, error, method, status, "https_only", detail))
}

/// Browsers send requests for several hosts over one connection if its certificate has their names (RFC 9113
/// §9.1.1). A proxy chooses its connections itself.
fn is_for_another_connection(
    edge: &Edge,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> bool {
    let (Some(tls), Some(opened)) = (&edge.tls, state.peer.connection.opened_for()) else {
        return false;
    };
    let host = host::host(request.uri(), request.headers());
    !state.peer.trusted && host.is_some_and(|host| !tls.names.covers(opened, host))
}

/// The same URL over HTTPS at this port. `None`: the request names no host.
fn over_https(port: u16, request: &Request<ClientBody>) -> Option<HeaderValue> {
    let host = host::host(request.uri(), request.headers())?;
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let url = match port {
        443 => format!("https://{host}{target}"),
        port => format!("https://{host}:{port}{target}"),
    };
    HeaderValue::from_str(&url).ok()
}

/// Browsers do not keep it: `hsts` is for that, and ends some day.
fn redirect(method: &Method, location: HeaderValue) -> Response<Body> {
    let (status, detail) = (StatusCode::PERMANENT_REDIRECT, "this site redirects to https");
    let mut response = respond::problem(method, status, "use_https", detail);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Whether the response gets `Strict-Transport-Security`. Browsers ignore it in clear text; for `localhost` it would bar
/// every other program there.
pub(crate) fn needs_hsts(
    site: &Site,
    target: &Uri,
    fields: &HeaderMap,
    state: &RequestState<'_>,
) -> bool {
    if site.hsts.is_none() || state.child.is_some() || state.scheme(fields) != "https" {
        return false;
    }
    let is_meant = |host: &str| !is_below_localhost(host) && !is_address(host);
    host::host(target, fields).is_some_and(is_meant)
}

/// Names that lead to this machine (RFC 6761 §6.3).
fn is_below_localhost(host: &str) -> bool {
    let end = host.len().checked_sub(LOCALHOST.len()).and_then(|from| host.get(from..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(LOCALHOST))
}

/// The `Alt-Svc` value, if this edge speaks HTTP/3.
pub(crate) fn alt_svc(edge: &Edge) -> Option<&HeaderValue> {
    Some(&edge.tls.as_ref()?.http3.as_ref()?.announcement)
}

/// Whether the response gets [`alt_svc`]. Only direct HTTPS clients do: a proxy would tell its own clients.
pub(crate) fn needs_alt_svc(edge: &Edge, state: &RequestState<'_>) -> bool {
    let peer = &state.peer;
    alt_svc(edge).is_some()
        && state.child.is_none()
        && !peer.trusted
        && peer.connection.opened_for().is_some()
        // QUIC handshakes request no client certificate.
        && peer.connection.client_chain.get().is_none()
}
