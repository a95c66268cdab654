//! Enforces a site's connection requirements: HTTPS, a separate connection per certificate, and
//! client certificates.
//!
//! They apply to the client's connection to this CDN, which trusted proxies, front doors and other
//! edges report. ACME challenges must be served before this step, since they arrive over plain
//! HTTP.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use meridian_config::loopback::is_address;
use meridian_config::tls::ClearText;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_edge_base::message::host;
use meridian_edge_http::client_body::ClientBody;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::request::purge_method;
use crate::respond;
use crate::site::Site;
use crate::state::Edge;
use crate::tls::unix_time;

/// The suffix of names below `localhost`.
const LOCALHOST: &str = ".localhost";

/// The rejection or redirect, if the client has to connect differently.
pub(crate) fn check_request(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    if state.is_from_edge() {
        return None; // the child edge has checked its client
    }
    check_connection(edge, site, request, state).or_else(|| {
        check_client_certificate(edge, site, site.client_roots.as_ref()?, request.method(), state)
    })
}

/// Rejects the request unless its connection has presented a client certificate from `roots` for
/// this site.
fn check_client_certificate(
    edge: &Edge,
    site: &Site,
    roots: &Arc<ClientRoots>,
    method: &Method,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    const CODE: &str = "client_certificate_required";
    let chain = state.peer.connection.client_chain().filter(|chain| chain.site == site.name);
    let explain = |how: &str| format!("this site requires a client certificate: {how}");
    let detail = if state.subrequest.is_some() {
        explain("the function of another site cannot request it")
    } else if state.peer.trusted {
        // A certificate on this connection would be the proxy's.
        explain("connect to an edge directly, not through a front door or a proxy")
    } else if state.peer.connection.https().is_none() {
        explain("use HTTPS")
    } else if let Some(chain) = chain {
        chain.check(roots, unix_time(edge.clock.now().wall)).err()?.to_string()
    } else {
        let detail = explain("open a connection with its name as SNI, over HTTP/1.1 or HTTP/2");
        let error = "http_request_error";
        let status = StatusCode::MISDIRECTED_REQUEST;
        return Some(respond::proxy_error(&edge.name, error, method, status, CODE, &detail));
    };
    edge.log_limit("site.client_certificates", Some(site), &detail);
    let error = "http_request_denied";
    let status = StatusCode::FORBIDDEN;
    Some(respond::proxy_error(&edge.name, error, method, status, CODE, &detail))
}

/// Rejects or redirects a request over a connection for another certificate, or over plain HTTP.
fn check_connection(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Response<Body>> {
    let method = request.method();
    let headers = request.headers();
    if state.subrequest.is_none() && is_for_another_connection(edge, request, state) {
        let status = StatusCode::MISDIRECTED_REQUEST;
        let detail =
            "this connection was opened for a host with another certificate: open a new one";
        let error = "http_request_error";
        return Some(respond::proxy_error(
            &edge.name,
            error,
            method,
            status,
            "other_certificate",
            detail,
        ));
    }
    if site.https == ClearText::Allow || state.scheme(headers) == "https" {
        return None;
    }
    if purge_method::is_purge(edge, site, request) {
        return None; // operators purge a URL of either scheme
    }
    if site.https == ClearText::Redirect
        && let Some(location) = https_url(state.peer.https_port.unwrap_or(edge.https_port), request)
    {
        return Some(build_redirect(method, location));
    }
    let status = StatusCode::FORBIDDEN;
    let detail = "site.https allows only HTTPS";
    edge.log_limit("site.https", Some(site), detail);
    let error = "http_request_denied";
    Some(respond::proxy_error(&edge.name, error, method, status, "https_only", detail))
}

/// Whether the request's host needs another certificate than this connection's. Browsers send
/// requests for several hosts over one connection if its certificate has their names (RFC 9113
/// §9.1.1). Proxies are exempt, as they choose their connections themselves.
fn is_for_another_connection(
    edge: &Edge,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> bool {
    let (Some(tls), Some(https)) = (&edge.tls, state.peer.connection.https()) else {
        return false;
    };
    let server_name = https.handshake.server_name.as_deref();
    let host = host::host(request.uri(), request.headers());
    !state.peer.trusted && host.is_some_and(|host| !tls.names.covers(server_name, host))
}

/// The same URL over HTTPS at this port. `None`: the request names no host.
fn https_url(port: u16, request: &Request<ClientBody>) -> Option<HeaderValue> {
    let host = host::host(request.uri(), request.headers())?;
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let url = match port {
        443 => format!("https://{host}{target}"),
        port => format!("https://{host}:{port}{target}"),
    };
    HeaderValue::from_bytes(url.as_bytes()).ok()
}

/// Builds the redirect to HTTPS. Browsers do not cache it: `hsts` serves that purpose, and it
/// expires.
fn build_redirect(method: &Method, location: HeaderValue) -> Response<Body> {
    let status = StatusCode::PERMANENT_REDIRECT;
    let detail = "this site redirects to https";
    let mut response = respond::problem(method, status, "use_https", detail);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Whether the response gets `Strict-Transport-Security`. Browsers ignore it over plain HTTP; for
/// `localhost` it would affect every other local server.
pub(crate) fn needs_hsts(
    site: &Site,
    target: &Uri,
    headers: &HeaderMap,
    state: &RequestState<'_>,
) -> bool {
    if site.hsts.is_none() || state.is_from_edge() || state.scheme(headers) != "https" {
        return false;
    }
    let is_eligible = |host: &str| !is_below_localhost(host) && !is_address(host);
    host::host(target, headers).is_some_and(is_eligible)
}

/// Whether `host` is a subdomain of `localhost`, which resolves to this machine (RFC 6761 §6.3).
fn is_below_localhost(host: &str) -> bool {
    let end = host.len().checked_sub(LOCALHOST.len()).and_then(|from| host.get(from..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(LOCALHOST))
}

/// The `Alt-Svc` value, if this edge speaks HTTP/3.
pub(crate) fn alt_svc(edge: &Edge) -> Option<&HeaderValue> {
    Some(&edge.tls.as_ref()?.http3.as_ref()?.alt_svc)
}

/// Whether the response gets [`alt_svc`]. Only direct HTTPS clients do: a proxy would pass it on to
/// its own clients.
pub(crate) fn needs_alt_svc(edge: &Edge, state: &RequestState<'_>) -> bool {
    let peer = &state.peer;
    alt_svc(edge).is_some()
        && !state.is_from_edge()
        && !peer.trusted
        && peer.connection.https().is_some()
        // QUIC handshakes request no client certificate.
        && peer.connection.client_chain().is_none()
}
