//! Partial responses (206): their `Content-Range`, which parts may be combined (§3.4, RFC 9110
//! §15.3.7.3), and which bytes of a representation several parts contain.
//!
//! Does not decide whether a response may be stored or reused: a part is stored under the head of
//! its complete response ([`complete_headers`]), and that head is judged like any other.
//!
//! # Invariants
//! - A `Content-Range` that contradicts itself is ignored.
//! - Parts are combined only if a strong validator proves that they belong to one representation.
//! - [`Parts`] are in ascending order, neither overlap nor touch, and stay within the limits for
//!   their number and bytes.

use http::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderMap, HeaderName,
    HeaderValue,
};

use crate::date;
use crate::list::{self, parse_decimal};
use crate::ranges::ByteRange;
use crate::validate::Validators;
use crate::vary::Vary;

/// Max representation length, so that adding positions cannot overflow.
const MAX_LENGTH: u64 = 1 << 62;

/// Servers such as S3 list these in `Vary` only if the request has them.
const CORS_HEADERS: [&str; 3] =
    ["access-control-request-headers", "access-control-request-method", "origin"];

/// `Content-Range` of a single part (RFC 9110 §14.4), with the complete length known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentRange {
    /// The bytes of this part.
    pub range: ByteRange,
    /// The length of the representation; greater than `range.last`.
    pub complete_length: u64,
}

impl ContentRange {
    /// Parses the header. `None` if it is absent, repeated, in another unit, without a complete
    /// length, or contradicts itself (RFC 9110 §14.4: such a part must not be combined); also for a
    /// multipart response, whose ranges are in the content.
    pub fn from_headers(response: &HeaderMap) -> Option<Self> {
        let multipart = list::single_value(response, &CONTENT_TYPE).is_some_and(|value| {
            let start = value.as_bytes().get(..b"multipart/byteranges".len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(b"multipart/byteranges"))
        });
        if multipart {
            return None;
        }
        let (unit, rest) =
            list::single_value(response, &CONTENT_RANGE)?.as_bytes().split_at_checked(6)?;
        unit.eq_ignore_ascii_case(b"bytes ").then_some(())?;
        let slash = rest.iter().position(|byte| *byte == b'/')?;
        let (range, complete) = rest.split_at_checked(slash)?;
        let dash = range.iter().position(|byte| *byte == b'-')?;
        let (first, last) = range.split_at_checked(dash)?;
        let first = parse_decimal(first)?;
        let last = parse_decimal(last.get(1..)?)?;
        let complete_length = parse_decimal(complete.get(1..)?)?;
        let is_valid = first <= last && last < complete_length && complete_length <= MAX_LENGTH;
        is_valid.then_some(Self { range: ByteRange { first, last }, complete_length })
    }

    /// The header value.
    pub fn to_value(self) -> HeaderValue {
        self.range.content_range(self.complete_length)
    }

    /// Whether it covers the complete representation.
    pub fn is_complete(self) -> bool {
        self.range.length() == self.complete_length
    }
}

/// Whether a 200 to a range request has only a part, and so should have been a 206.
pub fn is_mislabeled_part(response: &HeaderMap) -> bool {
    let Some(content) = ContentRange::from_headers(response) else {
        // APIs use the header with other units for pagination.
        let unit = response.get(CONTENT_RANGE).and_then(|value| value.as_bytes().get(..5));
        return unit.is_some_and(|unit| unit.eq_ignore_ascii_case(b"bytes"));
    };
    let length = response.get(CONTENT_LENGTH).and_then(|value| parse_decimal(value.as_bytes()));
    !content.is_complete() && length != Some(content.complete_length)
}

/// Whether `one` selects by a header of `request` that `other` ignores. Its bytes may then differ
/// despite equal validators, and are not for all clients of `other`.
pub fn varies_by_more(one: &Vary, other: &Vary, request: &HeaderMap) -> bool {
    one.names().any(|name| is_ignored(name, other, request))
}

/// Like [`varies_by_more`], apart from the headers of CORS, which rarely select other bytes.
pub fn varies_beyond_cors(one: &Vary, other: &Vary, request: &HeaderMap) -> bool {
    one.names()
        .any(|name| !CORS_HEADERS.contains(&name.as_str()) && is_ignored(name, other, request))
}

