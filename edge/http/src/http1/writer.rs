//! Writes an HTTP/1 message: its head, then its body as it arrives (RFC 9112 §2.1, §7.1).

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write as _};
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame};
use memchr::memchr;
use tokio::io::AsyncWrite;
use tokio::time::{Sleep, sleep};

/// Data up to this size is copied into the buffer of the preceding lines, as one write is cheaper
/// than two.
pub const MAX_COPY: usize = 4096;
/// Chunks that are ready are gathered into one write, until it has between these sizes. The writer
/// never waits for more.
const MIN_GATHERED: usize = 16 << 10;
const MAX_GATHERED: usize = 60 << 10;
/// Enough for the large chunks of one write, and the lines between them.
const MAX_SLICES: usize = 2 * (MAX_GATHERED / MAX_COPY + 2);

/// A message that is being sent.
#[derive(Debug)]
pub struct MessageWriter<B> {
    /// Earlier values of `lines` and `data`, which are written first.
    gathered: VecDeque<Bytes>,
    /// Low for a slow connection, where the bytes would only wait in memory.
    max_gathered: usize,
    /// The body was pending. It must be polled again, or its timeouts would run on.
    awaits_body: bool,
    /// The head, chunk framing and small body chunks. A large chunk follows in
    /// `data`.
    lines: Vec<u8>,
    data: Bytes,
    body: B,
    /// Set for a chunked body: names of the trailers that may follow it.
    chunks: Option<Vec<HeaderName>>,
    /// Bytes written so far.
    written: u64,
    /// Set while writes are blocked: the value of `written` when the stall began, and the timeout.
    stall: Option<(u64, Pin<Box<Sleep>>)>,
    is_complete: bool,
}

/// Why the message could not be sent completely.
#[derive(Debug)]
pub enum SendError<E> {
    /// The connection failed.
    Io(io::Error),
    /// The body failed before its end.
    Body(E),
}

impl<B: Body<Data = Bytes> + Unpin> MessageWriter<B> {
    /// Starts with `head`. `chunks` makes the body chunked, and names its possible trailers.
    pub fn new(head: Vec<u8>, body: B, chunks: Option<Vec<HeaderName>>) -> Self {
        let lines = head;
        let data = Bytes::new();
        Self {
            gathered: VecDeque::new(),
            max_gathered: MAX_GATHERED,
            awaits_body: false,
            lines,
            data,
            body,
            chunks,
            written: 0,
            stall: None,
            is_complete: false,
        }
    }

    /// Number of bytes that the connection has accepted.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Whether buffered bytes are waiting for the connection, as opposed to the writer waiting for
    /// the body.
    fn has_unsent(&self) -> bool {
        !self.lines.is_empty() || !self.data.is_empty() || !self.gathered.is_empty()
    }

    fn count_unsent(&self) -> usize {
        self.gathered.iter().map(Bytes::len).sum::<usize>() + self.lines.len() + self.data.len()
    }

    /// Ready when the connection has accepted nothing for `limit`.
    pub fn poll_write_timeout(&mut self, context: &mut Context<'_>, limit: Duration) -> Poll<()> {
        let written = self.written;
        self.stall.take_if(|(before, _)| *before != written);
        if !self.has_unsent() {
            self.stall = None;
            return Poll::Pending;
        }
        let (_, timer) = self.stall.get_or_insert_with(|| (written, Box::pin(sleep(limit))));
        timer.as_mut().poll(context)
    }

