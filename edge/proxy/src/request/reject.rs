//! Responds to requests that need no site or origin: malformed ones, those that exceed a limit, and
//! those addressed to this edge (RFC 9110 §7.6.2).
//!
//! hyper 1.12 rejects some requests itself, before this edge sees them, and closes the connection.
//! Over HTTP/1.1 it sends 400 for a malformed head, and 431 if the head exceeds
//! `accept.max_header_size` or `accept.max_headers`. Over HTTP/2 the connection sends 431 if a head
//! exceeds `accept.max_header_size`, and resets the stream of a malformed one; a request with too
//! many headers is marked, and rejected here. The same applies to HTTP/3. The
//! target parser removes fragments, so neither the cache key nor the origin sees one.

use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body::Body as HttpBody;
use meridian_config::edge::Accept;
use meridian_control_tls::shared_secrets::CHALLENGE_PATH;
use meridian_edge_base::message::host;
use meridian_edge_base::message::unkeyed_input::SENSITIVE;
use meridian_edge_http::ambiguous_request::find_ambiguity;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::http1::edge_name::EDGE_NAME;
use meridian_edge_http::http1::writer::write_header;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http2::request::TooManyHeaders;
use meridian_edge_semantics::hop_by_hop::max_forwards;
use meridian_edge_semantics::lookup::list_lines;
use meridian_edge_upstream::shield_protocol::is_internal;

use crate::downstream::body::Body;
use crate::downstream::request_state::Peer;
use crate::request::health::{HEALTH_PATH, serve_health};
use crate::respond::{problem, with_proxy_status};
use crate::site::settings::EdgeSettings;
use crate::state::Edge;

const ALLOW: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
const ALLOW_WITH_TRACE: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS, TRACE");

/// The response, if the request ends before it reaches a site.
#[inline]
pub(super) fn validate_request(
    edge: &Edge,
    settings: &EdgeSettings,
    request: &Request<ClientBody>,
    peer: &Peer<'_>,
) -> Option<Response<Body>> {
    if let Some(response) = reject_ambiguous(request, &peer.connection) {
        return Some(response);
    }
    if let Some(response) = check_request_head(edge, request, &settings.accept) {
        return Some(with_proxy_status(&edge.name, response));
    }
    if request.uri().path() == HEALTH_PATH {
        return Some(serve_health(edge, request.method()));
    }
    serve_acme_challenge(edge, request)
}

/// Serves an ACME challenge of the control plane. The CA may request it from any edge over plain
/// HTTP, whatever the site requires of clients; other paths and tokens go to the origin.
fn serve_acme_challenge(edge: &Edge, request: &Request<ClientBody>) -> Option<Response<Body>> {
    // Test the prefix first, so that all other requests are spared the lookup.
    let path = Some(request.uri().path()).filter(|path| path.starts_with(CHALLENGE_PATH))?;
    let proof = edge.secrets.challenge_response(path)?;
    if *request.method() != Method::GET {
        return None;
    }
    let mut response = Response::new(Body::full(proof));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(response)
}

/// Rejects a request that two parsers could read differently.
fn reject_ambiguous<B: HttpBody>(
    request: &Request<B>,
    connection: &Connection,
) -> Option<Response<Body>> {
    let found = find_ambiguity(request, connection.http1.take_bare_lf())?;
    Some(close_after(
        request.version(),
        problem(request.method(), found.status, found.code, found.rule),
    ))
}

