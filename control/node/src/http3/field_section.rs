//! What h3 no longer tells once it has decoded a head: pseudo-fields that are repeated, out of place or empty
//! (RFC 9114 §4.3). h3 0.0.8 would take the last one.
//!
//! Reads the encoded lines (RFC 9204 §4.5), and decodes only two values: the priority, and the path, which h3 refuses
//! unless it is escaped.

use std::borrow::Cow;

use h3::error::Code;
use meridian_edge_http2::huffman;
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::target::{escape_target, is_path};

use crate::http3::fault::Fault;

/// The pseudo-fields of requests.
const PSEUDO: [&[u8]; 4] = [b":method", b":scheme", b":authority", b":path"];
const METHOD: usize = 0;
const SCHEME: usize = 1;
const AUTHORITY: usize = 2;
const PATH: usize = 3;

/// The entry of the static table with an empty `:authority` (RFC 9204, Appendix A).
const EMPTY_AUTHORITY: usize = 0;
/// Longer numbers do not occur in a head within its limit.
const MAX_DIGITS: u32 = 28;

/// Lines that cannot be read end the connection: there is no dynamic table, since this edge offers none.
const UNREADABLE: Fault =
    Fault::Connection(Code::QPACK_DECOMPRESSION_FAILED, "cannot decode the headers");

/// The kind of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Name {
    /// One of [`PSEUDO`].
    Pseudo(usize),
    /// A pseudo-field that requests do not have.
    Foreign,
    Priority,
    Usual,
}

/// A name or a value, as it is encoded.
#[derive(Debug, Clone, Copy)]
struct Text<'s> {
    bytes: &'s [u8],
    is_coded: bool,
}

impl<'s> Text<'s> {
    fn decode(self) -> Result<Cow<'s, [u8]>, Fault> {
        if !self.is_coded {
            return Ok(self.bytes.into());
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        huffman::decode(self.bytes, &mut decoded).ok_or(UNREADABLE)?;
        Ok(decoded.into())
    }
}

/// What was found in a valid section.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    pub(super) priority: Option<Priority>,
    /// The section with an escaped path, if it needs that.
    pub(super) escaped: Option<Vec<u8>>,
}

/// Checks the fields of a request (`is_head`), or those after its content.
pub(super) fn check(section: &[u8], is_head: bool) -> Result<Checked, Fault> {
    let lines = &mut &*section;
    let (inserted, _base) = (number(lines, 8), number(lines, 7));
    if inserted != Some(0) || _base.is_none() {
        return Err(UNREADABLE);
    }
    let (mut seen, mut has_usual, mut checked) = ([false; PSEUDO.len()], false, Checked::default());
    while !lines.is_empty() {
        let before = section.get(..section.len() - lines.len()).unwrap_or_default();
        let (name, value) = line(lines).ok_or(UNREADABLE)?;
        let is_empty = value.is_some_and(|value| value.bytes.is_empty());
        let known = match name {
            Name::Priority | Name::Usual => {
                if let Some(value) = value.filter(|_| name == Name::Priority) {
                    checked.priority = Some(Priority::parse(&value.decode()?));
                }
                has_usual = true;
                continue;
            }
            Name::Pseudo(known) if is_head && !has_usual && !is_empty => seen.get_mut(known),
            Name::Pseudo(_) | Name::Foreign => None,
        };
        match known {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(Fault::Message),
        }
        if let Some(path) = value.filter(|_| name == Name::Pseudo(PATH)) {
            let path = Some(path.decode()?).filter(|path| is_path(path)).ok_or(Fault::Message)?;
            checked.escaped =
                escape_target(&path).map(|path| [before, &encode_path(&path), lines].concat());
        }
    }
    Ok(checked)
}

/// A line with the name `:path` from the static table, and this value.
fn encode_path(path: &[u8]) -> Vec<u8> {
    const FULL: usize = 0x7f;
    let low_byte = |number: usize| u8::try_from(number & FULL).unwrap_or_default();
    let mut line = vec![0x51, low_byte(path.len().min(FULL))];
    if let Some(mut rest) = path.len().checked_sub(FULL) {
        while rest > FULL {
            line.push(0x80 | low_byte(rest));
            rest >>= 7;
        }
        line.push(low_byte(rest));
    }
    line.extend_from_slice(path);
    line
}

