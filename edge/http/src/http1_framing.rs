//! Finds the end of each HTTP/1 message from a client (RFC 9112 §6), to check the line ends of
//! every head.
//!
//! hyper accepts a bare LF as a line end without reporting it. A proxy in front of this node may
//! treat it as part of a value, which allows request smuggling. So heads are forwarded to hyper one
//! by one. The bytes after a head follow only when hyper has reported how it framed the body, so
//! that both always agree.
//!
//! It also escapes the target bytes that clients send and hyper rejects. It neither parses heads
//! nor checks bodies: hyper rejects malformed ones.
//!
//! # Invariants
//! - At most one forwarded head has a body framing that is not known yet.

use std::io;

use bytes::{Buf as _, Bytes};
use http_body::Body;
use memchr::memchr_iter;
use meridian_edge_http2::target::escape_byte;
use tokio::io::ReadBuf;

/// How the bytes after a request head are framed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFraming {
    /// No body: the next head follows.
    Empty,
    /// A body of this length.
    Length(u64),
    /// A chunked body.
    Chunked,
    /// Another protocol, after an upgrade.
    Tunnel,
}

impl BodyFraming {
    /// The framing of a request with this body. It follows hyper's decision instead of parsing the
    /// headers again.
    pub fn from_body(body: &impl Body) -> Self {
        match body.size_hint().exact() {
            Some(0) => Self::Empty,
            Some(length) => Self::Length(length),
            None => Self::Chunked,
        }
    }
}

/// The position within the messages of a connection.
#[derive(Debug)]
pub enum Framing {
    /// In a head, or before one.
    Head(HeadLines),
    /// After a complete head. Nothing is forwarded until the body's framing is known.
    HeadDone,
    /// In a body with this many bytes left.
    Body(u64),
    /// In a chunked body.
    Chunks(Chunks),
    /// In another protocol.
    Opaque,
}

/// The result of a scan: how many bytes may be forwarded, and whether they contain a bare LF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Scanned {
    bytes: usize,
    /// A line of a head ended with a bare LF.
    bare_lf: bool,
}

impl Default for Framing {
    fn default() -> Self {
        Self::new()
    }
}

impl Framing {
    /// Before the first request.
    #[inline]
    pub fn new() -> Self {
        Self::Head(HeadLines::default())
    }

    /// Whether everything received belongs to complete messages.
    #[inline]
    pub fn is_between_messages(&self) -> bool {
        matches!(self, Self::Head(HeadLines { has_started: false, length: 0, .. }))
    }

    /// Sets the framing of the body after the last head.
    pub fn set_body(&mut self, framing: BodyFraming) {
        *self = match framing {
            BodyFraming::Empty | BodyFraming::Length(0) => Self::new(),
            BodyFraming::Length(length) => Self::Body(length),
            BodyFraming::Chunked => Self::Chunks(Chunks::default()),
            BodyFraming::Tunnel => Self::Opaque,
        };
    }

    /// Moves bytes from `buffered` to `buf`, up to the end of the current head or body. Returns whether a line of a head
    /// ended with a bare LF.
    ///
    /// # Errors
    /// If they are not valid chunks.
    pub fn forward_buffered(
        &mut self,
        buffered: &mut Bytes,
        buf: &mut ReadBuf<'_>,
    ) -> io::Result<bool> {
        let mut bare_lf = false;
        loop {
            let bytes = buffered.get(..buf.remaining()).unwrap_or(buffered);
            let escape = self.find_escape(bytes);
            let plain = escape.and_then(|(at, _)| bytes.get(..at)).unwrap_or(bytes);
            let scanned = self.scan(plain)?;
            buf.put_slice(plain.get(..scanned.bytes).unwrap_or_default());
            buffered.advance(scanned.bytes);
            bare_lf |= scanned.bare_lf;
            // A malformed head may end before its target.
            let is_in_head = matches!(self, Self::Head(_));
            let Some((_, escaped)) =
                escape.filter(|(_, escaped)| is_in_head && escaped.len() <= buf.remaining())
            else {
                return Ok(bare_lf);
            };
            self.scan(&escaped)?;
            buf.put_slice(&escaped);
            buffered.advance(1);
        }
    }

