//! Builds responses: from the store, from a body that is still arriving, from upstream, or errors.
//!
//! Does not decide about freshness. From a reusable response it sends what the client asked for:
//! 304, a range, the head, or all of it.

pub(crate) mod control_lag_policy;
mod error_page;
pub(crate) mod from_store;
pub(crate) mod negotiate;
mod problem_body;
pub(crate) mod range_outcome;
pub(crate) mod shield_headers;
pub(crate) mod uncached_gzip;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, Entry, HeaderName};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use meridian_control_node::http1::writer::SMALL;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::partial::ContentRange;
use meridian_edge_rules::proxy_status::{PROXY_STATUS, ProxyStatus};
use meridian_edge_rules::ranges::{ByteRange, Multipart, Piece, Ranges, ranges, unsatisfied_range};
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::validate::{
    Precondition, fails_range_condition, has_range_condition, not_modified_fields,
};

use crate::collapse::arriving_body::Reader;
use crate::collapse::flight::Partial;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::from_disk::{self, from_disk};
use crate::error::FetchError;
use crate::http::header_value_cache;
use crate::respond::error_page::error_page;
use crate::respond::negotiate::Form;
use crate::respond::problem_body::format_problem;
use crate::site::Site;
use crate::state::Core;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::header_lines::{Fields, HeaderLines};
use crate::upstream::body::UpstreamBody;

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The most ranges in one response; `accept.max_ranges` is checked on arrival.
pub(crate) const MAX_RANGES: usize = meridian_config::edge::MAX_RANGES as usize;
/// `Retry-After` of a shed request.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");

/// Source of the body of a reused response.
enum Source<'a> {
    Stored(&'a StoredBody),
    /// Still arriving: its length, and its range if it is not the whole body.
    Arriving(Reader, Option<u64>, Option<ContentRange>),
    /// Assembled from slices: its length, and the function that creates a body from parts of it.
    Assembled(u64, &'a dyn Fn(Vec<Piece>) -> Body),
}

impl Source<'_> {
    /// The length of the whole body.
    fn len(&self) -> Option<u64> {
        match self {
            Self::Stored(body) => Some(body.len()),
            Self::Arriving(_, length, _) => *length,
            Self::Assembled(length, _) => Some(*length),
        }
    }

    fn whole(self) -> Body {
        match self {
            Self::Stored(StoredBody::One(bytes)) => Body::whole(bytes.clone()),
            Self::Stored(StoredBody::Disk(body)) => from_disk::whole(body),
            Self::Stored(body) => Body::pieces(body.pieces().iter().cloned().collect()),
            Self::Arriving(reader, length, _) => Body::arriving(reader, length, None),
            Self::Assembled(0, _) => Body::empty(),
            Self::Assembled(length, assemble) => {
                assemble(vec![Piece::Body(ByteRange { first: 0, last: length - 1 })])
            }
        }
    }

    fn part(self, range: ByteRange) -> Body {
        match self {
            Self::Stored(StoredBody::Disk(body)) => from_disk(body, [Piece::Body(range)]),
            Self::Stored(body) => Body::pieces(body.slice(range)),
            Self::Arriving(reader, length, _) => Body::arriving(reader, length, Some(range)),
            Self::Assembled(_, assemble) => assemble(vec![Piece::Body(range)]),
        }
    }

    /// The body with several ranges; `None` if it cannot seek back.
    fn parts(&self, multipart: &Multipart) -> Option<Body> {
        match self {
            Self::Stored(StoredBody::Disk(body)) => Some(from_disk(body, multipart.pieces())),
            Self::Stored(body) => {
                let mut pieces = VecDeque::new();
                for piece in multipart.pieces() {
                    match piece {
                        Piece::Head(text) | Piece::Tail(text) => {
                            pieces.push_back(Bytes::from(text))
                        }
                        Piece::Body(range) => pieces.extend(body.slice(range)),
                    }
                }
                Some(Body::pieces(pieces))
            }
            Self::Arriving(..) => None,
            Self::Assembled(_, assemble) => Some(assemble(multipart.pieces().collect())),
        }
    }
}

/// The ranges to send, if no precondition prevents it.
pub(crate) fn wanted<F>(request: &RequestView<'_>, head: &StoredHead<F>, length: u64) -> Ranges {
    ranges(request.method, request.headers, &head.validators, length, MAX_RANGES)
}

/// Evaluates the conditions of a request, including those that only apply to a range.
pub(crate) fn evaluate_conditions(
    request: &RequestView<'_>,
    head: &StoredHead<impl Fields>,
) -> Precondition {
    let fails = has_range_condition(request.method, request.headers)
        && head.status == StatusCode::OK
        && fails_range_condition(request.headers, &head.headers.to_map(), &head.validators);
    if fails { Precondition::Failed } else { head.precondition(request) }
}

