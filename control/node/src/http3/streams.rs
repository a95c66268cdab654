//! The streams of a connection, as h3 needs them: quinn below, with [`Frames`] between.
//!
//! Takes the place of h3-quinn 0.0.10, which panics if a stream is refused while it is read, and which ends
//! streams with code 0, that HTTP/3 does not have.
//!
//! # Invariants
//! - Every stream ends with a code of HTTP/3: a response that is not complete is reset, and a request that is not
//!   read to its end is refused without an error.
//! - Unsent bytes of a connection are limited by what its network takes.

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

use crate::http3::connection::Connection;
use crate::http3::fault::Fault;
use crate::http3::frames::Frames;

/// Size of a read.
const READ: usize = 64 << 10;
/// Unsent bytes of a connection at first: more than a network takes at once.
pub(super) const MIN_UNSENT: u64 = 128 << 10;
/// The most unsent bytes of a connection, as kernels have it for TCP.
const MAX_UNSENT: u64 = 4 << 20;

/// A response that only says 431, for heads that h3 does not get: `:status` by its name in the static table.
const TOO_LONG: &[u8] = b"\x01\x08\0\0\x5f\x09\x03431";

/// The numbers of requests on a connection are four apart (RFC 9000 §2.1).
const NEXT: u64 = 4;

/// A future that is ready when a client has all of its response, or does not want it any more.
pub(super) type Over = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What h3 does not tell about the requests of a connection.
#[derive(Default)]
pub(super) struct Requests {
    /// Of the last request that h3 got.
    over: Mutex<Option<Over>>,
    /// The number of the next request.
    next: AtomicU64,
    /// Requests are refused from this number on, plus one; 0: none.
    refused: AtomicU64,
}

impl Requests {
    /// For the last request that h3 got.
    pub(super) fn over(&self) -> Option<Over> {
        self.over.lock().take()
    }

    /// Refuses further requests after `more`, which clients may then repeat elsewhere.
    pub(super) fn refuse_after(&self, more: u64) {
        let next = self.next.load(Ordering::Relaxed);
        // h3 announces the same number.
        let refused = if next == 0 { 0 } else { next + more * NEXT };
        self.refused.store(refused + 1, Ordering::Relaxed);
    }

    fn refuses(&self, number: u64) -> bool {
        let refused = self.refused.load(Ordering::Relaxed);
        refused > 0 && number >= refused - 1
    }
}

type Coming<T> = Option<Pin<Box<dyn Future<Output = Result<T, ConnectionError>> + Send>>>;

/// A connection.
pub(super) struct Streams<C> {
    quic: quinn::Connection,
    connection: Arc<C>,
    pub(super) requests: Arc<Requests>,
    most_head: usize,
    next_request: Coming<(quinn::SendStream, quinn::RecvStream)>,
    next_of_client: Coming<quinn::RecvStream>,
    next_of_node: Coming<quinn::SendStream>,
}

impl<C: Connection> Streams<C> {
    pub(super) fn new(quic: quinn::Connection, connection: &Arc<C>, most_head: usize) -> Self {
        Self {
            quic,
            connection: Arc::clone(connection),
            requests: Arc::default(),
            most_head,
            next_request: None,
            next_of_client: None,
            next_of_node: None,
        }
    }

    fn sending(&self, stream: quinn::SendStream) -> Sending<C> {
        let (quic, connection) = (self.quic.clone(), Arc::clone(&self.connection));
        let state = Progress::Unanswered;
        Sending { stream, quic, connection, writing: None, wrote: 0, state }
    }

    fn receiving(&self, stream: quinn::RecvStream, frames: Frames) -> Receiving<C> {
        let (quic, connection) = (self.quic.clone(), Arc::clone(&self.connection));
        Receiving { stream, frames, quic, connection, came: Bytes::new(), is_over: false }
    }
}

impl<C: Connection> QuicConnection<Bytes> for Streams<C> {
    type RecvStream = Receiving<C>;
    type OpenStreams = Self;