    /// Like `forward_buffered`, for bytes that were just read into `buf` from position `start`.
    /// Bytes that cannot be forwarded yet move to `buffered`, which must be empty.
    ///
    /// # Errors
    /// If the chunked encoding is invalid.
    pub fn forward_read(
        &mut self,
        buffered: &mut Bytes,
        buf: &mut ReadBuf<'_>,
        start: usize,
    ) -> io::Result<bool> {
        let read = buf.filled().get(start..).unwrap_or_default();
        if self.find_escape(read).is_some() {
            *buffered = Bytes::copy_from_slice(read);
            buf.set_filled(start);
            return self.forward_buffered(buffered, buf);
        }
        let scanned = self.scan(read)?;
        if let Some(rest @ [_, ..]) = read.get(scanned.bytes..) {
            *buffered = Bytes::copy_from_slice(rest);
            buf.set_filled(start + scanned.bytes);
        }
        Ok(scanned.bare_lf)
    }

    /// The position of the next byte of a target that needs escaping, and its escaped form.
    fn find_escape(&self, bytes: &[u8]) -> Option<(usize, [u8; 3])> {
        let Self::Head(HeadLines { mut position, .. }) = *self else { return None };
        for (at, byte) in bytes.iter().enumerate() {
            match position {
                LinePosition::Start | LinePosition::Method => {}
                LinePosition::Path | LinePosition::Query => {
                    if let Some(escaped) = escape_byte(*byte, position == LinePosition::Query) {
                        return Some((at, escaped));
                    }
                }
                LinePosition::After => return None,
            }
            position = position.advance(*byte);
        }
        None
    }

    /// Scans `bytes` up to the end of the current head or body.
    ///
    /// # Errors
    /// If the chunked encoding is invalid.
    fn scan(&mut self, bytes: &[u8]) -> io::Result<Scanned> {
        let clean = |bytes| Ok(Scanned { bytes, bare_lf: false });
        match self {
            Self::Head(lines) => {
                let (end, bare_lf) = lines.scan(bytes);
                if end.is_some() {
                    *self = Self::HeadDone;
                }
                Ok(Scanned { bytes: end.unwrap_or(bytes.len()), bare_lf })
            }
            Self::HeadDone => clean(0),
            Self::Body(left) => {
                let n = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                *left -= n as u64;
                if *left == 0 {
                    *self = Self::new();
                }
                clean(n)
            }
            Self::Chunks(chunks) => {
                let end = chunks.scan(bytes)?;
                if end.is_some() {
                    *self = Self::new();
                }
                clean(end.unwrap_or(bytes.len()))
            }
            Self::Opaque => clean(bytes.len()),
        }
    }
}

/// The position within the request line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LinePosition {
    #[default]
    Start,
    Method,
    Path,
    Query,
    /// After the target, or in a line that is not a valid request line.
    After,
}

impl LinePosition {
    const fn advance(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Start, b'\r' | b'\n') => Self::Start,
            (Self::Start | Self::Method, b'!'..=b'~') => Self::Method,
            (Self::Method, b' ') => Self::Path,
            (Self::Path, b'?') => Self::Query,
            (Self::Path | Self::Query, b'!'..) => self,
            _ => Self::After,
        }
    }
}

/// Scanner state within a head.
#[derive(Debug, Default)]
pub struct HeadLines {
    /// A line that was not empty has ended: the next empty line ends the head.
    has_started: bool,
    /// Length of the current line, and whether its last byte is CR.
    length: usize,
    after_cr: bool,
    position: LinePosition,
}

impl HeadLines {
    /// The end of the head within `bytes`, if it is there, and whether one of its lines ended with
    /// a bare LF.
    fn scan(&mut self, bytes: &[u8]) -> (Option<usize>, bool) {
        let mut line = bytes.iter();
        while self.position != LinePosition::After
            && let Some(byte) = line.next()
        {
            self.position = self.position.advance(*byte);
        }
        let mut start = 0;
        let mut bare = false;
        for at in memchr_iter(b'\n', bytes) {
            let after_cr = match at.checked_sub(1).filter(|before| *before >= start) {
                Some(before) => bytes.get(before) == Some(&b'\r'),
                None => self.after_cr,
            };
            let length = self.length + (at - start);
            bare |= !after_cr;
            (self.length, self.after_cr) = (0, false);
            start = at + 1;
            let is_empty = length == usize::from(after_cr);
            if is_empty && self.has_started {
                return (Some(start), bare);
            }
            self.has_started |= !is_empty;
        }
        if let Some(last) = bytes.get(start..).and_then(<[u8]>::last) {
            self.length = self.length.saturating_add(bytes.len() - start);
            self.after_cr = *last == b'\r';
        }
        (None, bare)
    }
}

/// Scanner state within a chunked body (RFC 9112 §7.1).
#[derive(Debug, Default)]
pub struct Chunks {
    part: Part,
    /// The last byte was the CR of a line.
    after_cr: bool,
}

