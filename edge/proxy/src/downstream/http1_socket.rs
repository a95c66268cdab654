//! The socket of an HTTP/1 connection: separates the messages that it reads, and records activity
//! in its [`Connection`].
//!
//! Between requests the socket runs a fast path ([`Http1Socket::poll_fast_path`]) and responds
//! itself where it can. hyper exists only from a request that needs it until the connection is idle
//! again, so idle connections have none of its buffers.
//!
//! After its request a client may half-close the connection and still read. Only a write reveals
//! whether it has disconnected, so the edge sends the first byte of the response early
//! ([`FIRST_BYTE`]).

use std::future::poll_fn;
use std::io::{self, Cursor, IoSlice};
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use http::{Response, StatusCode};
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_base::sys::memory_file::MemoryFile;
use meridian_edge_base::sys::net::Socket;
use meridian_edge_http::batch::{JoinBatch, join_batch};
use meridian_edge_http::file_server::FilePart;
use meridian_edge_http::http1_framing::{BodyFraming, Framing};
use meridian_edge_http::http2_frames::IoProgress;
use meridian_edge_http::linger::{Linger, LingerLimits};
use meridian_edge_http::plain_request::READ_SIZE;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::downstream::access_log::line::PendingLine;
use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::disk_body::DiskSendfile;
use crate::downstream::record::RequestRecord;

/// The first byte of every HTTP/1 response.
const FIRST_BYTE: &[u8] = b"H";
/// Interval of the disconnect check for half-closed clients.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A stream that pauses for this long ends, if its client may have left.
const MAX_SILENCE_IF_CLOSED: Duration = Duration::from_secs(1);

/// Sends TLS `close_notify` if the socket accepts it without blocking. Does nothing in plaintext.
pub(crate) async fn try_close_notify<S: Socket>(socket: &mut S) {
    if S::NEEDS_FLUSH {
        poll_fn(|context| {
            let _result = Pin::new(&mut *socket).poll_shutdown(context);
            Poll::Ready(())
        })
        .await;
    }
}

/// Output written without hyper: heads and their bodies.
#[derive(Debug, Default)]
pub struct DirectWrite {
    heads: Cursor<Vec<u8>>,
    body: UnsentBody,
    /// The request's record, written when everything is sent or the client has left.
    record: Option<RequestRecord>,
    /// Permits of concurrency limits, released at the same time.
    _permits: InFlightPermits,
}

/// The unsent rest of a body.
#[derive(Debug)]
pub(crate) enum UnsentBody {
    Bytes(Bytes),
    File {
        file: Arc<MemoryFile>,
        part: Range<u64>,
    },
    /// A body that is sent from disk with `sendfile`.
    Disk(DiskSendfile),
    /// A part of a file in a directory, also sent with `sendfile`.
    Directory(FilePart),
}

/// Handles requests that arrive in one read, without hyper.
pub(crate) trait FastPathHandler: Unpin {
    /// Handles the request in `message`.
    fn try_fast_path(&self, message: &[u8]) -> FastPathResult;
}

/// A response that is not ready yet.
pub type PendingResponse = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The result of the fast path for a request.
pub enum FastPathResult {
    /// The response is ready.
    Ready(DirectWrite),
    /// The response follows later.
    Pending(PendingResponse),
    /// The request needs hyper.
    UseHyper,
}

/// The next step of a connection that works without hyper.
pub(crate) enum NextStep {
    Respond(PendingResponse),
    /// A request that needs hyper. Its bytes are in `buffered`.
    UseHyper,
    /// The client has closed the connection.
    Closed,
}

