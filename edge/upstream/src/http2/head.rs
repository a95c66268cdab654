//! The headers of a request over HTTP/2. A server may end the whole connection for a head that it
//! does not accept, and nginx does not announce its limits.

use std::iter;

use meridian_edge_http::http1::writer::split_lines;

use crate::request::OriginRequest;

// Within the default limits of common servers.
const MAX_HEADER_SIZE: usize = 8_000;
const MAX_HEAD_SIZE: usize = 15_000;
const MAX_HEADERS: usize = 96;

/// The headers to send after the pseudo-headers.
pub(super) fn list_headers(lines: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    split_lines(lines).filter(|(name, _)| *name != b"host").flat_map(|(name, value)| {
        let mut rest = Some(value);
        iter::from_fn(move || {
            let value = rest.take()?;
            if name == b"cookie"
                && let Some((first, others)) = split_cookies(value)
            {
                rest = Some(others);
                return Some((name, first));
            }
            Some((name, value))
        })
    })
}

/// Splits cookies that are too long for one header. The server joins them (RFC 9113 §8.2.3).
fn split_cookies(value: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = value.get(..MAX_HEADER_SIZE)?.windows(2).rposition(|pair| pair == b"; ")?;
    Some((value.get(..at)?, value.get(at + 2..)?))
}

/// Whether a server may end its connection because of `request`. nginx also does so for trailers.
pub(crate) fn may_end_connection(request: &OriginRequest<'_>) -> bool {
    let lines = request.headers.as_bytes();
    let host = request.headers.get("host").unwrap_or_default();
    request.target.len().max(host.len()) > MAX_HEADER_SIZE
        || request.method.as_str().len() > MAX_HEADER_SIZE
        || request.target.len() + lines.len() > MAX_HEAD_SIZE
        || list_headers(lines).enumerate().any(|(index, (name, value))| {
            index >= MAX_HEADERS
                || name.len().max(value.len()) > MAX_HEADER_SIZE
                || name == b"trailer"
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_only_long_cookies_and_loses_nothing() {
        for (name, size, want) in
            [("cookie", 10, 1), ("cookie", 3_600, 2), ("cookie", 5_000, 3), ("x-a", 5_000, 1)]
        {
            let value = ["a", "b", "c"].map(|letter| letter.repeat(size)).join("; ");
            let lines = format!("{name}: {value}\r\n");
            let parts: Vec<_> = list_headers(lines.as_bytes()).map(|(_, part)| part).collect();
            assert_eq!(parts.len(), want);
            assert_eq!(parts.join(b"; ".as_slice()), value.as_bytes());
        }
    }
}