#[derive(Debug)]
enum Part {
    /// In the line with the size, possibly after its digits.
    Size { size: u64, in_digits: bool },
    /// In the data or the CRLF after it, with this many bytes left.
    Data(u64),
    /// In the trailer section; `empty`: the current line is empty so far.
    Trailer { empty: bool },
}

impl Default for Part {
    fn default() -> Self {
        Self::Size { size: 0, in_digits: true }
    }
}

impl Chunks {
    /// The end of the body within `bytes`, if it is there. Lines end with CRLF and hold no other
    /// CR.
    fn scan(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        let mut at = 0;
        while let Some(byte) = bytes.get(at).copied() {
            if let Part::Data(left) = &mut self.part {
                let n = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len() - at);
                at += n;
                *left -= n as u64;
                if *left == 0 {
                    self.part = Part::default();
                }
                continue;
            }
            at += 1;
            if self.after_cr != (byte == b'\n') {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.after_cr = byte == b'\r';
            if byte == b'\n' {
                match self.part {
                    Part::Size { size: 0, .. } | Part::Trailer { empty: false } => {
                        self.part = Part::Trailer { empty: true };
                    }
                    Part::Trailer { empty: true } => return Ok(Some(at)),
                    Part::Size { size, .. } => {
                        let with_crlf = size.checked_add(2).ok_or(io::ErrorKind::InvalidData)?;
                        self.part = Part::Data(with_crlf);
                    }
                    Part::Data(_) => {}
                }
            } else if !self.after_cr {
                self.scan_line_byte(byte)?;
            }
        }
        Ok(None)
    }

