//! Parses response bodies of origins up to their end (RFC 9112 §6, §7.1).

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use httparse::{EMPTY_HEADER, Status, parse_chunk_size, parse_headers};
use memchr::memchr;

use crate::http::field_limits::{MAX_TRAILER_SECTION, MAX_TRAILERS, Unreadable, fields};

/// The longest line before a chunk: a size, and extensions, which are ignored.
const MAX_LINE: usize = 4096;

/// The expected next part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rest {
    /// This many bytes; 0: the body is complete.
    Length(u64),
    /// Everything until the connection closes.
    Open,
    /// The line before a chunk.
    Size,
    /// This many bytes of a chunk, its line end, and further chunks.
    Chunk(u64),
    /// Optional trailers.
    Trailers,
}

impl Rest {
    /// Whether the body is complete.
    pub(crate) fn is_over(self) -> bool {
        self == Self::Length(0)
    }

    pub(crate) fn size_hint(self) -> SizeHint {
        match self {
            Self::Length(left) => SizeHint::with_exact(left),
            Self::Open | Self::Size | Self::Chunk(_) | Self::Trailers => SizeHint::new(),
        }
    }

    /// Takes the next part of the body from `came`; `None`: needs more bytes, or the body has
    /// ended.
    ///
    /// # Errors
    /// If the chunks are invalid.
    pub(crate) fn next(&mut self, came: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Unreadable> {
        loop {
            match self {
                Self::Open => {
                    let mut all = u64::MAX;
                    return Ok(data(&mut all, came));
                }
                Self::Length(left) => return Ok(data(left, came)),
                Self::Chunk(0) => match came.get(..2) {
                    Some(b"\r\n") => {
                        came.advance(2);
                        *self = Self::Size;
                    }
                    None if came.first().is_none_or(|byte| *byte == b'\r') => return Ok(None),
                    _ => {
                        return Err(Unreadable::Malformed(
                            "one of its chunks is longer than announced",
                        ));
                    }
                },
                Self::Chunk(left) => return Ok(data(left, came)),
                Self::Size => match size(came)? {
                    Some(0) => *self = Self::Trailers,
                    Some(size) => *self = Self::Chunk(size),
                    None => return Ok(None),
                },
                Self::Trailers => {
                    let mut room = [EMPTY_HEADER; MAX_TRAILERS];
                    let (length, parsed) = match parse_headers(came, &mut room) {
                        Ok(Status::Complete((length, parsed))) if length <= MAX_TRAILER_SECTION => {
                            (length, parsed)
                        }
                        Ok(Status::Partial) if came.len() < MAX_TRAILER_SECTION => return Ok(None),
                        Ok(_) => return Err(Unreadable::TooLarge),
                        Err(_) => return Err(Unreadable::Malformed("its trailers are malformed")),
                    };
                    // The parser accepts a bare LF, where others would read on.
                    let mut lines = came
                        .get(..length)
                        .unwrap_or_default()
                        .split_inclusive(|byte| *byte == b'\n');
                    if !lines.all(|line| line.ends_with(b"\r\n")) {
                        return Err(Unreadable::Malformed("its trailers are malformed"));
                    }
                    let trailers = fields(came, length, parsed)?;
                    came.advance(length);
                    *self = Self::Length(0);
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            }
        }
    }

    /// Handles the end of the connection. Returns whether that is also the valid end of the body.
    pub(crate) fn ends(&mut self) -> bool {
        if *self == Self::Open {
            *self = Self::Length(0);
        }
        self.is_over()
    }
}

/// Takes up to `left` bytes.
fn data(left: &mut u64, came: &mut BytesMut) -> Option<Frame<Bytes>> {
    let length = usize::try_from(*left).unwrap_or(usize::MAX).min(came.len());
    *left -= length as u64;
    (length > 0).then(|| Frame::data(came.split_to(length).freeze()))
}

/// Takes the line before a chunk. The parser alone would read a line without digits as the last
/// chunk, and accept a bare LF in an extension.
fn size(came: &mut BytesMut) -> Result<Option<u64>, Unreadable> {
    let malformed = Err(Unreadable::Malformed("one of its chunks has no size"));
    let Some(end) = memchr(b'\n', came) else {
        return if came.len() < MAX_LINE { Ok(None) } else { malformed };
    };
    let has_digit = came.first().is_some_and(u8::is_ascii_hexdigit);
    // The parser takes 16 digits at most.
    let zeros = came
        .windows(2)
        .take_while(|pair| matches!(pair, [b'0', next] if next.is_ascii_hexdigit()))
        .count();
    match parse_chunk_size(came.get(zeros..).unwrap_or_default()) {
        Ok(Status::Complete((length, size)))
            if has_digit && zeros + length == end + 1 && end < MAX_LINE =>
        {
            came.advance(end + 1);
            Ok(Some(size))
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
    type Read = Result<Option<(String, usize, String)>, Unreadable>;
    fn read(mut rest: Rest, bytes: &[u8], each: usize) -> Read {
        let (mut came, mut body, mut trailers) = (BytesMut::new(), Vec::new(), 0);
        for part in bytes.chunks(each) {
            came.extend_from_slice(part);
            while let Some(frame) = rest.next(&mut came)? {
                match frame.into_data() {
                    Ok(data) => body.extend_from_slice(&data),
                    Err(frame) => trailers = frame.into_trailers().unwrap().len(),
                }
            }
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(rest.ends().then(|| (text(&body), trailers, text(&came))))
    }

    #[test]
    fn finds_the_end_for_any_part_size() {
        type Row = (Rest, &'static str, Option<(&'static str, usize, &'static str)>);
        let rows: [Row; 11] = [
            (Rest::Length(0), "", Some(("", 0, ""))),
            (Rest::Length(5), "hellomore", Some(("hello", 0, "more"))),
            (Rest::Length(6), "hello", None),
            (Rest::Open, "hello", Some(("hello", 0, ""))),
            (Rest::Size, "5\r\nhello\r\n0\r\n\r\nmore", Some(("hello", 0, "more"))),
            (
                Rest::Size,
                "5;x=y\r\nhello\r\nA\r\n, world!!!\r\n0\r\nx: y\r\nz: \r\n\r\n",
                Some(("hello, world!!!", 2, "")),
            ),
            (Rest::Size, "0\r\n\r\n", Some(("", 0, ""))),
            (Rest::Size, "5\r\nhello\r\n0\r\n", None),
            (Rest::Size, "5\r\nhello\r\n", None),
            (Rest::Size, "5\r\nhel", None),
            (Rest::Size, "00000000000000001\r\na\r\n00000000000000000\r\n\r\n", Some(("a", 0, ""))),
        ];
        for (rest, bytes, want) in rows {
            for each in [1, 2, 7, 99] {
                let want = want.map(|(body, trailers, more)| (body.into(), trailers, more.into()));
                assert_eq!(read(rest, bytes.as_bytes(), each), Ok(want), "{bytes:?} by {each}");
            }
        }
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
            assert!(read(Rest::Size, bytes.as_bytes(), 1 << 20).is_err(), "{bytes:.30}");
        }
    }

    proptest! {
        #[test]
        fn results_do_not_depend_on_part_sizes(
            bytes in "([0-3](;a)?\r\n[a-b]{0,3}(\r\n)?){0,6}(x: y\r\n)?[\r\n]{0,4}",
            each in 1_usize..9,
        ) {
            prop_assert_eq!(read(Rest::Size, bytes.as_bytes(), 999), read(Rest::Size, bytes.as_bytes(), each));
        }
    }
}