    /// Writes as much as possible; ready when the message is complete.
    pub fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), SendError<B::Error>>> {
        loop {
            while !self.is_complete && (self.awaits_body || self.count_unsent() < self.max_gathered)
            {
                let next = self.poll_next(context);
                self.awaits_body = next.is_pending();
                match next {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(error)) => {
                        if self.count_unsent() > MAX_COPY {
                            drop(self.poll_write_once(stream, context)); // a client can resume after it
                        }
                        return Poll::Ready(Err(SendError::Body(error)));
                    }
                    Poll::Pending if self.has_unsent() => break, // send the buffered bytes meanwhile
                    Poll::Pending => return Poll::Pending,
                }
            }
            if !self.has_unsent() {
                return Poll::Ready(Ok(()));
            }
            let Poll::Ready(written) = self.poll_write_once(stream, context) else {
                self.max_gathered = MIN_GATHERED;
                return Poll::Pending;
            };
            written.map_err(SendError::Io)?;
        }
    }

    fn poll_write_once<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = Pin::new(stream);
        let written = if self.gathered.is_empty() && self.data.is_empty() {
            stream.poll_write(context, &self.lines)
        } else if self.gathered.is_empty() && self.lines.is_empty() {
            stream.poll_write(context, &self.data)
        } else {
            let parts = self.gathered.iter().map(|part| &**part).chain([&*self.lines, &*self.data]);
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let mut count = 0;
            for (slice, part) in slices.iter_mut().zip(parts.filter(|part| !part.is_empty())) {
                *slice = IoSlice::new(part);
                count += 1;
            }
            stream.poll_write_vectored(context, slices.get(..count).unwrap_or_default())
        };
        match ready!(written)? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => self.advance(written),
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut written: usize) {
        self.written += written as u64;
        self.max_gathered = (self.max_gathered + written / 4).min(MAX_GATHERED);
        while let Some(part) = self.gathered.front_mut() {
            if written < part.len() {
                return part.advance(written);
            }
            written -= part.len();
            self.gathered.pop_front();
        }
        let from_lines = written.min(self.lines.len());
        self.lines.drain(..from_lines);
        self.data.advance(written - from_lines);
    }

    /// Makes room for what follows `data`.
    fn gather_data(&mut self) {
        if self.data.is_empty() {
            return;
        }
        if !self.lines.is_empty() {
            self.gathered.push_back(take(&mut self.lines).into());
        }
        self.gathered.push_back(take(&mut self.data));
    }

    /// Prepares the next part of the body.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(), B::Error>> {
        let frame = if self.body.is_end_stream() {
            None
        } else {
            ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?
        };
        match frame.map(Frame::into_data) {
            Some(Ok(data)) if data.is_empty() => {} // an empty chunk would end the body
            Some(Ok(data)) => {
                self.gather_data();
                let is_chunked = self.chunks.is_some();
                if is_chunked {
                    let _infallible = write!(self.lines, "{:x}\r\n", data.len());
                }
                if data.len() > MAX_COPY {
                    self.data = data;
                } else {
                    self.lines.extend_from_slice(&data);
                }
                if is_chunked {
                    self.gather_data();
                    self.lines.extend_from_slice(b"\r\n");
                }
            }
            trailers => {
                self.is_complete = true;
                let trailers = trailers.and_then(Result::err).map(Frame::into_trailers);
                self.write_last_chunk(&trailers.and_then(Result::ok).unwrap_or_default());
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ends a chunked body. Trailers that were not announced are dropped.
    fn write_last_chunk(&mut self, trailers: &HeaderMap) {
        let Some(announced) = &self.chunks else { return };
        self.lines.extend_from_slice(b"0\r\n");
        for (name, value) in trailers.iter().filter(|(name, _)| announced.contains(name)) {
            write_header(&mut self.lines, name, value);
        }
        self.lines.extend_from_slice(b"\r\n");
    }
}

/// Writes one header line.
#[inline]
pub fn write_header(out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    out.extend_from_slice(name.as_str().as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Iterates over the names and values of lines written by [`write_header`]. Relies on names
/// containing no colon, and values no line break.
pub fn split_lines(mut lines: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (line, rest) = lines.split_at(memchr(b'\r', lines)?);
        lines = rest.get(2..)?;
        let colon = memchr(b':', line)?;
        Some((line.get(..colon)?, line.get(colon + 2..)?))
    })
}

/// The trailer names that these header lines declare in `Trailer`.
pub fn list_trailers(lines: &[u8]) -> Vec<HeaderName> {
    let lists = split_lines(lines).filter(|(name, _)| *name == b"trailer");
    lists.flat_map(|(_, list)| parse_names(list)).collect()
}

/// Parses a comma-separated list of header names, such as a `Trailer` value.
pub fn parse_names(line: &(impl AsRef<[u8]> + ?Sized)) -> impl Iterator<Item = HeaderName> {
    let names = line.as_ref().split(|byte| *byte == b',');
    names.filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok())
}

/// Whether `headers` has exactly one `Content-Length`, with this value in plain digits.
pub fn has_content_length(headers: &HeaderMap, length: u64) -> bool {
    let mut lines = headers.get_all(CONTENT_LENGTH).iter();
    lines.next().is_some_and(|value| is_decimal(value.as_bytes(), length)) && lines.next().is_none()
}

/// Sets `Content-Length`, unless it is right already.
pub fn set_content_length(headers: &mut HeaderMap, length: u64) {
    if !has_content_length(headers, length) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
}

/// Whether `text` is the decimal form of `number`.
fn is_decimal(text: &[u8], mut number: u64) -> bool {
    let is_digit = |byte: &u8| {
        let digit = number % 10;
        number /= 10;
        u64::from(*byte) == u64::from(b'0') + digit
    };
    let is_same = text.iter().rev().all(is_digit);
    is_same && number == 0 && (text.len() == 1 || !matches!(text, [] | [b'0', ..]))
}

