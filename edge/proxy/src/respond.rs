//! Builds responses: from the cache, from a body that is still arriving, from upstream, or errors.
//!
//! Does not decide about freshness. From a reusable response it sends what the client requested:
//! 304, a range, the head, or all of it.

pub(crate) mod control_lag_policy;
pub mod decode;
mod error_page;
pub mod from_store;
pub(crate) mod gzip;
pub(crate) mod negotiate;
pub(crate) mod private;
mod problem_body;
pub(crate) mod shield_headers;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, Entry, HeaderName};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_value_cache;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::{HeaderFormat, HeaderLines, unpack_head};
use meridian_edge_http::error_page::accepts_html;
use meridian_edge_http::header_pool::take_map;
use meridian_edge_http::http1::writer::MAX_COPY;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::partial::ContentRange;
use meridian_edge_semantics::proxy_status::{PROXY_STATUS, ProxyStatus};
use meridian_edge_semantics::ranges::{
    BodySegment, ByteRange, Multipart, RangeSelection, select_ranges, unsatisfied_range,
};
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::validate::{
    Precondition, fails_range_condition, has_range_condition, not_modified_headers,
};
use meridian_edge_upstream::body::UpstreamBody;

use crate::collapse::fetch_result::ArrivingResponse;
use crate::collapse::shared_body::SharedBodyReader;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::disk_body::{self, disk_ranges_body};
use crate::downstream::request_state::Recipient;
use crate::respond::error_page::error_page;
use crate::respond::negotiate::Representation;
use crate::respond::problem_body::format_problem;
use crate::site::Site;
use crate::state::Core;

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The max number of ranges in one response; `accept.max_ranges` is checked on arrival.
pub(crate) const MAX_RANGES: usize = meridian_config::edge::MAX_RANGES as usize;
/// `Retry-After` of a shed request.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");

/// Source of the body of a reused response.
enum BodySource<'a> {
    Stored(&'a StoredBody),
    /// Still arriving: its length, and its range if it is not the whole body.
    Arriving(SharedBodyReader, Option<u64>, Option<ContentRange>),
    /// Assembled from slices: its length, and the function that creates a body from parts of it.
    Sliced(u64, &'a dyn Fn(Vec<BodySegment>) -> Body),
}

impl BodySource<'_> {
    /// The length of the whole body.
    fn len(&self) -> Option<u64> {
        match self {
            Self::Stored(body) => Some(body.len()),
            Self::Arriving(_, length, _) => *length,
            Self::Sliced(length, _) => Some(*length),
        }
    }

    fn into_body(self) -> Body {
        match self {
            Self::Stored(StoredBody::One(bytes)) => Body::full(bytes.clone()),
            Self::Stored(StoredBody::Disk(body)) => disk_body::full_disk_body(body),
            Self::Stored(body) => Body::from_chunks(body.chunks().iter().cloned().collect()),
            Self::Arriving(reader, length, _) => Body::arriving(reader, length, None),
            Self::Sliced(0, _) => Body::empty(),
            Self::Sliced(length, assemble) => {
                assemble(vec![BodySegment::Body(ByteRange { first: 0, last: length - 1 })])
            }
        }
    }

    fn into_range(self, range: ByteRange) -> Body {
        match self {
            Self::Stored(StoredBody::Disk(body)) => {
                disk_ranges_body(body, [BodySegment::Body(range)])
            }
            Self::Stored(body) => Body::from_chunks(body.slice(range)),
            Self::Arriving(reader, length, _) => Body::arriving(reader, length, Some(range)),
            Self::Sliced(_, assemble) => assemble(vec![BodySegment::Body(range)]),
        }
    }

    /// Builds a multipart body with several ranges; `None` for an arriving body, which cannot seek
    /// back.
    fn to_multipart(&self, multipart: &Multipart) -> Option<Body> {
        match self {
            Self::Stored(StoredBody::Disk(body)) => {
                Some(disk_ranges_body(body, multipart.segments()))
            }
            Self::Stored(body) => {
                let mut pieces = VecDeque::new();
                for piece in multipart.segments() {
                    match piece {
                        BodySegment::Head(text) | BodySegment::Tail(text) => {
                            pieces.push_back(Bytes::from(text))
                        }
                        BodySegment::Body(range) => pieces.extend(body.slice(range)),
                    }
                }
                Some(Body::from_chunks(pieces))
            }
            Self::Arriving(..) => None,
            Self::Sliced(_, assemble) => Some(assemble(multipart.segments().collect())),
        }
    }
}

