//! Range requests (RFC 9110 §14), and multipart responses for several ranges (§14.6 there).
//!
//! Callers check preconditions first, and use this only if the response would otherwise be 200.
//!
//! # Invariants
//! - Every range returned lies within the representation; several do not overlap.
//! - If the ranges are malformed, conditional on another representation, in another unit, or too
//!   many, the complete representation is sent (RFC 9110 §14.2).

use std::fmt;

use http::Method;
use http::header::{HeaderMap, HeaderValue, IF_RANGE, RANGE};

use crate::date;
use crate::list::{self, parse_decimal};
use crate::validate::{EntityTag, Validators};

/// Approximate size of a part's head. Ranges with a smaller gap are merged (RFC 9110 §15.3.7.2).
const PART_OVERHEAD: u64 = 80;

/// More overlapping pairs than this indicate an attack (RFC 9110 §14.2).
const MAX_OVERLAPS: usize = 2;

/// A range of bytes, both ends included, so never empty; `first <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteRange {
    /// Position of the first byte, counted from 0.
    pub first: u64,
    /// Position of the last byte.
    pub last: u64,
}

impl ByteRange {
    /// The number of bytes.
    pub fn length(self) -> u64 {
        self.last.saturating_sub(self.first).saturating_add(1)
    }

    /// `Content-Range` of this range, of `complete_length` bytes in all (RFC 9110 §14.4).
    pub fn content_range(self, complete_length: u64) -> HeaderValue {
        content_range(&format!("bytes {}-{}/{complete_length}", self.first, self.last))
    }
}

/// `Content-Range` of a 416 (RFC 9110 §15.5.17).
pub fn unsatisfied_range(complete_length: u64) -> HeaderValue {
    content_range(&format!("bytes */{complete_length}"))
}

fn content_range(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or_else(|_| HeaderValue::from_static("bytes */*"))
}

/// Which bytes of a representation to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeSelection {
    /// The complete representation, with 200.
    Full,
    /// One part, with 206 and `Content-Range`.
    Single(ByteRange),
    /// Two or more parts, with 206 and [`Multipart`].
    Multiple(Vec<ByteRange>),
    /// No range is satisfiable: 416.
    Unsatisfiable,
}

/// Selects the ranges to send for `request`. With more than `max_ranges`, the complete
/// representation is sent.
pub fn select_ranges(
    method: &Method,
    request: &HeaderMap,
    validators: &Validators,
    complete_length: u64,
    max_ranges: usize,
) -> RangeSelection {
    if *method != Method::GET
        || !request.contains_key(RANGE)
        || !matches_if_range(request, validators)
    {
        return RangeSelection::Full;
    }
    let specs = list::single_value(request, &RANGE)
        .and_then(|line| parse_specs(line.as_bytes(), max_ranges));
    let Some(specs) = specs else { return RangeSelection::Full };
    let is_all = |spec: &RangeSpec| {
        matches!(spec, RangeSpec::Suffix(1..) | RangeSpec::From(0) | RangeSpec::Between(0, _))
    };
    if complete_length == 0 && specs.iter().any(is_all) {
        return RangeSelection::Full; // like nginx: Content-Range cannot express an empty range
    }
    let satisfied =
        specs.iter().filter_map(|spec| spec.resolve(complete_length)).collect::<Vec<_>>();
    match satisfied[..] {
        [] => RangeSelection::Unsatisfiable,
        [one] => RangeSelection::Single(one),
        _ => coalesce_ranges(satisfied),
    }
}

/// Whether `If-Range` is absent or names this representation (RFC 9110 §13.1.5).
fn matches_if_range(request: &HeaderMap, validators: &Validators) -> bool {
    if !request.contains_key(IF_RANGE) {
        return true;
    }
    let Some(line) = list::single_value(request, &IF_RANGE).map(HeaderValue::as_bytes) else {
        return false;
    };
    match EntityTag::parse(line) {
        Some(tag) => validators.etag.as_ref().is_some_and(|etag| etag.strong_eq(&tag)),
        None => date::parse(line).is_some_and(|time| validators.is_strong_date(time.into())),
    }
}

