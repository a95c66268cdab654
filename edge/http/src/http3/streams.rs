//! Adapts quinn's streams to h3, with [`FrameFilter`] in between.
//!
//! Replaces h3-quinn 0.0.10, which panics if a stream is rejected while it is read, and which ends
//! streams with code 0, which HTTP/3 does not define.
//!
//! # Invariants
//! - Every stream ends with an HTTP/3 code: an incomplete response is reset, and a request that is
//!   not read to its end is stopped without an error.
//! - The unsent bytes of a connection are limited by its congestion window.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use h3::error::Code;
use h3::quic::{
    BidiStream, Connection as QuicConnection, ConnectionErrorIncoming, OpenStreams, RecvStream,
    SendStream, StreamErrorIncoming, StreamId, WriteBuf,
};
use meridian_edge_http2::priority::Priority;
use parking_lot::Mutex;
use quinn::{ConnectionError, ReadError, VarInt, WriteError};

use crate::http2_frames::IoProgress;
use crate::http3::error::ProtocolError;
use crate::http3::frames::FrameFilter;
use crate::http3::windows::{MIN_UNSENT, Windows};
use crate::server::connection::Connection;

/// Size of a read.
const READ_SIZE: usize = 64 << 10;

/// A pre-encoded 431 response, for heads that are too large to pass to h3. Its only field is
/// `:status`, with the name from the static table.
const RESPONSE_431: &[u8] = b"\x01\x08\0\0\x5f\x09\x03431";

/// The IDs of request streams are four apart (RFC 9000 §2.1).
const STREAM_ID_STEP: u64 = 4;

/// A future that is ready when the client has received its complete response, or has cancelled the
/// request.
pub(super) type Delivered = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Request state of a connection that h3 does not expose.
#[derive(Default)]
pub(super) struct RequestTracker {
    /// The delivery future of the last request passed to h3.
    delivered: Mutex<Option<Delivered>>,
    /// The stream ID of the next request.
    next: AtomicU64,
    /// One more than the first rejected stream ID; 0: none is rejected.
    reject_from: AtomicU64,
}

impl RequestTracker {
    /// Takes the delivery future of the last request passed to h3.
    pub(super) fn take_delivered(&self) -> Option<Delivered> {
        self.delivered.lock().take()
    }

    /// Accepts `more` further requests and rejects the rest, which clients may then retry
    /// elsewhere.
    pub(super) fn reject_after(&self, more: u64) {
        let next = self.next.load(Ordering::Relaxed);
        // h3 sends the same ID in its GOAWAY.
        let reject_from = if next == 0 { 0 } else { next + more * STREAM_ID_STEP };
        self.reject_from.store(reject_from + 1, Ordering::Relaxed);
    }

    fn is_rejected(&self, stream_id: u64) -> bool {
        let reject_from = self.reject_from.load(Ordering::Relaxed);
        reject_from > 0 && stream_id >= reject_from - 1
    }
}

type PendingStream<T> = Option<Pin<Box<dyn Future<Output = Result<T, ConnectionError>> + Send>>>;

/// A QUIC connection, as h3 sees it.
pub(super) struct QuicAdapter {
    quic: quinn::Connection,
    connection: Arc<Connection>,
    pub(super) requests: Arc<RequestTracker>,
    windows: Arc<Windows>,
    max_head: usize,
    next_request: PendingStream<(quinn::SendStream, quinn::RecvStream)>,
    next_accepted_uni: PendingStream<quinn::RecvStream>,
    next_opened_uni: PendingStream<quinn::SendStream>,
}

impl QuicAdapter {
    pub(super) fn new(
        quic: quinn::Connection,
        connection: &Arc<Connection>,
        windows: &Arc<Windows>,
        max_head: usize,
    ) -> Self {
        Self {
            quic,
            connection: Arc::clone(connection),
            requests: Arc::default(),
            windows: Arc::clone(windows),
            max_head,
            next_request: None,
            next_accepted_uni: None,
            next_opened_uni: None,
        }
    }

    fn wrap_send(&self, stream: quinn::SendStream) -> SendHalf {
        let windows = Arc::clone(&self.windows);
        let connection = Arc::clone(&self.connection);
        let state = SendState::NotStarted;
        SendHalf { stream, windows, connection, writing: None, written: 0, state }
    }

