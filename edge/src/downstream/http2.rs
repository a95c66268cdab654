//! A client connection over HTTP/2: one task reads its frames, lets its [`stream`]s take turns, and writes all that
//! they have in one call. The package `meridian_edge_http2` has the protocol.
//!
//! # Invariants
//! - A connection without requests has no buffers, and after a moment of silence no room for streams.
//! - Streams add to the output only while it is below [`FULL`], and the edge reads only while it is below twice that.

mod stream;
#[cfg(test)]
mod tests;
mod upload;
mod wakeups;

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::{MaybeUninit, take};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use foldhash::fast::RandomState;
use http::{Request, Response};
use meridian_config::edge::Accept;
use meridian_control_node::http2_frames::{Motion, Traffic};
use meridian_control_node::sys::handover;
use meridian_edge_http2::{Event, Limits, Session};
use tokio::io::ReadBuf;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::http2::stream::{Stream, Turn};
use crate::downstream::http2::wakeups::Wakeups;
use crate::http::request_body::ClientBody;
use crate::sys::net::Socket;

/// Size of a read.
const ROOM: usize = 32 << 10;
/// Output that is enough for one write. With one more frame it still fits into the buffer of TLS.
const FULL: usize = 40 << 10;
/// Reads and writes before other connections of the core have their turn.
const ROUNDS: usize = 16;