/// One member of a byte range set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeSpec {
    /// From a position to the end.
    From(u64),
    /// Between two positions, both included, in ascending order.
    Between(u64, u64),
    /// This many bytes at the end.
    Suffix(u64),
}

impl fmt::Display for RangeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::From(first) => write!(f, "{first}-"),
            Self::Between(first, last) => write!(f, "{first}-{last}"),
            Self::Suffix(length) => write!(f, "-{length}"),
        }
    }
}

/// The ranges in a GET, before the representation is known. Empty if the complete representation
/// will be sent in any case.
pub fn requested_ranges(request: &HeaderMap, max_ranges: usize) -> Vec<RangeSpec> {
    let line = list::single_value(request, &RANGE);
    line.and_then(|line| parse_specs(line.as_bytes(), max_ranges)).unwrap_or_default()
}

/// The range set; `None` if the unit is not bytes, or it is malformed, empty or too long.
fn parse_specs(value: &[u8], max_ranges: usize) -> Option<Vec<RangeSpec>> {
    let (unit, set) = value.split_at_checked(b"bytes=".len())?;
    unit.eq_ignore_ascii_case(b"bytes=").then_some(())?;
    let mut specs = Vec::new();
    for text in set.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
        if text.is_empty() {
            continue; // RFC 9110 §5.6.1.2
        }
        (specs.len() < max_ranges).then_some(())?;
        specs.push(parse_spec(text)?);
    }
    (!specs.is_empty()).then_some(specs)
}

fn parse_spec(text: &[u8]) -> Option<RangeSpec> {
    let dash = text.iter().position(|byte| *byte == b'-')?;
    let (first, rest) = text.split_at_checked(dash)?;
    let last = rest.get(1..)?;
    match (first, last) {
        (b"", last) => parse_decimal(last).map(RangeSpec::Suffix),
        (first, b"") => parse_decimal(first).map(RangeSpec::From),
        (first, last) => {
            let first = parse_decimal(first)?;
            let last = parse_decimal(last)?;
            (first <= last).then_some(RangeSpec::Between(first, last))
        }
    }
}

impl RangeSpec {
    /// Resolves the range against the complete length; `None` if it is not satisfiable (RFC 9110
    /// §14.1.2).
    pub fn resolve(self, complete_length: u64) -> Option<ByteRange> {
        let end = complete_length.checked_sub(1)?;
        let range = match self {
            Self::From(first) => ByteRange { first, last: end },
            Self::Between(first, last) => ByteRange { first, last: last.min(end) },
            Self::Suffix(length) => {
                ByteRange { first: complete_length.saturating_sub(length), last: end }
            }
        };
        (range.first <= end).then_some(range)
    }
}

/// Merges overlapping or nearby ranges, in ascending order. Keeps the client's order if nothing is
/// merged.
fn coalesce_ranges(requested: Vec<ByteRange>) -> RangeSelection {
    let mut ascending = requested.clone();
    ascending.sort_unstable();
    let mut overlaps = 0;
    let mut merged: Vec<ByteRange> = Vec::with_capacity(ascending.len());
    for range in ascending {
        match merged.last_mut() {
            Some(previous) if range.first <= previous.last.saturating_add(PART_OVERHEAD) => {
                overlaps += usize::from(range.first <= previous.last);
                previous.last = previous.last.max(range.last);
            }
            Some(_) | None => merged.push(range),
        }
    }
    match merged[..] {
        _ if overlaps > MAX_OVERLAPS => RangeSelection::Full,
        [one] => RangeSelection::Single(one),
        _ if merged.len() == requested.len() => RangeSelection::Multiple(requested),
        _ => RangeSelection::Multiple(merged),
    }
}

