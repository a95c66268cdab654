//! Cheap searches for headers that most messages do not have, and within long values.

use http::{HeaderMap, HeaderName, HeaderValue};
use memchr::memchr;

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

/// Like `split`, but searches many bytes at a time.
#[inline]
pub fn split_value(value: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(value);
    std::iter::from_fn(move || {
        let text = rest?;
        let end = memchr(separator, text).unwrap_or(text.len());
        rest = text.get(end + 1..);
        text.get(..end)
    })
}