fn is_ignored(name: &HeaderName, vary: &Vary, request: &HeaderMap) -> bool {
    // `Accept-Encoding` needs no check, because another encoding has another length.
    *name != ACCEPT_ENCODING
        && request.contains_key(name)
        && !vary.names().any(|known| known == name)
}

/// The headers of the 200 response to which this 206 belongs.
pub fn complete_headers(part: &HeaderMap, complete_length: u64) -> HeaderMap {
    let mut headers = part.clone();
    headers.remove(CONTENT_RANGE);
    headers.insert(CONTENT_LENGTH, HeaderValue::from(complete_length));
    headers
}

/// Whether parts with these validators certainly belong to one representation: the same strong
/// entity-tag, or, if neither has a tag, the same strong modification date (§3.4, RFC 9110
/// §15.3.7.3).
pub fn may_combine(one: &Validators, other: &Validators) -> bool {
    match (&one.etag, &other.etag) {
        (Some(ours), Some(theirs)) => ours.strong_eq(theirs),
        (None, None) => match (one.last_modified, other.last_modified) {
            (Some(ours), Some(theirs)) => {
                ours == theirs && one.is_strong_date(ours) && other.is_strong_date(theirs)
            }
            (None, _) | (_, None) => false,
        },
        (Some(_), None) | (None, Some(_)) => false,
    }
}

/// `If-Range` to fetch another part of the representation; `None` if its validators are not strong
/// (RFC 9110 §13.1.5).
pub fn if_range(validators: &Validators) -> Option<HeaderValue> {
    match &validators.etag {
        Some(tag) => (!tag.weak).then(|| tag.to_value()),
        None => {
            let modified = validators.last_modified?;
            validators.is_strong_date(modified).then(|| date::format(modified.get()))
        }
    }
}

/// Bytes that can be sliced and concatenated.
pub trait PartContent: Clone {
    /// The bytes in `range`, which is relative to the start of this content.
    #[must_use]
    fn slice_range(&self, range: ByteRange) -> Self;

    /// These bytes, followed by `next`.
    #[must_use]
    fn followed_by(self, next: Self) -> Self;
}

#[derive(Clone, Debug)]
struct Part<B> {
    range: ByteRange,
    content: B,
}

/// Limits for the stored parts of one representation.
#[derive(Clone, Copy, Debug)]
pub struct PartLimits {
    /// Max number of parts.
    pub parts: usize,
    /// Max bytes of all parts.
    pub bytes: u64,
}

/// The stored parts of one representation.
#[derive(Clone, Debug)]
pub struct Parts<B> {
    complete_length: u64,
    parts: Vec<Part<B>>,
}

impl<B: PartContent> Parts<B> {
    /// Starts with one part, whose `content` is the bytes of the given range.
    pub fn new(content_range: ContentRange, content: B) -> Self {
        let part = Part { range: content_range.range, content };
        Self { complete_length: content_range.complete_length, parts: vec![part] }
    }

    /// Length of the complete representation.
    pub fn complete_length(&self) -> u64 {
        self.complete_length
    }

    /// Number of parts.
    pub fn count(&self) -> usize {
        self.parts.len()
    }

    /// Ranges of the parts.
    pub fn ranges(&self) -> impl Iterator<Item = ByteRange> {
        self.parts.iter().map(|part| part.range)
    }

    /// Bytes of all parts.
    pub fn bytes(&self) -> u64 {
        self.ranges().map(ByteRange::length).sum()
    }

