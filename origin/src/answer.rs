//! Conditions and ranges: which part of a representation to send (RFC 9110 §13, §14).
//!
//! # Invariants
//! - `Content-Length` is the number of sent bytes, or of those for GET.

use std::time::SystemTime;

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue,
    LAST_MODIFIED,
};
use http::{Method, Response, StatusCode};
use meridian_config::hex;
use meridian_edge_rules::ranges::{self, ByteRange, Multipart, RangeSelection, select_ranges};
use meridian_edge_rules::time::HttpDate;
use meridian_edge_rules::validate::{Precondition, Validators, not_modified_headers, precondition_at_origin};

use crate::body::{Body, Piece, Source};
use crate::representation::Representation;

/// A request for a representation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContentRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) headers: &'a HeaderMap,
    /// With more ranges, the complete representation is sent.
    pub(crate) max_ranges: usize,
    /// The time of the response.
    pub(crate) now: SystemTime,
}

/// Answers with `found`. `fields` are the header fields of its path.
pub(crate) fn answer(
    asked: &ContentRequest<'_>,
    found: Representation,
    mut fields: HeaderMap,
) -> Response<Body> {
    let now = HttpDate::from(asked.now);
    let validators = Validators {
        // RFC 9110 §8.8.2.1: not later than the response itself.
        last_modified: found.validators.last_modified.filter(|time| *time <= now),
        date: Some(now),
        etag: found.validators.etag.clone(),
    };
    describe(&validators, &mut fields);
    match precondition_at_origin(asked.method, asked.headers, &validators) {
        Precondition::Proceed => {}
        Precondition::NotModified => {
            return bare(StatusCode::NOT_MODIFIED, not_modified_headers(&fields));
        }
        Precondition::Failed => {
            fields.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            return bare(StatusCode::PRECONDITION_FAILED, fields);
        }
    }
    fields.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    match select_ranges(asked.method, asked.headers, &validators, found.length, asked.max_ranges) {
        RangeSelection::Full => send(asked, StatusCode::OK, found, fields),
        RangeSelection::Single(range) => one(found, range, fields),
        RangeSelection::Multiple(several) => {
            // Random, so that no file can contain it.
            let boundary = hex::encode(&rand::random::<[u8; 16]>());
            let content_type = Some(&found.content_type);
            let parts = Multipart::new(&boundary, content_type, several, found.length);
            multipart(found, &parts, fields)
        }
        RangeSelection::Unsatisfiable => {
            fields.insert(CONTENT_RANGE, ranges::unsatisfied_range(found.length));
            fields.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            bare(StatusCode::RANGE_NOT_SATISFIABLE, fields)
        }
    }
}

/// Answers with `page` under another status, without conditions.
pub(crate) fn page(
    asked: &ContentRequest<'_>,
    status: StatusCode,
    page: Representation,
    fields: HeaderMap,
) -> Response<Body> {
    send(asked, status, page, fields)
}

fn describe(validators: &Validators, fields: &mut HeaderMap) {
    if let Some(etag) = &validators.etag {
        fields.insert(ETAG, etag.to_value());
    }
    if let Some(time) = validators.last_modified
        && let Ok(value) = HeaderValue::from_str(&httpdate::fmt_http_date(time.get()))
    {
        fields.insert(LAST_MODIFIED, value);
    }
}

fn bare(status: StatusCode, fields: HeaderMap) -> Response<Body> {
    with_body(status, fields, Body::empty())
}

fn send(
    asked: &ContentRequest<'_>,
    status: StatusCode,
    found: Representation,
    mut fields: HeaderMap,
) -> Response<Body> {
    let Representation { content_type, length, source, .. } = found;
    fields.insert(CONTENT_TYPE, content_type);
    fields.insert(CONTENT_LENGTH, length.into());
    if *asked.method == Method::HEAD {
        return bare(status, fields);
    }
    with_body(status, fields, Body::pieces(source, [Piece::Stretch { at: 0, length }]))
}

fn one(found: Representation, range: ByteRange, mut fields: HeaderMap) -> Response<Body> {
    let Representation { content_type, length, source, .. } = found;
    fields.insert(CONTENT_TYPE, content_type);
    fields.insert(CONTENT_RANGE, range.content_range(length));
    fields.insert(CONTENT_LENGTH, range.length().into());
    with_body(StatusCode::PARTIAL_CONTENT, fields, Body::pieces(source, [stretch(range)]))
}

fn multipart(found: Representation, parts: &Multipart, mut fields: HeaderMap) -> Response<Body> {
    fields.insert(CONTENT_TYPE, parts.content_type());
    fields.insert(CONTENT_LENGTH, parts.content_length().into());
    let pieces = parts.segments().map(|piece| match piece {
        ranges::BodySegment::Head(text) | ranges::BodySegment::Tail(text) => Piece::Text(Bytes::from(text)),
        ranges::BodySegment::Body(range) => stretch(range),
    });
    let source: Source = found.source;
    with_body(StatusCode::PARTIAL_CONTENT, fields, Body::pieces(source, pieces))
}

fn stretch(range: ByteRange) -> Piece {
    Piece::Stretch { at: range.first, length: range.length() }
}

fn with_body(status: StatusCode, fields: HeaderMap, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = fields;
    response
}
