//! Parses response bodies up to their end (RFC 9112 §6, §7.1).

use bytes::{Buf as _, Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use httparse::{EMPTY_HEADER, Status, parse_chunk_size, parse_headers};
use memchr::memchr;

use crate::http1::limits::{MAX_TRAILER_SECTION, MAX_TRAILERS, ParseError, build_map};

/// Max length of a chunk-size line, including extensions, which are ignored.
const MAX_LINE: usize = 4096;

/// Decoder state: the part of the body that is expected next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyDecoder {
    /// This many bytes remain; 0 means that the body is complete.
    Length(u64),
    /// Everything until the connection closes.
    UntilClose,
    /// A chunk-size line.
    ChunkSize,
    /// This many bytes of a chunk remain, followed by its CRLF and further chunks.
    Chunk(u64),
    /// Optional trailers.
    Trailers,
}

/// The kind of data at the start of the input.
#[derive(Debug)]
pub enum Part {
    /// Bytes of the body.
    Data,
    /// A chunk-size line, or the CRLF after a chunk.
    Framing,
    /// The end of a body that has trailers.
    Trailers(HeaderMap),
}

impl BodyDecoder {
    /// Whether the body is complete.
    pub fn is_complete(self) -> bool {
        self == Self::Length(0)
    }

    /// The number of bytes that are left, if known.
    pub fn size_hint(self) -> SizeHint {
        match self {
            Self::Length(left) => SizeHint::with_exact(left),
            Self::UntilClose | Self::ChunkSize | Self::Chunk(_) | Self::Trailers => SizeHint::new(),
        }
    }

    /// The next part in `input` and its length. `None`: more bytes are needed, or the body has ended.
    ///
    /// # Errors
    /// If the chunks are invalid.
    pub fn decode(&mut self, input: &[u8]) -> Result<Option<(Part, usize)>, ParseError> {
        match self {
            _ if input.is_empty() => Ok(None),
            Self::Length(0) => Ok(None),
            Self::UntilClose => Ok(Some((Part::Data, input.len()))),
            Self::Chunk(0) => match input {
                [b'\r', b'\n', ..] => {
                    *self = Self::ChunkSize;
                    Ok(Some((Part::Framing, 2)))
                }
                [b'\r'] => Ok(None),
                _ => Err(ParseError::Malformed("one of its chunks is longer than announced")),
            },
            Self::Length(left) | Self::Chunk(left) => {
                let length = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                *left -= length as u64;
                Ok(Some((Part::Data, length)))
            }
            Self::ChunkSize => Ok(parse_size(input)?.map(|(size, length)| {
                *self = if size == 0 { Self::Trailers } else { Self::Chunk(size) };
                (Part::Framing, length)
            })),
            Self::Trailers => Ok(parse_trailers(input)?.inspect(|_| *self = Self::Length(0))),
        }
    }