    /// Adds a part of the same representation, as checked by [`may_combine`]. Past a limit, the
    /// smallest parts are dropped, as they are cheapest to fetch again; the new one stays.
    #[must_use]
    pub fn with_part(&self, content_range: ContentRange, content: B, limits: PartLimits) -> Self {
        let mut new = Part { range: content_range.range, content: content.clone() };
        let mut separate = Vec::with_capacity(self.parts.len() + 1);
        for existing in &self.parts {
            let is_before = existing.range.last.saturating_add(1) < new.range.first;
            let is_after = existing.range.first > new.range.last.saturating_add(1);
            if is_before || is_after {
                separate.push(existing.clone());
            } else {
                new = new.merge(existing);
            }
        }
        // The merged part alone exceeds the limit: keep only the new bytes.
        if new.range.length() > limits.bytes {
            new = Part { range: content_range.range, content };
        }
        let mut bytes = separate.iter().map(|part| part.range.length()).sum::<u64>();
        while separate.len() + 1 > limits.parts || bytes + new.range.length() > limits.bytes {
            let smallest = separate.iter().enumerate().min_by_key(|(_, part)| part.range.length());
            let Some((at, _)) = smallest else { break };
            bytes -= separate.remove(at).range.length();
        }
        separate.push(new);
        separate.sort_unstable_by_key(|part| part.range);
        Self { complete_length: self.complete_length, parts: separate }
    }

    /// The part that contains all of `range`, and the range relative to that part.
    pub fn find_covering(&self, range: ByteRange) -> Option<(&B, ByteRange)> {
        let covers =
            |part: &&Part<B>| part.range.first <= range.first && range.last <= part.range.last;
        self.parts.iter().find(covers).map(|part| {
            let within = |at: u64| at - part.range.first;
            let range = ByteRange { first: within(range.first), last: within(range.last) };
            (&part.content, range)
        })
    }

    /// The complete representation, if all of it is stored.
    pub fn complete_content(&self) -> Option<&B> {
        let last = self.complete_length.checked_sub(1)?;
        self.find_covering(ByteRange { first: 0, last }).map(|(content, _)| content)
    }
}