/// The ranges to send, if no precondition prevents it.
pub(crate) fn requested_ranges<F>(
    request: &RequestView<'_>,
    head: &StoredHead<F>,
    length: u64,
) -> RangeSelection {
    select_ranges(request.method, request.headers, &head.validators, length, MAX_RANGES)
}

/// Evaluates the conditions of a request, including those that only apply to a range.
pub(crate) fn evaluate_conditions(
    request: &RequestView<'_>,
    head: &StoredHead<impl HeaderFormat>,
) -> Precondition {
    let fails = has_range_condition(request.method, request.headers)
        && head.status == StatusCode::OK
        && fails_range_condition(request.headers, &head.headers.to_map(), &head.validators);
    if fails { Precondition::Failed } else { head.precondition(request) }
}

/// Whether a status rejects the range of one client. It must not get the TTL of the cached
/// response.
fn is_range_error(status: StatusCode) -> bool {
    matches!(status, StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE)
}

/// Whether the cached part of a response is enough to serve a request.
pub fn can_satisfy(request: &RequestView<'_>, stored: &CacheObject) -> bool {
    let head = stored.head();
    let body = stored.body();
    if body.is_complete() || evaluate_conditions(request, head) != Precondition::Proceed {
        return true;
    }
    if *request.method != Method::GET {
        return matches!(body, StoredBody::Sliced { .. });
    }
    match requested_ranges(request, head, body.len()) {
        RangeSelection::Full => false,
        RangeSelection::Single(range) => body.covers(range),
        RangeSelection::Multiple(ranges) => ranges.into_iter().all(|range| body.covers(range)),
        RangeSelection::Unsatisfiable => true,
    }
}

/// Serves a cached response, in the encoding that fits the request.
pub(crate) fn from_stored(
    core: &Core,
    site: &Site,
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    stored: &CacheObject,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let selected = negotiate::select_cached(core, site, recipient, request, stored);
    let needs_gzip = matches!(recipient, Recipient::Client)
        && selected.as_ref().is_some_and(|selected| {
            negotiate::needs_gzip_stream(site, request, stored, selected.body)
        });
    let selected = selected.map(|selected| Representation {
        head: selected.head,
        body: BodySource::Stored(selected.body),
        allows_ranges: selected.allows_ranges,
    });
    let mut response = serve_representation(recipient, request, selected, age, status);
    if needs_gzip {
        gzip::compress_cacheable(core, site, &mut response);
    }
    response
}

/// Shares a response that is still arriving.
pub(crate) fn from_arriving(
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    arriving: &ArrivingResponse,
    reader: SharedBodyReader,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let selected = negotiate::select_arriving(request, &arriving.head, arriving.has_encodings);
    let selected = selected.map(|selected| Representation {
        head: selected.head,
        body: BodySource::Arriving(reader, arriving.length, arriving.part),
        allows_ranges: selected.allows_ranges,
    });
    serve_representation(recipient, request, selected, age, status)
}

/// Shares a response that arrived complete. As for an arriving one, only its original encoding is used.
pub(crate) fn from_complete(
    client: &ClientRequest,
    stored: &CacheObject,
    needs_header_map: bool,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let request = RequestView { method: &client.method, headers: &client.headers };
    let head = stored.head();
    let selected = negotiate::select_arriving(&request, head, stored.encodings().is_some());
    if let (Some(_), StoredBody::One(bytes)) = (&selected, stored.body())
        && !needs_header_map
        && let Some(lines) =
            write_head(client, head, &head.headers, bytes.len().min(MAX_COPY), age, status)
    {
        let body =
            if bytes.len() > MAX_COPY { Body::full(bytes.clone()) } else { Body::cached(stored) };
        return Response::new(body.with_head(lines));
    }
    let body = BodySource::Stored(stored.body());
    serve_representation(
        client.recipient(),
        &request,
        selected.map(|Representation { head, allows_ranges, .. }| Representation {
            head,
            body,
            allows_ranges,
        }),
        age,
        status,
    )
}

