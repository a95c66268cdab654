//! Lookups of headers that most messages do not have.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Like `contains_key`. Comparing with a dozen names is cheaper than hashing one.
#[inline]
pub fn has_header(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.keys().any(|key| key == name)
}

/// Like `get_all`, but without hashing if the header is absent.
#[inline]
pub fn list_lines<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h HeaderValue> + use<'h> {
    let mut lines = has_header(headers, name).then(|| headers.get_all(name).iter());
    std::iter::from_fn(move || lines.as_mut()?.next())
}
