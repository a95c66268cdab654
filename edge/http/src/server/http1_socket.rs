//! The socket of an HTTP/1 connection: separates the messages that it reads, and records activity
//! in its [`Connection`].
//!
//! Between requests the socket runs a fast path ([`Http1Socket::poll_fast_path`]) and responds
//! itself where it can. hyper reads and writes through it for any other request.
//!
//! # Invariants
//! - After its request a client may half-close the connection and still read. The end of input never
//!   discards unsent output. Only a write reveals whether the client has disconnected, so the first
//!   byte of the response is sent early ([`FIRST_BYTE`]).

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::{MaybeUninit, take};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::batch::{JoinBatch, join_batch};
use crate::file_server::FilePart;
use crate::flow::{Reservation, Share};
use crate::http1_framing::{BodyFraming, Framing};
use crate::http2::service::Transport;
use crate::http2_frames::IoProgress;
use crate::linger::{Linger, LingerLimits};
use crate::plain_request::READ_SIZE;
use crate::server::connection::Connection;
use crate::server::direct_write::DirectWrite;
use crate::server::handler::{FastPathResult, Handler, PendingResponse, ResponseBody};
use crate::server::socket::{check_connected, prepare_reset};
use crate::server::tls_stream::try_close_notify;

/// The first byte of every HTTP/1 response.
const FIRST_BYTE: &[u8] = b"H";
/// Interval of the disconnect check for half-closed clients.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A stream that pauses for this long ends, if its client may have left.
const MAX_SILENCE_IF_CLOSED: Duration = Duration::from_secs(1);

/// hyper doubles its buffer after each read that fills it, and keeps it while a client pauses. So larger
/// reads need a reservation.
const MAX_UNRESERVED_READ: usize = 32 << 10;

/// The output of handler `H` that is written without hyper.
type Output<H> = DirectWrite<<<H as Handler>::Body as ResponseBody>::Unsent>;

/// The next step of a connection that works without hyper.
pub(super) enum NextStep<B> {
    Respond(PendingResponse<B>),
    /// A request that needs hyper. Its bytes are in `buffered`.
    UseHyper,
    /// The client has closed the connection.
    Closed,
}

/// How much of the response to the last request has been sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseProgress {
    Nothing,
    /// Only [`FIRST_BYTE`], which the next write has to leave out.
    FirstByte,
    Started,
}

/// A client that has closed its side, and is assumed to still read.
struct HalfClose {
    /// It closed during a response, when a disconnect looks the same.
    may_have_left: bool,
    /// Timer of the next check for a disconnect.
    timer: Option<Pin<Box<Sleep>>>,
}

/// A socket that records activity and passes on one message at a time. Bytes from protocol
/// detection and bytes after the end of a message are kept for later.
pub(super) struct Http1Socket<S, H: Handler> {
    socket: S,
    /// Bytes that were read but not passed on.
    buffered: Bytes,
    framing: Framing,
    /// The last request had no body, and hyper has read nothing since. Only then may it give the socket
    /// back: after a body, its state is not known.
    may_leave_hyper: bool,
    /// Unsent rest of interim responses and of responses written without hyper.
    direct: Output<H>,
    /// Awaited before a hit is written.
    batch: JoinBatch,
    handler: H,
    connection: Arc<Connection>,
    response: ResponseProgress,
    /// The socket itself may have buffered bytes that are not flushed.
    needs_flush: bool,
    /// Set once the client has half-closed the connection during a request.
    half_close: Option<HalfClose>,
    /// hyper is told of the end of input only after it has written all its output.
    is_eof_deferred: bool,
    /// Set after the last response, if the client may still be sending.
    linger: Option<Box<Linger>>,
    /// For hyper's read buffer, if that is large.
    read_buffer: Reservation,
}

impl<S: Transport, H: Handler> Http1Socket<S, H> {
    pub(super) fn new(socket: S, buffered: Bytes, connection: Arc<Connection>, handler: H) -> Self {
        Self {
            socket,
            buffered,
            framing: Framing::new(),
            may_leave_hyper: false,
            direct: DirectWrite::default(),
            batch: JoinBatch::default(),
            handler,
            connection,
            response: ResponseProgress::Nothing,
            needs_flush: false,
            half_close: None,
            is_eof_deferred: false,
            linger: None,
            read_buffer: Reservation::default(),
        }
    }