    fn poll_accept_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Receiving<C>, ConnectionErrorIncoming>> {
        let quic = &self.quic;
        let next = self.next_of_client.get_or_insert_with(|| {
            let quic = quic.clone();
            Box::pin(async move { quic.accept_uni().await })
        });
        let stream = ready!(next.as_mut().poll(context));
        self.next_of_client = None;
        let stream = stream.map_err(lost)?;
        Poll::Ready(Ok(self.receiving(stream, Frames::of_client(self.most_head))))
    }

    fn poll_accept_bidi(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Both<C>, ConnectionErrorIncoming>> {
        loop {
            let quic = &self.quic;
            let next = self.next_request.get_or_insert_with(|| {
                let quic = quic.clone();
                Box::pin(async move { quic.accept_bi().await })
            });
            let streams = ready!(next.as_mut().poll(context));
            self.next_request = None;
            let (sending, receiving) = streams.map_err(lost)?;
            let number = u64::from(sending.id());
            let mut both = Both {
                sending: self.sending(sending),
                receiving: self.receiving(receiving, Frames::of_request(self.most_head)),
            };
            if self.requests.refuses(number) {
                both.refuse(Code::H3_REQUEST_REJECTED);
                continue;
            }
            self.requests.next.store(number + NEXT, Ordering::Relaxed);
            let stopped = both.sending.stream.stopped();
            let over: Over = Box::pin(async move { drop(stopped.await) });
            *self.requests.over.lock() = Some(over);
            return Poll::Ready(Ok(both));
        }
    }

    fn opener(&self) -> Self {
        Self::new(self.quic.clone(), &self.connection, self.most_head)
    }
}

impl<C: Connection> OpenStreams<Bytes> for Streams<C> {
    type BidiStream = Both<C>;
    type SendStream = Sending<C>;

    /// Servers open none.
    fn poll_open_bidi(
        &mut self,
        _context: &mut Context<'_>,
    ) -> Poll<Result<Both<C>, StreamErrorIncoming>> {
        Poll::Ready(Err(StreamErrorIncoming::Unknown("only clients send requests".into())))
    }

    fn poll_open_send(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Sending<C>, StreamErrorIncoming>> {
        let quic = &self.quic;
        let next = self.next_of_node.get_or_insert_with(|| {
            let quic = quic.clone();
            Box::pin(async move { quic.open_uni().await })
        });
        let stream = ready!(next.as_mut().poll(context));
        self.next_of_node = None;
        let stream = stream.map_err(|error| of_connection(lost(error)))?;
        Poll::Ready(Ok(self.sending(stream)))
    }

    fn close(&mut self, code: Code, reason: &[u8]) {
        self.quic.close(number(code), reason);
    }
}

/// A request and its response.
pub(super) struct Both<C: Connection> {
    sending: Sending<C>,
    receiving: Receiving<C>,
}

impl<C: Connection> Both<C> {
    fn refuse(&mut self, code: Code) {
        SendStream::<Bytes>::reset(&mut self.sending, code.value());
        self.receiving.stop_sending(code.value());
    }
}

impl<C: Connection> BidiStream<Bytes> for Both<C> {
    type SendStream = Sending<C>;
    type RecvStream = Receiving<C>;

    fn split(mut self) -> (Sending<C>, Receiving<C>) {
        self.sending.state = Progress::Answered;
        if let Some(priority) = self.receiving.frames.priority {
            let rank = i32::from(Priority::DEFAULT.urgency) - i32::from(priority.urgency);
            drop(self.sending.stream.set_priority(rank)); // an error: it has ended already
        }
        (self.sending, self.receiving)
    }
}

impl<C: Connection> RecvStream for Both<C> {
    type Buf = Bytes;

    fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        let fault = match ready!(self.receiving.poll(context)) {
            Ok(came) => return Poll::Ready(Ok(came)),
            Err(Stop::Quic(error)) => return Poll::Ready(Err(unread(error))),
            Err(Stop::Fault(fault)) => fault,
        };
        if fault == Fault::TooLong {
            self.sending.answer_too_long(context);
            self.receiving.stop_sending(Code::H3_NO_ERROR.value());
        } else if fault == Fault::Message {
            self.refuse(Code::H3_MESSAGE_ERROR);
        }
        Poll::Ready(Err(self.receiving.refuse(fault)))
    }