    fn wrap_recv(&self, stream: quinn::RecvStream, frames: FrameFilter) -> RecvHalf {
        let quic = self.quic.clone();
        let connection = Arc::clone(&self.connection);
        RecvHalf { stream, frames, quic, connection, input: Bytes::new(), is_closed: false }
    }
}

impl QuicConnection<Bytes> for QuicAdapter {
    type RecvStream = RecvHalf;
    type OpenStreams = Self;

    fn poll_accept_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<RecvHalf, ConnectionErrorIncoming>> {
        let quic = &self.quic;
        let next = self.next_accepted_uni.get_or_insert_with(|| {
            let quic = quic.clone();
            Box::pin(async move { quic.accept_uni().await })
        });
        let stream = ready!(next.as_mut().poll(context));
        self.next_accepted_uni = None;
        let stream = stream.map_err(map_connection_error)?;
        Poll::Ready(Ok(self.wrap_recv(stream, FrameFilter::for_uni_stream(self.max_head))))
    }

    fn poll_accept_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<RequestHalves, ConnectionErrorIncoming>> {
        loop {
            let quic = &self.quic;
            let next = self.next_request.get_or_insert_with(|| {
                let quic = quic.clone();
                Box::pin(async move { quic.accept_bi().await })
            });
            let streams = ready!(next.as_mut().poll(context));
            self.next_request = None;
            let (send, recv) = streams.map_err(map_connection_error)?;
            let stream_id = u64::from(send.id());
            let mut halves = RequestHalves {
                send: self.wrap_send(send),
                recv: self.wrap_recv(recv, FrameFilter::for_request(self.max_head)),
            };
            if self.requests.is_rejected(stream_id) {
                halves.reject(Code::H3_REQUEST_REJECTED);
                continue;
            }
            self.requests.next.store(stream_id + STREAM_ID_STEP, Ordering::Relaxed);
            let stopped = halves.send.stream.stopped();
            let delivered: Delivered = Box::pin(async move { drop(stopped.await) });
            *self.requests.delivered.lock() = Some(delivered);
            return Poll::Ready(Ok(halves));
        }
    }

    fn opener(&self) -> Self {
        Self::new(self.quic.clone(), &self.connection, &self.windows, self.max_head)
    }
}

impl OpenStreams<Bytes> for QuicAdapter {
    type BidiStream = RequestHalves;
    type SendStream = SendHalf;

    /// Always fails: servers open no bidirectional streams.
    fn poll_open_bidi(
        &mut self,
        _context: &mut Context<'_>,
    ) -> Poll<Result<RequestHalves, StreamErrorIncoming>> {
        Poll::Ready(Err(StreamErrorIncoming::Unknown("only clients send requests".into())))
    }

    fn poll_open_send(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<SendHalf, StreamErrorIncoming>> {
        let quic = &self.quic;
        let next = self.next_opened_uni.get_or_insert_with(|| {
            let quic = quic.clone();
            Box::pin(async move { quic.open_uni().await })
        });
        let stream = ready!(next.as_mut().poll(context));
        self.next_opened_uni = None;
        let stream = stream.map_err(|error| to_stream_error(map_connection_error(error)))?;
        Poll::Ready(Ok(self.wrap_send(stream)))
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.quic.close(to_varint(code), reason);
    }
}

/// The bidirectional stream of a request.
pub(super) struct RequestHalves {
    send: SendHalf,
    recv: RecvHalf,
}

impl RequestHalves {
    fn reject(&mut self, code: Code) {
        SendStream::<Bytes>::reset(&mut self.send, code.value());
        self.recv.stop_sending(code.value());
    }
}

impl BidiStream<Bytes> for RequestHalves {
    type SendStream = SendHalf;
    type RecvStream = RecvHalf;

    fn split(mut self) -> (SendHalf, RecvHalf) {
        self.send.state = SendState::Responding;
        if let Some(priority) = self.recv.frames.priority {
            let rank = i32::from(Priority::DEFAULT.urgency) - i32::from(priority.urgency);
            drop(self.send.stream.set_priority(rank)); // fails if the stream has already ended
        }
        (self.send, self.recv)
    }
}

impl RecvStream for RequestHalves {
    type Buf = Bytes;

    fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        let violation = match ready!(self.recv.poll_bytes(context)) {
            Ok(input) => return Poll::Ready(Ok(input)),
            Err(RecvError::Quic(error)) => return Poll::Ready(Err(map_read_error(error))),
            Err(RecvError::Protocol(violation)) => violation,
        };
        if violation == ProtocolError::HeadTooLarge {
            self.send.send_431(context);
            self.recv.stop_sending(Code::H3_NO_ERROR.value());
        } else if violation == ProtocolError::Message {
            self.reject(Code::H3_MESSAGE_ERROR);
        }
        Poll::Ready(Err(self.recv.reject(violation)))
    }

    fn stop_sending(&mut self, code: u64) {
        self.recv.stop_sending(code);
    }

    fn recv_id(&self) -> StreamId {
        self.recv.recv_id()
    }
}

impl SendStream<Bytes> for RequestHalves {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.send.poll_ready(context)
    }

    fn send_data<D: Into<WriteBuf<Bytes>>>(&mut self, data: D) -> Result<(), StreamErrorIncoming> {
        self.send.send_data(data)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        SendStream::<Bytes>::poll_finish(&mut self.send, context)
    }

    fn reset(&mut self, code: u64) {
        SendStream::<Bytes>::reset(&mut self.send, code);
    }

    fn send_id(&self) -> StreamId {
        SendStream::<Bytes>::send_id(&self.send)
    }
}

/// The receiving half of a stream.
pub(super) struct RecvHalf {
    stream: quinn::RecvStream,
    frames: FrameFilter,
    quic: quinn::Connection,
    connection: Arc<Connection>,
    /// Bytes that `frames` has not seen yet.
    input: Bytes,
    is_closed: bool,
}

/// Why there is nothing more to read.
enum RecvError {
    Protocol(ProtocolError),
    Quic(ReadError),
}

impl RecvHalf {
    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RecvError>> {
        loop {
            if let Some(next) =
                self.frames.next_bytes(&mut self.input).map_err(RecvError::Protocol)?
            {
                return Poll::Ready(Ok(Some(next)));
            }
            match ready!(pin!(self.stream.read_chunk(READ_SIZE, true)).poll(context)) {
                Ok(Some(chunk)) => {
                    self.connection.activity.record_stream_read();
                    self.input = chunk.bytes;
                }
                Ok(None) => {
                    self.is_closed = true;
                    self.frames.check_end().map_err(RecvError::Protocol)?;
                    return Poll::Ready(Ok(None));
                }
                Err(error) => {
                    self.is_closed = true;
                    return Poll::Ready(Err(RecvError::Quic(error)));
                }
            }
        }
    }

    /// Reports the protocol error to the client, and returns the error that ends the stream for h3.
    fn reject(&mut self, violation: ProtocolError) -> StreamErrorIncoming {
        if let ProtocolError::Connection(code, reason) = violation {
            self.quic.close(to_varint(code), reason.as_bytes());
            return to_stream_error(map_connection_error(ConnectionError::LocallyClosed));
        }
        let error_code = Code::H3_MESSAGE_ERROR.value();
        self.stop_sending(error_code);
        StreamErrorIncoming::StreamTerminated { error_code }
    }
}

impl RecvStream for RecvHalf {
    type Buf = Bytes;

    fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        Poll::Ready(match ready!(self.poll_bytes(context)) {
            Ok(input) => Ok(input),
            Err(RecvError::Quic(error)) => Err(map_read_error(error)),
            Err(RecvError::Protocol(violation)) => Err(self.reject(violation)),
        })
    }

    fn stop_sending(&mut self, code: u64) {
        if !std::mem::replace(&mut self.is_closed, true) {
            drop(self.stream.stop(to_varint(code.into()))); // fails if the stream has already ended
        }
    }

    fn recv_id(&self) -> StreamId {
        to_h3_id(self.stream.id())
    }
}

impl Drop for RecvHalf {
    fn drop(&mut self) {
        self.stop_sending(Code::H3_NO_ERROR.value());
    }
}

/// The sending half of a stream.
pub(super) struct SendHalf {
    stream: quinn::SendStream,
    windows: Arc<Windows>,
    connection: Arc<Connection>,
    writing: Option<WriteBuf<Bytes>>,
    /// Bytes written since the send window was last adjusted.
    written: u64,
    state: SendState,
}

