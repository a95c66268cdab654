//! The fields of a stored response in two parts: a [`Frame`] that many responses have in common, and the values
//! that each has for itself, such as `ETag` and `Date`.
//!
//! # Invariants
//! - Both together are the same lines again, byte by byte.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use memchr::{memchr, memchr2};
use meridian_edge_rules::date;

use crate::http::header_value_cache::put_date;
use crate::http::links::LinkKind;
use crate::store::interner::{Common, Interner};

/// Marks the place of an own value that is text up to a line feed. No field has such a byte in its value.
const TEXT_HERE: u8 = 1;
/// Marks the place of an own value that is a date: [`SECONDS`] bytes.
const DATE_HERE: u8 = 2;
/// A date among the own values: seconds since 1970, as long as years have four digits.
const SECONDS: usize = 5;

/// Fields with values that often differ between responses of an origin. So do identifiers and digests.
const OWN: [&[u8]; 6] =
    [b"content-length", b"date", b"etag", b"expires", b"last-modified", b"use-as-dictionary"];
const OWN_ENDS: [&[u8]; 3] = [b"-id", b"digest", b"-md5"];

/// `name: value` lines with a mark in place of each own value.
pub(super) struct Frame {
    pub(super) lines: Box<[u8]>,
    /// Bytes of the dates that it has marks for.
    dates: usize,
    /// A bit for the length of each name, which rules out most others without a search.
    name_lengths: u32,
    pub(super) has_content_length: bool,
    /// The links that may have to be changed for clients.
    pub(super) links: LinkKind,
    /// It was found in the interner, which keeps it while it is used.
    pub(super) is_shared: AtomicBool,
}

/// The rest follows from the lines.
impl PartialEq for Frame {
    fn eq(&self, other: &Self) -> bool {
        self.lines == other.lines
    }
}

impl Eq for Frame {}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({})", self.lines.escape_ascii())
    }
}

impl Hash for Frame {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.lines.hash(state);
    }
}

impl Common for Frame {
    fn weight(&self) -> usize {
        size_of::<Self>() + self.lines.len()
    }
}

impl Frame {
    /// The frame of these fields, from `shared` if it is there. Their own values are added to `own`; `lines` is a buffer.
    pub(super) fn of<'f>(
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
        own: &mut Vec<u8>,
        lines: &mut Vec<u8>,
        shared: &Interner<Self>,
    ) -> Arc<Self> {
        lines.clear();
        let (mut dates, mut links) = (0, LinkKind::None);
        let mut name_lengths = 0;
        let mut has_content_length = false;
        for (name, value) in fields {
            has_content_length |= name == b"content-length";
            name_lengths |= 1 << (name.len() % 32);
            links = links.max(LinkKind::of(name, value));
            lines.extend_from_slice(name);
            lines.extend_from_slice(b": ");
            if !is_own(name) {
                lines.extend_from_slice(value);
            } else if let Some([0, 0, 0, seconds @ ..]) = date::seconds(value).map(u64::to_be_bytes)
            {
                lines.push(DATE_HERE);
                dates += value.len();
                own.extend_from_slice(&seconds);
            } else {
                lines.push(TEXT_HERE);
                own.extend_from_slice(value);
                own.push(b'\n');
            }
            lines.extend_from_slice(b"\r\n");
        }
        if let Some(frame) = shared.find(lines.as_slice(), |frame| *frame.lines == **lines) {
            // Not written each time: hits on all cores read this memory.
            if !frame.is_shared.load(Ordering::Relaxed) {
                frame.is_shared.store(true, Ordering::Relaxed);
            }
            return frame;
        }
        let (lines, is_shared) = (lines.as_slice().into(), AtomicBool::new(false));
        Arc::new(Self { lines, dates, name_lengths, has_content_length, links, is_shared })
    }

    pub(super) fn may_have(&self, name: &[u8]) -> bool {
        self.name_lengths & 1 << (name.len() % 32) != 0
    }

    /// Upper bound for the bytes of its lines with these values.
    pub(super) fn room(&self, own: &[u8]) -> usize {
        self.lines.len() + self.dates + own.len()
    }

    /// Writes the lines with these values.
    pub(super) fn write(&self, mut own: &[u8], into: &mut Vec<u8>) {
        let mut lines = &*self.lines;
        while let Some((before, [mark, after @ ..])) =
            memchr2(TEXT_HERE, DATE_HERE, lines).and_then(|at| lines.split_at_checked(at))
        {
            into.extend_from_slice(before);
            lines = after;
            if *mark == TEXT_HERE {
                let (text, rest) = own.split_at(memchr(b'\n', own).unwrap_or(own.len()));
                into.extend_from_slice(text);
                own = rest.get(1..).unwrap_or_default();
            } else if let Some(([a, b, c, d, e], rest)) = own.split_first_chunk::<SECONDS>() {
                put_date(into, u64::from_be_bytes([0, 0, 0, *a, *b, *c, *d, *e]));
                own = rest;
            }
        }
        into.extend_from_slice(lines);
    }
}

fn is_own(name: &[u8]) -> bool {
    OWN.contains(&name) || OWN_ENDS.iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(fields: &[(&str, &str)]) -> (Arc<Frame>, Vec<u8>, String) {
        let mut own = Vec::new();
        let fields = fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let frame = Frame::of(fields, &mut own, &mut Vec::new(), &Interner::new());
        let mut text = Vec::new();
        frame.write(&own, &mut text);
        assert!(text.len() <= frame.room(&own));
        (frame, own, String::from_utf8(text).unwrap())
    }

    #[test]
    fn responses_of_a_kind_have_the_same_frame() {
        let response = |date, tag, length| {
            let fields = [
                ("date", date),
                ("cache-control", "max-age=60"),
                ("etag", tag),
                ("content-length", length),
            ];
            written(&fields)
        };
        let (one, own, text) = response("Fri, 15 Jan 2027 08:00:00 GMT", "\"a\"", "5");
        let (other, ..) = response("Fri, 15 Jan 2027 08:00:01 GMT", "W/\"b\"", "1024");
        assert_eq!((one, own.len()), (other, SECONDS + 4 + 2));
        let want = "date: Fri, 15 Jan 2027 08:00:00 GMT\r\ncache-control: max-age=60\r\netag: \"a\"\r\n\
                    content-length: 5\r\n";
        assert_eq!(text, want);
        let (unusual, ..) = response("Friday, 15-Jan-27 08:00:00 GMT", "", "5");
        assert!(unusual.lines.starts_with(&[b"date: ".as_slice(), &[TEXT_HERE]].concat()));
    }

    proptest! {
        #[test]
        fn both_parts_are_the_same_lines_again(
            fields in proptest::collection::vec((
                proptest::sample::select(vec!["date", "etag", "x-request-id", "expires", "server"]),
                prop_oneof![
                    "[ -~\t]{0,12}",
                    (0..300_000_000_000_u64).prop_map(|seconds| {
                        String::from_utf8(date::preferred(seconds).to_vec()).unwrap()
                    }),
                ],
            ), 0..8),
        ) {
            let fields: Vec<_> = fields.iter().map(|(name, value)| (*name, value.as_str())).collect();
            let lines = fields.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
            prop_assert_eq!(written(&fields).2, lines.collect::<String>());
        }
    }
}