    fn stop_sending(&mut self, code: u64) {
        self.receiving.stop_sending(code);
    }

    fn recv_id(&self) -> StreamId {
        self.receiving.recv_id()
    }
}

impl<C: Connection> SendStream<Bytes> for Both<C> {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.sending.poll_ready(context)
    }

    fn send_data<D: Into<WriteBuf<Bytes>>>(&mut self, data: D) -> Result<(), StreamErrorIncoming> {
        self.sending.send_data(data)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        SendStream::<Bytes>::poll_finish(&mut self.sending, context)
    }

    fn reset(&mut self, code: u64) {
        SendStream::<Bytes>::reset(&mut self.sending, code);
    }

    fn send_id(&self) -> StreamId {
        SendStream::<Bytes>::send_id(&self.sending)
    }
}

/// What the client sends on a stream.
pub(super) struct Receiving<C: Connection> {
    stream: quinn::RecvStream,
    frames: Frames,
    quic: quinn::Connection,
    connection: Arc<C>,
    /// Bytes that `frames` has not seen yet.
    came: Bytes,
    is_over: bool,
}

/// Why there is nothing more to read.
enum Stop {
    Fault(Fault),
    Quic(ReadError),
}

impl<C: Connection> Receiving<C> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Stop>> {
        loop {
            if let Some(next) = self.frames.next(&mut self.came).map_err(Stop::Fault)? {
                return Poll::Ready(Ok(Some(next)));
            }
            match ready!(pin!(self.stream.read_chunk(READ, true)).poll(context)) {
                Ok(Some(chunk)) => {
                    self.connection.came();
                    self.came = chunk.bytes;
                }
                Ok(None) => {
                    self.is_over = true;
                    self.frames.end().map_err(Stop::Fault)?;
                    return Poll::Ready(Ok(None));
                }
                Err(error) => {
                    self.is_over = true;
                    return Poll::Ready(Err(Stop::Quic(error)));
                }
            }
        }
    }

    /// Tells the client of its fault, and h3 that the stream is over.
    fn refuse(&mut self, fault: Fault) -> StreamErrorIncoming {
        if let Fault::Connection(code, reason) = fault {
            self.quic.close(number(code), reason.as_bytes());
            return of_connection(lost(ConnectionError::LocallyClosed));
        }
        let error_code = Code::H3_MESSAGE_ERROR.value();
        self.stop_sending(error_code);
        StreamErrorIncoming::StreamTerminated { error_code }
    }
}

impl<C: Connection> RecvStream for Receiving<C> {
    type Buf = Bytes;

    fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        Poll::Ready(match ready!(self.poll(context)) {
            Ok(came) => Ok(came),
            Err(Stop::Quic(error)) => Err(unread(error)),
            Err(Stop::Fault(fault)) => Err(self.refuse(fault)),
        })
    }

    fn stop_sending(&mut self, code: u64) {
        if !std::mem::replace(&mut self.is_over, true) {
            drop(self.stream.stop(number(code.into()))); // an error: it has ended already
        }
    }

    fn recv_id(&self) -> StreamId {
        id(self.stream.id())
    }
}

impl<C: Connection> Drop for Receiving<C> {
    fn drop(&mut self) {
        self.stop_sending(Code::H3_NO_ERROR.value());
    }
}

/// What the node sends on a stream.
pub(super) struct Sending<C: Connection> {
    stream: quinn::SendStream,
    quic: quinn::Connection,
    connection: Arc<C>,
    writing: Option<WriteBuf<Bytes>>,
    /// Bytes since the last look at the network.
    wrote: u64,
    state: Progress,
}

/// How far the node is with what it sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unanswered,
    /// h3 has refused the request, and leaves it to quinn to finish the stream. Also for control streams.
    OfLibrary,
    Answered,
    Over,
}