impl<B: PartContent> Part<B> {
    /// Extends this part by the bytes of another that touches or overlaps it.
    fn merge(mut self, stored: &Self) -> Self {
        let within = |first: u64, last: u64| {
            let from = stored.range.first;
            stored.content.slice_range(ByteRange { first: first - from, last: last - from })
        };
        if stored.range.first < self.range.first {
            self.content =
                within(stored.range.first, self.range.first - 1).followed_by(self.content);
            self.range.first = stored.range.first;
        }
        if stored.range.last > self.range.last {
            self.content = self.content.followed_by(within(self.range.last + 1, stored.range.last));
            self.range.last = stored.range.last;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    fn content_range(first: u64, last: u64, complete_length: u64) -> ContentRange {
        ContentRange { range: ByteRange { first, last }, complete_length }
    }

    #[test]
    fn inconsistent_content_ranges_are_ignored() {
        let rows = [
            ("Content-Range: bytes 0-4/10", Some((0, 4, 10))),
            ("Content-Range: BYTES 9-9/10", Some((9, 9, 10))),
            ("Content-Range: bytes 0-9/10", Some((0, 9, 10))),
            ("Content-Range: bytes 0-10/10", None), // beyond the end
            ("Content-Range: bytes 5-4/10", None),  // backwards
            ("Content-Range: bytes 0-4/*", None),   // of how many?
            ("Content-Range: bytes */10", None),    // none at all
            ("Content-Range: bytes 0-4", None),
            ("Content-Range: bytes=0-4/10", None),
            ("Content-Range: bytes +0-4/10", None),
            ("Content-Range: bytes 0 - 4/10", None),
            ("Content-Range: lines 0-4/10", None),
            ("Content-Range: bytes 0-4/10, bytes 5-6/10", None),
            ("Content-Range: bytes 0-4/10\nContent-Range: bytes 0-4/10", None),
            ("Content-Range: bytes 0-4/99999999999999999999", None), // not even a length
            ("Content-Range: bytes 0-4/10\nContent-Type: multipart/byteranges; boundary=x", None),
            ("", None),
        ];
        for (fields, want) in rows {
            let want = want.map(|(first, last, all)| content_range(first, last, all));
            assert_eq!(ContentRange::from_headers(&headers(fields)), want, "{fields:?}");
        }
    }

    #[test]
    fn only_an_incomplete_byte_range_makes_a_200_a_part() {
        let rows = [
            ("Content-Range: bytes 0-4/10\nContent-Length: 5", true),
            ("Content-Range: bytes 0-4/*", true),
            ("Content-Range: bytes 0-4/10\nContent-Length: 10", false),
            ("Content-Range: bytes 0-9/10", false),
            ("Content-Range: items 0-4/10", false),
            ("", false),
        ];
        for (fields, want) in rows {
            assert_eq!(is_mislabeled_part(&headers(fields)), want, "{fields:?}");
        }
    }

    #[test]
    fn combining_needs_a_shared_strong_validator() {
        let rows = [
            ("ETag: \"a\"", "ETag: \"a\"", true),
            ("ETag: \"a\"", "ETag: \"b\"", false),
            ("ETag: W/\"a\"", "ETag: W/\"a\"", false),
            ("ETag: \"a\"", "ETag: W/\"a\"", false),
            ("ETag: \"a\"", "", false),
            ("", "", false),
            ("Last-Modified: @-9\nDate: @0", "Last-Modified: @-9\nDate: @5", true),
            ("Last-Modified: @-9\nDate: @0", "Last-Modified: @-8\nDate: @5", false),
            ("Last-Modified: @0\nDate: @0", "Last-Modified: @0\nDate: @0", false), // weak
            // A date does not outweigh a differing or missing tag.
            ("ETag: W/\"a\"\nLast-Modified: @-9\nDate: @0", "Last-Modified: @-9\nDate: @0", false),
        ];
        for (one, other, want) in rows {
            let [one, other] =
                [one, other].map(|fields| Validators::from_headers(&headers(fields)));
            assert_eq!(may_combine(&one, &other), want, "{one:?} {other:?}");
            assert_eq!(may_combine(&other, &one), want, "{one:?} {other:?}");
            if want {
                assert!(if_range(&one).is_some() && if_range(&other).is_some());
            }
        }
        assert_eq!(
            if_range(&Validators::from_headers(&headers("ETag: W/\"a\"\nLast-Modified: @-9"))),
            None
        );
    }

    impl PartContent for String {
        fn slice_range(&self, range: ByteRange) -> Self {
            let [first, last] = [range.first, range.last].map(|at| usize::try_from(at).unwrap());
            self[first..=last].to_owned()
        }

        fn followed_by(self, next: Self) -> Self {
            self + &next
        }
    }

    #[test]
    fn merges_adjacent_parts_within_limits() {
        let digits = "0123456789".repeat(10);
        let part = |first: u64, last: u64| {
            let of = content_range(first, last, 100);
            (of, digits.slice_range(of.range))
        };
        let limits = PartLimits { parts: 3, bytes: 50 };
        let (of, content) = part(10, 19);
        let mut parts = Parts::new(of, content);
        type Held = &'static [(u64, u64)];
        let rows: [((u64, u64), Held); 8] = [
            ((12, 14), &[(10, 19)]),
            ((20, 24), &[(10, 24)]),
            ((5, 12), &[(5, 24)]),
            ((26, 27), &[(5, 24), (26, 27)]), // one byte is missing between them
            ((40, 44), &[(5, 24), (26, 27), (40, 44)]),
            ((60, 69), &[(5, 24), (40, 44), (60, 69)]), // the smallest went
            ((80, 99), &[(5, 24), (60, 69), (80, 99)]),
            ((0, 59), &[(0, 59)]), // too large by itself: callers prevent that
        ];
        for ((first, last), want) in rows {
            let (of, content) = part(first, last);
            parts = parts.with_part(of, content, limits);
            let ranges: Vec<_> = parts.ranges().map(|range| (range.first, range.last)).collect();
            assert_eq!(ranges, want, "{first}-{last}");
            for range in parts.ranges() {
                let (content, within) = parts.find_covering(range).unwrap();
                assert_eq!(content.slice_range(within), digits.slice_range(range));
            }
        }
        assert!(parts.complete_content().is_none());
        let (of, content) = part(60, 99);
        assert!(
            parts
                .with_part(of, content, PartLimits { parts: 1, bytes: 100 })
                .complete_content()
                .is_some()
        );
    }

    #[test]
    fn complete_response_of_a_part_has_its_fields() {
        let fields = headers("ETag: \"a\"\nContent-Range: bytes 0-4/10\nContent-Length: 5");
        assert_eq!(complete_headers(&fields, 10), headers("ETag: \"a\"\nContent-Length: 10"));
    }
}