    /// Reads into hyper's buffer, and leaves some of it empty if it may not grow.
    fn poll_socket(
        &mut self,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buf.remaining();
        let mut limit = room;
        if room > MAX_UNRESERVED_READ {
            // The origin may not have taken the previous buffer yet.
            let wanted = u32::try_from(room * 2).unwrap_or(u32::MAX);
            limit =
                MAX_UNRESERVED_READ.max(self.read_buffer.grow(wanted, Share::Half) as usize / 2);
        }
        if limit >= room {
            return Pin::new(&mut self.socket).poll_read(context, buf);
        }
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(limit));
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut part))?;
        let read = part.filled().len();
        buf.advance(read);
        Poll::Ready(Ok(()))
    }

    /// Records the result of a write.
    fn record_write(&self, written: &Poll<io::Result<usize>>) {
        self.connection.activity.record_write(match written {
            Poll::Pending => Poll::Pending,
            Poll::Ready(written) => {
                Poll::Ready(IoProgress::from_len(written.as_ref().map_or(0, |bytes| *bytes)))
            }
        });
    }

    /// Applies the body framing of the last head. `false`: not known yet.
    fn sync_framing(&mut self) -> io::Result<bool> {
        let awaits_framing = matches!(self.framing, Framing::HeadDone);
        match self.connection.http1.take_body_framing() {
            Some(body_framing) if awaits_framing || body_framing == BodyFraming::Tunnel => {
                self.framing.set_body(body_framing);
                self.may_leave_hyper = body_framing == BodyFraming::Empty;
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
            self.connection.http1.record_bare_lf();
        }
        self.may_leave_hyper = false;
        self.response = ResponseProgress::Nothing;
        self.connection.http1.set_hyper_waiting(false);
        self.connection.activity.record_http1_read();
    }

    /// Responds to `received` if it is exactly one request, and hyper is not needed. Returns the
    /// next step, unless the response is already serialized.
    fn try_respond(&mut self, received: &[u8]) -> Option<NextStep<H::Body>> {
        self.response = ResponseProgress::Nothing;
        if !self.connection.can_use_fast_path() {
            return Some(NextStep::UseHyper);
        }
        match self.handler.try_fast_path(received, &self.connection) {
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

impl<S: Transport, H: Handler> Http1Socket<S, H> {
    /// Finishes output that was started without hyper: nothing else may be written in between.
    pub(super) fn poll_direct(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.direct.is_done() {
            ready!(self.direct.poll_send(&mut self.socket, &self.connection.activity, context))?;
            self.direct = DirectWrite::default(); // releases the body: the cache may evict it
            self.needs_flush = S::IS_TLS;
        }
        if self.needs_flush { self.poll_drain(context) } else { Poll::Ready(Ok(())) }
    }

    /// Flushes the socket's own buffer, as with TLS.
    pub(super) fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let drained = Pin::new(&mut self.socket).poll_flush(context);
        if drained.is_pending() {
            self.needs_flush = true;
            self.connection.activity.record_write(Poll::Pending);
        } else if take(&mut self.needs_flush) {
            self.connection.activity.record_write(Poll::Ready(IoProgress::from_len(0)));
        }
        drained
    }

    /// Whether nothing is left to send, and nothing of the next request is buffered.
    pub(super) fn is_idle(&self) -> bool {
        let is_sent = self.direct.is_done() && !self.needs_flush;
        is_sent
            && self.buffered.is_empty()
            && self.framing.is_between_messages()
            && self.half_close.is_none()
    }

    /// Whether the request that waits for hyper is a GET.
    pub(super) fn has_buffered_get(&self) -> bool {
        self.buffered.starts_with(b"GET ")
    }

    /// Whether [`Self::send_direct`] may be called: the response has not begun, and no interim one is left to send.
    pub(super) fn can_send_direct(&self) -> bool {
        self.direct.is_done()
            && self.response == ResponseProgress::Nothing
            && self.half_close.is_none()
    }

    /// Queues a response, which [`Self::poll_fast_path`] then sends like a hit.
    pub(super) fn send_direct(&mut self, output: Output<H>) {
        self.direct = output;
    }

    /// Sends `head`, and then a part of the response's body.
    pub(super) async fn send_file_part(&mut self, head: Vec<u8>, part: FilePart) -> io::Result<()> {
        self.response = ResponseProgress::Started;
        let mut output = DirectWrite::new(head, part);
        poll_fn(|context| output.poll_send(&mut self.socket, &self.connection.activity, context))
            .await
    }

    pub(super) fn into_socket(self) -> S {
        self.socket
    }

    /// See [`try_close_notify`].
    pub(super) async fn try_close_notify(&mut self) {
        try_close_notify(&mut self.socket).await;
    }
}

impl<S: Transport, H: Handler> Http1Socket<S, H> {
    /// Serves requests until one has to wait or needs hyper.
    pub(super) fn poll_fast_path(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<NextStep<H::Body>>> {
        loop {
            ready!(Pin::new(&mut self.batch).poll(context));
            ready!(self.poll_direct(context))?;
            let buffered = take(&mut self.buffered);
            let next = if buffered.is_empty() {
                let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
                let mut buf = ReadBuf::uninit(&mut storage);
                ready!(Pin::new(&mut self.socket).poll_read(context, &mut buf))?;
                if buf.filled().is_empty() {
                    return Poll::Ready(Ok(NextStep::Closed));
                }
                self.connection.activity.record_http1_read();
                let next = self.try_respond(buf.filled());
                if let Some(NextStep::UseHyper) = next {
                    self.buffered = Bytes::copy_from_slice(buf.filled());
                }
                next
            } else {
                self.connection.activity.record_http1_read();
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
        if self.connection.is_from_node() {
            return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
        }
        if let Err(error) = check_connected(&self.socket) {
            return Poll::Ready(error);
        }
        let activity = &self.connection.activity;
        let is_started = self.response != ResponseProgress::Nothing;
        let half_close = self.half_close.get_or_insert_with(|| HalfClose {
            may_have_left: is_started && !activity.is_blocked(),
            timer: None,
        });
        if !is_started {
            match Pin::new(&mut self.socket).poll_write(context, FIRST_BYTE) {
                Poll::Ready(Ok(1..)) => self.response = ResponseProgress::FirstByte,
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Ready(Ok(0)) | Poll::Pending => {}
            }
        }
        loop {
            if let Err(error) = check_connected(&self.socket) {
                return Poll::Ready(error);
            }
            // Any further byte shows whether the client still reads, but a stream may send none.
            if half_close.may_have_left && activity.is_silent_stream(MAX_SILENCE_IF_CLOSED) {
                return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
            }
            let timer = half_close.timer.get_or_insert_with(|| Box::pin(sleep(PROBE_INTERVAL)));
            ready!(timer.as_mut().poll(context));
            half_close.timer = None;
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
    pub(super) fn poll_disconnect(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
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

impl<S: Transport, H: Handler> AsyncRead for Http1Socket<S, H> {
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
        let read = self.poll_socket(context, buf);
        let received = buf.filled().get(before..).unwrap_or_default();
        let is_eof = received.is_empty() && matches!(read, Poll::Ready(Ok(())));
        if is_eof && self.framing.is_between_messages() && self.connection.is_serving() {
            return self.poll_half_closed(context).map(Err);
        }
        if is_eof && self.connection.has_unsent() && !self.connection.is_serving() {
            self.is_eof_deferred = true; // hyper would drop the end of the response
            return Poll::Pending;
        }
        if received.is_empty() {
            self.connection.http1.set_hyper_waiting(self.may_leave_hyper && read.is_pending());
            return read;
        }
        let Self { framing, buffered, .. } = &mut *self;
        let has_bare_lf = framing.forward_read(buffered, buf, before)?;
        self.record_hyper_read(has_bare_lf);
        read
    }
}

impl<S: Transport, H: Handler> AsyncWrite for Http1Socket<S, H> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_direct(context))?;
        self.connection.http1.close_delimited.update_socket(self.socket.tcp());
        if let (ResponseProgress::FirstByte, [_, rest @ ..]) = (self.response, bytes) {
            let written = match rest {
                [] => Poll::Ready(Ok(0)),
                rest => Pin::new(&mut self.socket).poll_write(context, rest),
            };
            self.record_write(&written);
            let written = ready!(written)?;
            self.response = ResponseProgress::Started;
            return Poll::Ready(Ok(FIRST_BYTE.len() + written));
        }
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.response = ResponseProgress::Started;
        self.record_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.response == ResponseProgress::FirstByte {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(context, first.map_or(&[], |first| &**first));
        }
        ready!(self.poll_direct(context))?;
        self.connection.http1.close_delimited.update_socket(self.socket.tcp());
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.response = ResponseProgress::Started;
        self.record_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    /// hyper flushes when it has nothing left to write: then interim responses are sent.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.connection.is_reset() {
            return Poll::Ready(Err(prepare_reset(&self.socket)));
        }
        ready!(self.poll_direct(context))?;
        let interims = self.connection.http1.interims.take();
        if !interims.is_empty() {
            self.direct = DirectWrite::new(interims, Default::default());
            if self.response == ResponseProgress::FirstByte {
                self.response = ResponseProgress::Started;
                self.direct.head.advance(FIRST_BYTE.len());
            }
            ready!(self.poll_direct(context))?;
        }
        ready!(self.poll_drain(context))?;
        self.connection.record_flush();
        if take(&mut self.is_eof_deferred) {
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(self.poll_direct(context))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
            self.connection.http1.close_delimited.finish_response(self.socket.tcp());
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
