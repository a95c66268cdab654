//! An HTTP/1.1 client connection, for one request at a time (RFC 9112).
//!
//! The task that waits for a response also drives the connection, so no additional task is needed.
//! Only the rest of a request whose response has already arrived gets its own task.
//!
//! # Invariants
//! - Bytes after a response never become part of the next one: a connection is idle only if it has
//!   received nothing since, not even EOF.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use memchr::memchr;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys::{self, TcpStream, lock_receive_buffer, read_receive_buffer_size};
use meridian_control_tls::handshake::HandshakeError;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf, split,
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::http1::body::BodyDecoder;
use crate::http1::head::{build_response, parse_head};
use crate::http1::limits::{HeadLimits, ParseError};
use crate::http1::read_size::{MIN_READ, ReadSize};
use crate::http1::writer::{MAX_COPY, MessageWriter, SendError, list_trailers, write_header};

/// Size of the first read. A body that arrives with its head is the cheapest to handle.
const HEAD_READ_SIZE: usize = 32 << 10;
/// Size of a read for a slow client, or at the end of a body.
const READ_SIZE: usize = 16 << 10;
/// Size of a read for a body of unknown length.
const LARGE_READ_SIZE: usize = 64 << 10;
/// The headers of most requests fit into this many bytes.
const TYPICAL_HEAD_SIZE: usize = 768;
/// Bytes of a request line without its target, and of the empty line.
const REQUEST_LINE: usize = 24;
/// A chunk of this size is read like a body with a length.
const LONG_CHUNK: u64 = MIN_READ as u64;
/// Min remaining body size for fixing the kernel's receive buffer at a small size. That prevents
/// reuse of the connection, which is not worth it for shorter bodies.
const MIN_BODY_TO_LOCK_BUFFER: u64 = 1 << 20;

/// Receives interim responses (RFC 9110 §15.2).
pub type OnInterim<'a> = &'a (dyn Fn(StatusCode, &HeaderMap) + Sync);

/// A part of a body, its end, or an error.
pub type NextFrame<E> = Option<Result<Frame<Bytes>, ClientError<E>>>;

#[derive(Debug)]
pub struct ClientConnection<B> {
    stream: Io,
    /// Received bytes that are not parsed yet.
    buffer: BytesMut,
    /// The unsent rest of the request.
    outgoing: Option<MessageWriter<B>>,
    /// Whether the request is a HEAD.
    is_head: bool,
    /// Decodes the unread part of the response body.
    decoder: BodyDecoder,
    must_close: bool,
    /// Why the request could not be written. The socket reports an error only once.
    write_error: Option<io::ErrorKind>,
    buffers: BufferMode,
    read_size: ReadSize,
    limits: HeadLimits,
    opened_at: Instant,
    /// When the last response began. The server's keep-alive timer cannot have started before it
    /// sent that, however long the body then waited in buffers.
    pub(crate) answered_at: Instant,
    /// The socket's timeout for unacknowledged data; zero: that of the system.
    ack_timeout: Duration,
}

/// How much of a body is buffered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BufferMode {
    Large,
    SmallReads,
    /// Small reads, and a small kernel receive buffer.
    Small,
}

#[derive(Debug)]
enum Io {
    Duplex(Stream),
    /// Another task sends the rest of the request.
    ReadOnly(ReadHalf<Stream>),
}

/// Why a response is missing or incomplete.
#[derive(Debug)]
pub enum ClientError<E> {
    /// The connection closed.
    Closed(io::Error),
    /// The response did not start within this time.
    ResponseTimeout(Duration),
    /// The server stopped reading the request for this long.
    WriteTimeout(Duration),
    /// The request body was incomplete.
    Body(E),
    /// The response is invalid.
    Invalid(ParseError),
    /// The server rejected this node's certificate.
    Tls(HandshakeError),
}

impl<E> From<ParseError> for ClientError<E> {
    fn from(error: ParseError) -> Self {
        Self::Invalid(error)
    }
}

impl<B> ClientConnection<B> {
    /// A connection that was opened `now`.
    pub fn new(stream: Stream, limits: HeadLimits, now: Instant) -> Box<Self> {
        Box::new(Self {
            stream: Io::Duplex(stream),
            buffer: BytesMut::new(),
            outgoing: None,
            is_head: false,
            decoder: BodyDecoder::Length(0),
            must_close: false,
            write_error: None,
            buffers: BufferMode::Large,
            read_size: ReadSize::default(),
            limits,
            opened_at: now,
            answered_at: now,
            ack_timeout: Duration::ZERO,
        })
    }