/// Size of these headers in HTTP/1 encoding.
pub fn encoded_len(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use super::*;

    /// A connection that accepts `each` bytes at a time, `left` times.
    struct Narrow {
        taken: Vec<u8>,
        each: usize,
        left: usize,
    }

    impl AsyncWrite for Narrow {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            if self.left == 0 {
                return Poll::Pending;
            }
            self.left -= 1;
            let length = bytes.len().min(self.each);
            self.taken.extend_from_slice(&bytes[..length]);
            Poll::Ready(Ok(length))
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.poll_write(
                context,
                &slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat(),
            )
        }

        fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Frames with a pause before each.
    struct Paused(VecDeque<Frame<Bytes>>, bool);

    impl Body for Paused {
        type Data = Bytes;
        type Error = io::Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
            self.1 = !self.1;
            if self.1 { Poll::Pending } else { Poll::Ready(self.0.pop_front().map(Ok)) }
        }
    }

    fn body() -> Paused {
        let trailers = [("x-a", "1"), ("x-b", "2")]
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let large = vec![b'l'; MAX_COPY + 1].into();
        let data = [Bytes::from_static(b"small"), Bytes::new(), large, Bytes::from_static(b"end")];
        let frames = data.into_iter().map(Frame::data);
        Paused(frames.chain([Frame::trailers(HeaderMap::from_iter(trailers))]).collect(), false)
    }

    fn written(chunks: Option<Vec<HeaderName>>, each: usize) -> String {
        let mut context = Context::from_waker(Waker::noop());
        let mut outgoing = MessageWriter::new(Vec::from("head\r\n\r\n"), body(), chunks);
        let mut narrow = Narrow { taken: vec![], each, left: 0 };
        while !matches!(outgoing.poll_write(&mut narrow, &mut context), Poll::Ready(Ok(()))) {
            narrow.left = 1;
        }
        assert_eq!(outgoing.written(), narrow.taken.len() as u64);
        String::from_utf8(narrow.taken).unwrap()
    }

    #[test]
    fn writes_everything_in_small_steps() {
        let large = "l".repeat(MAX_COPY + 1);
        let plain = format!("head\r\n\r\nsmall{large}end");
        let chunks = format!("5\r\nsmall\r\n1001\r\n{large}\r\n3\r\nend\r\n0\r\n");
        for each in [1, 7, 1000, 1 << 20] {
            assert_eq!(written(None, each), plain);
            assert_eq!(written(Some(vec![]), each), format!("head\r\n\r\n{chunks}\r\n"));
            let announced = Some(vec![HeaderName::from_static("x-b")]);
            assert_eq!(written(announced, each), format!("head\r\n\r\n{chunks}x-b: 2\r\n\r\n"));
        }
    }

    #[test]
    fn gathers_ready_chunks_and_waits_for_no_more() {
        use futures_util::stream::{self, StreamExt as _};

        let chunks = (0..64).map(|_| io::Result::Ok(Frame::data(Bytes::from(vec![b'x'; 8_192]))));
        let body = http_body_util::StreamBody::new(stream::iter(chunks).chain(stream::pending()));
        let mut outgoing = MessageWriter::new(Vec::new(), body, Some(vec![]));
        let mut narrow = Narrow { taken: vec![], each: usize::MAX, left: 8 };
        assert!(
            outgoing.poll_write(&mut narrow, &mut Context::from_waker(Waker::noop())).is_pending()
        );
        assert!(narrow.taken == format!("2000\r\n{}\r\n", "x".repeat(8_192)).repeat(64).as_bytes());
    }

    #[test]
    fn states_the_length_once() {
        for lines in [&[][..], &["7"], &["007"], &["7", "7"], &["70"], &["17"], &["+7"], &[""]] {
            let lines = lines.iter().map(|line| (CONTENT_LENGTH, HeaderValue::from_static(line)));
            let mut fields: HeaderMap = lines.collect();
            let was_said = fields.get_all(CONTENT_LENGTH).iter().eq(["7"]);
            assert_eq!(has_content_length(&fields, 7), was_said, "{fields:?}");
            for length in [7, 0, 10, u64::MAX] {
                set_content_length(&mut fields, length);
                assert!(has_content_length(&fields, length));
                assert!(fields.get_all(CONTENT_LENGTH).iter().eq([&length.to_string()]));
            }
        }
    }

    #[test]
    fn distinguishes_slow_connections_from_slow_bodies() {
        let mut context = Context::from_waker(Waker::noop());
        let mut outgoing = MessageWriter::new(Vec::from("head"), body(), None);
        let mut narrow = Narrow { taken: vec![], each: 99, left: 0 };
        assert!(outgoing.poll_write(&mut narrow, &mut context).is_pending());
        assert!(outgoing.has_unsent(), "it takes nothing");
        narrow.left = 9;
        assert!(outgoing.poll_write(&mut narrow, &mut context).is_pending());
        assert!(!outgoing.has_unsent(), "there is nothing to take");
    }
}
