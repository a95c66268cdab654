//! Builds responses to conditional and range requests (RFC 9110 §13, §14).
//!
//! # Invariants
//! - `Content-Length` is the number of bytes sent or, for HEAD, the number that a GET would get.

use std::time::SystemTime;

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue,
    LAST_MODIFIED,
};
use http::{Method, Response, StatusCode};
use meridian_config::hex;
use meridian_edge_semantics::date::format_unix_seconds;
use meridian_edge_semantics::ranges::{self, ByteRange, Multipart, RangeSelection, select_ranges};
use meridian_edge_semantics::time::HttpDate;
use meridian_edge_semantics::validate::{
    Precondition, Validators, not_modified_headers, precondition_at_origin,
};

use crate::body::{Body, Segment, Source};
use crate::representation::Representation;

/// A request with more ranges gets the complete content, which costs less (RFC 9110 §17.15).
const MAX_RANGES: usize = 16;

/// A request for a representation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContentRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) headers: &'a HeaderMap,
    /// The time of the response.
    pub(crate) now: SystemTime,
}

/// Builds the response for `content`. `headers` are the headers configured for its path.
pub(crate) fn build_response(
    request: &ContentRequest<'_>,
    mut content: Representation,
    mut headers: HeaderMap,
) -> Response<Body> {
    let now = HttpDate::from(request.now);
    let validators = Validators {
        // RFC 9110 §8.8.2.1: `Last-Modified` must not be later than the response.
        last_modified: content.validators.last_modified.filter(|time| *time <= now),
        date: Some(now),
        etag: content.validators.etag.take(),
    };
    add_validators(&validators, &mut headers);
    match precondition_at_origin(request.method, request.headers, &validators) {
        Precondition::Proceed => {}
        Precondition::NotModified => {
            return empty_response(StatusCode::NOT_MODIFIED, not_modified_headers(&headers));
        }
        Precondition::Failed => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            return empty_response(StatusCode::PRECONDITION_FAILED, headers);
        }
    }
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    match select_ranges(request.method, request.headers, &validators, content.length, MAX_RANGES) {
        RangeSelection::Full => full_response(request, StatusCode::OK, content, headers),
        RangeSelection::Single(range) => range_response(content, range, headers),
        RangeSelection::Multiple(list) => {
            // Random, so that no file can contain it.
            let boundary = hex::encode(&rand::random::<[u8; 16]>());
            let content_type = Some(&content.content_type);
            let parts = Multipart::new(&boundary, content_type, list, content.length);
            multipart_response(content, &parts, headers)
        }
        RangeSelection::Unsatisfiable => {
            headers.insert(CONTENT_RANGE, ranges::unsatisfied_range(content.length));
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            empty_response(StatusCode::RANGE_NOT_SATISFIABLE, headers)
        }
    }
}

/// Responds with `page` and the given status, ignoring conditions and ranges.
pub(crate) fn error_page_response(
    request: &ContentRequest<'_>,
    status: StatusCode,
    page: Representation,
    headers: HeaderMap,
) -> Response<Body> {
    full_response(request, status, page, headers)
}

fn add_validators(validators: &Validators, headers: &mut HeaderMap) {
    if let Some(etag) = &validators.etag {
        headers.insert(ETAG, etag.to_value());
    }
    if let Some(time) = validators.last_modified
        && let Ok(elapsed) = time.get().duration_since(SystemTime::UNIX_EPOCH)
        && let Ok(value) = HeaderValue::from_bytes(&format_unix_seconds(elapsed.as_secs()))
    {
        headers.insert(LAST_MODIFIED, value);
    }
}

fn empty_response(status: StatusCode, headers: HeaderMap) -> Response<Body> {
    with_body(status, headers, Body::empty())
}

fn full_response(
    request: &ContentRequest<'_>,
    status: StatusCode,
    content: Representation,
    mut headers: HeaderMap,
) -> Response<Body> {
    let Representation { content_type, length, source, .. } = content;
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CONTENT_LENGTH, length.into());
    if *request.method == Method::HEAD {
        return empty_response(status, headers);
    }
    with_body(status, headers, Body::from_segments(source, [Segment::Range { offset: 0, length }]))
}

fn range_response(
    content: Representation,
    range: ByteRange,
    mut headers: HeaderMap,
) -> Response<Body> {
    let Representation { content_type, length, source, .. } = content;
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CONTENT_RANGE, range.content_range(length));
    headers.insert(CONTENT_LENGTH, range.length().into());
    with_body(
        StatusCode::PARTIAL_CONTENT,
        headers,
        Body::from_segments(source, [range_segment(range)]),
    )
}

fn multipart_response(
    content: Representation,
    parts: &Multipart,
    mut headers: HeaderMap,
) -> Response<Body> {
    headers.insert(CONTENT_TYPE, parts.content_type());
    headers.insert(CONTENT_LENGTH, parts.content_length().into());
    let segments = parts.segments().map(|part| match part {
        ranges::BodySegment::Head(text) | ranges::BodySegment::Tail(text) => {
            Segment::Text(Bytes::from(text))
        }
        ranges::BodySegment::Body(range) => range_segment(range),
    });
    let source: Source = content.source;
    with_body(StatusCode::PARTIAL_CONTENT, headers, Body::from_segments(source, segments))
}

fn range_segment(range: ByteRange) -> Segment {
    Segment::Range { offset: range.first, length: range.length() }
}

fn with_body(status: StatusCode, headers: HeaderMap, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
