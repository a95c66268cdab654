//! An HTTP/2 connection from a client. One task reads its frames, polls each `stream` in the order
//! of the `queue`, and writes their output in one call. [`service`] handles the requests. The
//! protocol itself is in `meridian_edge_http2`, and connections to origins are in [`client`].
//!
//! # Invariants
//! - A connection without requests has no buffers, and after [`Http2::trim`] no memory for streams.
//! - Streams add to the output only while it is below `MAX_OUTPUT`, and the node reads only while
//!   it is below twice that.
//! - Requests that have not been polled yet use little more than `MAX_BACKLOG` bytes.
//! - A panic ends only its own stream.

pub mod client;
mod queue;
mod recv_buffer;
mod round_trip;
pub mod service;
mod stream;
#[cfg(test)]
mod tests;
mod upload;
mod wakeups;

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::mem::{MaybeUninit, replace, take};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use foldhash::fast::RandomState;
use meridian_control_node::sys;
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::{Code, Event, Limits, Session};
use tokio::io::ReadBuf;

use crate::batch::{JoinBatch, join_batch};
use crate::flow::Reservation;
use crate::http1::writer::MAX_COPY;
use crate::http2::queue::Queue;
use crate::http2::round_trip::RoundTrip;
use crate::http2::service::{Service, Transport};
use crate::http2::stream::{PollOutcome, Shared, Stream};
use crate::http2::wakeups::Wakeups;
use crate::http2_frames::{FrameMeter, IoProgress};
use crate::linger::{Linger, LingerLimits};

/// Size of a read.
const READ_SIZE: usize = 32 << 10;
/// Output size that triggers a write. With one more frame it still fits into the TLS buffer.
const MAX_OUTPUT: usize = 40 << 10;
/// Decoding pauses when requests that have not been polled use this much memory: one byte can refer
/// to a header of kilobytes.
const MAX_BACKLOG: usize = 64 << 10;
/// Max unsent bytes in the kernel, for a client that sends priorities.
const MAX_UNSENT: u32 = 64 << 10;
/// Max rounds of reading and writing before yielding to the core's other connections.
const MAX_ROUNDS: usize = 16;

thread_local! {
    /// This core's output buffer, while no connection is using it.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The connection state that is retained while the connection has no task.
#[derive(Debug)]
pub struct Http2State {
    session: Session,
    meter: FrameMeter,
    round_trip: RoundTrip,
    /// Covers the credit that ended uploads have left to the client.
    surplus: Reservation,
    /// The client has sent a priority.
    has_priorities: bool,
}

impl Http2State {
    /// The initial state of a new connection.
    pub fn new(limits: Limits) -> Box<Self> {
        Box::new(Self {
            session: Session::new(limits),
            meter: FrameMeter::default(),
            round_trip: RoundTrip::start(),
            surplus: Reservation::default(),
            has_priorities: false,
        })
    }
}

/// Resolves when the connection ends: with an error if the socket fails or the client violates the
/// protocol.
pub struct Http2<T, S: Service> {
    socket: T,
    service: S,
    protocol: Box<Http2State>,
    /// An incomplete frame, or the input left when decoding paused.
    unread: Vec<u8>,
    /// Whether decoding is paused.
    is_paused: bool,
    /// Memory used by requests that have not been polled yet.
    backlog: usize,
    streams: HashMap<u32, Stream<S>, RandomState>,
    queue: Queue,
    shared: Option<Shared>,
    /// Whether the transport may have buffered bytes that need a flush.
    needs_flush: bool,
    /// Set while a small write waits to be batched with the writes of other connections.
    batch: Option<JoinBatch>,
    linger: LingerLimits,
    /// Set when no more requests are served.
    closing: Option<Box<Closing>>,
}

struct Closing {
    result: io::Result<()>,
    /// Set when all output is sent.
    linger: Option<Box<Linger>>,
}

impl<T, S: Service> fmt::Debug for Http2<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http2").field("protocol", &self.protocol).finish_non_exhaustive()
    }
}

impl<T: Transport, S: Service> Future for Http2<T, S> {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.closing.is_none() {
            let result = ready!(this.poll_requests(context));
            this.streams.clear();
            this.closing = Some(Box::new(Closing { result, linger: None }));
        }
        this.poll_close(context)
    }
}