impl<C: Connection> Sending<C> {
    fn wrote(&mut self, bytes: usize) {
        if self.state == Progress::Unanswered {
            self.state = Progress::OfLibrary;
        }
        self.connection.went(bytes);
        self.wrote += bytes as u64;
        if self.wrote >= MIN_UNSENT / 2 {
            self.wrote = 0;
            let taken = self.quic.stats().path.cwnd;
            self.quic.set_send_window((2 * taken).clamp(MIN_UNSENT, MAX_UNSENT));
        }
    }

    fn answer_too_long(&mut self, context: &mut Context<'_>) {
        // The stream is new, so there is room.
        if let Poll::Ready(Ok(_)) = Pin::new(&mut self.stream).poll_write(context, TOO_LONG) {
            self.state = Progress::OfLibrary;
        }
    }
}

impl<C: Connection> SendStream<Bytes> for Sending<C> {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        while let Some(data) = &mut self.writing {
            if !data.has_remaining() {
                self.writing = None;
                break;
            }
            let wrote = Pin::new(&mut self.stream).poll_write(context, data.chunk());
            let wrote = ready!(wrote).map_err(unsent)?;
            data.advance(wrote);
            self.wrote(wrote);
        }
        Poll::Ready(Ok(()))
    }

    fn send_data<D: Into<WriteBuf<Bytes>>>(&mut self, data: D) -> Result<(), StreamErrorIncoming> {
        self.writing = Some(data.into());
        Ok(())
    }

    fn poll_finish(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), StreamErrorIncoming>> {
        self.state = Progress::Over;
        let finished = self.stream.finish();
        Poll::Ready(finished.map_err(|closed| StreamErrorIncoming::Unknown(Box::new(closed))))
    }

    fn reset(&mut self, code: u64) {
        if std::mem::replace(&mut self.state, Progress::Over) != Progress::Over {
            drop(self.stream.reset(number(code.into()))); // an error: it has ended already
        }
    }

    fn send_id(&self) -> StreamId {
        id(self.stream.id())
    }
}

impl<C: Connection> Drop for Sending<C> {
    fn drop(&mut self) {
        match self.state {
            Progress::Unanswered => self.reset(Code::H3_REQUEST_REJECTED.value()),
            Progress::Answered => self.reset(Code::H3_REQUEST_CANCELLED.value()),
            Progress::OfLibrary | Progress::Over => {}
        }
    }
}

/// A code as quinn has it.
pub(super) fn number(code: Code) -> VarInt {
    VarInt::from_u64(code.value()).unwrap_or(VarInt::MAX)
}

fn id(id: quinn::StreamId) -> StreamId {
    StreamId::try_from(u64::from(id)).expect("both count in 62 bits")
}

fn lost(error: ConnectionError) -> ConnectionErrorIncoming {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            ConnectionErrorIncoming::ApplicationClose { error_code: close.error_code.into_inner() }
        }
        ConnectionError::TimedOut => ConnectionErrorIncoming::Timeout,
        error => ConnectionErrorIncoming::Undefined(Arc::new(error)),
    }
}

const fn of_connection(connection_error: ConnectionErrorIncoming) -> StreamErrorIncoming {
    StreamErrorIncoming::ConnectionErrorIncoming { connection_error }
}

fn unread(error: ReadError) -> StreamErrorIncoming {
    match error {
        ReadError::Reset(code) => {
            StreamErrorIncoming::StreamTerminated { error_code: code.into_inner() }
        }
        ReadError::ConnectionLost(error) => of_connection(lost(error)),
        error => StreamErrorIncoming::Unknown(Box::new(error)),
    }
}

fn unsent(error: WriteError) -> StreamErrorIncoming {
    match error {
        WriteError::Stopped(code) => {
            StreamErrorIncoming::StreamTerminated { error_code: code.into_inner() }
        }
        WriteError::ConnectionLost(error) => of_connection(lost(error)),
        error => StreamErrorIncoming::Unknown(Box::new(error)),
    }
}