/// A socket that records activity and passes on one message at a time. Bytes from protocol
/// detection and bytes after the end of a message are kept for later.
pub(crate) struct Http1Socket<S, A> {
    socket: S,
    /// Bytes that were read but not passed on.
    buffered: Bytes,
    framing: Framing,
    /// hyper has not read a byte since the end of the last message.
    is_between_messages: bool,
    /// Unsent rest of interim responses and of responses written without hyper.
    direct: DirectWrite,
    /// Awaited before a hit is written.
    batch: JoinBatch,
    handler: A,
    connection: Arc<Connection>,
    /// Part of the response to the last request has been sent.
    response_started: bool,
    /// Only [`FIRST_BYTE`] has been sent so far.
    sent_first_byte: bool,
    /// The socket itself may have buffered bytes that are not flushed.
    needs_flush: bool,
    /// The client has half-closed the connection, and still reads.
    is_half_closed: bool,
    /// It did so during a response, when a disconnect looks the same.
    may_have_left: bool,
    /// Timer of the next disconnect check of a half-closed client.
    probe_timer: Option<Pin<Box<Sleep>>>,
    /// Set after the last response, if the client may still be sending.
    linger: Option<Box<Linger>>,
}

impl<S: Socket, A: FastPathHandler> Http1Socket<S, A> {
    pub(crate) fn new(socket: S, buffered: Bytes, connection: Arc<Connection>, handler: A) -> Self {
        Self {
            socket,
            buffered,
            framing: Framing::new(),
            is_between_messages: false,
            direct: DirectWrite::default(),
            batch: JoinBatch::default(),
            handler,
            connection,
            response_started: false,
            sent_first_byte: false,
            needs_flush: false,
            is_half_closed: false,
            may_have_left: false,
            probe_timer: None,
            linger: None,
        }
    }

    /// Records the result of a write.
    fn record_write(&self, written: &Poll<io::Result<usize>>) {
        self.connection.record_write(match written {
            Poll::Pending => Poll::Pending,
            Poll::Ready(written) => {
                Poll::Ready(IoProgress::from_len(written.as_ref().map_or(0, |bytes| *bytes)))
            }
        });
    }

    /// Applies the body framing of the last head. `false`: not known yet.
    fn sync_framing(&mut self) -> io::Result<bool> {
        let awaits_framing = matches!(self.framing, Framing::HeadDone);
        match self.connection.take_body_framing() {
            Some(body_framing) if awaits_framing || body_framing == BodyFraming::Tunnel => {
                self.framing.set_body(body_framing);
                self.is_between_messages = body_framing == BodyFraming::Empty;
            }
            // The head parser and the framing scanner disagree.
            Some(_) => return Err(io::ErrorKind::InvalidData.into()),
            None => return Ok(!awaits_framing),
        }
        Ok(true)
    }

    /// Records that bytes were passed to hyper.
    fn record_hyper_read(&mut self, has_bare_lf: bool) {
        if has_bare_lf {
            self.connection.record_bare_lf();
        }
        self.is_between_messages = false;
        self.response_started = false;
        self.connection.set_awaits_request(false);
        self.connection.record_read(true);
    }

    /// Responds to `received` if it is exactly one request, and hyper is not needed. Returns the
    /// next step, unless the response is already serialized.
    fn try_respond(&mut self, received: &[u8]) -> Option<NextStep> {
        self.response_started = false;
        if !self.connection.can_use_fast_path() {
            return Some(NextStep::UseHyper);
        }
        match self.handler.try_fast_path(received) {
            FastPathResult::Ready(direct) => {
                self.direct = direct;
                self.batch = join_batch();
                self.connection.record_fast_path_request();
                None
            }
            FastPathResult::Pending(future) => Some(NextStep::Respond(future)),
            FastPathResult::UseHyper => Some(NextStep::UseHyper),
        }
    }
}

impl Default for UnsentBody {
    fn default() -> Self {
        Self::Bytes(Bytes::new())
    }
}

impl DirectWrite {
    pub(crate) const fn new(heads: Vec<u8>, body: UnsentBody) -> Self {
        Self { heads: Cursor::new(heads), body, record: None, _permits: InFlightPermits::NONE }
    }

    /// Adds the record of its request, for a body of `length` bytes.
    pub(crate) fn with_record(self, mut record: RequestRecord, length: u64) -> Self {
        // A small body is sent with its head; the bytes of others are counted when they are sent.
        record.bytes_sent = if matches!(&self.body, UnsentBody::Bytes(rest) if rest.is_empty()) {
            length
        } else {
            0
        };
        Self { record: Some(record), ..self }
    }