impl<T: Transport, S: Service> Http2<T, S> {
    /// `prefix` contains the bytes that were already read. Boxed, so that HTTP/1 connections need
    /// no memory for it.
    pub fn new(
        socket: T,
        mut protocol: Box<Http2State>,
        prefix: &[u8],
        service: S,
        linger: LingerLimits,
    ) -> Box<Self> {
        if !prefix.is_empty() {
            service.on_read(protocol.meter.record_read(prefix));
        }
        Box::new(Self {
            socket,
            service,
            protocol,
            unread: prefix.to_vec(),
            is_paused: !prefix.is_empty(),
            backlog: 0,
            streams: HashMap::default(),
            queue: Queue::default(),
            shared: None,
            needs_flush: false,
            batch: None,
            linger,
            closing: None,
        })
    }

    /// Closes the connection after the requests that the client has already sent.
    pub fn graceful_shutdown(&mut self) {
        if self.closing.is_none() {
            self.protocol.session.graceful_shutdown();
        }
    }

    /// If there are no requests, frees the per-stream memory and returns `true`. A busy connection
    /// reuses that memory from one request to the next.
    pub fn trim(&mut self) -> bool {
        let is_sent = self.protocol.session.output().is_empty();
        let is_idle =
            is_sent && self.streams.is_empty() && self.unread.is_empty() && self.closing.is_none();
        if is_idle {
            self.protocol.session.trim();
            (self.streams, self.queue, self.shared) = Default::default();
        }
        is_idle
    }

    /// The parts needed to resume a trimmed connection later.
    pub fn into_parts(self) -> (T, Box<Http2State>) {
        (self.socket, self.protocol)
    }