/// Serializes the head for a plain request, without the final CRLF, and with capacity for `spare`
/// more bytes. `None`: the client gets other headers than the cached ones.
pub(crate) fn write_head<F>(
    client: &ClientRequest,
    head: &StoredHead<F>,
    lines: &HeaderLines,
    spare: usize,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Option<Vec<u8>> {
    // The edge may replace `Alt-Svc`, which is impossible in a serialized head.
    let is_final = client.is_plain && !lines.contains(&header::ALT_SVC);
    if !is_final || !lines.can_write_head(head, status, || client.plan.client_targets().is_some()) {
        return None;
    }
    let mut buffer = Vec::with_capacity(lines.max_head_len() + spare);
    lines.write_head(&mut buffer, age.as_secs(), status)?;
    Some(buffer)
}

/// Reuses a response that is stored in slices.
pub(crate) fn from_slices(
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    stored: &CacheObject,
    assemble: &dyn Fn(Vec<BodySegment>) -> Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let source = BodySource::Sliced(stored.body().len(), assemble);
    serve_representation(
        recipient,
        request,
        Some(negotiate::original(stored.head(), source)),
        age,
        status,
    )
}

/// Serves a request from a reusable response, with the head that `recipient` gets.
fn serve_representation(
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    selected: Option<Representation<'_, BodySource<'_>, impl HeaderFormat>>,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let Some(Representation { head, body: source, allows_ranges }) = selected else {
        return not_acceptable(request.method, status);
    };
    if matches!(recipient, Recipient::Edge(_)) && head.edits.is_some() {
        let mut original = unpack_head(&head);
        original.undo_edits();
        return apply_conditions(recipient, request, &original, source, allows_ranges, age, status);
    }
    let mut response =
        apply_conditions(recipient, request, &head, source, allows_ranges, age, status);
    if let Some(amended) = &head.edits
        && let Some(cache_control) = amended.cache_control(age)
        && response.headers().contains_key(header::CACHE_CONTROL)
        && !is_range_error(response.status())
    {
        response.headers_mut().insert(header::CACHE_CONTROL, cache_control);
    }
    response
}

/// Whether a child's cache needs the body despite its validators. The origin has just sent a page
/// without a TTL in full, so it may differ from the child's copy.
fn must_relay_body<F>(
    recipient: Recipient<'_>,
    head: &StoredHead<F>,
    status: &CacheStatus<'_>,
) -> bool {
    matches!(recipient, Recipient::Edge(child) if child.hop.is_shared)
        && status.fwd_status.is_some_and(|code| code.is_success())
        && !head.has_ttl()
}

fn apply_conditions(
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    head: &StoredHead<impl HeaderFormat>,
    source: BodySource<'_>,
    allows_ranges: bool,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let RequestView { method, headers } = *request;
    let has_range = headers.contains_key(header::RANGE);
    let precondition =
        if has_range { evaluate_conditions(request, head) } else { head.precondition(request) };
    match precondition {
        Precondition::Proceed => {}
        Precondition::NotModified if must_relay_body(recipient, head, status) => {}
        Precondition::NotModified => {
            let headers = not_modified_headers(&head.headers.to_map());
            return build_cached_response(
                StatusCode::NOT_MODIFIED,
                headers,
                Body::empty(),
                age,
                status,
            );
        }
        Precondition::Failed => {
            let (rejection, body) = precondition_failed(method).into_parts();
            return build_cached_response(rejection.status, rejection.headers, body, age, status);
        }
    }
    if let BodySource::Arriving(reader, length, Some(content_range)) = source {
        return arriving_range_response(head, reader, length, content_range, age, status);
    }
    if head.status == StatusCode::OK
        && allows_ranges
        && has_range
        && let Some(length) = source.len()
    {
        match requested_ranges(request, head, length) {
            RangeSelection::Full => {}
            RangeSelection::Single(range) => {
                return range_response(head, source, range, length, age, status);
            }
            RangeSelection::Multiple(ranges) => {
                let multipart = plan_multipart(head, ranges, length);
                if let Some(body) = source.to_multipart(&multipart) {
                    return multipart_response(head, &multipart, body, age, status);
                }
            }
            RangeSelection::Unsatisfiable => return range_not_satisfiable(length, age, status),
        }
    }
    let body = if *method == Method::HEAD { Body::empty() } else { source.into_body() };
    build_cached_response(head.status, head.headers.to_map(), body, age, status)
}

/// The 412 for a client that requests a range of another version (RFC 9110 §15.5.13).
pub(crate) fn precondition_failed(method: &Method) -> Response<Body> {
    let detail = "the response does not match If-Match or If-Unmodified-Since";
    problem(method, StatusCode::PRECONDITION_FAILED, "precondition_failed", detail)
}

/// The 406 for a client that accepts none of the available encodings (RFC 9110 §15.5.7).
fn not_acceptable(method: &Method, status: &CacheStatus<'_>) -> Response<Body> {
    let detail = "Accept-Encoding allows none of the available encodings; identity is needed until \
                  another one has been created";
    let mut response = problem(method, StatusCode::NOT_ACCEPTABLE, "not_acceptable", detail);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    add_cache_status(response.headers_mut(), status);
    response
}

fn build_cached_response(
    code: StatusCode,
    mut headers: HeaderMap,
    body: Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    headers.insert(header::AGE, header_value_cache::age(age.as_secs()));
    let mut response = Response::new(body);
    *response.status_mut() = code;
    *response.headers_mut() = headers;
    add_cache_status(response.headers_mut(), status);
    response
}

/// Appends this edge's member after those of earlier caches (RFC 9211 §2).
pub(crate) fn add_cache_status(headers: &mut HeaderMap, status: &CacheStatus<'_>) {
    if status.hidden {
        headers.remove(CACHE_STATUS);
        return;
    }
    if let Some(value) = header_value_cache::cache_status(status) {
        headers.append(CACHE_STATUS, value);
    }
}

/// Keeps browsers and other caches from storing a response.
pub(crate) fn forbid_caching(headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for name in ["cdn-cache-control", "surrogate-control", "expires"] {
        headers.remove(name);
    }
}

/// Adds `detail=disk` to this edge's member of `Cache-Status`.
pub(crate) fn add_disk_detail(headers: &mut HeaderMap) {
    let Entry::Occupied(mut members) = headers.entry(CACHE_STATUS) else { return };
    let own = members.iter_mut().last();
    if let Some(own) = own.filter(|own| !own.as_bytes().windows(8).any(|text| text == b"; detail"))
        && let Ok(value) = HeaderValue::from_bytes(&[own.as_bytes(), b"; detail=disk"].concat())
    {
        *own = value;
    }
}

fn range_response(
    head: &StoredHead<impl HeaderFormat>,
    source: BodySource<'_>,
    range: ByteRange,
    length: u64,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut headers = head.headers.to_map();
    headers.insert(header::CONTENT_RANGE, range.content_range(length));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(range.length()));
    build_cached_response(
        StatusCode::PARTIAL_CONTENT,
        headers,
        source.into_range(range),
        age,
        status,
    )
}

