//! Detects what is no longer visible once h3 has decoded a head: pseudo-headers that are repeated,
//! misplaced or empty (RFC 9114 §4.3). h3 0.0.8 would use the last one.
//!
//! Reads the encoded field lines (RFC 9204 §4.5), and decodes only two values: the priority, and
//! the path, which h3 rejects unless it is escaped.

use std::borrow::Cow;

use h3::error::Code;
use meridian_edge_http2::huffman;
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::target::{escape_target, is_path};

use crate::http3::error::ProtocolError;

/// The pseudo-headers of requests.
const PSEUDO: [&[u8]; 4] = [b":method", b":scheme", b":authority", b":path"];
const METHOD: usize = 0;
const SCHEME: usize = 1;
const AUTHORITY: usize = 2;
const PATH: usize = 3;

/// The entry of the static table with an empty `:authority` (RFC 9204, Appendix A).
const EMPTY_AUTHORITY: usize = 0;
/// Larger integers do not occur in a head that is within its size limit.
const MAX_INTEGER_BITS: u32 = 28;

/// Undecodable lines end the connection: there is no dynamic table, since this edge offers none.
const DECODE_ERROR: ProtocolError =
    ProtocolError::Connection(Code::QPACK_DECOMPRESSION_FAILED, "cannot decode the headers");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HeaderKind {
    /// One of [`PSEUDO`].
    Pseudo(usize),
    /// A pseudo-header that is not allowed in requests.
    InvalidPseudo,
    Priority,
    Regular,
}

/// A name or a value, as it is encoded.
#[derive(Debug, Clone, Copy)]
struct StringLiteral<'s> {
    bytes: &'s [u8],
    is_huffman: bool,
}

impl<'s> StringLiteral<'s> {
    fn decode(self) -> Result<Cow<'s, [u8]>, ProtocolError> {
        if !self.is_huffman {
            return Ok(self.bytes.into());
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        huffman::decode(self.bytes, &mut decoded).ok_or(DECODE_ERROR)?;
        Ok(decoded.into())
    }
}

/// The result of checking a valid field section.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    pub(super) priority: Option<Priority>,
    /// The re-encoded section, if its path needed escaping.
    pub(super) escaped: Option<Vec<u8>>,
}

/// Checks the headers (`is_head`) or the trailers of a request.
pub(super) fn check_section(section: &[u8], is_head: bool) -> Result<Checked, ProtocolError> {
    let lines = &mut &*section;
    let inserted = decode_integer(lines, 8);
    let _base = decode_integer(lines, 7);
    if inserted != Some(0) || _base.is_none() {
        return Err(DECODE_ERROR);
    }
    let mut seen = [false; PSEUDO.len()];
    let mut has_regular = false;
    let mut checked = Checked::default();
    while !lines.is_empty() {
        let before = section.get(..section.len() - lines.len()).unwrap_or_default();
        let (name, value) = decode_line(lines).ok_or(DECODE_ERROR)?;
        let is_empty = value.is_some_and(|value| value.bytes.is_empty());
        let index = match name {
            HeaderKind::Priority | HeaderKind::Regular => {
                if let Some(value) = value.filter(|_| name == HeaderKind::Priority) {
                    checked.priority = Some(Priority::parse(&value.decode()?));
                }
                has_regular = true;
                continue;
            }
            HeaderKind::Pseudo(index) if is_head && !has_regular && !is_empty => {
                seen.get_mut(index)
            }
            HeaderKind::Pseudo(_) | HeaderKind::InvalidPseudo => None,
        };
        match index {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(ProtocolError::Message),
        }
        if let Some(path) = value.filter(|_| name == HeaderKind::Pseudo(PATH)) {
            let path =
                Some(path.decode()?).filter(|path| is_path(path)).ok_or(ProtocolError::Message)?;
            checked.escaped =
                escape_target(&path).map(|path| [before, &encode_path(&path), lines].concat());
        }
    }
    Ok(checked)
}

/// Encodes a field line with the name `:path` from the static table, and this value.
fn encode_path(path: &[u8]) -> Vec<u8> {
    const PREFIX_MAX: usize = 0x7f;
    let low_byte = |number: usize| u8::try_from(number & PREFIX_MAX).unwrap_or_default();
    let mut line = vec![0x51, low_byte(path.len().min(PREFIX_MAX))];
    if let Some(mut rest) = path.len().checked_sub(PREFIX_MAX) {
        while rest > PREFIX_MAX {
            line.push(0x80 | low_byte(rest));
            rest >>= 7;
        }
        line.push(low_byte(rest));
    }
    line.extend_from_slice(path);
    line
}

/// Decodes the name of the next field line, and its value unless that is a non-empty value of the
/// static table.
fn decode_line<'s>(lines: &mut &'s [u8]) -> Option<(HeaderKind, Option<StringLiteral<'s>>)> {
    match *lines.first()? {
        first @ 0x80.. if first & 0x40 != 0 => {
            let entry = decode_integer(lines, 6)?;
            let empty = StringLiteral { bytes: &[], is_huffman: false };
            Some((classify_static(entry), (entry == EMPTY_AUTHORITY).then_some(empty)))
        }
        first @ 0x40..0x80 if first & 0x10 != 0 => {
            let name = classify_static(decode_integer(lines, 4)?);
            Some((name, Some(decode_string(lines, 7)?)))
        }
        0x20..0x40 => {
            let name = decode_string(lines, 3)?.decode().ok()?;
            Some((classify_name(&name), Some(decode_string(lines, 7)?)))
        }
        _ => None, // refers to the dynamic table
    }
}