    /// Ready when the client has disconnected, or no request is left after a GOAWAY.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(batch) = &mut self.batch {
            ready!(Pin::new(batch).poll(context));
            self.batch = None;
            let _sent = self.poll_write(context)?; // write first: the next read may end the connection
        }
        for _ in 0..MAX_ROUNDS {
            let may_read =
                self.protocol.session.output().len() < 2 * MAX_OUTPUT && self.backlog < MAX_BACKLOG;
            let read = if may_read { self.poll_read(context)? } else { Poll::Pending };
            if read == Poll::Ready(false) {
                return Poll::Ready(Ok(()));
            }
            self.poll_streams(context);
            self.protocol.surplus.set(self.protocol.session.surplus_window());
            if read.is_ready() && self.protocol.session.output().len() <= MAX_COPY {
                ready!(Pin::new(self.batch.insert(join_batch())).poll(context));
                self.batch = None;
            }
            let is_sent = self.poll_write(context)?.is_ready();
            if is_sent && self.protocol.session.is_finished() {
                return Poll::Ready(Ok(()));
            }
            let can_continue = is_sent && (!may_read || self.has_ready_streams());
            if read.is_pending() && !can_continue {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads and decodes input. Returns `false` if the client has closed the connection.
    #[inline(never)] // keeps its buffer out of the stack frame that HTTP/1 connections use too
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.is_paused {
            return Poll::Ready(self.decode(&[]).map(|()| true));
        }
        ready!(self.protocol.meter.poll_pause(context));
        let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
        let mut buf = ReadBuf::uninit(&mut storage);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut buf))?;
        self.service.on_read(self.protocol.meter.record_read(buf.filled()));
        Poll::Ready(self.decode(buf.filled()).map(|()| !buf.filled().is_empty()))
    }

    /// Handles the buffered frames, then the frames in `bytes`.
    fn decode(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut unread = take(&mut self.unread);
        let mut rest = bytes;
        if !unread.is_empty() {
            unread.extend_from_slice(bytes);
            rest = &unread;
        }
        while self.backlog < MAX_BACKLOG
            && let Some(event) =
                self.protocol.session.read_event(&mut rest).map_err(io::Error::other)?
        {
            self.handle_event(event);
        }
        self.protocol.round_trip.update(&self.protocol.session);
        self.is_paused = self.backlog >= MAX_BACKLOG;
        // Avoids copying a frame again for each read when it arrives in many reads.
        let is_still_partial = !unread.is_empty() && rest.len() == unread.len();
        self.unread = if is_still_partial { unread } else { rest.to_vec() };
        Ok(())
    }

    fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::Request(id, request, info) => {
                if info.priority.is_some() {
                    self.limit_unsent();
                }
                self.backlog += info.memory_size;
                let stream = self.streams.entry(id).insert_entry(Stream::new(request, info));
                stream.into_mut().schedule(id, &mut self.queue);
            }
            Event::Data(id, bytes, is_last) => {
                if let Some(upload) = self.streams.get(&id).and_then(Stream::upload) {
                    upload.push_data(bytes, is_last, self.protocol.round_trip.get());
                }
                self.schedule(id);
            }
            Event::Trailers(id, trailers) => {
                if let Some(upload) = self.streams.get(&id).and_then(Stream::upload) {
                    upload.push_trailers(trailers);
                }
                self.schedule(id);
            }
            Event::Reset(id) => self.remove(id),
            Event::WindowUpdate(id) => self.schedule(id),
            Event::WindowUpdateAll => {
                self.streams
                    .iter_mut()
                    .for_each(|(id, stream)| stream.schedule(*id, &mut self.queue));
            }
            Event::Priority(id, priority) => self.set_priority(id, priority),
            Event::Response(..) | Event::Aborted(..) | Event::GoAway(..) => {} // only for clients
        }
    }

    fn set_priority(&mut self, id: u32, priority: Priority) {
        self.limit_unsent();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.set_priority(id, priority, &mut self.queue);
        }
    }

    /// Sets `TCP_NOTSENT_LOWAT`, once. The kernel sends in write order, so priorities only affect
    /// data that has not been written to it yet.
    fn limit_unsent(&mut self) {
        if !replace(&mut self.protocol.has_priorities, true)
            && let Some(Err(error)) =
                self.socket.tcp().map(|tcp| sys::limit_unsent(tcp, MAX_UNSENT))
        {
            tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
        }
    }

    fn schedule(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.schedule(id, &mut self.queue);
        }
    }

    fn remove(&mut self, id: u32) {
        if self.streams.remove(&id).is_some_and(|stream| stream.is_queued()) {
            self.queue.remove(id);
        }
    }

    fn has_ready_streams(&self) -> bool {
        self.queue.has_next(self.protocol.session.has_send_window())
    }

    /// Polls the ready streams, one DATA frame at a time, until the output is full.
    fn poll_streams(&mut self, context: &Context<'_>) {
        for id in self.shared.as_ref().map(|shared| shared.wakeups.take()).unwrap_or_default() {
            self.schedule(id);
        }
        if self.has_ready_streams() && self.protocol.session.output().is_empty() {
            *self.protocol.session.output() = SPARE_BUFFER.take();
        }
        while self.protocol.session.output().len() < MAX_OUTPUT
            && let Some((lane, id)) = self.queue.pop(self.protocol.session.has_send_window())
        {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.mark_dequeued(lane);
            let shared = self.shared.get_or_insert_with(|| Shared {
                wakeups: Wakeups::new(context.waker()),
                interims: Arc::default(),
            });
            let session = &mut self.protocol.session;
            let service = &self.service;
            // Handlers run between calls into the session, so a panic leaves the session
            // consistent.
            match catch_unwind(AssertUnwindSafe(|| stream.poll_once(id, session, shared, service)))
            {
                Ok(PollOutcome::Again) => stream.schedule(id, &mut self.queue),
                Ok(PollOutcome::Blocked) => stream.await_window(id, &mut self.queue),
                Ok(PollOutcome::Pending) => {}
                Ok(PollOutcome::Done) => self.remove(id),
                Err(_logged) => {
                    shared.interims = Arc::default();
                    session.reset(id, Code::Internal);
                    self.remove(id);
                }
            }
        }
        if !self.queue.has_heads() {
            self.backlog = 0;
        }
    }

    /// Ready when all output has been written to the kernel.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = self.protocol.session.output();
        while !output.is_empty() {
            let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(context, output)?
            else {
                self.service.on_write(Poll::Pending);
                return Poll::Pending;
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.service.on_write(Poll::Ready(
                self.protocol.meter.record_write(&[IoSlice::new(output)], written),
            ));
            output.drain(..written);
            self.needs_flush = T::IS_TLS;
        }
        if output.capacity() > 0 {
            SPARE_BUFFER.set(take(output));
        }
        if self.needs_flush {
            let flushed = Pin::new(&mut self.socket).poll_flush(context)?;
            self.service.on_write(flushed.map(|()| IoProgress::from_len(0)));
            ready!(flushed);
            self.needs_flush = false;
        }
        self.service.on_flush();
        Poll::Ready(Ok(()))
    }

    /// Sends the remaining output, then waits for the client to close, because it still sends
    /// window updates while it reads.
    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.closing.as_ref().is_some_and(|closing| closing.linger.is_none()) {
            ready!(self.poll_write(context))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
        }
        let Some(Closing { result, linger }) = self.closing.as_deref_mut() else {
            return Poll::Ready(Ok(()));
        };
        let limits = if result.is_ok() { self.linger } else { LingerLimits::BRIEF };
        ready!(linger.get_or_insert_with(|| Linger::start(limits)).poll(&mut self.socket, context));
        Poll::Ready(replace(result, Ok(())))
    }
}

/// No field is pinned.
impl<T, S: Service> Unpin for Http2<T, S> {}