/// The 206 for an arriving body that is exactly the requested range.
fn arriving_range_response(
    head: &StoredHead<impl HeaderFormat>,
    reader: SharedBodyReader,
    length: Option<u64>,
    content_range: ContentRange,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut headers = head.headers.to_map();
    headers.insert(header::CONTENT_RANGE, content_range.to_value());
    match length {
        Some(length) => headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length)),
        None => headers.remove(header::CONTENT_LENGTH),
    };
    let body = Body::arriving(reader, length, None);
    build_cached_response(StatusCode::PARTIAL_CONTENT, headers, body, age, status)
}

/// A response with several ranges (RFC 9110 §14.6).
fn plan_multipart(
    head: &StoredHead<impl HeaderFormat>,
    ranges: Vec<ByteRange>,
    length: u64,
) -> Multipart {
    let boundary = format!("meridian{:016x}", rand::random::<u64>());
    Multipart::new(&boundary, head.headers.to_map().get(header::CONTENT_TYPE), ranges, length)
}

fn multipart_response(
    head: &StoredHead<impl HeaderFormat>,
    multipart: &Multipart,
    body: Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut headers = head.headers.to_map();
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(multipart.content_length()));
    headers.insert(header::CONTENT_TYPE, multipart.content_type());
    build_cached_response(StatusCode::PARTIAL_CONTENT, headers, body, age, status)
}

fn range_not_satisfiable(length: u64, age: Duration, status: &CacheStatus<'_>) -> Response<Body> {
    let code = StatusCode::RANGE_NOT_SATISFIABLE;
    let detail = format!("the body has {length} bytes");
    // Only GET requests have ranges.
    let (head, body) = problem(&Method::GET, code, "range_not_satisfiable", &detail).into_parts();
    let mut headers = head.headers;
    headers.insert(header::CONTENT_RANGE, unsatisfied_range(length));
    build_cached_response(code, headers, body, age, status)
}