    /// When the connection was opened.
    pub const fn opened_at(&self) -> Instant {
        self.opened_at
    }

    /// Records that a response head arrived `now`.
    pub const fn mark_answered(&mut self, now: Instant) {
        self.answered_at = now;
    }

    /// Sets the socket's timeout for unacknowledged data with `set`, unless it is `limit` already.
    pub fn update_ack_timeout(&mut self, limit: Duration, set: fn(&TcpStream, Duration)) {
        if std::mem::replace(&mut self.ack_timeout, limit) != limit
            && let Io::Duplex(stream) = &self.stream
            && let Some(socket) = stream.tcp()
        {
            set(socket, limit);
        }
    }

    /// Whether the last response has ruled out another request.
    pub const fn is_closing(&self) -> bool {
        self.must_close
    }

    /// Whether the connection uses TLS.
    pub const fn is_tls(&self) -> bool {
        matches!(self.stream, Io::Duplex(Stream::TlsClient(_)))
    }

    /// The connection for reuse, without its buffers, if the exchange is complete and allows it.
    pub fn into_idle(mut self: Box<Self>) -> Option<Box<Self>> {
        let is_complete =
            self.outgoing.is_none() && self.decoder.is_complete() && self.buffer.is_empty();
        self.buffer = BytesMut::new();
        self.read_size = ReadSize::default();
        // Setting the receive buffer size disables the kernel's autotuning for good, so such a
        // connection is not reused.
        let has_autotuning =
            std::mem::replace(&mut self.buffers, BufferMode::Large) != BufferMode::Small;
        (is_complete && has_autotuning && !self.must_close).then_some(self)
    }

    /// The stream of an idle connection.
    pub(crate) fn into_stream(self) -> Option<Stream> {
        match self.stream {
            Io::Duplex(stream) => Some(stream),
            Io::ReadOnly(_) => None,
        }
    }

    /// Reads the rest of the body in small chunks. With `is_low_on_memory`, also keeps the kernel's
    /// receive buffer small.
    pub fn shrink_buffers(&mut self, is_low_on_memory: bool) {
        if self.buffers == BufferMode::Large {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.buffers = BufferMode::SmallReads;
        }
        let is_long =
            matches!(self.decoder, BodyDecoder::Length(left) if left > MIN_BODY_TO_LOCK_BUFFER);
        if is_low_on_memory && is_long {
            self.lock_buffer();
        }
    }

    /// Keeps the kernel's receive buffer from growing. The connection is then not reused.
    pub fn lock_buffer(&mut self) {
        if self.buffers != BufferMode::Small {
            self.buffers = BufferMode::Small;
            if let Io::Duplex(stream) = &self.stream
                && let Some(socket) = stream.tcp()
            {
                drop(lock_receive_buffer(socket)); // best effort: it only saves memory
            }
        }
    }

    /// The memory that a body takes in the kernel and in read buffers while it is not consumed.
    pub fn buffer_size(&self) -> u64 {
        let socket = match &self.stream {
            Io::Duplex(stream) => stream.tcp(),
            Io::ReadOnly(_) => None,
        };
        let kernel = socket.and_then(|socket| read_receive_buffer_size(socket).ok());
        let read = if self.buffers == BufferMode::Large { self.read_size.max() } else { READ_SIZE };
        let tls = if self.is_tls() { 2 * READ_SIZE } else { 0 };
        // The next chunk is read before the last one is dropped.
        (kernel.unwrap_or(MIN_READ) + 2 * read + tls) as u64
    }