/// The body of a 206 with several parts (RFC 9110 §14.6), produced incrementally.
#[derive(Clone, Debug)]
pub struct Multipart {
    boundary: String,
    content_type: Option<HeaderValue>,
    ranges: Vec<ByteRange>,
    complete_length: u64,
}

/// One segment of a multipart body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodySegment {
    /// Text before a part.
    Head(Vec<u8>),
    /// These bytes of the representation.
    Body(ByteRange),
    /// Text at the end.
    Tail(Vec<u8>),
}

impl Multipart {
    /// `boundary` must not occur in the content: pass at most 70 random letters and digits; other
    /// characters are left out.
    pub fn new(
        boundary: &str,
        content_type: Option<&HeaderValue>,
        ranges: Vec<ByteRange>,
        complete_length: u64,
    ) -> Self {
        Self {
            boundary: boundary.chars().filter(char::is_ascii_alphanumeric).take(70).collect(),
            content_type: content_type.cloned(),
            ranges,
            complete_length,
        }
    }

    /// `Content-Type` of the response.
    pub fn content_type(&self) -> HeaderValue {
        HeaderValue::from_str(&format!("multipart/byteranges; boundary={}", self.boundary))
            .unwrap_or_else(|_| HeaderValue::from_static("multipart/byteranges"))
    }

    /// `Content-Length` of the response.
    pub fn content_length(&self) -> u64 {
        let lengths = self.segments().map(|segment| match segment {
            BodySegment::Head(text) | BodySegment::Tail(text) => {
                u64::try_from(text.len()).unwrap_or(u64::MAX)
            }
            BodySegment::Body(range) => range.length(),
        });
        lengths.fold(0, u64::saturating_add)
    }

    /// The segments of the body, in order.
    pub fn segments(&self) -> impl Iterator<Item = BodySegment> {
        let parts = self.ranges.iter().enumerate().flat_map(|(at, range)| {
            [BodySegment::Head(self.format_part_head(at == 0, *range)), BodySegment::Body(*range)]
        });
        parts.chain([BodySegment::Tail(format!("\r\n--{}--\r\n", self.boundary).into_bytes())])
    }

