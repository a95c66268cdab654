//! Decodes user-supplied text files from editors, spreadsheets and shells of any system.
//!
//! All code that reads a hand-written or exported file starts here. Tables continue in
//! [`crate::rows`].
//!
//! | file | is read as |
//! | --- | --- |
//! | with a byte order mark | UTF-8 or UTF-16, without the mark |
//! | UTF-16 without a mark that begins with an ASCII character | UTF-16 |
//! | XML that declares an encoding | that encoding |
//! | gzipped, also in several parts | its content, by the same rules |
//! | anything else | UTF-8 |
//!
//! [`read_all_text()`] also turns a lone carriage return into a line feed, removes the marks of
//! joined files, and accepts ASCII with the no-break spaces of Windows-1252.
//!
//! # Invariants
//! - Code pages are never guessed: the same byte is `è` in Windows-1252 and `č` in Windows-1250.
//!   Such text is rejected with its line and column.
//! - No error quotes the file, which may contain secrets.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

use crate::units::ByteSize;

/// The content of a file, in UTF-8.
pub type Input<'a> = Box<dyn BufRead + Send + 'a>;

/// The size of the read buffer.
const BUFFER_SIZE: usize = 1 << 16;

/// Max size of a byte order mark.
const MAX_MARK_SIZE: u64 = 3;

/// Max length of an XML declaration.
const MAX_DECLARATION: usize = 256;

/// The no-break space of all Windows and ISO 8859 code pages.
const NO_BREAK_SPACE: u8 = 0xa0;

/// The first bytes of ZIP archives such as `.xlsx`, and of `.xls`.
const ARCHIVES: [&[u8]; 2] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];

/// Why a file cannot be read as text.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be opened or read.
    #[error("cannot be read: {0}")]
    Read(io::Error),
    /// The file exceeds the size limit.
    #[error("must be at most {}", ByteSize::bytes(*.limit))]
    TooLong {
        /// The limit, in bytes.
        limit: u64,
    },
    /// Memory has run out before the limit, as for a stream of unknown size.
    #[error("is too large for the memory of this process; the limit is {}", ByteSize::bytes(*.limit))]
    NoMemory {
        /// The limit, in bytes.
        limit: u64,
    },
    /// The file is a ZIP archive or a spreadsheet.
    #[error("is a spreadsheet or an archive: export it as text or CSV, in UTF-8")]
    Archive,
    /// The file is no text in any encoding.
    #[error("is a binary file, such as a database or an archive, but must be text")]
    Binary,
    /// The file is not UTF-8 and declares no other encoding.
    #[error(
        "line {line}: character {column} is not UTF-8, but perhaps Windows-1252: save the file as UTF-8"
    )]
    Encoding {
        /// The first invalid line, counted from 1.
        line: usize,
        /// The position in that line, counted from 1.
        column: usize,
    },
    /// The encoding changes within the file, as after `>>` in PowerShell.
    #[error("line {line}: mixes UTF-16 with another encoding: save the whole file as UTF-8")]
    MixedEncodings {
        /// The first line that cannot be decoded, counted from 1.
        line: usize,
    },
}

/// Reads the text in `file`, up to `limit` bytes. Blocks.
///
/// # Errors
/// If it is unreadable, too long or not text. The message does not include the file name.
pub fn read_text_file(file: &Path, limit: u64) -> Result<String, TextError> {
    let file = File::open(file).map_err(TextError::Read)?;
    let size = file.metadata().map_err(TextError::Read)?.len();
    decode_text(file, size, limit)
}

/// Reads up to `limit` bytes. If `min_size`, such as the size of the file, is larger, reads nothing.
/// Blocks.
///
/// # Errors
/// If `input` is unreadable or too long.
pub fn read_bytes(input: Input<'_>, min_size: u64, limit: u64) -> Result<Vec<u8>, TextError> {
    if min_size > limit {
        return Err(TextError::TooLong { limit });
    }
    // A buffer that grows would take up to twice the size.
    let mut bytes = Vec::new();
    let capacity = ByteSize::bytes(min_size + MAX_MARK_SIZE).to_usize();
    bytes.try_reserve_exact(capacity).map_err(|_full| TextError::NoMemory { limit })?;
    match input.take(limit.saturating_add(1)).read_to_end(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::OutOfMemory => Err(TextError::NoMemory { limit }),
        Err(error) => Err(TextError::Read(error)),
        Ok(size) if size as u64 > limit => Err(TextError::TooLong { limit }),
        Ok(_) => Ok(bytes),
    }
}

