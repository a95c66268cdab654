//! Writes the head of the response to a [plain request](crate::plain_request), with the same headers
//! that hyper would write.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body;
use hyper::ext::ReasonPhrase;

use crate::header_pool::recycle_map;
use crate::http1::writer::{MAX_COPY, set_content_length, write_header};

/// Capacity for an average header line. Measuring the lines would take another pass over them.
const LINE_CAPACITY: usize = 64;
/// Spare capacity for the status line and additional headers.
const EXTRA_CAPACITY: usize = 128;

/// The length of `body`, or `None` if it must be chunked.
#[inline]
pub fn find_length(body: &impl Body) -> Option<u64> {
    if body.is_end_stream() { Some(0) } else { body.size_hint().exact() }
}

/// Whether these headers announce the end of the connection.
#[inline]
pub fn has_close(headers: &HeaderMap) -> bool {
    headers.iter().any(|(name, value)| *name == header::CONNECTION && value == "close")
}

/// Writes the status line and a missing `Date`, and sets the framing headers (RFC 9112 §6.3). The
/// buffer has capacity for a small body.
#[inline]
pub fn begin_head<B>(
    response: &mut Response<B>,
    length: Option<u64>,
    write_date: impl FnOnce(&mut Vec<u8>),
) -> Vec<u8> {
    let status = response.status();
    let headers = response.headers_mut();
    match length {
        None => {
            headers.remove(header::CONTENT_LENGTH);
            headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        Some(_) if matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) => {
            headers.remove(header::CONTENT_LENGTH);
        }
        Some(length) => set_content_length(headers, length),
    }
    let copied = length.and_then(|length| usize::try_from(length).ok());
    let copied = copied.filter(|length| *length <= MAX_COPY).unwrap_or_default();
    let mut lines = Vec::with_capacity(headers.len() * LINE_CAPACITY + EXTRA_CAPACITY + copied);
    let reason = response.extensions().get::<ReasonPhrase>().map(ReasonPhrase::as_bytes);
    let reason = reason.or(status.canonical_reason().map(str::as_bytes)).unwrap_or_default();
    for part in [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason, b"\r\n"] {
        lines.extend_from_slice(part);
    }
    if !response.headers().keys().any(|name| *name == header::DATE) {
        lines.extend_from_slice(b"date: ");
        write_date(&mut lines);
        lines.extend_from_slice(b"\r\n");
    }
    lines
}

/// Moves `headers` into `lines`, and ends the head. `is_last`: the connection closes afterwards.
#[inline]
pub fn finish_head(lines: &mut Vec<u8>, headers: &mut HeaderMap, is_last: bool) {
    if is_last {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    for (name, value) in &*headers {
        write_header(lines, name, value);
    }
    recycle_map(headers);
    lines.extend_from_slice(b"\r\n");
}