/// The state of the sending half of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendState {
    NotStarted,
    /// h3 has rejected the request, and leaves it to quinn to finish the stream. Also for control
    /// streams.
    HandledByH3,
    Responding,
    Finished,
}

impl SendHalf {
    fn record_write(&mut self, bytes: usize) {
        if self.state == SendState::NotStarted {
            self.state = SendState::HandledByH3;
        }
        self.connection.activity.record_write(Poll::Ready(IoProgress::from_len(bytes)));
        self.written += bytes as u64;
        if self.written >= u64::from(MIN_UNSENT / 2) {
            self.written = 0;
            self.windows.adjust_send_window();
        }
    }

    fn send_431(&mut self, context: &mut Context<'_>) {
        // The stream is new, so its send buffer has space.
        if let Poll::Ready(Ok(_)) = Pin::new(&mut self.stream).poll_write(context, RESPONSE_431) {
            self.state = SendState::HandledByH3;
        }
    }
}

impl SendStream<Bytes> for SendHalf {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        while let Some(data) = &mut self.writing {
            if !data.has_remaining() {
                self.writing = None;
                break;
            }
            let written = Pin::new(&mut self.stream).poll_write(context, data.chunk());
            if written.is_pending() {
                self.windows.adjust_send_window(); // many small responses fill it, too
            }
            let written = ready!(written).map_err(map_write_error)?;
            data.advance(written);
            self.record_write(written);
        }
        Poll::Ready(Ok(()))
    }

    fn send_data<D: Into<WriteBuf<Bytes>>>(&mut self, data: D) -> Result<(), StreamErrorIncoming> {
        self.writing = Some(data.into());
        Ok(())
    }

    fn poll_finish(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.state = SendState::Finished;
        let finished = self.stream.finish();
        Poll::Ready(finished.map_err(|closed| StreamErrorIncoming::Unknown(Box::new(closed))))
    }

    fn reset(&mut self, code: u64) {
        if std::mem::replace(&mut self.state, SendState::Finished) != SendState::Finished {
            drop(self.stream.reset(to_varint(code.into()))); // fails if the stream has already ended
        }
    }

    fn send_id(&self) -> StreamId {
        to_h3_id(self.stream.id())
    }
}

impl Drop for SendHalf {
    fn drop(&mut self) {
        match self.state {
            SendState::NotStarted => self.reset(Code::H3_REQUEST_REJECTED.value()),
            SendState::Responding => self.reset(Code::H3_REQUEST_CANCELLED.value()),
            SendState::HandledByH3 | SendState::Finished => {}
        }
    }
}

/// Converts an error code for quinn.
pub(super) fn to_varint(code: Code) -> VarInt {
    VarInt::from_u64(code.value()).unwrap_or(VarInt::MAX)
}

fn to_h3_id(id: quinn::StreamId) -> StreamId {
    StreamId::try_from(u64::from(id)).expect("both count in 62 bits")
}

fn map_connection_error(error: ConnectionError) -> ConnectionErrorIncoming {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            ConnectionErrorIncoming::ApplicationClose { error_code: close.error_code.into_inner() }
        }
        ConnectionError::TimedOut => ConnectionErrorIncoming::Timeout,
        error => ConnectionErrorIncoming::Undefined(Arc::new(error)),
    }
}

const fn to_stream_error(connection_error: ConnectionErrorIncoming) -> StreamErrorIncoming {
    StreamErrorIncoming::ConnectionErrorIncoming { connection_error }
}

fn map_read_error(error: ReadError) -> StreamErrorIncoming {
    match error {
        ReadError::Reset(code) => {
            StreamErrorIncoming::StreamTerminated { error_code: code.into_inner() }
        }
        ReadError::ConnectionLost(error) => to_stream_error(map_connection_error(error)),
        error => StreamErrorIncoming::Unknown(Box::new(error)),
    }
}

fn map_write_error(error: WriteError) -> StreamErrorIncoming {
    match error {
        WriteError::Stopped(code) => {
            StreamErrorIncoming::StreamTerminated { error_code: code.into_inner() }
        }
        WriteError::ConnectionLost(error) => to_stream_error(map_connection_error(error)),
        error => StreamErrorIncoming::Unknown(Box::new(error)),
    }
}