/// Whether a status refuses the range of one client. It must not get the TTL of the cached response.
pub(crate) fn refuses_range(status: StatusCode) -> bool {
    matches!(status, StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE)
}

/// Whether the stored part of a response is enough to answer a request.
pub(crate) fn suffices(request: &RequestView<'_>, stored: &Stored) -> bool {
    let (head, body) = (stored.head(), stored.body());
    if body.is_whole() || evaluate_conditions(request, head) != Precondition::Proceed {
        return true;
    }
    if *request.method != Method::GET {
        return matches!(body, StoredBody::Sliced { .. });
    }
    match wanted(request, head, body.len()) {
        Ranges::Whole => false,
        Ranges::One(range) => body.covers(range),
        Ranges::Several(ranges) => ranges.into_iter().all(|range| body.covers(range)),
        Ranges::Unsatisfiable => true,
    }
}

/// Reuses a stored response, in the form that fits the request.
pub(crate) fn from_stored(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    stored: &Stored,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let form = negotiate::of_stored(core, site, request, stored);
    let form = form.map(|form| Form {
        head: form.head,
        body: Source::Stored(form.body),
        ranges: form.ranges,
    });
    reuse(request, form, age, status)
}

/// Shares a response that is still arriving.
pub(crate) fn from_partial(
    request: &RequestView<'_>,
    partial: &Partial,
    reader: Reader,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let form = negotiate::of_arriving(request, &partial.head, partial.has_forms);
    let form = form.map(|form| Form {
        head: form.head,
        body: Source::Arriving(reader, partial.length, partial.part),
        ranges: form.ranges,
    });
    reuse(request, form, age, status)
}

/// Shares a response that arrived complete. As for an arriving one, only its original encoding is used.
pub(crate) fn from_complete(
    client: &ClientRequest,
    stored: &Stored,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let request = RequestView { method: &client.method, headers: &client.headers };
    let head = stored.head();
    let form = negotiate::of_arriving(&request, head, stored.forms().is_some());
    if let (Some(_), StoredBody::One(bytes)) = (&form, stored.body())
        && let Some(lines) =
            write_head(client, head, &head.headers, bytes.len().min(SMALL), age, status)
    {
        let body =
            if bytes.len() > SMALL { Body::whole(bytes.clone()) } else { Body::cached(stored) };
        return Response::new(body.behind(lines));
    }
    let body = Source::Stored(stored.body());
    reuse(&request, form.map(|Form { head, ranges, .. }| Form { head, body, ranges }), age, status)
}

