//! Continues a response body with the bytes of a second response. Pure.
//!
//! # Invariants
//! - Both responses have the same strong validator, total length and encoding (RFC 9110 §15.3.7.3).

use std::ops::Range;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};

/// The header values that identify a representation byte for byte.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Representation {
    validator: HeaderValue,
    encodings: Vec<HeaderValue>,
    length: u64,
}

/// The part of a response that has not been received yet.
#[derive(Debug, Clone)]
pub struct Remainder {
    representation: Representation,
    missing: Range<u64>,
    /// Bytes to skip at the start of the second response, because the first one already delivered
    /// them.
    skip: u64,
}

impl Remainder {
    /// Starts with the entire body of a response to a GET. `None` if the response cannot be
    /// resumed.
    pub fn from_response(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let (missing, length) = match status {
            StatusCode::OK => {
                let length = headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()?;
                (0..length, length)
            }
            StatusCode::PARTIAL_CONTENT => parse_range(headers.get(header::CONTENT_RANGE)?)?,
            _ => return None,
        };
        let validator = find_strong_validator(headers)?.clone();
        let encodings = headers.get_all(header::CONTENT_ENCODING).iter().cloned().collect();
        Some(Self {
            representation: Representation { validator, encodings, length },
            missing,
            skip: 0,
        })
    }

    /// The number of missing bytes.
    pub(super) fn remaining_len(&self) -> u64 {
        self.missing.end.saturating_sub(self.missing.start)
    }

    /// Records bytes of the first response.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.missing.start = self.missing.start.saturating_add(bytes as u64);
    }

    /// The `Range` header for the missing bytes, if there are any.
    pub fn format_range(&self) -> Option<HeaderValue> {
        let Range { start, end } = self.missing;
        (start < end).then(|| format!("bytes={start}-{}", end - 1).try_into().ok()).flatten()
    }

    /// The `If-Range` header that selects a compressed response. Without it, an edge takes a range
    /// from the uncompressed one.
    pub fn find_if_range(&self) -> Option<&HeaderValue> {
        let Representation { validator, encodings, .. } = &self.representation;
        (!encodings.is_empty()).then_some(validator)
    }

    /// Whether the first response is compressed, and a second one is not yet from a copy in that
    /// encoding. A stream has other bytes, and no length.
    pub fn lacks_encoding(&self, headers: &HeaderMap) -> bool {
        let encodings = &self.representation.encodings;
        let is_copy = headers.contains_key(header::CONTENT_LENGTH)
            && headers.get_all(header::CONTENT_ENCODING).iter().eq(encodings);
        !encodings.is_empty() && !is_copy
    }

    /// Whether a second response has the missing bytes. It may have more, since servers may ignore `Range`.
    pub(super) fn continue_with(&mut self, status: StatusCode, headers: &HeaderMap) -> bool {
        let Some(second) = Self::from_response(status, headers) else { return false };
        self.skip = self.missing.start.saturating_sub(second.missing.start);
        second.representation == self.representation
            && second.missing.start <= self.missing.start
            && second.missing.end >= self.missing.end
    }

    /// Trims the next chunk of the second response to the missing bytes, and records them as
    /// received.
    pub(super) fn select_missing(&mut self, mut data: Bytes) -> Bytes {
        let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(data.len());
        self.skip -= skipped as u64;
        let mut data = data.split_off(skipped);
        data.truncate(usize::try_from(self.remaining_len()).unwrap_or(usize::MAX));
        self.advance(data.len());
        data
    }
}

/// The range and the total length in `Content-Range`.
fn parse_range(value: &HeaderValue) -> Option<(Range<u64>, u64)> {
    let (range, length) = value.to_str().ok()?.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    // The last position in `Content-Range` is inclusive.
    let end = last.parse::<u64>().ok()?.checked_add(1)?;
    Some((first.parse().ok()?..end, length.parse().ok()?))
}

