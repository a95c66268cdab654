//! An HTTP/1.1 connection to an origin, for one exchange after the other (RFC 9112).
//!
//! The task that waits for a response also drives the connection, so no additional task is needed.
//! Only the rest of a request whose response has already arrived gets its own task.
//!
//! # Invariants
//! - Bytes after a response never become part of the next one: a connection counts as idle only if
//!   it has received nothing since, not even its end.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::HeaderMap;
use http::{Method, Response, StatusCode};
use http_body::{Frame, SizeHint};
use memchr::memchr;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys::lock_receive_buffer;
use meridian_control_tls::handshake::HandshakeError;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf, split,
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::error::BodyError;
use crate::http::field_limits::{HeadLimits, Unreadable};
use crate::http::message_writer::{Outgoing, Unsent};
use crate::http::request_body::RequestBody;
use crate::upstream::http1::body_framing::Rest;
use crate::upstream::http1::head::{Head, take_head};
use crate::upstream::request::OriginRequest;

/// Size of a read if the amount of data is unknown.
const ROOM: usize = 16 << 10;
/// The largest read.
const MAX_READ: u64 = 128 << 10;
/// Shorter bodies are not worth a connection that cannot be reused.
const MIN_LOCKED: u64 = 1 << 20;

/// Receives interim responses (RFC 9110 §15.2).
pub(crate) type Interims<'a> = &'a (dyn Fn(StatusCode, &HeaderMap) + Sync);

/// See the module.
#[derive(Debug)]
pub(crate) struct Wire {
    stream: Side,
    /// Received bytes that are not parsed yet.
    came: BytesMut,
    /// The unsent rest of the request.
    outgoing: Option<Outgoing<RequestBody>>,
    /// Whether the request is a HEAD.
    to_head: bool,
    /// The unread rest of the response.
    rest: Rest,
    is_last: bool,
    buffers: Buffers,
    limits: HeadLimits,
    /// When it was opened.
    began: Instant,
}

/// How much of a body is buffered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Buffers {
    Large,
    SmallReads,
    /// In the kernel, too.
    Small,
}

#[derive(Debug)]
enum Side {
    Whole(Stream),
    /// Another task sends the rest of the request.
    Read(ReadHalf<Stream>),
}

/// Why a response is missing or incomplete.
#[derive(Debug)]
pub(crate) enum Broken {
    /// The connection closed.
    Ended(io::Error),
    /// The response did not start within this time.
    Late(Duration),
    /// The origin stopped reading the request for this long.
    HeldUp(Duration),
    /// The request body was incomplete.
    Body(BodyError),
    /// The response is invalid.
    Unreadable(Unreadable),
    /// The origin refuses the certificate of this edge.
    NoTls(HandshakeError),
}

impl From<Unreadable> for Broken {
    fn from(why: Unreadable) -> Self {
        Self::Unreadable(why)
    }
}

impl Wire {
    pub(crate) fn new(stream: Stream, limits: HeadLimits, now: Instant) -> Box<Self> {
        Box::new(Self {
            stream: Side::Whole(stream),
            came: BytesMut::new(),
            outgoing: None,
            to_head: false,
            rest: Rest::Length(0),
            is_last: false,
            buffers: Buffers::Large,
            limits,
            began: now,
        })
    }

    /// When it was opened.
    pub(crate) const fn began(&self) -> Instant {
        self.began
    }

    /// The connection for reuse, without its buffers, if the exchange is complete and allows it.
    pub(crate) fn idle(mut self: Box<Self>) -> Option<Box<Self>> {
        let is_over = self.outgoing.is_none() && self.rest.is_over() && self.came.is_empty();
        self.came = BytesMut::new();
        // The kernel does not grow a buffer again once it was set.
        let is_fast = std::mem::replace(&mut self.buffers, Buffers::Large) != Buffers::Small;
        (is_over && is_fast && !self.is_last).then_some(self)
    }

    /// Reads the rest of the body in small parts. With `lacks_memory`, the kernel buffers little, too.
    pub(crate) fn shrink_buffers(&mut self, lacks_memory: bool) {
        if self.buffers == Buffers::Large {
            self.came = BytesMut::from(&self.came[..]);
            self.buffers = Buffers::SmallReads;
        }
        let is_long = matches!(self.rest, Rest::Length(left) if left > MIN_LOCKED);
        if lacks_memory && is_long && self.buffers != Buffers::Small {
            self.buffers = Buffers::Small;
            if let Side::Whole(stream) = &self.stream
                && let Some(socket) = stream.tcp()
            {
                drop(lock_receive_buffer(socket)); // it only saves memory
            }
        }
    }