/// Classifies a static table entry by its name.
const fn classify_static(entry: usize) -> HeaderKind {
    match entry {
        0 => HeaderKind::Pseudo(AUTHORITY),
        1 => HeaderKind::Pseudo(PATH),
        15..=21 => HeaderKind::Pseudo(METHOD),
        22 | 23 => HeaderKind::Pseudo(SCHEME),
        24..=28 | 63..=71 => HeaderKind::InvalidPseudo,
        _ => HeaderKind::Regular,
    }
}

fn classify_name(name: &[u8]) -> HeaderKind {
    match PSEUDO.iter().position(|pseudo| name == *pseudo) {
        Some(index) => HeaderKind::Pseudo(index),
        None if name.starts_with(b":") => HeaderKind::InvalidPseudo,
        None if name == b"priority" => HeaderKind::Priority,
        None => HeaderKind::Regular,
    }
}

/// Decodes a string literal whose length has a prefix of `bits` bits, preceded by the Huffman flag.
fn decode_string<'a>(lines: &mut &'a [u8], bits: u32) -> Option<StringLiteral<'a>> {
    let is_huffman = lines.first()? >> bits & 1 == 1;
    let length = decode_integer(lines, bits)?;
    let (bytes, rest) = lines.split_at_checked(length)?;
    *lines = rest;
    Some(StringLiteral { bytes, is_huffman })
}

/// Decodes an integer with a prefix of `bits` bits (RFC 7541 §5.1).
fn decode_integer(lines: &mut &[u8], bits: u32) -> Option<usize> {
    let prefix_max = usize::from(u8::MAX >> (8 - bits));
    let (first, mut rest) = lines.split_first()?;
    let mut number = usize::from(*first) & prefix_max;
    if number == prefix_max {
        for shift in (0..MAX_INTEGER_BITS).step_by(7) {
            let (byte, after) = rest.split_first()?;
            rest = after;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                *lines = rest;
                return Some(number);
            }
        }
        return None;
    }
    *lines = rest;
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `:method: GET`, `:scheme: https`, `:path: /` from the static table.
    const SOUND: &[u8] = &[0, 0, 0xd1, 0xd7, 0xc1];

    #[test]
    fn finds_pseudo_fields_in_every_form() {
        let path =
            |name: &[u8], flag: u8| [SOUND, &[0x20 | flag | 5], name, &[2, b'/', b'b']].concat();
        let coded = [SOUND, &[0x28 | 4, 0xb9, 0x58, 0xd3, 0x3f, 2, b'/', b'b']].concat();
        let rows: [(&str, Vec<u8>, Result<(), ProtocolError>); 14] = [
            ("sound", SOUND.to_vec(), Ok(())),
            ("with an authority", [SOUND, &[0x50, 1, b'h']].concat(), Ok(())),
            ("with a field", [SOUND, &[0x23, b'a', b'b', b'c', 0]].concat(), Ok(())),
            ("a field before", vec![0, 0, 0xc2, 0xd1], Err(ProtocolError::Message)),
            ("two paths, indexed", [SOUND, &[0xc1]].concat(), Err(ProtocolError::Message)),
            (
                "two paths, one with its name from the table",
                [SOUND, &[0x51, 2, b'/', b'b']].concat(),
                Err(ProtocolError::Message),
            ),
            ("two paths, one written out", path(b":path", 0), Err(ProtocolError::Message)),
            ("two paths, one in Huffman code", coded, Err(ProtocolError::Message)),
            ("a status", [SOUND, &[0xd9]].concat(), Err(ProtocolError::Message)),
            ("an empty authority", [SOUND, &[0xc0]].concat(), Err(ProtocolError::Message)),
            (
                "a protocol",
                [SOUND, &[0x27, 2], b":protocol", &[1, b'x']].concat(),
                Err(ProtocolError::Message),
            ),
            ("an entry of the dynamic table", vec![0, 0, 0x80], Err(DECODE_ERROR)),
            ("inserted entries", vec![2, 0, 0x80], Err(DECODE_ERROR)),
            ("a cut value", [SOUND, &[0x50, 9, b'h']].concat(), Err(DECODE_ERROR)),
        ];
        for (what, section, want) in rows {
            assert_eq!(check_section(&section, true).map(drop), want, "{what}");
        }
        assert_eq!(check_section(SOUND, false), Err(ProtocolError::Message), "after the content");
        assert_eq!(check_section(&[0, 0, 0xc2], false), Ok(Checked::default()));
    }

    #[test]
    fn escapes_the_path_and_finds_the_priority() {
        for padding in [0, 121, 122, 123, 249, 250, 20_000] {
            let with_path = |end: &str| {
                let path = encode_path(format!("/?{}{end}", "a".repeat(padding)).as_bytes());
                [&[0, 0, 0xd1, 0xd7], &path[..], b"\x27\x01priority\x03u=1"].concat()
            };
            let priority = Some(Priority { urgency: 1, is_incremental: false });
            let escaped = with_path("%22");
            assert_eq!(check_section(&escaped, true), Ok(Checked { priority, escaped: None }));
            assert_eq!(
                check_section(&with_path("\""), true),
                Ok(Checked { priority, escaped: Some(escaped) })
            );
        }
    }

    #[test]
    fn numbers_have_a_limit() {
        for (bytes, bits, want) in [
            (&[10][..], 5, Some(10)),
            (&[31, 154, 10], 5, Some(1337)),
            (&[31, 154], 5, None),
            (&[255, 255, 255, 255, 255, 255, 255, 255, 255, 127], 8, None),
        ] {
            assert_eq!(decode_integer(&mut &*bytes, bits), want, "{bytes:?}");
        }
    }
}