    fn scan_line_byte(&mut self, byte: u8) -> io::Result<()> {
        match &mut self.part {
            Part::Size { size, in_digits } => match char::from(byte).to_digit(16) {
                Some(digit) if *in_digits => {
                    let shifted = size.checked_mul(16).ok_or(io::ErrorKind::InvalidData)?;
                    *size = shifted | u64::from(digit);
                }
                Some(_) | None => *in_digits = false,
            },
            Part::Trailer { empty } => *empty = false,
            Part::Data(_) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// What hyper gets of requests without a body that arrive in pieces of this size.
    fn escape_requests(requests: &[u8], piece: usize) -> String {
        let (mut framing, mut room) = (Framing::new(), [0; 999]);
        let (mut into, mut ahead) = (ReadBuf::new(&mut room), Bytes::new());
        for piece in requests.chunks(piece) {
            let start = into.filled().len();
            into.put_slice(piece);
            framing.forward_read(&mut ahead, &mut into, start).unwrap();
            while matches!(framing, Framing::HeadDone) {
                framing.set_body(BodyFraming::Empty);
                framing.forward_buffered(&mut ahead, &mut into).unwrap();
            }
        }
        String::from_utf8(into.filled().to_vec()).unwrap()
    }

    #[test]
    fn escapes_only_targets_however_they_arrive() {
        let rows = [
            (
                "GET /`?\"<a>`\" HTTP/1.1\r\nA: \"b\"\r\n\r\n",
                "GET /%60?%22%3Ca%3E`%22 HTTP/1.1\r\nA: \"b\"\r\n\r\n",
            ),
            ("GET /é?é HTTP/1.1\r\nA: é\r\n\r\n", "GET /%C3%A9?%C3%A9 HTTP/1.1\r\nA: é\r\n\r\n"),
            ("\r\nGET /< HTTP/1.1\r\n\r\n", "\r\nGET /%3C HTTP/1.1\r\n\r\n"),
            ("G\"T / \"\r\n\r\n", "G\"T / \"\r\n\r\n"),
            ("GET /\nA: \"b\"\r\n\r\n", "GET /\nA: \"b\"\r\n\r\n"),
            ("\x01 \"\r\n\r\n", "\x01 \"\r\n\r\n"),
        ];
        for (request, want) in rows {
            for piece in [1, 2, 7, 200] {
                assert_eq!(
                    escape_requests(request.repeat(2).as_bytes(), piece),
                    want.repeat(2),
                    "{piece}"
                );
            }
        }
    }

    #[test]
    fn escapes_nothing_after_the_end_of_a_head() {
        let (mut ahead, mut room) = (Bytes::from_static(b"\r\r\n\n` `"), [0; 99]);
        let mut into = ReadBuf::new(&mut room);
        Framing::new().forward_buffered(&mut ahead, &mut into).unwrap();
        assert_eq!((into.filled(), &ahead[..]), (&b"\r\r\n\n"[..], &b"` `"[..]));
    }

    /// Passes `bytes` in parts of these lengths, then the rest.
    fn head(bytes: &[u8], parts: &[usize]) -> (Option<usize>, bool) {
        let (mut lines, mut done, mut bare) = (HeadLines::default(), 0, false);
        let mut parts = parts.iter().copied().chain(std::iter::repeat(bytes.len() + 1));
        while done < bytes.len() {
            let part = bytes.get(done..).unwrap_or_default();
            let part = part.get(..parts.next().unwrap().max(1)).unwrap_or(part);
            let (end, is_bare) = lines.scan(part);
            bare |= is_bare;
            if let Some(end) = end {
                return (Some(done + end), bare);
            }
            done += part.len();
        }
        (None, bare)
    }

    #[test]
    fn heads_end_at_the_first_empty_line() {
        let rows: [(&[u8], Option<usize>, bool); 11] = [
            (b"GET / HTTP/1.1\r\nA: b\r\n\r\nrest", Some(24), false),
            (b"\r\n\r\nGET / HTTP/1.1\r\n\r\nrest", Some(22), false),
            (b"GET / HTTP/1.1\nA: b\r\n\r\n", Some(23), true),
            (b"GET / HTTP/1.1\r\nA: b\n\r\n", Some(23), true),
            (b"GET / HTTP/1.1\r\nA: b\r\n\n", Some(23), true),
            (b"GET / HTTP/1.1\n\n", Some(16), true),
            (b"\nGET / HTTP/1.1\r\n\r\n", Some(19), true),
            (b"GET / HTTP/1.1\r\n\r", None, false),
            (b"GET / HTTP/1.1\r\n\r\r\n", None, false),
            (b"", None, false),
            (b"\r\n\r\n", None, false),
        ];
        for (bytes, end, bare) in rows {
            assert_eq!(head(bytes, &[]), (end, bare), "{:?}", String::from_utf8_lossy(bytes));
            assert_eq!(head(bytes, &vec![1; bytes.len()]), (end, bare), "byte by byte");
        }
    }

    fn body(bytes: &[u8], parts: &[usize]) -> Option<usize> {
        let (mut chunks, mut done) = (Chunks::default(), 0);
        let mut parts = parts.iter().copied().chain(std::iter::repeat(bytes.len() + 1));
        while done < bytes.len() {
            let part = bytes.get(done..).unwrap_or_default();
            let part = part.get(..parts.next().unwrap().max(1)).unwrap_or(part);
            if let Some(end) = chunks.scan(part).ok()? {
                return Some(done + end);
            }
            done += part.len();
        }
        None
    }

    #[test]
    fn chunked_bodies_end_after_their_trailers() {
        let rows: [(&[u8], Option<usize>); 11] = [
            (b"0\r\n\r\nGET", Some(5)),
            (b"5\r\nhello\r\n0\r\n\r\nGET", Some(15)),
            (b"5;a=b\r\nhello\r\n0;c\r\nX: y\r\n\r\nGET", Some(27)),
            (b"A\r\n0\r\n\r\n0\r\n\r\n\r\n000\r\n\r\nGET", Some(22)),
            (b"0\n\r\n", None),
            (b"0\r\n\n", None),
            (b"0\r\nX: y\nZ: w\r\n\r\n", None),
            (b"0\rX\n\r\n", None),
            (b"5\r\nhello\r\n0\r\n\r", None),
            (b"ffffffffffffffff\r\n", None),
            (b"10000000000000000\r\n", None),
        ];
        for (bytes, end) in rows {
            assert_eq!(body(bytes, &[]), end, "{:?}", String::from_utf8_lossy(bytes));
            assert_eq!(body(bytes, &vec![1; bytes.len()]), end, "byte by byte");
        }
    }

    proptest! {
        #[test]
        fn splitting_does_not_change_the_result(
            bytes in vec(prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'0'), Just(b'a'), any::<u8>()], 0..60),
            parts in vec(1..9_usize, 0..20),
        ) {
            prop_assert_eq!(head(&bytes, &[]), head(&bytes, &parts));
            prop_assert_eq!(body(&bytes, &[]), body(&bytes, &parts));
        }

        #[test]
        fn passes_every_byte_once(
            bytes in vec(any::<u8>(), 0..80),
            follows in prop_oneof![
                Just(BodyFraming::Empty), (0..9_u64).prop_map(BodyFraming::Length), Just(BodyFraming::Chunked),
            ],
        ) {
            let mut framing = Framing::new();
            let mut left = &bytes[..];
            while !left.is_empty() {
                let Ok(passed) = framing.scan(left) else { break };
                prop_assert!(passed.bytes <= left.len());
                left = left.get(passed.bytes..).unwrap();
                if matches!(framing, Framing::HeadDone) {
                    framing.set_body(follows);
                } else {
                    prop_assert!(passed.bytes > 0, "it stands still");
                }
            }
        }
    }
}