    /// Attaches the record to a client request that arrived at `received_at`.
    pub(crate) fn attach_client(
        mut self,
        connection: &Arc<Connection>,
        status: StatusCode,
        received_at: Instant,
        line: Option<Box<PendingLine>>,
    ) -> Self {
        if let Some(record) = &mut self.record {
            record.attach_client(&connection.rate, status, received_at, line);
        }
        self
    }

    /// Holds permits of concurrency limits until everything is sent.
    pub(crate) fn hold(&mut self, permits: InFlightPermits) {
        self._permits = permits;
    }

    pub(crate) fn with_permits(mut self, permits: InFlightPermits) -> Self {
        self.hold(permits);
        self
    }

    /// Returns all bytes, as if a socket had accepted them. For tests.
    pub fn send_all(mut self) -> Vec<u8> {
        let mut sent = Vec::new();
        loop {
            let body: &[u8] = match &self.body {
                UnsentBody::Bytes(bytes) => bytes,
                UnsentBody::File { file, part } => file.rest_of_chunk(part.clone()),
                UnsentBody::Disk(_) | UnsentBody::Directory(_) => &[],
            };
            let next = [self.heads.chunk(), body].concat();
            if next.is_empty() {
                return sent;
            }
            self.advance(next.len());
            sent.extend(next);
        }
    }

    fn is_done(&self) -> bool {
        let is_sent = match &self.body {
            UnsentBody::Bytes(bytes) => bytes.is_empty(),
            UnsentBody::File { part, .. } => part.is_empty(),
            UnsentBody::Disk(rest) => rest.is_done(),
            UnsentBody::Directory(part) => part.range.is_empty(),
        };
        is_sent && !self.heads.has_remaining()
    }

    fn poll_write(
        &mut self,
        socket: &mut impl Socket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let heads = self.heads.chunk();
        match &mut self.body {
            UnsentBody::File { file, part } => socket.poll_send(context, heads, file, part.clone()),
            UnsentBody::Disk(rest) => {
                let (file, part) = ready!(rest.poll_ready(context))?;
                let part = file.offset() + part.start..file.offset() + part.end;
                socket.poll_send_disk(context, heads, file.as_fd(), part)
            }
            UnsentBody::Directory(part) => {
                socket.poll_send_disk(context, heads, part.file.as_fd(), part.range.clone())
            }
            UnsentBody::Bytes(bytes) if bytes.is_empty() => {
                Pin::new(socket).poll_write(context, heads)
            }
            UnsentBody::Bytes(bytes) if heads.is_empty() => {
                Pin::new(socket).poll_write(context, bytes)
            }
            UnsentBody::Bytes(bytes) => {
                let both = [IoSlice::new(heads), IoSlice::new(bytes)];
                Pin::new(socket).poll_write_vectored(context, &both)
            }
        }
    }

    fn advance(&mut self, written: usize) {
        let head_bytes = written.min(self.heads.remaining());
        self.heads.advance(head_bytes);
        let body_bytes = written - head_bytes;
        match &mut self.body {
            UnsentBody::Bytes(bytes) => bytes.advance(body_bytes),
            UnsentBody::File { part, .. } => part.start += body_bytes as u64,
            UnsentBody::Disk(rest) => rest.advance(body_bytes as u64),
            UnsentBody::Directory(part) => part.range.start += body_bytes as u64,
        }
        if let Some(record) = &mut self.record {
            record.bytes_sent += body_bytes as u64;
        }
    }
}