    fn format_part_head(&self, is_first: bool, range: ByteRange) -> Vec<u8> {
        let start = if is_first { "" } else { "\r\n" };
        let boundary = &self.boundary;
        let mut head = format!("{start}--{boundary}\r\n").into_bytes();
        if let Some(content_type) = &self.content_type {
            head.extend_from_slice(b"Content-Type: ");
            head.extend_from_slice(content_type.as_bytes());
            head.extend_from_slice(b"\r\n");
        }
        let ByteRange { first, last } = range;
        let complete = self.complete_length;
        head.extend(format!("Content-Range: bytes {first}-{last}/{complete}\r\n\r\n").bytes());
        head
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    fn one(first: u64, last: u64) -> RangeSelection {
        RangeSelection::Single(ByteRange { first, last })
    }

    fn some(ranges: &[(u64, u64)]) -> RangeSelection {
        RangeSelection::Multiple(
            ranges.iter().map(|&(first, last)| ByteRange { first, last }).collect(),
        )
    }

    fn answered(request: &str, length: u64) -> RangeSelection {
        select_ranges(&Method::GET, &headers(request), &Validators::default(), length, 8)
    }

    #[test]
    fn cuts_ranges_to_the_available_bytes() {
        let rows = [
            ("bytes=0-0", one(0, 0)),
            ("bytes=0-999", one(0, 999)),
            ("bytes=999-", one(999, 999)),
            ("bytes=5-", one(5, 999)),
            ("bytes=0-5000", one(0, 999)),
            ("bytes=-5", one(995, 999)),
            ("bytes=-5000", one(0, 999)),
            ("BYTES=1-2", one(1, 2)),
            ("bytes=1-2 ,", one(1, 2)),
            ("bytes=1000-", RangeSelection::Unsatisfiable),
            ("bytes=1000-2000", RangeSelection::Unsatisfiable),
            ("bytes=-0", RangeSelection::Unsatisfiable),
            ("bytes=99999999999999999999999-", RangeSelection::Unsatisfiable),
            ("bytes=0-99999999999999999999999", one(0, 999)),
            ("bytes=2000-, 1-2", one(1, 2)),
            ("bytes=0-1, 500-501", some(&[(0, 1), (500, 501)])),
            ("bytes=500-501, 0-1", some(&[(500, 501), (0, 1)])), // the client's order
            ("bytes=-1, 0-0", some(&[(999, 999), (0, 0)])),
            ("bytes=0-1, 2000-, 500-501", some(&[(0, 1), (500, 501)])),
        ];
        for (range, want) in rows {
            assert_eq!(answered(&format!("Range: {range}"), 1000), want, "{range:?}");
        }
    }

    #[test]
    fn other_units_get_the_complete_representation() {
        for range in [
            "bytes",
            "bytes=",
            "bytes=,",
            "bytes=-",
            "bytes=5",
            "bytes=5-4",
            "bytes=a-b",
            "bytes=1-2, x",
            "bytes=1-2-3",
            "bytes=--5",
            "bytes=+1-2",
            "bytes = 1-2",
            "bytes=1 - 2",
            "items=1-2",
            "",
            "bytes=1-2\nRange: bytes=3-4",
        ] {
            assert_eq!(
                answered(&format!("Range: {range}"), 1000),
                RangeSelection::Full,
                "{range:?}"
            );
        }
        let range = headers("Range: bytes=1-2");
        for method in [Method::HEAD, Method::POST] {
            let answer = select_ranges(&method, &range, &Validators::default(), 1000, 8);
            assert_eq!(answer, RangeSelection::Full, "{method}"); // RFC 9110 §14.2
        }
        assert_eq!(answered("", 1000), RangeSelection::Full);
    }

    #[test]
    fn a_range_for_all_of_empty_content_is_ignored() {
        assert_eq!(answered("Range: bytes=0-", 0), RangeSelection::Full);
        assert_eq!(answered("Range: bytes=0-9", 0), RangeSelection::Full);
        assert_eq!(answered("Range: bytes=1-", 0), RangeSelection::Unsatisfiable);
        assert_eq!(answered("Range: bytes=-0", 0), RangeSelection::Unsatisfiable);
        assert_eq!(answered("Range: bytes=-5", 0), RangeSelection::Full);
    }

    #[test]
    fn merges_adjacent_ranges_and_limits_their_number() {
        let rows = [
            ("bytes=0-10, 5-20", one(0, 20)),
            ("bytes=0-10, 11-20", one(0, 20)),
            ("bytes=0-10, 90-100", one(0, 100)), // a gap cheaper than a part's head
            ("bytes=0-10, 91-100", some(&[(0, 10), (91, 100)])),
            ("bytes=500-600, 0-10, 5-20", some(&[(0, 20), (500, 600)])), // merged: ascending
            ("bytes=0-9, 1-9, 2-9", one(0, 9)),
            ("bytes=0-9, 1-9, 2-9, 3-9", RangeSelection::Full), // three overlap
            ("bytes=0-, 0-, 0-, 0-, 0-", RangeSelection::Full),
        ];
        for (range, want) in rows {
            assert_eq!(answered(&format!("Range: {range}"), 1000), want, "{range:?}");
        }
        let spread = |count: u64| {
            let specs = (0..count).map(|at| format!("{0}-{0}", at * 100)).collect::<Vec<_>>();
            answered(&format!("Range: bytes={}", specs.join(",")), 10_000)
        };
        assert!(matches!(spread(8), RangeSelection::Multiple(ranges) if ranges.len() == 8));
        assert_eq!(spread(9), RangeSelection::Full);
    }

    #[test]
    fn if_range_needs_the_same_strong_validator() {
        let ours = "ETag: \"a\"\nLast-Modified: @-100\nDate: @0";
        let weak = "ETag: W/\"a\"\nLast-Modified: @0\nDate: @0";
        let rows = [
            (ours, "If-Range: \"a\"", true),
            (ours, "If-Range: \"b\"", false),
            (ours, "If-Range: W/\"a\"", false),
            (weak, "If-Range: W/\"a\"", false), // RFC 9110 §13.1.5
            (weak, "If-Range: \"a\"", false),
            (ours, "If-Range: @-100", true),
            (ours, "If-Range: @-50", false), // an earlier date: only exact matches count
            (ours, "If-Range: @-150", false),
            (weak, "If-Range: @0", false), // changed within the same second: RFC 9110 §8.8.2.2
            (ours, "If-Range: a", false),
            (ours, "If-Range: \"a\"\nIf-Range: \"a\"", false),
            ("", "If-Range: \"a\"", false),
        ];
        for (stored, condition, holds) in rows {
            let request = headers(&format!("Range: bytes=1-2\n{condition}"));
            let validators = Validators::from_headers(&headers(stored));
            let want = if holds { one(1, 2) } else { RangeSelection::Full };
            let got = select_ranges(&Method::GET, &request, &validators, 1000, 8);
            assert_eq!(got, want, "{stored:?} {condition:?}");
        }
    }

    #[test]
    fn multipart_body_has_the_stated_length() {
        let parts = vec![ByteRange { first: 2, last: 3 }, ByteRange { first: 7, last: 9 }];
        let html = HeaderValue::from_static("text/html");
        let multipart = Multipart::new("x-Y1", Some(&html), parts.clone(), 10);
        let content = b"0123456789";
        let body = multipart.segments().fold(Vec::new(), |mut body, piece| {
            match piece {
                BodySegment::Head(text) | BodySegment::Tail(text) => body.extend_from_slice(&text),
                BodySegment::Body(ByteRange { first, last }) => {
                    let [first, last] = [first, last].map(|at| usize::try_from(at).unwrap());
                    body.extend_from_slice(&content[first..=last]);
                }
            }
            body
        });
        let want = "--xY1\r\nContent-Type: text/html\r\nContent-Range: bytes 2-3/10\r\n\r\n23\
            \r\n--xY1\r\nContent-Type: text/html\r\nContent-Range: bytes 7-9/10\r\n\r\n789\
            \r\n--xY1--\r\n";
        assert_eq!(str::from_utf8(&body).unwrap(), want);
        assert_eq!(multipart.content_length(), u64::try_from(want.len()).unwrap());
        assert_eq!(multipart.content_type(), "multipart/byteranges; boundary=xY1");
        let untyped = Multipart::new("b", None, parts, 10);
        let head = BodySegment::Head("--b\r\nContent-Range: bytes 2-3/10\r\n\r\n".into());
        assert_eq!(untyped.segments().next(), Some(head));
    }

    #[test]
    fn parts_keep_a_content_type_that_is_not_ascii() {
        let value = HeaderValue::from_bytes(b"a/b; n=\xe9").unwrap();
        let multipart = Multipart::new("b", Some(&value), vec![ByteRange { first: 2, last: 3 }], 9);
        let want = b"--b\r\nContent-Type: a/b; n=\xe9\r\nContent-Range: bytes 2-3/9\r\n\r\n";
        assert_eq!(multipart.segments().next(), Some(BodySegment::Head(want.to_vec())));
    }

    #[test]
    fn content_range_names_the_part_or_none() {
        assert_eq!(ByteRange { first: 0, last: 4 }.content_range(10), "bytes 0-4/10");
        assert_eq!(ByteRange { first: 0, last: 4 }.length(), 5);
        assert_eq!(unsatisfied_range(10), "bytes */10");
    }
}