/// Forwards an upstream response to its only client.
pub(crate) fn from_upstream(
    core: &Core,
    site: &Site,
    client: &ClientRequest,
    response: Response<UpstreamBody>,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut response = response.map(Body::upstream);
    // Do not compress for a child edge, which may cache the response and compresses for its own
    // client.
    if site.config.compression.uncacheable
        && !client.is_from_edge()
        && !client.is_signed()
        && !gzip::must_keep_length(client, &response)
    {
        gzip::compress_uncached(core, site, &client.method, &client.headers, &mut response);
    }
    add_cache_status(response.headers_mut(), status);
    response
}

/// The error for a failed request without a usable stale response.
pub(crate) fn upstream_error(
    core: &Core,
    client: &ClientRequest,
    error: &FetchError,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let code = format!("upstream_{}", error.token());
    let detail = match error.status() {
        StatusCode::GATEWAY_TIMEOUT => "the origin did not answer in time",
        _ if matches!(error, FetchError::SiteMismatch { .. }) => {
            "the site is being changed; try again later"
        }
        _ if matches!(error, FetchError::UploadNotBuffered(_)) => {
            "the upload has no Content-Length, and the edge has no room to buffer it"
        }
        _ if matches!(error, FetchError::InternalRedirect { .. }) => {
            "the origin sent X-Accel-Redirect: keep nginx behind the edge, as its origin"
        }
        _ if error.retry_after().is_some() => {
            "the origin has failed too often: its circuit breaker is open"
        }
        StatusCode::SERVICE_UNAVAILABLE if error.next_hop().is_none() => {
            "the edge is stopping, or an internal task ended early; try again later"
        }
        StatusCode::SERVICE_UNAVAILABLE => "too many requests wait for the origin; try again later",
        StatusCode::BAD_REQUEST => "the request cannot be forwarded to the origin",
        _ => "the origin sent no usable response",
    };
    let mut response = if accepts_html(&client.headers) {
        error_page(&client.method, error.status(), core.is_rehearsal())
    } else {
        problem(&client.method, error.status(), &code, detail)
    };
    if let Some(time) = error.retry_after() {
        let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0); // rounded up, so that clients do not return too early
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds.max(1)));
    }
    let details = error.details();
    let member = ProxyStatus {
        proxy: &core.edge.name,
        error: Some(error.token()),
        next_hop: error.next_hop(),
        received_status: error.received_status(),
        status_code: error.is_client_error().then(|| error.status()),
        details: details.as_deref(),
    };
    add_proxy_status(response.headers_mut(), &member);
    add_cache_status(response.headers_mut(), status);
    response
}

/// Adds the error to `Proxy-Status` (RFC 9209).
pub(crate) fn add_proxy_status(headers: &mut HeaderMap, member: &ProxyStatus<'_>) {
    if let Ok(value) = HeaderValue::from_maybe_shared(Bytes::from(member.to_string())) {
        headers.append(PROXY_STATUS, value);
    }
}

/// Adds `Proxy-Status` to an error that occurred before routing.
pub(crate) fn with_proxy_status(edge: &str, mut rejection: Response<Body>) -> Response<Body> {
    let status = rejection.status();
    if !status.is_client_error() && !status.is_server_error() {
        return rejection;
    }
    let denied = [StatusCode::METHOD_NOT_ALLOWED, StatusCode::NOT_IMPLEMENTED].contains(&status);
    let member = ProxyStatus {
        proxy: edge,
        error: Some(if denied { "http_request_denied" } else { "http_request_error" }),
        status_code: (!denied).then_some(status),
        ..ProxyStatus::default()
    };
    add_proxy_status(rejection.headers_mut(), &member);
    rejection
}

/// An error of the edge itself that has a name in RFC 9209.
pub(crate) fn proxy_error(
    edge: &str,
    error: &str,
    method: &Method,
    status: StatusCode,
    code: &str,
    detail: &str,
) -> Response<Body> {
    let mut response = problem(method, status, code, detail);
    let is_request_error = error == "http_request_error";
    let member = ProxyStatus {
        proxy: edge,
        error: Some(error),
        status_code: is_request_error.then_some(status),
        ..ProxyStatus::default()
    };
    add_proxy_status(response.headers_mut(), &member);
    response
}

/// An error of the edge itself: `application/problem+json` (RFC 9457).
pub fn problem(method: &Method, status: StatusCode, code: &str, detail: &str) -> Response<Body> {
    let (text, length) = format_problem(status, code, detail);
    let body = if *method == Method::HEAD { Body::empty() } else { Body::full(text) };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    *headers = take_map(4);
    headers.insert(header::CONTENT_LENGTH, length);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::RETRY_AFTER, RETRY_AFTER);
    }
    response
}