impl<S: Socket, A: FastPathHandler> Http1Socket<S, A> {
    /// Finishes output that was started without hyper: nothing else may be written in between.
    pub(crate) fn poll_direct(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.direct.is_done() {
            let written = self.direct.poll_write(&mut self.socket, context);
            self.record_write(&written);
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.direct.advance(n),
            }
            if self.direct.is_done() {
                self.direct = DirectWrite::default(); // releases the body: the store may evict it
                self.needs_flush = S::NEEDS_FLUSH;
            } else if let Some(record) = &mut self.direct.record {
                record.record_first_byte();
            }
        }
        if self.needs_flush { self.poll_drain(context) } else { Poll::Ready(Ok(())) }
    }

    /// Flushes the socket's own buffer, as with TLS.
    pub(crate) fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let drained = Pin::new(&mut self.socket).poll_flush(context);
        if drained.is_pending() {
            self.needs_flush = true;
            self.connection.record_write(Poll::Pending);
        } else if std::mem::take(&mut self.needs_flush) {
            self.connection.record_write(Poll::Ready(IoProgress::from_len(0)));
        }
        drained
    }

    /// Whether nothing is left to send, and nothing of the next request is buffered.
    pub(crate) fn is_idle(&self) -> bool {
        let is_sent = self.direct.is_done() && !self.needs_flush;
        is_sent
            && self.buffered.is_empty()
            && self.framing.is_between_messages()
            && !self.is_half_closed
    }

    /// Whether [`Self::send_direct`] may be called: the response has not begun, and no interim one is left to send.
    pub(crate) fn can_send_direct(&self) -> bool {
        self.direct.is_done() && !self.response_started && !self.is_half_closed
    }

    /// Queues a response, which [`Self::poll_fast_path`] then sends like a hit.
    pub(crate) fn send_direct(&mut self, output: DirectWrite) {
        self.direct = output;
    }

    /// Sends `head`, and then a part of the response's body.
    pub(crate) async fn send_file_part(&mut self, head: Vec<u8>, part: FilePart) -> io::Result<()> {
        self.response_started = true;
        self.direct = DirectWrite::new(head, UnsentBody::Directory(part));
        poll_fn(|context| self.poll_direct(context)).await
    }

    pub(crate) fn into_socket(self) -> S {
        self.socket
    }

    /// See [`try_close_notify`].
    pub(crate) async fn try_close_notify(&mut self) {
        try_close_notify(&mut self.socket).await;
    }
}

