//! The final head of a response over HTTP/2 and HTTP/3, with the headers that hyper adds over HTTP/1.

use std::time::UNIX_EPOCH;

use http::{HeaderMap, HeaderValue, header};
use http_body::Body;
use meridian_control_node::sys;

/// Adds `Date`, and the length of `body` if it is known.
pub fn complete_headers(headers: &mut HeaderMap, body: &impl Body) {
    if !headers.contains_key(header::DATE)
        && let Ok(now) = HeaderValue::try_from(httpdate::fmt_http_date(UNIX_EPOCH + sys::wall()))
    {
        headers.insert(header::DATE, now);
    }
    if !body.is_end_stream()
        && let Some(length) = body.size_hint().exact()
    {
        headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
}