/// Closes the connection after this response: the next bytes could belong to the rejected request.
fn close_after(version: Version, mut response: Response<Body>) -> Response<Body> {
    if version < Version::HTTP_2 {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Checks method, host and limits, and returns a response if the edge itself has to send one.
fn check_request_head<B: HttpBody>(
    edge: &Edge,
    request: &Request<B>,
    limits: &Accept,
) -> Option<Response<Body>> {
    let method = request.method();
    let reject = |status, code, detail| Some(problem(method, status, code, detail));
    if *method == Method::CONNECT {
        // An edge connects only to the origins of its configuration.
        let status = StatusCode::NOT_IMPLEMENTED;
        return reject(status, "not_offered", "this edge does not support tunnels");
    }
    if let Some(rule) =
        host::find_host_violation(request).or_else(|| host::find_target_violation(request))
    {
        let problem = problem(method, StatusCode::BAD_REQUEST, "bad_request", rule);
        return Some(close_after(request.version(), problem));
    }
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    if target as u64 > limits.target_size.get() {
        let detail = "the target is longer than accept.target_size";
        edge.log_limit("accept.target_size", None, detail);
        return reject(StatusCode::URI_TOO_LONG, "target_too_long", detail);
    }
    if request.version() >= Version::HTTP_2
        && request.extensions().get::<TooManyHeaders>().is_some()
    {
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        let detail = "more headers than accept.max_headers";
        edge.log_limit("accept.max_headers", None, detail);
        return reject(status, "head_too_large", detail);
    }
    match *method {
        Method::TRACE => handle_trace(edge, request, limits),
        Method::OPTIONS => handle_options(edge, request, limits),
        _ => None,
    }
}

/// Rejects an expectation that this edge cannot meet (RFC 9110 §10.1.1). Cached responses are sent
/// regardless.
pub(crate) fn check_expectation<B>(request: &Request<B>) -> Option<Response<Body>> {
    let mut expectations = list_lines(request.headers(), &header::EXPECT);
    // HTTP/1.0 ignores the header.
    let is_unmet = request.version() != Version::HTTP_10
        && !expectations.all(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    let detail = "100-continue is the only supported expectation";
    let status = StatusCode::EXPECTATION_FAILED;
    is_unmet.then(|| problem(request.method(), status, "expectation_failed", detail))
}

fn allowed_methods(limits: &Accept) -> HeaderValue {
    if limits.trace { ALLOW_WITH_TRACE } else { ALLOW }
}

/// Handles requests to this edge itself: `OPTIONS *`, and those that must not be forwarded.
fn handle_options<B>(edge: &Edge, request: &Request<B>, limits: &Accept) -> Option<Response<Body>> {
    let is_for_edge = request.uri().path() == "*" || max_forwards(request.headers()) == Some(0);
    if !is_for_edge {
        return None;
    }
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(header::ALLOW, allowed_methods(limits));
    if let Ok(name) = HeaderValue::from_str(&edge.name) {
        response.headers_mut().insert(EDGE_NAME, name);
    }
    Some(response)
}

/// Handles `TRACE`. It is off by default, because it would show a client the headers that proxies
/// have added.
fn handle_trace<B: HttpBody>(
    edge: &Edge,
    request: &Request<B>,
    limits: &Accept,
) -> Option<Response<Body>> {
    let method = request.method();
    if !limits.trace {
        let status = StatusCode::METHOD_NOT_ALLOWED;
        let detail = "accept.trace is off";
        edge.log_limit("accept.trace", None, detail);
        let mut response = problem(method, status, "method_not_allowed", detail);
        response.headers_mut().insert(header::ALLOW, ALLOW);
        return Some(response);
    }
    if !request.body().is_end_stream() {
        let detail = "TRACE must not have a body";
        return Some(problem(method, StatusCode::BAD_REQUEST, "bad_request", detail));
    }
    (max_forwards(request.headers()) == Some(0)).then(|| echo_request(request))
}

/// Returns the received request as a body (RFC 9110 §9.3.8).
fn echo_request<B>(request: &Request<B>) -> Response<Body> {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let mut text = format!("TRACE {target} {:?}\r\n", request.version()).into_bytes();
    for (name, value) in request.headers() {
        if !SENSITIVE.contains(name) && !is_internal(name) {
            write_header(&mut text, name, value);
        }
    }
    text.extend_from_slice(b"\r\n");
    let mut response = Response::new(Body::full(text.into()));
    let content_type = HeaderValue::from_static("message/http");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
