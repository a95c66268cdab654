//! Decodes user-supplied text files from editors, spreadsheets and shells of any system.
//!
//! All code that reads a hand-written or exported file starts here. Tables continue in
//! [`crate::rows`].
//!
//! A file is UTF-8, or UTF-16 with a byte order mark, and may be gzipped. [`read_all_text()`] also
//! turns a lone carriage return into a line feed.
//!
//! # Invariants
//! - Encodings are never guessed: the same byte is `è` in Windows-1252 and `č` in Windows-1250.
//!   Such text is rejected with its line and column.
//! - No error quotes the file, which may contain secrets.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

use crate::units::ByteSize;

/// The content of a file, in UTF-8.
pub type Input<'a> = Box<dyn BufRead + Send + 'a>;

/// The size of the read buffer.
const BUFFER_SIZE: usize = 1 << 16;

/// Max size of a byte order mark.
const MAX_MARK_SIZE: u64 = 3;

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
    /// The file has the NUL bytes of binary data or UTF-16.
    #[error(
        "is binary, or has UTF-16 without a byte order mark at its start: save it as UTF-8 text"
    )]
    Binary,
    /// The file is in a code page, or its encoding changes, as after `Add-Content` in PowerShell.
    #[error(
        "line {line}: character {column} is not UTF-8 text, but perhaps Windows-1252 or from a \
         joined file: save the whole file as UTF-8"
    )]
    Encoding {
        /// The first invalid line, counted from 1.
        line: usize,
        /// The position in that line, counted from 1.
        column: usize,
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
    let mut input = decompress(reader).map_err(TextError::Read)?;
    let start = input.fill_buf().map_err(TextError::Read)?;
    let is_utf16 = matches!(start, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    let size = size.saturating_sub(MAX_MARK_SIZE);
    let bytes = read_bytes(transcode(input), if is_utf16 { size / 2 } else { size }, limit)?;
    if ARCHIVES.iter().any(|start| bytes.starts_with(start)) {
        return Err(TextError::Archive);
    }
    // In UTF-16, every other byte of ASCII is NUL. A single one may be part of a script.
    if bytes.contains(&0) && bytes.windows(3).any(|three| matches!(three, [0, _, 0])) {
        return Err(TextError::Binary);
    }
    let text = String::from_utf8(bytes)
        .map_err(|error| locate_error(error.as_bytes(), error.utf8_error().valid_up_to()))?;
    if is_utf16 && let Some(offset) = find_appended_utf8(&text) {
        return Err(locate_error(text.as_bytes(), offset));
    }
    Ok(normalize_lines(text))
}

/// UTF-8 at the end of UTF-16 decodes to one line without any ASCII, which may pass for a value.
fn find_appended_utf8(text: &str) -> Option<usize> {
    let last = text.rsplit(['\n', '\r']).next().unwrap_or_default();
    let is_appended = !last.is_empty() && !last.contains(|c: char| c.is_ascii());
    let appended = is_appended.then_some(text.len() - last.len());
    text.find(['\0', char::REPLACEMENT_CHARACTER]).or(appended)
}

fn locate_error(bytes: &[u8], offset: usize) -> TextError {
    let before = String::from_utf8_lossy(bytes.get(..offset).unwrap_or_default());
    let before = normalize_lines(before.into_owned());
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    TextError::Encoding { line: before.split('\n').count(), column }
}

/// Ends all lines with LF or CRLF, and removes the Ctrl-Z that `copy` appends on Windows.
fn normalize_lines(mut text: String) -> String {
    text.truncate(text.trim_end_matches('\u{1a}').len());
    if text.split('\r').skip(1).all(|rest| rest.starts_with('\n')) {
        return text;
    }
    text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace('\r', "\n")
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
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{3000}' | '\u{feff}' => true, // spaces
        '\u{2018}'..='\u{201f}' | '\u{ff02}' => true,                                      // quotes
        _ => false,
    });
    suspect.map_or_else(String::new, |c| {
        let kind = if is_blank(c) { "space" } else { "quote" };
        format!("; {c:?} is not the {kind} of a keyboard: type it again")
    })
}

/// Decodes `reader` to UTF-8 as a stream of any length. Invalid UTF-8 is passed through: the caller
/// can report the line.
///
/// # Errors
/// If its start cannot be read.
pub fn decode_utf8<'a>(reader: impl Read + Send + 'a) -> io::Result<Input<'a>> {
    decompress(reader).map(transcode)
}

fn transcode(input: Input<'_>) -> Input<'_> {
    let decoder = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
    Box::new(BufReader::with_capacity(BUFFER_SIZE, decoder))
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
        ];
        for file in files {
            assert_eq!(read_all_text(file.as_slice(), 99).unwrap(), plain, "{file:x?}");
            let twice = [gzipped(&file), gzipped(b"")].concat();
            assert_eq!(read_all_text(twice.as_slice(), 99).unwrap(), plain, "{file:x?} gzipped");
        }
        for short in ["", "a", "/a"] {
            let marked = format!("\u{feff}{short}");
            for file in [short.as_bytes(), marked.as_bytes(), &wide(&marked, u16::to_le_bytes)] {
                assert_eq!(read_all_text(file, 99).unwrap(), short, "{file:x?}");
            }
        }
    }

    #[test]
    fn reads_any_line_ends() {
        for (text, want) in [("a\rb\r\u{1a}", "a\nb\n"), ("a\rb\r\nc\r\r\nd\n", "a\nb\nc\nd\n")] {
            assert_eq!(read_all_text(text.as_bytes(), 99).unwrap(), want, "{text:?}");
        }
        let lines: Vec<_> = list_lines("\u{200b}a b\u{a0}\r\n \u{feff}\n\u{202a}c").collect();
        assert_eq!(lines, [(1, "a b"), (3, "c")]);
    }

    #[test]
    fn errors_name_the_cause() {
        let rows: [(&[u8], &str); 9] = [
            (b"\0\0\x01\0\0\x02\xab\xcd\xefMaxMind.com", "is binary"),
            (b"/\0a\0\n\0", "UTF-16 without a byte order mark"),
            (b"/a\n\xff\xfe/\0b\0", "UTF-16 without a byte order mark at its start"),
            (b"/a\r\n/caf\xe9\r\n/b", "line 2: character 5 is not UTF-8"),
            (b"\xef\xbb\xbf/a\r/b\xa0", "line 2: character 3 is not UTF-8"),
            (b"\xff\xfea\0\n\0/bc\n", "line 2: character 1 is not UTF-8"),
            (b"\xff\xfea\0\n\0/b\n", "line 2: character 2 is not UTF-8"),
            (b"PK\x03\x04\x14", "is a spreadsheet or an archive"),
            (&[b'a'; 33], "must be at most 32B"),
        ];
        for (bytes, want) in rows {
            let error = read_all_text(bytes, 32).unwrap_err().to_string();
            assert!(error.contains(want), "{bytes:x?}: {error}");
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
