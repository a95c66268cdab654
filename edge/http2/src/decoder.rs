//! The HPACK decoder (RFC 7541 §6).

use crate::frame::{Code, ProtocolError};
use crate::huffman;
use crate::table::{DEFAULT_SIZE, Table, entry_size};

const DECODE_ERROR: ProtocolError =
    ProtocolError::new(Code::Compression, "a header block cannot be decoded");
/// Guards against HPACK bombs: a few bytes can refer to a large header again and again.
pub(crate) const TOO_LARGE: ProtocolError =
    ProtocolError::new(Code::EnhanceYourCalm, "the headers are far above the size limit");

/// Passes each header of a block to the callback.
///
/// # Errors
/// If the block is malformed, or its headers exceed the size limit. The table is then unusable.
pub(crate) fn decode_block(
    table: &mut Table,
    mut block: &[u8],
    mut max_size: usize,
    mut on_header: impl FnMut(&[u8], &[u8]),
) -> Result<(), ProtocolError> {
    let block = &mut block;
    while let Some(0x20..0x40) = block.first() {
        table.resize(
            decode_integer(block, 5).filter(|size| *size <= DEFAULT_SIZE).ok_or(DECODE_ERROR)?,
        );
    }
    let mut buffer = Vec::with_capacity(2 * block.len());
    while let Some(&first) = block.first() {
        let (name, value) = match first {
            0x80.. => decode_integer(block, 7).and_then(|number| table.get(number)),
            0x40.. => decode_literal(table, block, 6, &mut buffer),
            0x20.. => None, // size updates must precede all headers
            _ => decode_literal(table, block, 4, &mut buffer),
        }
        .ok_or(DECODE_ERROR)?;
        max_size = max_size.checked_sub(entry_size(name, value)).ok_or(TOO_LARGE)?;
        on_header(name, value);
        if let (0x40..0x80, length) = (first, name.len()) {
            let (name, value) = buffer.split_at(length);
            table.insert(name, value);
        }
    }
    Ok(())
}

/// Decodes the name and the value of a literal header into the buffer.
fn decode_literal<'r>(
    table: &Table,
    block: &mut &[u8],
    bits: u32,
    buffer: &'r mut Vec<u8>,
) -> Option<(&'r [u8], &'r [u8])> {
    buffer.clear();
    match decode_integer(block, bits)? {
        0 => decode_string(block, buffer)?,
        index => buffer.extend_from_slice(table.get(index)?.0),
    }
    let name = buffer.len();
    decode_string(block, buffer)?;
    Some(buffer.split_at(name))
}

/// Decodes and appends a string literal (§5.2).
fn decode_string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_huffman = *block.first()? >= 0x80;
    let length = decode_integer(block, 7)?;
    let text = block.split_off(..length)?;
    if is_huffman {
        return huffman::decode(text, out);
    }
    out.extend_from_slice(text);
    Some(())
}

/// Decodes an integer with a prefix of `bits` bits (§5.1). No block needs more than four further
/// bytes.
fn decode_integer(block: &mut &[u8], bits: u32) -> Option<usize> {
    let prefix_max = u8::MAX >> (8 - bits);
    let mut number = usize::from(block.split_off_first()? & prefix_max);
    if number < prefix_max.into() {
        return Some(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = block.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(table: &mut Table, block: &[u8], most: usize) -> Result<String, ProtocolError> {
        let mut lines = Vec::new();
        decode_block(table, block, most, |name, value| {
            lines.extend([name, b"=", value, b" "].concat())
        })?;
        Ok(String::from_utf8(lines).unwrap())
    }

    /// RFC 7541, Appendix C.4.
    #[test]
    fn reads_the_requests_of_the_standard() {
        let rows: [(&[u8], &str); 3] = [
            (
                b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
                ":method=GET :scheme=http :path=/ :authority=www.example.com ",
            ),
            (
                b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
                ":method=GET :scheme=http :path=/ :authority=www.example.com cache-control=no-cache ",
            ),
            (
                b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
                ":method=GET :scheme=https :path=/index.html :authority=www.example.com custom-key=custom-value ",
            ),
        ];
        let mut table = Table::new();
        for (block, want) in rows {
            assert_eq!(lines(&mut table, block, 1_000).as_deref(), Ok(want));
        }
    }

    #[test]
    fn refuses_what_cannot_be_read() {
        let rows: [(&str, &[u8]); 7] = [
            ("field 0", b"\x80"),
            ("a field that the table lacks", b"\xbe"),
            ("a name that the table lacks", b"\x7e\x00"),
            ("a cut value", b"\x01\x05abc"),
            ("a table above its limit", b"\x3f\xe2\x1f"),
            ("a size behind a field", b"\x82\x20"),
            ("an endless number", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ];
        for (what, block) in rows {
            assert_eq!(lines(&mut Table::new(), block, 1_000), Err(DECODE_ERROR), "{what}");
        }
    }

    #[test]
    fn a_field_keeps_a_name_that_it_evicts() {
        let block = b"\x3f\x03\x40\x01x\x011\x7e\x012\xbe"; // the table has room for one
        assert_eq!(lines(&mut Table::new(), block, 1_000).as_deref(), Ok("x=1 x=2 x=2 "));
    }

    #[test]
    fn repeated_fields_count_with_their_size() {
        let block = b"\x40\x01x\x011\xbe\xbe";
        assert!(lines(&mut Table::new(), block, 3 * 34).is_ok());
        assert_eq!(lines(&mut Table::new(), block, 3 * 34 - 1), Err(TOO_LARGE));
    }
}