impl<S: Socket, A: FastPathHandler> Http1Socket<S, A> {
    /// Serves requests until one has to wait or needs hyper.
    pub(crate) fn poll_fast_path(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<NextStep>> {
        loop {
            ready!(Pin::new(&mut self.batch).poll(context));
            ready!(self.poll_direct(context))?;
            let buffered = std::mem::take(&mut self.buffered);
            let next = if buffered.is_empty() {
                let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
                let mut buf = ReadBuf::uninit(&mut storage);
                ready!(Pin::new(&mut self.socket).poll_read(context, &mut buf))?;
                if buf.filled().is_empty() {
                    return Poll::Ready(Ok(NextStep::Closed));
                }
                self.connection.record_read(true);
                let next = self.try_respond(buf.filled());
                if let Some(NextStep::UseHyper) = next {
                    self.buffered = Bytes::copy_from_slice(buf.filled());
                }
                next
            } else {
                self.connection.record_read(true);
                let next = self.try_respond(&buffered);
                if let Some(NextStep::UseHyper) = next {
                    self.buffered = buffered;
                }
                next
            };
            if let Some(next) = next {
                return Poll::Ready(Ok(next));
            }
        }
    }

    /// After a half-close: resolves when the client has disconnected.
    fn poll_half_closed(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.connection.is_from_node.load(Ordering::Relaxed)
            || self.socket.take_socket_error().is_none()
        {
            return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
        }
        if !self.is_half_closed {
            self.may_have_left = self.response_started && !self.connection.is_blocked();
        }
        self.is_half_closed = true;
        if !self.response_started
            && let Poll::Ready(sent) = Pin::new(&mut self.socket).poll_write(context, FIRST_BYTE)
        {
            match sent {
                Ok(sent) => (self.response_started, self.sent_first_byte) = (true, sent > 0),
                Err(error) => return Poll::Ready(error),
            }
        }
        loop {
            if let Some(Err(error)) = self.socket.take_socket_error() {
                return Poll::Ready(error);
            }
            // Any further byte shows whether the client still reads, but a stream may send none.
            if self.may_have_left && self.connection.is_silent_stream(MAX_SILENCE_IF_CLOSED) {
                return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
            }
            ready!(
                self.probe_timer
                    .get_or_insert_with(|| Box::pin(sleep(PROBE_INTERVAL)))
                    .as_mut()
                    .poll(context)
            );
            self.probe_timer = None;
        }
    }

    /// Whether the client has sent more than the requests that were answered, or has yet to finish one.
    fn has_unread(&mut self, context: &mut Context<'_>) -> bool {
        let is_between_messages = self.sync_framing().is_ok() && self.framing.is_between_messages();
        let mut storage = [MaybeUninit::uninit()];
        let mut buf = ReadBuf::uninit(&mut storage);
        drop(Pin::new(&mut self.socket).poll_read(context, &mut buf));
        !is_between_messages || !self.buffered.is_empty() || !buf.filled().is_empty()
    }

    /// Resolves when the client disconnects during its request. Pipelined requests are buffered,
    /// and a disconnect behind them is only noticed when they are handled.
    pub(crate) fn poll_disconnect(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if !self.buffered.is_empty() {
            return Poll::Pending;
        }
        let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
        let mut buf = ReadBuf::uninit(&mut storage);
        match ready!(Pin::new(&mut self.socket).poll_read(context, &mut buf)) {
            Ok(()) if buf.filled().is_empty() => self.poll_half_closed(context),
            Ok(()) => {
                self.buffered = Bytes::copy_from_slice(buf.filled());
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }
}

impl<S: Socket, A: FastPathHandler> AsyncRead for Http1Socket<S, A> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.sync_framing()? {
            return Poll::Pending; // hyper reads again after the handler has set the body framing
        }
        if !self.buffered.is_empty() {
            let Self { framing, buffered, .. } = &mut *self;
            let has_bare_lf = framing.forward_buffered(buffered, buf)?;
            self.record_hyper_read(has_bare_lf);
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buf);
        let received = buf.filled().get(before..).unwrap_or_default();
        let is_half_closed = received.is_empty() && matches!(read, Poll::Ready(Ok(())));
        if is_half_closed && self.framing.is_between_messages() && self.connection.is_serving() {
            return self.poll_half_closed(context).map(Err);
        }
        if received.is_empty() {
            self.connection.set_awaits_request(self.is_between_messages && read.is_pending());
            return read;
        }
        let Self { framing, buffered, .. } = &mut *self;
        let has_bare_lf = framing.forward_read(buffered, buf, before)?;
        self.record_hyper_read(has_bare_lf);
        read
    }
}

impl<S: Socket, A: FastPathHandler> AsyncWrite for Http1Socket<S, A> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_direct(context))?;
        self.connection.close_delimited.update_socket(self.socket.tcp());
        if let (true, [_, rest @ ..]) = (self.sent_first_byte, bytes) {
            let written = match rest {
                [] => Poll::Ready(Ok(0)),
                rest => Pin::new(&mut self.socket).poll_write(context, rest),
            };
            self.record_write(&written);
            let written = ready!(written)?;
            self.sent_first_byte = false;
            return Poll::Ready(Ok(FIRST_BYTE.len() + written));
        }
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.response_started = true;
        self.record_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.sent_first_byte {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(context, first.map_or(&[], |first| &**first));
        }
        ready!(self.poll_direct(context))?;
        self.connection.close_delimited.update_socket(self.socket.tcp());
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.response_started = true;
        self.record_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    /// hyper flushes when it has nothing left to write: then interim responses are sent.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_direct(context))?;
        let interims = self.connection.interims.take();
        if !interims.is_empty() {
            self.direct = DirectWrite::new(interims, UnsentBody::default());
            if std::mem::take(&mut self.sent_first_byte) {
                self.direct.advance(FIRST_BYTE.len());
            }
            ready!(self.poll_direct(context))?;
        }
        ready!(self.poll_drain(context))?;
        self.connection.record_flush();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(self.poll_direct(context))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
            self.connection.close_delimited.finish_response(self.socket.tcp());
            if !self.has_unread(context) {
                return Poll::Ready(Ok(()));
            }
        }
        let Self { socket, linger, .. } = &mut *self;
        linger
            .get_or_insert_with(|| Linger::start(LingerLimits::UPLOAD))
            .poll(socket, context)
            .map(Ok)
    }
}