    /// Takes the next frame from `buffer`, with the results and errors of [`Self::decode`].
    pub(crate) fn take_frame(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<Frame<Bytes>>, ParseError> {
        while let Some((part, length)) = self.decode(buffer)? {
            if let Part::Data = part {
                return Ok(Some(Frame::data(self.take_data(buffer, length))));
            }
            buffer.advance(length);
            if let Part::Trailers(trailers) = part {
                return Ok(Some(Frame::trailers(trailers)));
            }
        }
        Ok(None)
    }

    /// Takes `length` bytes of data, joined with the chunks that have arrived after them: each
    /// frame costs a write or a wakeup later on.
    fn take_data(&mut self, buffer: &mut BytesMut, mut length: usize) -> Bytes {
        let mut end = length;
        let mut next = *self;
        // The last chunk, and any error, is left to the next call.
        while let Ok(Some((part, size))) = next.decode(buffer.get(end..).unwrap_or_default())
            && next != Self::Trailers
        {
            if let Part::Data = part {
                buffer.copy_within(end..end + size, length);
                length += size;
            }
            end += size;
            *self = next;
        }
        let data = buffer.split_to(length).freeze();
        buffer.advance(end - length);
        data
    }

    /// Handles the end of the connection. Returns whether that is also the valid end of the body.
    pub fn handle_eof(&mut self) -> bool {
        if *self == Self::UntilClose {
            *self = Self::Length(0);
        }
        self.is_complete()
    }
}

fn parse_trailers(input: &[u8]) -> Result<Option<(Part, usize)>, ParseError> {
    if input.starts_with(b"\r\n") {
        return Ok(Some((Part::Framing, 2)));
    }
    let malformed = Err(ParseError::Malformed("its trailers are malformed"));
    let mut slots = [EMPTY_HEADER; MAX_TRAILERS];
    let (length, parsed) = match parse_headers(input, &mut slots) {
        Ok(Status::Complete((length, parsed))) if length <= MAX_TRAILER_SECTION => (length, parsed),
        Ok(Status::Partial) if input.len() < MAX_TRAILER_SECTION => return Ok(None),
        Ok(_) => return Err(ParseError::TooLarge),
        Err(_) => return malformed,
    };
    // httparse accepts a bare LF as a line end, where other parsers would keep reading.
    let section = input.get(..length).unwrap_or_default();
    if !section.split_inclusive(|byte| *byte == b'\n').all(|line| line.ends_with(b"\r\n")) {
        return malformed;
    }
    Ok(Some((Part::Trailers(build_map(section, parsed)?), length)))
}

/// Parses a chunk-size line, and returns the chunk size and the line length. httparse alone would
/// read a line without digits as the last chunk, and accept a bare LF in an extension.
fn parse_size(buffer: &[u8]) -> Result<Option<(u64, usize)>, ParseError> {
    let malformed = Err(ParseError::Malformed("one of its chunks has no size"));
    let Some(end) = memchr(b'\n', buffer) else {
        return if buffer.len() < MAX_LINE { Ok(None) } else { malformed };
    };
    let has_digit = buffer.first().is_some_and(u8::is_ascii_hexdigit);
    // Skip leading zeros: httparse accepts at most 16 digits.
    let zeros = buffer
        .windows(2)
        .take_while(|pair| matches!(pair, [b'0', next] if next.is_ascii_hexdigit()))
        .count();
    match parse_chunk_size(buffer.get(zeros..).unwrap_or_default()) {
        Ok(Status::Complete((length, size)))
            if has_digit && zeros + length == end + 1 && end < MAX_LINE =>
        {
            Ok(Some((size, end + 1)))
        }
        Ok(_) | Err(_) => malformed,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The body and the trailers in `bytes`, received in parts of this size, and the bytes after
    /// them; `None`: incomplete.
    type Read = Result<Option<(String, usize, String)>, ParseError>;
    fn read(mut rest: BodyDecoder, bytes: &[u8], each: usize) -> Read {
        let (mut buffer, mut body, mut trailers) = (BytesMut::new(), Vec::new(), 0);
        for part in bytes.chunks(each) {
            buffer.extend_from_slice(part);
            while let Some(frame) = rest.take_frame(&mut buffer)? {
                match frame.into_data() {
                    Ok(data) => body.extend_from_slice(&data),
                    Err(frame) => trailers = frame.into_trailers().unwrap().len(),
                }
            }
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(rest.handle_eof().then(|| (text(&body), trailers, text(&buffer))))
    }

    #[test]
    fn finds_the_end_for_any_part_size() {
        type Row = (BodyDecoder, &'static str, Option<(&'static str, usize, &'static str)>);
        let rows: [Row; 11] = [
            (BodyDecoder::Length(0), "", Some(("", 0, ""))),
            (BodyDecoder::Length(5), "hellomore", Some(("hello", 0, "more"))),
            (BodyDecoder::Length(6), "hello", None),
            (BodyDecoder::UntilClose, "hello", Some(("hello", 0, ""))),
            (BodyDecoder::ChunkSize, "5\r\nhello\r\n0\r\n\r\nmore", Some(("hello", 0, "more"))),
            (
                BodyDecoder::ChunkSize,
                "5;x=y\r\nhello\r\nA\r\n, world!!!\r\n0\r\nx: y\r\nz: \r\n\r\n",
                Some(("hello, world!!!", 2, "")),
            ),
            (BodyDecoder::ChunkSize, "0\r\n\r\n", Some(("", 0, ""))),
            (BodyDecoder::ChunkSize, "5\r\nhello\r\n0\r\n", None),
            (BodyDecoder::ChunkSize, "5\r\nhello\r\n", None),
            (BodyDecoder::ChunkSize, "5\r\nhel", None),
            (
                BodyDecoder::ChunkSize,
                "00000000000000001\r\na\r\n00000000000000000\r\n\r\n",
                Some(("a", 0, "")),
            ),
        ];
        for (rest, bytes, want) in rows {
            for each in [1, 2, 7, 99] {
                let want = want.map(|(body, trailers, more)| (body.into(), trailers, more.into()));
                assert_eq!(read(rest, bytes.as_bytes(), each), Ok(want), "{bytes:?} by {each}");
            }
        }
    }

    #[test]
    fn joins_the_chunks_that_have_arrived() {
        let mut buffer = BytesMut::from("1\r\na\r\n2\r\nbc\r\n9\r\nde");
        let frame = { BodyDecoder::ChunkSize }.take_frame(&mut buffer).unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "abcde");
    }

    #[test]
    fn rejects_invalid_chunks() {
        let (long, endless) =
            ("0;".to_owned() + &"x".repeat(MAX_LINE), "x".repeat(MAX_TRAILER_SECTION));
        for bytes in [
            "\r\n",
            ";x\r\n",
            "x\r\n",
            "-1\r\n",
            "5\n",
            "5;x\ny\r\nhello",
            "1\r\nab\r\n",
            "1\r\na\n0\r\n",
            "10000000000000000\r\n",
            "0\r\nno field\r\n\r\n",
            "0\r\n\n\r\n\r\n",
            "0\r\nx: y\n\r\n",
            &long,
            &format!("0\r\nx: {endless}"),
            &format!("0\r\n{}\r\n", "x: y\r\n".repeat(MAX_TRAILERS + 1)),
        ] {
            assert!(
                read(BodyDecoder::ChunkSize, bytes.as_bytes(), 1 << 20).is_err(),
                "{bytes:.30}"
            );
        }
    }

    proptest! {
        #[test]
        fn results_do_not_depend_on_part_sizes(
            bytes in "([0-3](;a)?\r\n[a-b]{0,3}(\r\n)?){0,6}(x: y\r\n)?[\r\n]{0,4}",
            each in 1_usize..9,
        ) {
            prop_assert_eq!(read(BodyDecoder::ChunkSize, bytes.as_bytes(), 999), read(BodyDecoder::ChunkSize, bytes.as_bytes(), each));
        }
    }
}
