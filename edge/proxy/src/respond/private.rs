//! Keeps a protected response out of the caches between the edge and its client, which do not know
//! the access rules.

use http::Response;
use http::header::{CACHE_CONTROL, HeaderValue};
use meridian_edge_cache::store::header_lines::iter_headers;
use meridian_edge_semantics::cache_control::format_private;

use crate::downstream::body::Body;

pub(crate) fn make_private(response: &mut Response<Body>) {
    if let Some(head) = response.body_mut().head_mut() {
        return make_head_private(head);
    }
    let headers = response.headers_mut();
    let value = format_private(headers.get_all(CACHE_CONTROL).iter().map(HeaderValue::as_bytes));
    while let Some(name) = headers.keys().find(|name| instructs_caches(name.as_ref())).cloned() {
        headers.remove(name);
    }
    let value = HeaderValue::try_from(value).unwrap_or(HeaderValue::from_static("private"));
    headers.insert(CACHE_CONTROL, value);
}

/// Like [`make_private`], for a serialized head without its final empty line.
pub(crate) fn make_head_private(head: &mut Vec<u8>) {
    let lines = iter_headers(head).filter(|(name, _)| *name == b"cache-control");
    let value = format_private(lines.map(|(_, value)| value));
    let mut edited = Vec::with_capacity(head.capacity());
    edited
        .extend_from_slice(head.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default());
    let kept = iter_headers(head).filter(|(name, _)| !instructs_caches(name));
    for (name, value) in kept.chain([(b"cache-control".as_slice(), value.as_slice())]) {
        for part in [name, b": ", value, b"\r\n"] {
            edited.extend_from_slice(part);
        }
    }
    *head = edited;
}

/// Whether it is `Cache-Control`, or a header that takes precedence over that in CDNs and proxies.
fn instructs_caches(name: &[u8]) -> bool {
    name.ends_with(b"-cache-control")
        || matches!(name, b"cache-control" | b"surrogate-control" | b"x-accel-expires")
}