    /// Whether it is still open, as far as known.
    pub(crate) fn is_open(&mut self) -> bool {
        let Side::Whole(stream) = &mut self.stream else { return false };
        stream.is_quiet()
    }

    /// Sends the rest of the request in a separate task, even if the response is not read. The
    /// origin may pause for up to `limit`.
    pub(crate) fn sending_apart(
        mut self: Box<Self>,
        tasks: &TaskTracker,
        limit: Duration,
    ) -> Box<Self> {
        let Some(mut outgoing) = self.outgoing.take() else { return self };
        let Self { stream, came, to_head, rest, buffers, limits, began, .. } = *self;
        let stream = match stream {
            Side::Whole(stream) => {
                let (read, mut write) = split(stream);
                drop(tasks.spawn(async move {
                    let sent = poll_fn(|context| match outgoing.poll_write(&mut write, context) {
                        Poll::Ready(sent) => Poll::Ready(sent.is_ok()),
                        Poll::Pending => {
                            drop(Pin::new(&mut write).poll_flush(context)); // what TLS has kept
                            outgoing.poll_held_up(context, limit).map(|()| false)
                        }
                    });
                    let is_sent = sent.await;
                    let ending = async {
                        if !(is_sent && write.flush().await.is_ok()) {
                            drop(write.shutdown().await); // else the origin would wait for more
                        }
                    };
                    drop(timeout(limit, ending).await); // TLS waits until the origin reads
                }));
                Side::Read(read)
            }
            read @ Side::Read(_) => read,
        };
        let is_last = true;
        Box::new(Self {
            stream,
            came,
            outgoing: None,
            to_head,
            rest,
            is_last,
            buffers,
            limits,
            began,
        })
    }

    /// Starts an exchange. The request keeps its head, and gives its body away.
    pub(crate) fn begin(&mut self, request: &mut OriginRequest) {
        self.to_head = request.method == Method::HEAD;
        self.outgoing = Some(request.outgoing());
    }

    /// Whether nothing of the request was sent.
    pub(crate) fn is_untouched(&self) -> bool {
        self.outgoing.as_ref().is_some_and(|outgoing| outgoing.written() == 0)
    }

    /// Sends the request until its end, or until an early response. The origin may pause for up to
    /// `limit`.
    pub(crate) async fn sent(
        &mut self,
        interims: Interims<'_>,
        limit: Duration,
    ) -> Result<Option<Response<()>>, Broken> {
        poll_fn(|context| {
            if let Poll::Ready(answer) = self.poll_answer(context, interims)? {
                return Poll::Ready(Ok(Some(answer)));
            }
            let Some(outgoing) = &mut self.outgoing else { return Poll::Ready(Ok(None)) };
            outgoing.poll_held_up(context, limit).map(|()| Err(Broken::HeldUp(limit)))
        })
        .await
    }

    /// Waits for the response head.
    pub(crate) async fn answer(&mut self, interims: Interims<'_>) -> Result<Response<()>, Broken> {
        poll_fn(|context| self.poll_answer(context, interims)).await
    }