    /// Whether the connection is still open, as far as is known.
    pub fn is_open(&mut self) -> bool {
        let Io::Duplex(stream) = &mut self.stream else { return false };
        stream.is_idle()
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> ClientConnection<B> {
    /// Sends the rest of the request in a separate task, even if the response is not read. `limit`
    /// is the write timeout.
    pub fn spawn_upload(mut self: Box<Self>, tasks: &TaskTracker, limit: Duration) -> Box<Self> {
        let Some(mut outgoing) = self.outgoing.take() else { return self };
        let Self {
            stream,
            buffer,
            is_head,
            decoder,
            buffers,
            limits,
            opened_at,
            answered_at,
            ack_timeout,
            ..
        } = *self;
        let stream = match stream {
            Io::Duplex(stream) => {
                let (read, mut write) = split(stream);
                drop(tasks.spawn(async move {
                    let sent = poll_fn(|context| match outgoing.poll_write(&mut write, context) {
                        Poll::Ready(sent) => Poll::Ready(sent.is_ok()),
                        Poll::Pending => {
                            drop(Pin::new(&mut write).poll_flush(context)); // sends what TLS has buffered
                            outgoing.poll_write_timeout(context, limit).map(|()| false)
                        }
                    });
                    let is_sent = sent.await;
                    let ending = async {
                        if !(is_sent && write.flush().await.is_ok()) {
                            drop(write.shutdown().await); // else the server would wait for more
                        }
                    };
                    drop(timeout(limit, ending).await); // a TLS flush or shutdown can block until the server reads
                }));
                Io::ReadOnly(read)
            }
            read @ Io::ReadOnly(_) => read,
        };
        let must_close = true;
        Box::new(Self {
            stream,
            buffer,
            outgoing: None,
            is_head,
            decoder,
            must_close,
            write_error: None,
            buffers,
            read_size: ReadSize::default(),
            limits,
            opened_at,
            answered_at,
            ack_timeout,
        })
    }

    /// Starts a request. `headers` must declare the length of `body`, or chunked encoding if the
    /// length is unknown.
    pub fn start_request<'h>(
        &mut self,
        method: &Method,
        target: &str,
        headers: impl Iterator<Item = (&'h HeaderName, &'h HeaderValue)>,
        body: B,
    ) {
        let write =
            |head: &mut _| headers.for_each(|(name, value)| write_header(head, name, value));
        self.start_request_with(method, target, TYPICAL_HEAD_SIZE, write, body);
    }

    /// Like `start_request`, with a function that writes about `size` bytes of header lines.
    pub fn start_request_with(
        &mut self,
        method: &Method,
        target: &str,
        size: usize,
        write_lines: impl FnOnce(&mut Vec<u8>),
        body: B,
    ) {
        let length = body.size_hint().exact();
        let copied = length
            .and_then(|length| usize::try_from(length).ok())
            .filter(|length| *length <= MAX_COPY);
        let mut head = Vec::with_capacity(REQUEST_LINE + target.len() + size + copied.unwrap_or(0));
        head.extend_from_slice(method.as_str().as_bytes());
        head.push(b' ');
        head.extend_from_slice(target.as_bytes());
        head.extend_from_slice(b" HTTP/1.1\r\n");
        let start = head.len();
        write_lines(&mut head);
        let trailers =
            length.is_none().then(|| list_trailers(head.get(start..).unwrap_or_default()));
        head.extend_from_slice(b"\r\n");
        self.is_head = *method == Method::HEAD;
        self.outgoing = Some(MessageWriter::new(head, body, trailers));
    }

    /// Whether certainly no byte of the request has been sent. A TLS write can fail after it has sent
    /// some records.
    pub fn is_unsent(&self) -> bool {
        !self.is_tls() && self.outgoing.as_ref().is_some_and(|outgoing| outgoing.written() == 0)
    }

    /// Sends the request to its end, or until an early response arrives, which is returned. `limit`
    /// is the write timeout.
    pub async fn send_request(
        &mut self,
        interims: OnInterim<'_>,
        limit: Duration,
    ) -> Result<Option<Response<()>>, ClientError<B::Error>> {
        poll_fn(|context| {
            if let Poll::Ready(response) = self.poll_head(context, interims)? {
                return Poll::Ready(Ok(Some(response)));
            }
            let Some(outgoing) = &mut self.outgoing else { return Poll::Ready(Ok(None)) };
            outgoing
                .poll_write_timeout(context, limit)
                .map(|()| Err(ClientError::WriteTimeout(limit)))
        })
        .await
    }

    /// Waits for the response head.
    pub async fn read_head(
        &mut self,
        interims: OnInterim<'_>,
    ) -> Result<Response<()>, ClientError<B::Error>> {
        poll_fn(|context| self.poll_head(context, interims)).await
    }

    fn poll_head(
        &mut self,
        context: &mut Context<'_>,
        interims: OnInterim<'_>,
    ) -> Poll<Result<Response<()>, ClientError<B::Error>>> {
        self.poll_send(context).map_err(ClientError::Body)?;
        loop {
            self.flush_request(context);
            let mut storage = [const { MaybeUninit::uninit() }; HEAD_READ_SIZE];
            let mut buf = ReadBuf::uninit(&mut storage);
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buf));
            read.map_err(ClientError::Closed)?;
            if buf.filled().is_empty() {
                let kind = self.write_error.unwrap_or(io::ErrorKind::UnexpectedEof);
                return Poll::Ready(Err(ClientError::Closed(kind.into())));
            }
            if let Some(response) = self.parse_heads(buf.filled(), interims)? {
                return Poll::Ready(Ok(response));
            }
        }
    }

    /// Parses heads up to the final one, and buffers the bytes after them.
    fn parse_heads(
        &mut self,
        new: &[u8],
        interims: OnInterim<'_>,
    ) -> Result<Option<Response<()>>, ParseError> {
        let mut input = new;
        if !self.buffer.is_empty() {
            self.buffer.extend_from_slice(new);
            // Parses a slowly arriving head only after complete lines, not after each read.
            if self.buffer.len() < self.limits.bytes && memchr(b'\n', new).is_none() {
                return Ok(None);
            }
            input = &self.buffer;
        }
        while let Some(head) = parse_head(input, self.is_head, self.limits, build_response)? {
            input = input.get(head.length..).unwrap_or_default();
            let status = head.response.status();
            if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                self.decoder = head.decoder;
                self.must_close = head.must_close;
                self.buffer = BytesMut::from(input);
                return Ok(Some(head.response));
            }
            interims(status, head.response.headers());
        }
        self.buffer = BytesMut::from(input);
        Ok(None)
    }

    /// Takes the body if it has a known length and arrived completely with its head. The result has
    /// no excess capacity, so it can be cached without a copy.
    pub fn take_complete_body(&mut self) -> Option<Bytes> {
        (self.decoder == BodyDecoder::Length(self.buffer.len() as u64)).then(|| {
            self.decoder = BodyDecoder::Length(0);
            std::mem::take(&mut self.buffer).freeze()
        })
    }

    /// The next part of the response body, its end, or an error.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<NextFrame<B::Error>> {
        loop {
            match self.decoder.take_frame(&mut self.buffer) {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(None) if self.decoder.is_complete() => return Poll::Ready(None),
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            }
            match ready!(self.poll_fill(context)) {
                Ok(0) if self.decoder.handle_eof() => return Poll::Ready(None),
                Ok(0) => {
                    let end = io::ErrorKind::UnexpectedEof.into();
                    return Poll::Ready(Some(Err(ClientError::Closed(end))));
                }
                Ok(_) => {}
                Err(error) => return Poll::Ready(Some(Err(ClientError::Closed(error)))),
            }
        }
    }

    /// Whether the response was read completely.
    pub fn is_end_stream(&self) -> bool {
        self.decoder.is_complete()
    }

    /// The length of the unread body, if known.
    pub fn size_hint(&self) -> SizeHint {
        self.decoder.size_hint()
    }

    /// Continues to send the request. Ignores write errors: if the server stopped reading, its
    /// response may explain why.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Result<(), B::Error> {
        let Some(outgoing) = &mut self.outgoing else { return Ok(()) };
        let Io::Duplex(stream) = &mut self.stream else { return Ok(()) };
        match outgoing.poll_write(stream, context) {
            Poll::Pending => {}
            Poll::Ready(Ok(())) => self.outgoing = None,
            Poll::Ready(Err(SendError::Io(error))) => {
                self.write_error.get_or_insert(error.kind());
            }
            Poll::Ready(Err(SendError::Body(error))) => return Err(error),
        }
        Ok(())
    }

    /// Sends what TLS has buffered. If that fails, the next read reports why.
    fn flush_request(&mut self, context: &mut Context<'_>) {
        if let Io::Duplex(stream) = &mut self.stream {
            drop(Pin::new(stream).poll_flush(context));
        }
    }

    /// Reads available bytes into `buffer`. Returns 0 if the connection has closed.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.flush_request(context);
        if let BodyDecoder::Length(left) | BodyDecoder::Chunk(left @ LONG_CHUNK..) = self.decoder
            && left > READ_SIZE as u64
            && self.buffers == BufferMode::Large
        {
            let now = sys::now();
            let wanted =
                usize::try_from(left).unwrap_or(usize::MAX).min(self.read_size.choose(now));
            if self.buffer.capacity() - self.buffer.len() < READ_SIZE {
                if wanted <= MIN_READ && self.read_size.max() > MIN_READ {
                    self.buffer = BytesMut::from(&self.buffer[..]); // or it would reuse a large one
                }
                self.buffer.reserve(wanted);
            }
            let read = ready!(pin!(self.stream.read_buf(&mut self.buffer)).poll(context))?;
            self.read_size.record_read(read, now);
            return Poll::Ready(Ok(read));
        }
        if self.buffers == BufferMode::Large && !matches!(self.decoder, BodyDecoder::Length(_)) {
            return self.poll_fill_from_stack::<LARGE_READ_SIZE>(context);
        }
        self.poll_fill_from_stack::<READ_SIZE>(context)
    }

    /// Reads into a stack buffer, so that a waiting connection needs no heap buffer.
    fn poll_fill_from_stack<const SIZE: usize>(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let mut storage = [const { MaybeUninit::uninit() }; SIZE];
        let mut buf = ReadBuf::uninit(&mut storage);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buf))?;
        self.buffer.extend_from_slice(buf.filled());
        Poll::Ready(Ok(buf.filled().len()))
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Duplex(stream) => Pin::new(stream).poll_read(context, buf),
            Self::ReadOnly(stream) => Pin::new(stream).poll_read(context, buf),
        }
    }
}

