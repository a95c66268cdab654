//! A client connection over HTTP/2: one task reads its frames, lets its `stream`s take turns in the order of a `queue`,
//! and writes all that they have in one call. [`service`] is what answers them. The package `meridian_edge_http2` has the
//! protocol.
//!
//! # Invariants
//! - A connection without requests has no buffers, and after [`Http2::trim`] no room for streams.
//! - Streams add to the output only while it is below `FULL`, and the node reads only while it is below twice that.
//! - Requests that wait for their first turn take little more than `MAX_BACKLOG` bytes.
//! - A panic ends only its own stream.

mod queue;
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
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::{Code, Event, Limits, Session};
use tokio::io::ReadBuf;

use crate::batch::{JoinBatch, join_batch};
use crate::http1::writer::SMALL;
use crate::http2::queue::Queue;
use crate::http2::service::{Service, Transport};
use crate::http2::stream::{Shared, Stream, Turn};
use crate::http2::wakeups::Wakeups;
use crate::http2_frames::{Motion, Traffic};
use crate::linger::{Linger, LingerLimits};
use crate::sys;

/// Size of a read.
const ROOM: usize = 32 << 10;
/// Output that is enough for one write. With one more frame it still fits into the buffer of TLS.
const FULL: usize = 40 << 10;
/// Memory of the requests without a turn, at which decoding pauses: one byte can refer to a header of kilobytes.
const MAX_BACKLOG: usize = 64 << 10;
/// Unsent bytes in the kernel, for a client that states priorities.
const MAX_UNSENT: u32 = 64 << 10;
/// Reads and writes before other connections of the core have their turn.
const ROUNDS: usize = 16;

thread_local! {
    /// The output buffer of this core, while no connection has it.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What a connection keeps while it has no task.
#[derive(Debug)]
pub struct Protocol {
    session: Session,
    traffic: Traffic,
    /// The client has stated a priority.
    has_priorities: bool,
}

impl Protocol {
    /// For a new connection.
    pub fn new(limits: Limits) -> Box<Self> {
        Box::new(Self {
            session: Session::new(limits),
            traffic: Traffic::default(),
            has_priorities: false,
        })
    }
}

/// See the module. The future ends with the connection: with an error if the socket fails, or the client breaks the
/// protocol.
pub struct Http2<T, S: Service> {
    socket: T,
    service: S,
    protocol: Box<Protocol>,
    /// The beginning of a frame, or what follows a pause.
    unread: Vec<u8>,
    /// Whether decoding pauses.
    is_paused: bool,
    /// Memory of the requests that have not had a turn.
    backlog: usize,
    streams: HashMap<u32, Stream<S>, RandomState>,
    queue: Queue,
    shared: Option<Shared>,
    /// Whether the socket may hold bytes that the client has not taken.
    holds: bool,
    /// Set while small output waits for that of other connections.
    batch: Option<JoinBatch>,
    linger: LingerLimits,
    /// Set when no more requests are served.
    ending: Option<Box<Ending>>,
}

struct Ending {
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
        if this.ending.is_none() {
            let result = ready!(this.poll_requests(context));
            this.streams.clear();
            this.ending = Some(Box::new(Ending { result, linger: None }));
        }
        this.poll_end(context)
    }
}

impl<T: Transport, S: Service> Http2<T, S> {
    /// `ahead`: bytes that were read already. Boxed, so that connections over HTTP/1 need no memory for it.
    pub fn new(
        socket: T,
        mut protocol: Box<Protocol>,
        ahead: &[u8],
        service: S,
        linger: LingerLimits,
    ) -> Box<Self> {
        if !ahead.is_empty() {
            service.received(protocol.traffic.came(ahead));
        }
        Box::new(Self {
            socket,
            service,
            protocol,
            unread: ahead.to_vec(),
            is_paused: !ahead.is_empty(),
            backlog: 0,
            streams: HashMap::default(),
            queue: Queue::default(),
            shared: None,
            holds: false,
            batch: None,
            linger,
            ending: None,
        })
    }