    fn poll_answer(
        &mut self,
        context: &mut Context<'_>,
        interims: Interims<'_>,
    ) -> Poll<Result<Response<()>, Broken>> {
        self.poll_send(context).map_err(Broken::Body)?;
        loop {
            let came = match ready!(self.poll_fill(context)) {
                Ok(0) => {
                    return Poll::Ready(Err(Broken::Ended(io::ErrorKind::UnexpectedEof.into())));
                }
                Ok(came) => came,
                Err(error) => return Poll::Ready(Err(Broken::Ended(error))),
            };
            // Parses a slowly arriving head only after complete lines, not after each read.
            let before = self.came.len() - came;
            let new = self.came.get(before..).unwrap_or_default();
            if before > 0 && self.came.len() < self.limits.bytes && memchr(b'\n', new).is_none() {
                continue;
            }
            while let Some(head) = take_head(&mut self.came, self.to_head, self.limits)? {
                let Head { response, rest, is_last } = head;
                let status = response.status();
                if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
                    interims(status, response.headers());
                    continue;
                }
                (self.rest, self.is_last) = (rest, is_last);
                return Poll::Ready(Ok(response));
            }
        }
    }

    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Broken>>> {
        loop {
            match self.rest.next(&mut self.came) {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(None) if self.rest.is_over() => return Poll::Ready(None),
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            }
            match ready!(self.poll_fill(context)) {
                Ok(0) if self.rest.ends() => return Poll::Ready(None),
                Ok(0) => {
                    let end = io::ErrorKind::UnexpectedEof.into();
                    return Poll::Ready(Some(Err(Broken::Ended(end))));
                }
                Ok(_) => {}
                Err(error) => return Poll::Ready(Some(Err(Broken::Ended(error)))),
            }
        }
    }

    /// Whether the whole response was read.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.rest.is_over()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.rest.size_hint()
    }

    /// Continues to send the request. If the origin stops reading it, the response may say why.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Result<(), BodyError> {
        let Some(outgoing) = &mut self.outgoing else { return Ok(()) };
        let Side::Whole(stream) = &mut self.stream else { return Ok(()) };
        match outgoing.poll_write(stream, context) {
            Poll::Pending => {}
            Poll::Ready(Ok(())) => self.outgoing = None,
            Poll::Ready(Err(Unsent::Refused(_))) => {}
            Poll::Ready(Err(Unsent::Body(error))) => return Err(error),
        }
        Ok(())
    }

    /// Reads available bytes; 0: the connection has closed.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Side::Whole(stream) = &mut self.stream {
            // What TLS has kept of the request. If that fails, reading says why.
            drop(Pin::new(stream).poll_flush(context));
        }
        if let Rest::Length(left) | Rest::Chunk(left) = self.rest
            && left > ROOM as u64
            && self.buffers == Buffers::Large
        {
            let wanted = usize::try_from(left.min(MAX_READ)).unwrap_or(ROOM);
            if self.came.capacity() - self.came.len() < ROOM {
                self.came.reserve(wanted);
            }
            return pin!(self.stream.read_buf(&mut self.came)).poll(context);
        }
        // Holds no buffer while the connection waits.
        let mut room = [const { MaybeUninit::uninit() }; ROOM];
        let mut into = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut into))?;
        self.came.extend_from_slice(into.filled());
        Poll::Ready(Ok(into.filled().len()))
    }
}

impl AsyncRead for Side {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Whole(stream) => Pin::new(stream).poll_read(context, into),
            Self::Read(stream) => Pin::new(stream).poll_read(context, into),
        }
    }
}

/// The bytes after a response that ends HTTP on its connection.
impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.came.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, into);
        }
        let length = self.came.len().min(into.remaining());
        into.put_slice(self.came.get(..length).unwrap_or_default());
        self.came.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Side::Whole(stream) => Pin::new(stream).poll_write(context, bytes),
            Side::Read(_) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Side::Whole(stream) => Pin::new(stream).poll_flush(context),
            Side::Read(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Side::Whole(stream) => Pin::new(stream).poll_shutdown(context),
            Side::Read(_) => Poll::Ready(Ok(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;
    use crate::sys::clock::{Clock, SystemClock};

    const LIMITS: HeadLimits = HeadLimits { fields: 256, bytes: 64 * 1024 };

    /// An origin that sends these parts and closes, a connection to it, and the result of a request
    /// with the last interim status.
    async fn asks(parts: Vec<Vec<u8>>) -> (JoinSet<()>, Box<Wire>, Result<u16, Broken>, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut wire = Wire::new(Stream::Clear(stream), LIMITS, SystemClock.mono());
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
        wire.begin(&mut OriginRequest::get("/".to_owned(), Vec::new()));
        let early = AtomicU16::new(0);
        let hear = |status: StatusCode, _: &HeaderMap| {
            early.store(status.as_u16(), Ordering::Relaxed);
        };
        let answer = wire.answer(&hear).await.map(|answer| answer.status().as_u16());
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
            let mut wire = wire.idle().unwrap();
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
        assert!(matches!(answer, Err(Broken::Unreadable(Unreadable::TooLarge))), "{answer:?}");
        assert!(wire.came.len() < LIMITS.bytes + ROOM);
    }
}