/// Reads the raw bytes after a protocol switch, starting with those already buffered.
impl<B: Unpin> AsyncRead for ClientConnection<B> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buf);
        }
        let length = self.buffer.len().min(buf.remaining());
        buf.put_slice(self.buffer.get(..length).unwrap_or_default());
        self.buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<B: Unpin> AsyncWrite for ClientConnection<B> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Io::Duplex(stream) => Pin::new(stream).poll_write(context, bytes),
            Io::ReadOnly(_) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Io::Duplex(stream) => Pin::new(stream).poll_flush(context),
            Io::ReadOnly(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Io::Duplex(stream) => Pin::new(stream).poll_shutdown(context),
            Io::ReadOnly(_) => Poll::Ready(Ok(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;

    const LIMITS: HeadLimits = HeadLimits { headers: 256, bytes: 64 * 1024 };

    /// An origin that sends these parts and closes, a connection to it, and the result of a request
    /// with the last interim status.
    async fn asks(
        parts: Vec<Vec<u8>>,
    ) -> (JoinSet<()>, Box<ClientConnection<String>>, Result<u16, ClientError<!>>, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut wire = ClientConnection::new(Stream::Plain(stream), LIMITS, sys::now());
        let (mut origin, _) = listener.accept().await.unwrap();
        let mut saying = JoinSet::new();
        saying.spawn(async move {
            assert_ne!(origin.read(&mut [0; 99]).await.unwrap(), 0, "all of the request");
            for part in parts {
                if origin.write_all(&part).await.is_err() {
                    break; // the client closed the connection early
                }
                tokio::task::yield_now().await;
            }
        });
        wire.start_request(&Method::GET, "/", std::iter::empty(), String::new());
        let early = AtomicU16::new(0);
        let hear = |status: StatusCode, _: &HeaderMap| {
            early.store(status.as_u16(), Ordering::Relaxed);
        };
        let answer = wire.read_head(&hear).await.map(|answer| answer.status().as_u16());
        (saying, wire, answer, early.into_inner())
    }

    #[tokio::test]
    async fn reads_heads_in_any_parts_and_reports_interim_ones() {
        let text =
            b"HTTP/1.1 103 Early\r\na: b\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab";
        for each in [1, 10, text.len()] {
            let parts = text.chunks(each).map(<[u8]>::to_vec).collect();
            let (mut saying, mut wire, answer, early) = asks(parts).await;
            assert_eq!((answer.unwrap(), early), (200, 103));
            let mut body = Vec::new();
            while let Some(frame) = poll_fn(|context| wire.poll_frame(context)).await {
                body.extend_from_slice(frame.unwrap().data_ref().unwrap());
            }
            assert_eq!(body, b"ab");
            let mut wire = wire.into_idle().unwrap();
            saying.join_next().await.unwrap().unwrap();
            assert_eq!(wire.read(&mut [0]).await.unwrap(), 0, "it ends");
            assert!(!wire.is_open());
        }
    }

    #[tokio::test]
    async fn limits_the_buffer_for_a_line() {
        let mut parts = vec![b"HTTP/1.1 200 OK\r\na: ".to_vec()];
        parts.resize(1_000, vec![b'x'; 1_000]);
        let (_saying, wire, answer, _) = asks(parts).await;
        assert!(matches!(answer, Err(ClientError::Invalid(ParseError::TooLarge))), "{answer:?}");
        assert!(wire.buffer.len() < LIMITS.bytes + HEAD_READ_SIZE);
    }
}
