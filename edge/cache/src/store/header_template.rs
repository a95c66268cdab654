//! Splits the headers of a stored response into a [`HeaderTemplate`] that many responses share, and
//! the variable values of each response, such as `ETag` and `Date`.
//!
//! # Invariants
//! - Template and values together reproduce the original lines, byte for byte.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use memchr::{memchr, memchr2};
use meridian_edge_base::message::header_value_cache::write_date;
use meridian_edge_base::message::links::LinkKind;
use meridian_edge_semantics::date;

use crate::store::interner::{Internable, Interner};

/// Placeholder for a variable text value, which is terminated by a line feed. No header value
/// contains this byte.
const TEXT_PLACEHOLDER: u8 = 1;
/// Placeholder for a variable date of [`DATE_LEN`] bytes.
const DATE_PLACEHOLDER: u8 = 2;
/// Bytes of a variable date: seconds since 1970, enough for four-digit years.
const DATE_LEN: usize = 5;

/// Headers whose values often differ between responses of an origin, as do identifiers and digests.
const VARIABLE_HEADERS: [&[u8]; 6] =
    [b"content-length", b"date", b"etag", b"expires", b"last-modified", b"use-as-dictionary"];
const VARIABLE_SUFFIXES: [&[u8]; 3] = [b"-id", b"digest", b"-md5"];

/// `name: value` lines with a placeholder for each variable value.
pub(super) struct HeaderTemplate {
    pub(super) lines: Box<[u8]>,
    /// Total length of the formatted dates.
    date_bytes: usize,
    /// Bit mask of the header name lengths (mod 32), to rule out most absent names without a
    /// search.
    name_lengths: u32,
    pub(super) has_content_length: bool,
    /// The kind of links in the headers, which may need rewriting for clients.
    pub(super) links: LinkKind,
    /// The template was found in the interner, which retains it while it is used.
    pub(super) is_shared: AtomicBool,
}

/// Compares only `lines`: the other fields are derived from them.
impl PartialEq for HeaderTemplate {
    fn eq(&self, other: &Self) -> bool {
        self.lines == other.lines
    }
}

impl Eq for HeaderTemplate {}

impl fmt::Debug for HeaderTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({})", self.lines.escape_ascii())
    }
}

impl Hash for HeaderTemplate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.lines.hash(state);
    }
}

impl Internable for HeaderTemplate {
    fn weight(&self) -> usize {
        size_of::<Self>() + self.lines.len()
    }
}

impl HeaderTemplate {
    /// The template for these headers, from `interner` if it is there. Their variable values are
    /// appended to `values`; `lines` is a scratch buffer.
    pub(super) fn build<'f>(
        headers: impl Iterator<Item = (&'f [u8], &'f [u8])>,
        values: &mut Vec<u8>,
        lines: &mut Vec<u8>,
        interner: &Interner<Self>,
    ) -> Arc<Self> {
        lines.clear();
        let mut date_bytes = 0;
        let mut links = LinkKind::None;
        let mut name_lengths = 0;
        let mut has_content_length = false;
        for (name, value) in headers {
            has_content_length |= name == b"content-length";
            name_lengths |= 1 << (name.len() % 32);
            links = links.max(LinkKind::classify(name, value));
            lines.extend_from_slice(name);
            lines.extend_from_slice(b": ");
            if !is_variable(name) {
                lines.extend_from_slice(value);
            } else if let Some([0, 0, 0, seconds @ ..]) =
                date::to_unix_seconds(value).map(u64::to_be_bytes)
            {
                lines.push(DATE_PLACEHOLDER);
                date_bytes += value.len();
                values.extend_from_slice(&seconds);
            } else {
                lines.push(TEXT_PLACEHOLDER);
                values.extend_from_slice(value);
                values.push(b'\n');
            }
            lines.extend_from_slice(b"\r\n");
        }
        if let Some(template) =
            interner.find(lines.as_slice(), |template| *template.lines == **lines)
        {
            // Avoid a redundant store: cache hits on all cores read this cache line.
            if !template.is_shared.load(Ordering::Relaxed) {
                template.is_shared.store(true, Ordering::Relaxed);
            }
            return template;
        }
        let lines = lines.as_slice().into();
        let is_shared = AtomicBool::new(false);
        Arc::new(Self { lines, date_bytes, name_lengths, has_content_length, links, is_shared })
    }

    pub(super) fn may_contain(&self, name: &[u8]) -> bool {
        self.name_lengths & 1 << (name.len() % 32) != 0
    }

    /// Upper bound for the bytes of its lines with these values.
    pub(super) fn max_len(&self, values: &[u8]) -> usize {
        self.lines.len() + self.date_bytes + values.len()
    }

    /// Writes the lines with these values.
    pub(super) fn write(&self, mut values: &[u8], out: &mut Vec<u8>) {
        let mut lines = &*self.lines;
        while let Some((before, [placeholder, after @ ..])) =
            memchr2(TEXT_PLACEHOLDER, DATE_PLACEHOLDER, lines)
                .and_then(|at| lines.split_at_checked(at))
        {
            out.extend_from_slice(before);
            lines = after;
            if *placeholder == TEXT_PLACEHOLDER {
                let (text, rest) = values.split_at(memchr(b'\n', values).unwrap_or(values.len()));
                out.extend_from_slice(text);
                values = rest.get(1..).unwrap_or_default();
            } else if let Some(([a, b, c, d, e], rest)) = values.split_first_chunk::<DATE_LEN>() {
                write_date(out, u64::from_be_bytes([0, 0, 0, *a, *b, *c, *d, *e]));
                values = rest;
            }
        }
        out.extend_from_slice(lines);
    }
}

fn is_variable(name: &[u8]) -> bool {
    VARIABLE_HEADERS.contains(&name) || VARIABLE_SUFFIXES.iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(fields: &[(&str, &str)]) -> (Arc<HeaderTemplate>, Vec<u8>, String) {
        let mut own = Vec::new();
        let fields = fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let frame = HeaderTemplate::build(fields, &mut own, &mut Vec::new(), &Interner::new());
        let mut text = Vec::new();
        frame.write(&own, &mut text);
        assert!(text.len() <= frame.max_len(&own));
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
        assert_eq!((one, own.len()), (other, DATE_LEN + 4 + 2));
        let want = "date: Fri, 15 Jan 2027 08:00:00 GMT\r\ncache-control: max-age=60\r\netag: \"a\"\r\n\
                    content-length: 5\r\n";
        assert_eq!(text, want);
        let (unusual, ..) = response("Friday, 15-Jan-27 08:00:00 GMT", "", "5");
        assert!(unusual.lines.starts_with(&[b"date: ".as_slice(), &[TEXT_PLACEHOLDER]].concat()));
    }

    proptest! {
        #[test]
        fn both_parts_are_the_same_lines_again(
            fields in proptest::collection::vec((
                proptest::sample::select(vec!["date", "etag", "x-request-id", "expires", "server"]),
                prop_oneof![
                    "[ -~\t]{0,12}",
                    (0..300_000_000_000_u64).prop_map(|seconds| {
                        String::from_utf8(date::format_unix_seconds(seconds).to_vec()).unwrap()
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