    /// Lets the connection end after the requests that the client has sent.
    pub fn end_gracefully(&mut self) {
        if self.ending.is_none() {
            self.protocol.session.graceful_shutdown();
        }
    }

    /// Frees what only requests need, and returns `true`, if there are none. A busy connection keeps it from one request
    /// to the next.
    pub fn trim(&mut self) -> bool {
        let is_sent = self.protocol.session.output().is_empty();
        let is_at_rest =
            is_sent && self.streams.is_empty() && self.unread.is_empty() && self.ending.is_none();
        if is_at_rest {
            self.protocol.session.trim();
            (self.streams, self.queue, self.shared) = Default::default();
        }
        is_at_rest
    }

    /// What a trimmed connection needs to go on later.
    pub fn into_parts(self) -> (T, Box<Protocol>) {
        (self.socket, self.protocol)
    }

    /// Ready when the client has left, or no request is left after a GOAWAY.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(batch) = &mut self.batch {
            ready!(Pin::new(batch).poll(context));
            self.batch = None;
            let _sent = self.poll_write(context)?; // first: the next read may end the connection
        }
        for _ in 0..ROUNDS {
            let may_read =
                self.protocol.session.output().len() < 2 * FULL && self.backlog < MAX_BACKLOG;
            let read = if may_read { self.poll_read(context)? } else { Poll::Pending };
            if read == Poll::Ready(false) {
                return Poll::Ready(Ok(()));
            }
            self.take_turns(context);
            if read.is_ready() && self.protocol.session.output().len() <= SMALL {
                ready!(Pin::new(self.batch.insert(join_batch())).poll(context));
                self.batch = None;
            }
            let is_sent = self.poll_write(context)?.is_ready();
            if is_sent && self.protocol.session.is_finished() {
                return Poll::Ready(Ok(()));
            }
            let can_go_on = is_sent && (!may_read || self.has_turns());
            if read.is_pending() && !can_go_on {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// `false`: the client has closed the connection.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.is_paused {
            return Poll::Ready(self.decode(&[]).map(|()| true));
        }
        ready!(self.protocol.traffic.poll_pause(context));
        let mut room = [const { MaybeUninit::uninit() }; ROOM];
        let mut into = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut into))?;
        self.service.received(self.protocol.traffic.came(into.filled()));
        Poll::Ready(self.decode(into.filled()).map(|()| !into.filled().is_empty()))
    }

    /// Acts on the unread frames, and on those in these bytes.
    fn decode(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut unread = take(&mut self.unread);
        let mut rest = bytes;
        if !unread.is_empty() {
            unread.extend_from_slice(bytes);
            rest = &unread;
        }
        while self.backlog < MAX_BACKLOG
            && let Some(event) = self.protocol.session.read_event(&mut rest).map_err(io::Error::other)?
        {
            self.act_on(event);
        }
        self.is_paused = self.backlog >= MAX_BACKLOG;
        // A frame that comes in many pieces is not copied for each of them.
        let is_longer = !unread.is_empty() && rest.len() == unread.len();
        self.unread = if is_longer { unread } else { rest.to_vec() };
        Ok(())
    }

    fn act_on(&mut self, event: Event<'_>) {
        match event {
            Event::Request(id, request, opened) => {
                if opened.priority.is_some() {
                    self.limit_unsent();
                }
                self.backlog += opened.memory_size;
                let stream = self.streams.entry(id).insert_entry(Stream::new(request, opened));
                stream.into_mut().line_up(id, &mut self.queue);
            }
            Event::Data(id, bytes, is_last) => {
                if let Some(upload) = self.streams.get(&id).and_then(Stream::upload) {
                    upload.add(bytes, is_last);
                }
                self.line_up(id);
            }
            Event::Trailers(id, fields) => {
                if let Some(upload) = self.streams.get(&id).and_then(Stream::upload) {
                    upload.end_with(fields);
                }
                self.line_up(id);
            }
            Event::Reset(id) => self.remove(id),
            Event::WindowUpdate(id) => self.line_up(id),
            Event::WindowUpdateAll => {
                self.streams
                    .iter_mut()
                    .for_each(|(id, stream)| stream.line_up(*id, &mut self.queue));
            }
            Event::Priority(id, priority) => self.set_priority(id, priority),
        }
    }

    fn set_priority(&mut self, id: u32, priority: Priority) {
        self.limit_unsent();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.set_priority(id, priority, &mut self.queue);
        }
    }

    /// The kernel sends in the order of the writes, so priorities only apply to what it does not have yet.
    fn limit_unsent(&mut self) {
        if !replace(&mut self.protocol.has_priorities, true)
            && let Some(Err(error)) =
                self.socket.tcp().map(|tcp| sys::limit_unsent(tcp, MAX_UNSENT))
        {
            tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
        }
    }

    fn line_up(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.line_up(id, &mut self.queue);
        }
    }

    fn remove(&mut self, id: u32) {
        if self.streams.remove(&id).is_some_and(|stream| stream.is_in_line()) {
            self.queue.remove(id);
        }
    }

    fn has_turns(&self) -> bool {
        self.queue.has_next(self.protocol.session.has_send_window())
    }

    /// Lets streams work, one frame of content at a time, until the output is full.
    fn take_turns(&mut self, context: &Context<'_>) {
        for id in self.shared.as_ref().map(|shared| shared.wakeups.take()).unwrap_or_default() {
            self.line_up(id);
        }
        if self.has_turns() && self.protocol.session.output().is_empty() {
            *self.protocol.session.output() = SPARE.take();
        }
        while self.protocol.session.output().len() < FULL
            && let Some((line, id)) = self.queue.pop(self.protocol.session.has_send_window())
        {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.leave(line);
            let shared = self.shared.get_or_insert_with(|| Shared {
                wakeups: Wakeups::of(context.waker()),
                interims: Arc::default(),
            });
            let (session, service) = (&mut self.protocol.session, &self.service);
            // Handlers run between the calls to the session, so a panic leaves that consistent.
            match catch_unwind(AssertUnwindSafe(|| stream.turn(id, session, shared, service))) {
                Ok(Turn::Again) => stream.line_up(id, &mut self.queue),
                Ok(Turn::Starved) => stream.await_window(id, &mut self.queue),
                Ok(Turn::Waits) => {}
                Ok(Turn::Done) => self.remove(id),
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

    /// Ready when the kernel has all output.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = self.protocol.session.output();
        while !output.is_empty() {
            let Poll::Ready(wrote) = Pin::new(&mut self.socket).poll_write(context, output)? else {
                self.service.wrote(Poll::Pending);
                return Poll::Pending;
            };
            if wrote == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.service
                .wrote(Poll::Ready(self.protocol.traffic.went(&[IoSlice::new(output)], wrote)));
            output.drain(..wrote);
            self.holds = T::HOLDS;
        }
        if output.capacity() > 0 {
            SPARE.set(take(output));
        }
        if self.holds {
            let flushed = Pin::new(&mut self.socket).poll_flush(context)?;
            self.service.wrote(flushed.map(|()| Motion::of(0)));
            ready!(flushed);
            self.holds = false;
        }
        self.service.flushed();
        Poll::Ready(Ok(()))
    }

    /// Sends the rest, and waits for the client to close: it still sends window updates while it reads.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ending.as_ref().is_some_and(|ending| ending.linger.is_none()) {
            ready!(self.poll_write(context))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
        }
        let Some(Ending { result, linger }) = self.ending.as_deref_mut() else {
            return Poll::Ready(Ok(()));
        };
        let limits = if result.is_ok() { self.linger } else { LingerLimits::BRIEF };
        ready!(linger.get_or_insert_with(|| Linger::begin(limits)).poll(&mut self.socket, context));
        Poll::Ready(replace(result, Ok(())))
    }
}

/// No field is pinned.
impl<T, S: Service> Unpin for Http2<T, S> {}