/// Reads all text from `reader`, up to `limit` bytes. Blocks.
///
/// # Errors
/// If it is unreadable, too long or not text.
pub fn read_all_text<'a>(reader: impl Read + Send + 'a, limit: u64) -> Result<String, TextError> {
    decode_text(reader, 0, limit)
}

/// `size` is that of the file, or 0 if it is unknown.
fn decode_text<'a>(
    reader: impl Read + Send + 'a,
    size: u64,
    limit: u64,
) -> Result<String, TextError> {
    let (input, encoding) = decode_stream(reader).map_err(TextError::Read)?;
    let size = size.saturating_sub(MAX_MARK_SIZE);
    let bytes = read_bytes(input, if encoding == UTF_8 { size } else { size / 2 }, limit)?;
    if ARCHIVES.iter().any(|start| bytes.starts_with(start)) {
        return Err(TextError::Archive);
    }
    if is_binary(&bytes) {
        return Err(TextError::Binary);
    }
    let text = match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => decode_spaces(error.as_bytes(), error.utf8_error().valid_up_to())?,
    };
    let text = normalize_lines(text);
    if let Some(offset) = find_encoding_change(&text, encoding) {
        let before = text.get(..offset).unwrap_or_default();
        return Err(TextError::MixedEncodings { line: before.split('\n').count() });
    }
    Ok(text)
}

/// Whether `bytes` are not UTF-8, and start with control characters that text does not have.
fn is_binary(bytes: &[u8]) -> bool {
    // Appended UTF-16 has such bytes too, for Cyrillic and other scripts.
    let start = bytes.windows(2).take(1024).take_while(|pair| Encoding::for_bom(pair).is_none());
    let controls = start.filter(|pair| matches!(pair, [1..=8 | 0x0e..=0x19, _] | [0, 0]));
    controls.count() > 1 && str::from_utf8(bytes).is_err()
}

/// Decodes `bytes`, of which the first `valid` are UTF-8, if only no-break spaces are not ASCII.
fn decode_spaces(bytes: &[u8], valid: usize) -> Result<String, TextError> {
    if bytes.iter().all(|byte| byte.is_ascii() || *byte == NO_BREAK_SPACE) {
        return Ok(bytes.iter().copied().map(char::from).collect());
    }
    let (before, after) = bytes.split_at_checked(valid).unwrap_or((bytes, &[]));
    let before = normalize_lines(String::from_utf8_lossy(before).into_owned());
    let line = before.split('\n').count();
    if Encoding::for_bom(after).is_some() {
        return Err(TextError::MixedEncodings { line });
    }
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    Err(TextError::Encoding { line, column })
}

/// Ends all lines with LF or CRLF. Removes the byte order marks of joined files, and the Ctrl-Z
/// that `copy` appends on Windows.
fn normalize_lines(mut text: String) -> String {
    text.truncate(text.trim_end_matches('\u{1a}').len());
    let has_lone_return = text.split('\r').skip(1).any(|rest| !rest.starts_with('\n'));
    if has_lone_return {
        text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace('\r', "\n");
    }
    if text.contains('\u{feff}') {
        text = text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect();
    }
    text
}

/// The offset at which `text` shows that a part of it was not in `encoding`.
fn find_encoding_change(text: &str, encoding: &'static Encoding) -> Option<usize> {
    if encoding != UTF_16LE && encoding != UTF_16BE {
        // In UTF-16, every other byte of ASCII text is zero.
        let mut zeros = text.match_indices('\0').map(|(offset, _)| offset);
        return zeros.find(|offset| text.as_bytes().get(offset + 2) == Some(&0));
    }
    // Appended ASCII decodes to a line of characters that each consist of two ASCII bytes.
    let is_pair = |c: char| {
        let bytes = u16::try_from(u32::from(c)).map(u16::to_be_bytes);
        bytes.is_ok_and(|bytes| bytes.iter().all(|byte| matches!(byte, b'\t'..=b'~')))
    };
    let last = text.rsplit('\n').next().unwrap_or_default();
    let is_appended = last.chars().count() > 1 && last.chars().all(is_pair);
    let appended = is_appended.then_some(text.len() - last.len());
    text.find(['\0', char::REPLACEMENT_CHARACTER]).or(appended)
}

/// Whether `c` is white space or invisible, as in text that was copied from a web page.
pub(crate) fn is_blank(c: char) -> bool {
    c.is_whitespace()
        || matches!(c, '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}')
        || c == '\u{feff}'
}

/// Trims white space, including no-break and zero-width spaces, and direction marks.
pub fn trim_blank(text: &str) -> &str {
    text.trim_matches(is_blank)
}