/// Writes a head for a plain request, without its end, and with room for `spare` bytes. `None`: the client gets other
/// headers than the cached ones.
pub(crate) fn write_head<F>(
    client: &ClientRequest,
    head: &StoredHead<F>,
    lines: &HeaderLines,
    spare: usize,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Option<Vec<u8>> {
    // The edge may replace `Alt-Svc`, which it cannot in a head that is written.
    let is_final = client.is_plain && !lines.has(&header::ALT_SVC);
    if !is_final || !lines.suffice(head, status, || client.seen_as.is_some()) {
        return None;
    }
    let mut into = Vec::with_capacity(lines.room() + spare);
    lines.begin(&mut into, age.as_secs(), status)?;
    Some(into)
}

/// Reuses a response that is stored in slices.
pub(crate) fn from_slices(
    request: &RequestView<'_>,
    stored: &Stored,
    assemble: &dyn Fn(Vec<Piece>) -> Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let source = Source::Assembled(stored.body().len(), assemble);
    reuse(request, Some(negotiate::as_it_came(stored.head(), source)), age, status)
}

/// Answers a request from a reusable response, with the client lifetime that a rule sets.
fn reuse(
    request: &RequestView<'_>,
    form: Option<Form<'_, Source<'_>, impl Fields>>,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let Some(Form { head, body: source, ranges: heeds_ranges }) = form else {
        return not_acceptable(request.method, status);
    };
    let mut response = as_asked(request, &head, source, heeds_ranges, age, status);
    if let Some(amended) = &head.amended
        && let Some(cache_control) = amended.cache_control(age)
        && response.headers().contains_key(header::CACHE_CONTROL)
        && !refuses_range(response.status())
    {
        response.headers_mut().insert(header::CACHE_CONTROL, cache_control);
    }
    response
}

fn as_asked(
    request: &RequestView<'_>,
    head: &StoredHead<impl Fields>,
    source: Source<'_>,
    heeds_ranges: bool,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let RequestView { method, headers } = *request;
    let has_range = headers.contains_key(header::RANGE);
    let precondition =
        if has_range { evaluate_conditions(request, head) } else { head.precondition(request) };
    match precondition {
        Precondition::Proceed => {}
        Precondition::NotModified => {
            let fields = not_modified_fields(&head.headers.to_map());
            return reused(StatusCode::NOT_MODIFIED, fields, Body::empty(), age, status);
        }
        Precondition::Failed => {
            let (refusal, body) = refuse_changed(method).into_parts();
            return reused(refusal.status, refusal.headers, body, age, status);
        }
    }
    if let Source::Arriving(reader, length, Some(of)) = source {
        return arriving_part(head, reader, length, of, age, status);
    }
    if head.status == StatusCode::OK
        && heeds_ranges
        && has_range
        && let Some(length) = source.len()
    {
        match wanted(request, head, length) {
            Ranges::Whole => {}
            Ranges::One(range) => return part(head, source, range, length, age, status),
            Ranges::Several(ranges) => {
                let multipart = multipart(head, ranges, length);
                if let Some(body) = source.parts(&multipart) {
                    return parts(head, &multipart, body, age, status);
                }
            }
            Ranges::Unsatisfiable => return unsatisfiable(length, age, status),
        }
    }
    let body = if *method == Method::HEAD { Body::empty() } else { source.whole() };
    reused(head.status, head.headers.to_map(), body, age, status)
}

/// The client wants a part of another version (RFC 9110 §15.5.13).
pub(crate) fn refuse_changed(method: &Method) -> Response<Body> {
    let detail = "the response does not match If-Match or If-Unmodified-Since";
    problem(method, StatusCode::PRECONDITION_FAILED, "precondition_failed", detail)
}

/// The client accepts none of the available encodings (RFC 9110 §15.5.7).
fn not_acceptable(method: &Method, status: &CacheStatus<'_>) -> Response<Body> {
    let detail = "Accept-Encoding allows none of the available encodings; identity is needed until \
                  another one has been created";
    let mut response = problem(method, StatusCode::NOT_ACCEPTABLE, "not_acceptable", detail);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    add_cache_status(response.headers_mut(), status);
    response
}

fn reused(
    code: StatusCode,
    mut fields: HeaderMap,
    body: Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    fields.insert(header::AGE, header_value_cache::age(age.as_secs()));
    let mut response = Response::new(body);
    *response.status_mut() = code;
    *response.headers_mut() = fields;
    add_cache_status(response.headers_mut(), status);
    response
}

/// Appends this edge's member after those of earlier caches (RFC 9211 §2).
pub(crate) fn add_cache_status(fields: &mut HeaderMap, status: &CacheStatus<'_>) {
    if status.hidden {
        fields.remove(CACHE_STATUS);
        return;
    }
    if let Some(value) = header_value_cache::cache_status(status) {
        fields.append(CACHE_STATUS, value);
    }
}

/// Keeps browsers and other caches from storing a response.
pub(crate) fn forbid_caching(headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for name in ["cdn-cache-control", "surrogate-control", "expires"] {
        headers.remove(name);
    }
}

/// Adds to the member of this edge that the stored response came from its disk.
pub(crate) fn add_disk(fields: &mut HeaderMap) {
    let Entry::Occupied(mut members) = fields.entry(CACHE_STATUS) else { return };
    let own = members.iter_mut().last();
    if let Some(own) = own.filter(|own| !own.as_bytes().windows(8).any(|text| text == b"; detail"))
        && let Ok(value) = HeaderValue::from_bytes(&[own.as_bytes(), b"; detail=disk"].concat())
    {
        *own = value;
    }
}

fn part(
    head: &StoredHead<impl Fields>,
    source: Source<'_>,
    range: ByteRange,
    length: u64,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut fields = head.headers.to_map();
    fields.insert(header::CONTENT_RANGE, range.content_range(length));
    fields.insert(header::CONTENT_LENGTH, HeaderValue::from(range.length()));
    reused(StatusCode::PARTIAL_CONTENT, fields, source.part(range), age, status)
}

/// Upstream sends exactly the requested range.
fn arriving_part(
    head: &StoredHead<impl Fields>,
    reader: Reader,
    length: Option<u64>,
    of: ContentRange,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut fields = head.headers.to_map();
    fields.insert(header::CONTENT_RANGE, of.to_value());
    match length {
        Some(length) => fields.insert(header::CONTENT_LENGTH, HeaderValue::from(length)),
        None => fields.remove(header::CONTENT_LENGTH),
    };
    let body = Body::arriving(reader, length, None);
    reused(StatusCode::PARTIAL_CONTENT, fields, body, age, status)
}

/// A response with several ranges (RFC 9110 §14.6).
fn multipart(head: &StoredHead<impl Fields>, ranges: Vec<ByteRange>, length: u64) -> Multipart {
    let boundary = format!("meridian{:016x}", rand::random::<u64>());
    Multipart::new(&boundary, head.headers.to_map().get(header::CONTENT_TYPE), ranges, length)
}

fn parts(
    head: &StoredHead<impl Fields>,
    multipart: &Multipart,
    body: Body,
    age: Duration,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut fields = head.headers.to_map();
    fields.insert(header::CONTENT_LENGTH, HeaderValue::from(multipart.content_length()));
    fields.insert(header::CONTENT_TYPE, multipart.content_type());
    reused(StatusCode::PARTIAL_CONTENT, fields, body, age, status)
}

fn unsatisfiable(length: u64, age: Duration, status: &CacheStatus<'_>) -> Response<Body> {
    let (code, detail) =
        (StatusCode::RANGE_NOT_SATISFIABLE, format!("the body has {length} bytes"));
    // Only GET requests have ranges.
    let (head, body) = problem(&Method::GET, code, "range_not_satisfiable", &detail).into_parts();
    let mut fields = head.headers;
    fields.insert(header::CONTENT_RANGE, unsatisfied_range(length));
    reused(code, fields, body, age, status)
}

/// Forwards an upstream response to its only client.
pub(crate) fn from_upstream(
    site: &Site,
    client: &ClientRequest,
    response: Response<UpstreamBody>,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let mut response = response.map(Body::upstream);
    // Another edge may cache it, and compresses for its own client.
    if site.config.compression.uncacheable && client.child.is_none() && !client.is_signed() {
        uncached_gzip::compress(site, &client.method, &client.headers, &mut response);
    }
    add_cache_status(response.headers_mut(), status);
    response
}

/// The error for a failed request without a usable stale response.
pub(crate) fn upstream_error(
    edge: &str,
    client: &ClientRequest,
    error: &FetchError,
    status: &CacheStatus<'_>,
) -> Response<Body> {
    let code = format!("upstream_{}", error.token());
    let detail = match error.status() {
        StatusCode::GATEWAY_TIMEOUT => "the origin did not answer in time",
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
    let write = if error_page::is_wanted(&client.headers) { error_page } else { problem };
    let mut response = write(&client.method, error.status(), &code, detail);
    if let Some(time) = error.retry_after() {
        let whole = time.as_secs() + u64::from(time.subsec_nanos() > 0); // rounded up, so that clients do not return too early
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(whole.max(1)));
    }
    let details = error.details();
    let member = ProxyStatus {
        proxy: edge,
        error: Some(error.token()),
        next_hop: error.next_hop(),
        received_status: error.received_status(),
        status_code: error.is_of_client().then(|| error.status()),
        details: details.as_deref(),
    };
    add_proxy_status(response.headers_mut(), &member);
    add_cache_status(response.headers_mut(), status);
    response
}

/// Adds the error to `Proxy-Status` (RFC 9209).
pub(crate) fn add_proxy_status(fields: &mut HeaderMap, member: &ProxyStatus<'_>) {
    if let Ok(value) = HeaderValue::from_maybe_shared(Bytes::from(member.to_string())) {
        fields.append(PROXY_STATUS, value);
    }
}

/// Adds `Proxy-Status` to an error from before the choice of a site.
pub(crate) fn with_proxy_status(edge: &str, mut refusal: Response<Body>) -> Response<Body> {
    let status = refusal.status();
    if !status.is_client_error() && !status.is_server_error() {
        return refusal;
    }
    let denied = [StatusCode::METHOD_NOT_ALLOWED, StatusCode::NOT_IMPLEMENTED].contains(&status);
    let member = ProxyStatus {
        proxy: edge,
        error: Some(if denied { "http_request_denied" } else { "http_request_error" }),
        status_code: (!denied).then_some(status),
        ..ProxyStatus::default()
    };
    add_proxy_status(refusal.headers_mut(), &member);
    refusal
}

/// An error of the edge itself that has a name in RFC 9209.
pub(crate) fn own_error(
    edge: &str,
    error: &str,
    method: &Method,
    status: StatusCode,
    code: &str,
    detail: &str,
) -> Response<Body> {
    let mut response = problem(method, status, code, detail);
    let is_of_request = error == "http_request_error";
    let member = ProxyStatus {
        proxy: edge,
        error: Some(error),
        status_code: is_of_request.then_some(status),
        ..ProxyStatus::default()
    };
    add_proxy_status(response.headers_mut(), &member);
    response
}

/// An error of the edge itself: `application/problem+json` (RFC 9457).
pub(crate) fn problem(
    method: &Method,
    status: StatusCode,
    code: &str,
    detail: &str,
) -> Response<Body> {
    let (text, length) = format_problem(status, code, detail);
    let body = if *method == Method::HEAD { Body::empty() } else { Body::whole(text) };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let fields = response.headers_mut();
    fields.insert(header::CONTENT_LENGTH, length);
    fields.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        fields.insert(header::RETRY_AFTER, RETRY_AFTER);
    }
    response
}