/// The name of the next line, and its value, unless that is one of the static table and not empty.
fn line<'s>(lines: &mut &'s [u8]) -> Option<(Name, Option<Text<'s>>)> {
    match *lines.first()? {
        first @ 0x80.. if first & 0x40 != 0 => {
            let entry = number(lines, 6)?;
            let empty = Text { bytes: &[], is_coded: false };
            Some((in_table(entry), (entry == EMPTY_AUTHORITY).then_some(empty)))
        }
        first @ 0x40..0x80 if first & 0x10 != 0 => {
            let name = in_table(number(lines, 4)?);
            Some((name, Some(text(lines, 7)?)))
        }
        0x20..0x40 => {
            let name = text(lines, 3)?.decode().ok()?;
            Some((named(&name), Some(text(lines, 7)?)))
        }
        _ => None, // refers to the dynamic table
    }
}

/// The name of an entry of the static table.
const fn in_table(entry: usize) -> Name {
    match entry {
        0 => Name::Pseudo(AUTHORITY),
        1 => Name::Pseudo(PATH),
        15..=21 => Name::Pseudo(METHOD),
        22 | 23 => Name::Pseudo(SCHEME),
        24..=28 | 63..=71 => Name::Foreign,
        _ => Name::Usual,
    }
}

fn named(name: &[u8]) -> Name {
    match PSEUDO.iter().position(|pseudo| name == *pseudo) {
        Some(known) => Name::Pseudo(known),
        None if name.starts_with(b":") => Name::Foreign,
        None if name == b"priority" => Name::Priority,
        None => Name::Usual,
    }
}

/// A text after a length of so many bits, with a bit before it for the Huffman code.
fn text<'a>(lines: &mut &'a [u8], bits: u32) -> Option<Text<'a>> {
    let is_coded = lines.first()? >> bits & 1 == 1;
    let length = number(lines, bits)?;
    let (bytes, rest) = lines.split_at_checked(length)?;
    *lines = rest;
    Some(Text { bytes, is_coded })
}

/// A number that begins in the last bits of a byte (RFC 7541 §5.1).
fn number(lines: &mut &[u8], bits: u32) -> Option<usize> {
    let full = usize::from(u8::MAX >> (8 - bits));
    let (first, mut rest) = lines.split_first()?;
    let mut number = usize::from(*first) & full;
    if number == full {
        for shift in (0..MAX_DIGITS).step_by(7) {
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
        let rows: [(&str, Vec<u8>, Result<(), Fault>); 14] = [
            ("sound", SOUND.to_vec(), Ok(())),
            ("with an authority", [SOUND, &[0x50, 1, b'h']].concat(), Ok(())),
            ("with a field", [SOUND, &[0x23, b'a', b'b', b'c', 0]].concat(), Ok(())),
            ("a field before", vec![0, 0, 0xc2, 0xd1], Err(Fault::Message)),
            ("two paths, indexed", [SOUND, &[0xc1]].concat(), Err(Fault::Message)),
            (
                "two paths, one with its name from the table",
                [SOUND, &[0x51, 2, b'/', b'b']].concat(),
                Err(Fault::Message),
            ),
            ("two paths, one written out", path(b":path", 0), Err(Fault::Message)),
            ("two paths, one in Huffman code", coded, Err(Fault::Message)),
            ("a status", [SOUND, &[0xd9]].concat(), Err(Fault::Message)),
            ("an empty authority", [SOUND, &[0xc0]].concat(), Err(Fault::Message)),
            (
                "a protocol",
                [SOUND, &[0x27, 2], b":protocol", &[1, b'x']].concat(),
                Err(Fault::Message),
            ),
            ("an entry of the dynamic table", vec![0, 0, 0x80], Err(UNREADABLE)),
            ("inserted entries", vec![2, 0, 0x80], Err(UNREADABLE)),
            ("a cut value", [SOUND, &[0x50, 9, b'h']].concat(), Err(UNREADABLE)),
        ];
        for (what, section, want) in rows {
            assert_eq!(check(&section, true).map(drop), want, "{what}");
        }
        assert_eq!(check(SOUND, false), Err(Fault::Message), "after the content");
        assert_eq!(check(&[0, 0, 0xc2], false), Ok(Checked::default()));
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
            assert_eq!(check(&escaped, true), Ok(Checked { priority, escaped: None }));
            assert_eq!(
                check(&with_path("\""), true),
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
            assert_eq!(number(&mut &*bytes, bits), want, "{bytes:?}");
        }
    }
}