/// The trimmed lines of `text` that are not empty, with their numbers, counted from 1.
pub fn list_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(trim_blank)).filter(|(_, line)| !line.is_empty())
}

/// A hint for a syntax error in `line` of `text`, counted from 1, if the line has a typographic
/// quote or space from a word processor or web page. Otherwise empty.
pub fn typography_hint(text: &str, line: usize) -> String {
    let line = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let suspect = line.chars().find(|c| match c {
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{3000}' => true, // spaces
        '\u{2018}'..='\u{201f}' | '\u{ff02}' => true,                         // quotes
        _ => false,
    });
    suspect.map_or_else(String::new, |c| {
        let kind = if c.is_whitespace() || c == '\u{200b}' { "space" } else { "quote" };
        format!("; {c:?} is not the {kind} of a keyboard: type it again")
    })
}

/// Decodes `reader` to UTF-8 as a stream of any length. Without a declared encoding, invalid UTF-8
/// is passed through: the caller can report the line.
///
/// # Errors
/// If its start cannot be read, or declares an unknown encoding.
pub fn decode_utf8<'a>(reader: impl Read + Send + 'a) -> io::Result<Input<'a>> {
    decode_stream(reader).map(|(input, _)| input)
}

fn decode_stream<'a>(reader: impl Read + Send + 'a) -> io::Result<(Input<'a>, &'static Encoding)> {
    let mut input = decompress(reader)?;
    let start = input.fill_buf()?;
    let encoding = detect_encoding(start)?;
    if encoding != UTF_8 {
        let decoder = DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(input);
        return Ok((Box::new(BufReader::with_capacity(BUFFER_SIZE, decoder)), encoding));
    }
    if start.starts_with(b"\xef\xbb\xbf") {
        input.consume(3);
    }
    Ok((input, encoding))
}

/// Decompresses `reader` if it is gzipped, without decoding it: for binary files.
///
/// # Errors
/// If its start cannot be read.
pub fn decompress<'a>(reader: impl Read + Send + 'a) -> io::Result<Input<'a>> {
    let mut input = BufReader::with_capacity(BUFFER_SIZE, reader);
    if !input.fill_buf()?.starts_with(&[0x1f, 0x8b]) {
        return Ok(Box::new(input));
    }
    Ok(Box::new(BufReader::with_capacity(BUFFER_SIZE, MultiGzDecoder::new(input))))
}

/// The encoding of a file that begins with `start`.
fn detect_encoding(start: &[u8]) -> io::Result<&'static Encoding> {
    if let Some((encoding, _)) = Encoding::for_bom(start) {
        return Ok(encoding);
    }
    match start {
        [0, 0, ..] => {}
        [0, ..] => return Ok(UTF_16BE),
        [_, 0, ..] => return Ok(UTF_16LE),
        _ => {}
    }
    let Some(label) = xml_encoding(start) else { return Ok(UTF_8) };
    let encoding = Encoding::for_label(label.as_bytes()).ok_or_else(|| {
        let rule = format!("line 1: the encoding {label:?} is unknown: save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, rule)
    })?;
    // A declaration that is readable as ASCII is not UTF-16, whatever it claims.
    Ok(encoding.output_encoding())
}