thread_local! {
    /// The output buffer of this core, while no connection has it.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What a connection keeps while it has no task.
#[derive(Debug)]
pub(super) struct Protocol {
    session: Session,
    traffic: Traffic,
}

impl Protocol {
    /// For a `connection` that begins with HTTP/2 now.
    pub(super) fn new(limits: &Accept, connection: &Connection) -> Box<Self> {
        connection.speaks_http2();
        let head_size = u32::try_from(limits.max_header_size.get()).unwrap_or(u32::MAX);
        let session = Session::new(Limits { streams: limits.max_streams.get(), head_size });
        Box::new(Self { session, traffic: Traffic::default() })
    }
}

/// See the module. `F` starts to answer a request, `A` is the future of its response.
pub(super) struct Http2<S, F, A> {
    socket: S,
    connection: Arc<Connection>,
    answer: F,
    protocol: Box<Protocol>,
    /// The beginning of a frame.
    unread: Vec<u8>,
    streams: HashMap<u32, Stream<A>, RandomState>,
    /// Streams in the order of their turns.
    ready: VecDeque<u32>,
    /// Those that wait for the window of the connection.
    starved: VecDeque<u32>,
    wakeups: Option<Wakeups>,
    /// Whether the socket may hold bytes that the client has not taken.
    holds: bool,
}

impl<S, F, A> Http2<S, F, A>
where
    S: Socket,
    F: Fn(Request<ClientBody>) -> A,
    A: Future<Output = Response<Body>> + Unpin,
{
    /// Boxed, so that connections over HTTP/1 need no memory for it.
    pub(super) fn new(
        socket: S,
        protocol: Box<Protocol>,
        connection: &Arc<Connection>,
        answer: F,
    ) -> Box<Self> {
        Box::new(Self {
            socket,
            connection: Arc::clone(connection),
            answer,
            protocol,
            unread: Vec::new(),
            streams: HashMap::default(),
            ready: VecDeque::new(),
            starved: VecDeque::new(),
            wakeups: None,
            holds: false,
        })
    }

    /// Serves the connection to its end, or returns what it needs to go on when a client in clear text is silent.
    /// `ahead`: bytes that were read already.
    ///
    /// # Errors
    /// If the socket fails, or the client breaks the protocol.
    pub(super) async fn serve(
        mut self: Box<Self>,
        ahead: Bytes,
    ) -> io::Result<Option<(S, Box<Protocol>)>> {
        let mut served = self.came(&ahead);
        drop(ahead);
        let connection = Arc::clone(&self.connection);
        while served.is_ok() {
            tokio::select! {
                biased; // answer a request that has already arrived
                ended = poll_fn(|context| self.poll(context)) => {
                    served = ended;
                    break;
                }
                () = connection.retire.raised() => {}
            }
            if connection.is_retiring() {
                self.protocol.session.end_gracefully();
            } else if self.is_at_rest() {
                self.trim();
                if !connection.is_secured() {
                    return Ok(Some((self.socket, self.protocol)));
                }
            }
        }
        self.streams.clear();
        let ended = poll_fn(|context| self.poll_end(context)).await;
        served.and(ended).map(|()| None)
    }

    fn is_at_rest(&mut self) -> bool {
        self.streams.is_empty()
            && self.unread.is_empty()
            && self.protocol.session.output().is_empty()
    }

    /// Frees what only requests need. A busy connection keeps it from one to the next.
    fn trim(&mut self) {
        self.protocol.session.trim();
        (self.streams, self.ready, self.starved, self.wakeups) = Default::default();
    }

    /// Ready when the client has left, or no request is left after a GOAWAY.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..ROUNDS {
            let may_read = self.protocol.session.output().len() < 2 * FULL;
            let read = if may_read { self.poll_read(context)? } else { Poll::Pending };
            if read == Poll::Ready(0) {
                return Poll::Ready(Ok(()));
            }
            self.take_turns(context);
            let is_sent = self.poll_write(context)?.is_ready();
            if is_sent && self.protocol.session.is_over() {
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

    /// Returns the number of bytes.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(self.protocol.traffic.poll_pause(context));
        let mut room = [const { MaybeUninit::uninit() }; ROOM];
        let mut into = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut into))?;
        Poll::Ready(self.came(into.filled()).map(|()| into.filled().len()))
    }

    /// Acts on the frames in these bytes.
    fn came(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.connection.read_some(self.protocol.traffic.came(bytes).moves);
        let mut unread = take(&mut self.unread);
        let mut rest = bytes;
        if !unread.is_empty() {
            unread.extend_from_slice(bytes);
            rest = &unread;
        }
        while let Some(event) = self.protocol.session.read(&mut rest).map_err(io::Error::other)? {
            self.act_on(event);
        }
        // A frame that comes in many pieces is not copied for each of them.
        let is_longer = !unread.is_empty() && rest.len() == unread.len();
        self.unread = if is_longer { unread } else { rest.to_vec() };
        Ok(())
    }

    fn act_on(&mut self, event: Event<'_>) {
        match event {
            Event::Request(id, request, content) => {
                self.streams.insert(id, Stream::new(request, content));
                self.line_up(id);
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
            Event::Room(id) => self.line_up(id),
            Event::RoomForAll => {
                for (id, stream) in &mut self.streams {
                    self.ready.extend(stream.lines_up().then_some(*id));
                }
            }
        }
    }

    fn line_up(&mut self, id: u32) {
        if self.streams.get_mut(&id).is_some_and(Stream::lines_up) {
            self.ready.push_back(id);
        }
    }

    fn remove(&mut self, id: u32) {
        if self.streams.remove(&id).is_some_and(|stream| stream.is_starved) {
            self.starved.retain(|other| *other != id);
        }
    }

    fn has_turns(&self) -> bool {
        !self.ready.is_empty() || (self.protocol.session.has_room() && !self.starved.is_empty())
    }

    /// Lets streams work, one frame of content at a time, until the output is full.
    fn take_turns(&mut self, context: &Context<'_>) {
        for id in self.wakeups.as_ref().map(Wakeups::take).unwrap_or_default() {
            self.line_up(id);
        }
        if self.has_turns() && self.protocol.session.output().is_empty() {
            *self.protocol.session.output() = SPARE.take();
        }
        while self.protocol.session.output().len() < FULL {
            let starved = self.starved.pop_front_if(|_| self.protocol.session.has_room());
            let Some(id) = starved.or_else(|| self.ready.pop_front()) else { return };
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            *(if starved.is_some() { &mut stream.is_starved } else { &mut stream.is_ready }) =
                false;
            let wakeups = self.wakeups.get_or_insert_with(|| Wakeups::of(context.waker()));
            match stream.turn(
                id,
                &mut self.protocol.session,
                wakeups,
                &self.answer,
                &self.connection,
            ) {
                Turn::Again => self.ready.extend(stream.lines_up().then_some(id)),
                Turn::Starved if !stream.is_starved => {
                    stream.is_starved = true;
                    self.starved.push_back(id);
                }
                Turn::Starved | Turn::Waits => {}
                Turn::Done => self.remove(id),
            }
        }
    }

    /// Ready when the kernel has all output.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = self.protocol.session.output();
        while !output.is_empty() {
            let Poll::Ready(wrote) = Pin::new(&mut self.socket).poll_write(context, output)? else {
                self.connection.wrote(Poll::Pending);
                return Poll::Pending;
            };
            if wrote == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.connection
                .wrote(Poll::Ready(self.protocol.traffic.went(&[IoSlice::new(output)], wrote)));
            output.drain(..wrote);
            self.holds = S::HOLDS;
        }
        if output.capacity() > 0 {
            SPARE.set(take(output));
        }
        if self.holds {
            let flushed = Pin::new(&mut self.socket).poll_flush(context)?;
            self.connection.wrote(flushed.map(|()| Motion::of(0)));
            ready!(flushed);
            self.holds = false;
        }
        self.connection.flushed();
        Poll::Ready(Ok(()))
    }

    /// Ends the connection. If another process replaces this one, clients end theirs first: they still send frames,
    /// and a socket that closes before it has read them resets the connection, with answers that are under way.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write(context))?;
        ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
        while handover::is_replaced() {
            let mut room = [MaybeUninit::uninit(); 1024];
            let mut into = ReadBuf::uninit(&mut room);
            let read = ready!(Pin::new(&mut self.socket).poll_read(context, &mut into));
            if read.is_err() || into.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