/// The `ETag`, if it is strong. Without an `ETag`, a `Last-Modified` that is earlier than `Date`
/// (RFC 9110 §8.8.2.2).
fn find_strong_validator(headers: &HeaderMap) -> Option<&HeaderValue> {
    if let Some(tag) = headers.get(header::ETAG) {
        // A weak tag starts with `W/`.
        return tag.as_bytes().starts_with(b"\"").then_some(tag);
    }
    // A date does not distinguish the responses of two sessions.
    if headers.contains_key(header::SET_COOKIE) {
        return None;
    }
    let parse = |value: &HeaderValue| httpdate::parse_http_date(value.to_str().ok()?).ok();
    let modified = headers.get(header::LAST_MODIFIED)?;
    (parse(modified)? < parse(headers.get(header::DATE)?)?).then_some(modified)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_headers(lines: &str) -> HeaderMap {
        let lines = lines.split('\n').map(|line| line.split_once(": ").unwrap());
        lines.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_responses_with_a_length_and_a_strong_validator_resume() {
        let modified = "content-length: 9\nlast-modified: Sun, 06 Nov 1994 08:49:37 GMT";
        let rows = [
            (200, "content-length: 9\netag: \"a\"".to_owned(), true),
            (206, "content-range: bytes 2-4/9\netag: \"a\"".to_owned(), true),
            (200, format!("{modified}\ndate: Sun, 06 Nov 1994 08:49:38 GMT"), true),
            (200, format!("{modified}\ndate: Sun, 06 Nov 1994 08:49:37 GMT"), false),
            (200, "content-length: 9\netag: W/\"a\"".to_owned(), false),
            (200, "content-length: 9".to_owned(), false),
            (200, "etag: \"a\"".to_owned(), false),
            (206, "content-length: 9\netag: \"a\"".to_owned(), false), // multipart
            (206, "content-range: bytes 2-4/*\netag: \"a\"".to_owned(), false),
            (404, "content-length: 9\netag: \"a\"".to_owned(), false),
        ];
        for (status, lines, want) in rows {
            let remainder =
                Remainder::from_response(status.try_into().unwrap(), &parse_headers(&lines));
            assert_eq!(remainder.is_some(), want, "{status} {lines}");
        }
    }

    #[test]
    fn joins_only_bytes_of_the_same_representation() {
        let rows = [
            (206, "content-range: bytes 4-6/9\netag: \"a\"", "456", true),
            (206, "content-range: bytes 3-8/9\netag: \"a\"", "345678", true),
            (200, "content-length: 9\netag: \"a\"", "012345678", true),
            (206, "content-range: bytes 5-6/9\netag: \"a\"", "", false),
            (206, "content-range: bytes 4-5/9\netag: \"a\"", "", false),
            (206, "content-range: bytes 4-6/10\netag: \"a\"", "", false),
            (206, "content-range: bytes 4-6/9\netag: \"b\"", "", false),
            (200, "content-length: 9\netag: \"a\"\ncontent-encoding: br", "", false),
            (403, "content-length: 9\netag: \"a\"", "", false),
        ];
        for (status, lines, body, want) in rows {
            let first = parse_headers("content-range: bytes 2-6/9\netag: \"a\"");
            let mut remainder =
                Remainder::from_response(StatusCode::PARTIAL_CONTENT, &first).unwrap();
            remainder.advance(2);
            assert_eq!(remainder.format_range().unwrap(), "bytes=4-6");
            let fits = remainder.continue_with(status.try_into().unwrap(), &parse_headers(lines));
            assert_eq!(fits, want, "{status} {lines}");
            if fits {
                let pieces = body.as_bytes().chunks(2).map(Bytes::from_static);
                let rest: Vec<_> = pieces.map(|piece| remainder.select_missing(piece)).collect();
                assert_eq!((rest.concat(), remainder.remaining_len()), (b"456".to_vec(), 0));
            }
        }
    }
}