/// The encoding that an XML declaration names.
fn xml_encoding(start: &[u8]) -> Option<&str> {
    let start = start.get(..MAX_DECLARATION).unwrap_or(start).strip_prefix(b"<?xml")?;
    let length = start.iter().position(|byte| *byte == b'>')?;
    let declaration = str::from_utf8(start.get(..length)?).ok()?;
    let (_, value) = declaration.split_once("encoding")?;
    let value = value.trim_start().strip_prefix('=')?.trim_start();
    let quote = value.chars().next().filter(|quote| matches!(quote, '"' | '\''))?;
    value.split(quote).nth(1)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::{decode_utf8, list_lines, read_all_text, typography_hint};

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(bytes).unwrap();
        packed.finish().unwrap()
    }

    fn wide(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn reads_the_encodings_that_people_save() {
        let plain = "/café\r\n/日本\n";
        let marked = format!("\u{feff}{plain}");
        let files = [
            plain.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            wide(&marked, u16::to_le_bytes),
            wide(&marked, u16::to_be_bytes),
            wide(plain, u16::to_le_bytes),
            wide(plain, u16::to_be_bytes),
        ];
        for file in files {
            assert_eq!(read_all_text(file.as_slice(), 99).unwrap(), plain, "{file:x?}");
            let twice = [gzipped(&file), gzipped(b"")].concat();
            assert_eq!(read_all_text(twice.as_slice(), 99).unwrap(), plain, "{file:x?} gzipped");
        }
        for short in ["", "a", "/a"] {
            assert_eq!(read_all_text(short.as_bytes(), 99).unwrap(), short);
        }
    }

    #[test]
    fn reads_files_that_several_programs_wrote() {
        let rows: [(&[u8], &str); 6] = [
            (b"a\rb\r", "a\nb\n"),
            (b"a\rb\r\nc\r\r\nd\n", "a\nb\nc\nd\n"),
            (b"\xef\xbb\xbfa\r\n\xef\xbb\xbfb\r\n\x1a", "a\r\nb\r\n"),
            (b"a\xa0\n", "a\u{a0}\n"),
            (b"ab\0c", "ab\0c"),
            (b"\xff\xfea\0\n\0\xff\xfeb\0", "a\nb"),
        ];
        for (bytes, want) in rows {
            assert_eq!(read_all_text(bytes, 99).unwrap(), want, "{bytes:x?}");
        }
        let lines: Vec<_> = list_lines("\u{200b}a b\u{a0}\r\n \u{feff}\n\u{202a}c").collect();
        assert_eq!(lines, [(1, "a b"), (3, "c")]);
    }

    #[test]
    fn xml_is_read_in_its_declared_encoding() {
        let rows: [(&str, &[u8], &str); 7] = [
            ("encoding=\"ISO-8859-1\"", b"\xe9", "é"),
            ("encoding = 'windows-1252' standalone=\"yes\"", b"\x80", "€"),
            ("encoding=\"windows-1251\"", b"\xe9", "й"),
            ("encoding=\"Shift_JIS\"", b"\x93\xfa", "日"),
            ("encoding=\"UTF-8\"", "é".as_bytes(), "é"),
            ("encoding=\"utf-16\"", "é".as_bytes(), "é"),
            ("", "é".as_bytes(), "é"),
        ];
        for (attribute, letter, want) in rows {
            let head = format!("<?xml version=\"1.0\" {attribute}?><a>");
            let found = read_all_text([head.as_bytes(), letter].concat().as_slice(), 99).unwrap();
            assert_eq!(found, format!("{head}{want}"));
        }
        let error =
            read_all_text(&b"<?xml version='1.0' encoding='klingon'?>"[..], 99).unwrap_err();
        assert!(error.to_string().contains("\"klingon\" is unknown"), "{error}");
    }

    #[test]
    fn errors_name_the_cause() {
        let mixed = "line 2: mixes UTF-16 with another encoding: save the whole file as UTF-8";
        let binary = "is a binary file, such as a database or an archive, but must be text";
        let rows: [(&[u8], &str); 9] = [
            (b"\0\0\x01\0\0\x02\xab\xcd\xefMaxMind.com", binary),
            (b"\xfd7zXZ\0\0\x04\xe6", binary),
            (
                b"/a\r\n/caf\xe9\r\n/b",
                "line 2: character 5 is not UTF-8, but perhaps Windows-1252: save the file as UTF-8",
            ),
            (b"/a\n\xff\xfe/\0b\0", mixed),
            (b"/a\n/\0b\0\n\0", mixed),
            (b"\xff\xfea\0\n\0/bc\n", mixed),
            (b"\xff\xfea\0\n\0/b\n", mixed),
            (
                b"PK\x03\x04\x14",
                "is a spreadsheet or an archive: export it as text or CSV, in UTF-8",
            ),
            (&[b'a'; 33], "must be at most 32B"),
        ];
        for (bytes, want) in rows {
            assert_eq!(read_all_text(bytes, 32).unwrap_err().to_string(), want);
        }
        assert_eq!(read_all_text(&[b'a'; 32][..], 32).unwrap().len(), 32);
        assert!(read_all_text(gzipped(&[b'a'; 33]).as_slice(), 32).is_err());
    }

    #[test]
    fn syntax_errors_name_letters_that_look_alike() {
        let text = "a = 1\nb = \u{201c}x\u{201d}\nc\u{a0}= 2";
        let want = [
            "",
            "; '\u{201c}' is not the quote of a keyboard: type it again",
            "; '\\u{a0}' is not the space of a keyboard: type it again",
            "",
        ];
        for (line, want) in (1..).zip(want) {
            assert_eq!(typography_hint(text, line), want);
        }
    }

    #[test]
    fn streams_keep_what_is_not_text() {
        let mut found = Vec::new();
        decode_utf8(&b"\xef\xbb\xbfa\xff\n"[..]).unwrap().read_to_end(&mut found).unwrap();
        assert_eq!(found, b"a\xff\n");
    }
}
