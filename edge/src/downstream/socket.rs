//! The socket of an HTTP/1 connection: separates the messages that it reads, and records activity in
//! its [`Connection`].
//!
//! Between HTTP/1 requests the socket works alone ([`Watched::poll_alone`]) and answers what it
//! can. hyper exists only from a request that needs it until the connection is idle again, so idle
//! connections have none of its buffers.
//!
//! After its request a client may close its side of the connection and still read. Only sending shows
//! whether it has left: so the edge sends the first byte of the response early ([`FIRST`]).

use std::future::poll_fn;
use std::io::{self, Cursor, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use http::Response;
use meridian_control_node::batch::{JoinBatch, join_batch};
use meridian_control_node::http1_framing::{Follows, Framing};
use meridian_control_node::http2_frames::Motion;
use meridian_control_node::linger::{Linger, LingerLimits};
use meridian_edge_access::limit::in_flight::Places;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::downstream::access_log::line::Line;
use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::from_disk::DiskRest;
use crate::downstream::record::Record;
use crate::sys::memory_file::MemoryFile;
use crate::sys::net::Socket;

/// Size of a read between requests: most heads are smaller.
const ROOM: usize = 4096;

/// Every HTTP/1 response begins with it.
const FIRST: &[u8] = b"H";
/// Interval for checks of clients that have closed their side.
const LOOK: Duration = Duration::from_millis(250);

/// Announces the end of a connection where the protocol below HTTP does that, if the socket takes it at once.
pub(crate) async fn announce_end<S: Socket>(socket: &mut S) {
    if S::HOLDS {
        poll_fn(|context| {
            let _taken = Pin::new(&mut *socket).poll_shutdown(context);
            Poll::Ready(())
        })
        .await;
    }
}

/// Output written without hyper: heads and their bodies.
#[derive(Debug, Default)]
pub(crate) struct Written {
    heads: Cursor<Vec<u8>>,
    body: Rest,
    /// Written when everything is sent, or when the client has left.
    record: Option<Record>,
    /// Places in limits of requests in flight, given back then.
    _places: Places,
}

/// The unsent rest of a body.
#[derive(Debug)]
pub(crate) enum Rest {
    Bytes(Bytes),
    /// A file from offset `from` on.
    File {
        file: Arc<MemoryFile>,
        from: u64,
    },
    /// From disk.
    Disk(DiskRest),
}

/// Answers requests that arrive in one read.
pub(crate) trait AtOnce: Unpin {
    /// Starts to answer the request in `message`.
    fn at_once(&self, message: &[u8]) -> Reply;
}

/// A response that is not ready yet.
pub(crate) type Pending = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// How a request is answered.
pub(crate) enum Reply {
    /// The response is ready.
    Written(Written),
    /// The response follows later.
    Later(Pending),
    /// The request needs hyper.
    Library,
}

/// The next step of a connection that works without hyper.
pub(crate) enum Next {
    Answer(Pending),
    /// A request that needs hyper. Its bytes are in `ahead`.
    Library,
    /// The client has closed the connection.
    End,
}

/// A socket that records activity and passes on one message at a time. Bytes from protocol
/// detection and bytes after the end of a message are kept for later.
pub(crate) struct Watched<S, A> {
    socket: S,
    /// Bytes that were read but not passed on.
    ahead: Bytes,
    framing: Framing,
    /// hyper has not read a byte since the end of the last message.
    is_between: bool,
    /// Unsent rest of interim responses and of responses written without hyper.
    own: Written,
    /// Precedes the write of a hit.
    batch: JoinBatch,
    answers: A,
    connection: Arc<Connection>,
    /// A part of the response to the last request is sent.
    has_begun: bool,
    /// Only [`FIRST`] is sent.
    is_ahead: bool,
    /// The socket itself may hold bytes that the client has not taken.
    holds: bool,
    /// The client has closed its side, and still reads.
    has_ended: bool,
    /// The next check of a client that has closed its side.
    look: Option<Pin<Box<Sleep>>>,
    /// Set after the last response, if the client may still be sending.
    linger: Option<Box<Linger>>,
}

impl<S, A: AtOnce> Watched<S, A> {
    pub(crate) fn new(socket: S, ahead: Bytes, connection: Arc<Connection>, answers: A) -> Self {
        Self {
            socket,
            ahead,
            framing: Framing::new(),
            is_between: false,
            own: Written::default(),
            batch: JoinBatch::default(),
            answers,
            connection,
            has_begun: false,
            is_ahead: false,
            holds: false,
            has_ended: false,
            look: None,
            linger: None,
        }
    }

    /// Records the result of a write.
    fn wrote(&self, wrote: &Poll<io::Result<usize>>) {
        self.connection.wrote(match wrote {
            Poll::Pending => Poll::Pending,
            Poll::Ready(wrote) => Poll::Ready(Motion::of(wrote.as_ref().map_or(0, |bytes| *bytes))),
        });
    }

    /// Records what follows the last head. `false`: not known yet.
    fn note_what_follows(&mut self) -> io::Result<bool> {
        let is_asked = matches!(self.framing, Framing::HeadDone);
        match self.connection.follows() {
            Some(follows) if is_asked || follows == Follows::Tunnel => {
                self.framing.set_body(follows);
                self.is_between = follows == Follows::Nothing;
            }
            // The parser of heads and the search for their ends disagree.
            Some(_) => return Err(io::ErrorKind::InvalidData.into()),
            None => return Ok(!is_asked),
        }
        Ok(true)
    }

    /// Records that hyper has got bytes.
    fn note_passed(&mut self, has_bare_lf: bool) {
        if has_bare_lf {
            self.connection.note_bare_lf();
        }
        self.is_between = false;
        self.has_begun = false;
        self.connection.awaits(false);
        self.connection.read_some(true);
    }

    /// Answers the request in `came` if `came` is exactly one request, and hyper is not needed. Returns
    /// the next step, unless the response is already written.
    fn answer(&mut self, came: &[u8]) -> Option<Next> {
        self.has_begun = false;
        if !self.connection.is_at_rest() {
            return Some(Next::Library);
        }
        match self.answers.at_once(came) {
            Reply::Written(own) => {
                self.own = own;
                self.batch = join_batch();
                self.connection.answered_at_once();
                None
            }
            Reply::Later(answer) => Some(Next::Answer(answer)),
            Reply::Library => Some(Next::Library),
        }
    }
}

impl Default for Rest {
    fn default() -> Self {
        Self::Bytes(Bytes::new())
    }
}

impl Written {
    pub(crate) const fn new(heads: Vec<u8>, body: Rest) -> Self {
        Self { heads: Cursor::new(heads), body, record: None, _places: Places::NONE }
    }

    /// Adds the record of its request, for a body of `length` bytes.
    pub(crate) fn recorded(self, mut record: Record, length: u64) -> Self {
        // A small body is sent with its head; the bytes of others are counted when they are sent.
        record.sent =
            if matches!(&self.body, Rest::Bytes(rest) if rest.is_empty()) { length } else { 0 };
        Self { record: Some(record), ..self }
    }

    /// Sends it to a client, whose request came at this time.
    pub(crate) fn sent_to(
        mut self,
        connection: &Arc<Connection>,
        at: Instant,
        line: Option<Box<Line>>,
    ) -> Self {
        if let Some(record) = &mut self.record {
            record.goes_to(&connection.paced, at, line);
        }
        self
    }

    /// Keeps places in limits of requests in flight until everything is sent.
    pub(crate) fn hold(&mut self, places: Places) {
        self._places = places;
    }

    pub(crate) fn keeping(mut self, places: Places) -> Self {
        self.hold(places);
        self
    }

    /// Everything, as if a socket had taken it at once.
    #[cfg(test)]
    pub(crate) fn send_all(mut self) -> Vec<u8> {
        let body = match &self.body {
            Rest::Bytes(bytes) => std::slice::from_ref(bytes),
            Rest::File { file, .. } => file.pieces(),
            Rest::Disk(_) => &[],
        };
        let sent = [self.heads.chunk(), &body.concat()].concat();
        self.advance(sent.len());
        sent
    }

    fn is_over(&self) -> bool {
        let is_sent = match &self.body {
            Rest::Bytes(bytes) => bytes.is_empty(),
            Rest::File { file, from } => *from == file.len(),
            Rest::Disk(rest) => rest.is_over(),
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
            Rest::File { file, from } => socket.poll_send(context, heads, file, *from),
            Rest::Disk(rest) => {
                let (file, part) = ready!(rest.poll_ready(context))?;
                socket.poll_send_disk(context, heads, file, part)
            }
            Rest::Bytes(bytes) if bytes.is_empty() => Pin::new(socket).poll_write(context, heads),
            Rest::Bytes(bytes) if heads.is_empty() => Pin::new(socket).poll_write(context, bytes),
            Rest::Bytes(bytes) => {
                let both = [IoSlice::new(heads), IoSlice::new(bytes)];
                Pin::new(socket).poll_write_vectored(context, &both)
            }
        }
    }

    fn advance(&mut self, written: usize) {
        let of_heads = written.min(self.heads.remaining());
        self.heads.advance(of_heads);
        let of_body = written - of_heads;
        match &mut self.body {
            Rest::Bytes(bytes) => bytes.advance(of_body),
            Rest::File { from, .. } => *from += of_body as u64,
            Rest::Disk(rest) => rest.advance(of_body as u64),
        }
        if let Some(record) = &mut self.record {
            record.sent += of_body as u64;
        }
    }
}

impl<S: Socket, A: AtOnce> Watched<S, A> {
    /// Finishes output that was started without hyper: nothing else may be written in between.
    pub(crate) fn poll_own(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.own.is_over() {
            let wrote = self.own.poll_write(&mut self.socket, context);
            self.wrote(&wrote);
            match ready!(wrote)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.own.advance(n),
            }
            if self.own.is_over() {
                self.own = Written::default(); // releases the body: the store may evict it
                self.holds = S::HOLDS;
            } else if let Some(record) = &mut self.own.record {
                record.sends();
            }
        }
        if self.holds { self.poll_drain(context) } else { Poll::Ready(Ok(())) }
    }

    /// Sends what the socket itself holds, as over TLS.
    pub(crate) fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let drained = Pin::new(&mut self.socket).poll_flush(context);
        if drained.is_pending() {
            self.holds = true;
            self.connection.wrote(Poll::Pending);
        } else if std::mem::take(&mut self.holds) {
            self.connection.wrote(Poll::Ready(Motion::of(0)));
        }
        drained
    }

    /// Whether nothing is left to send, and nothing is kept for the next request.
    pub(crate) fn is_at_rest(&self) -> bool {
        let is_sent = self.own.is_over() && !self.holds;
        is_sent && self.ahead.is_empty() && self.framing.is_between() && !self.has_ended
    }

    /// Whether [`Self::send_written`] may be called: the response has not begun, and no interim one is left to send.
    pub(crate) fn can_send_written(&self) -> bool {
        self.own.is_over() && !self.has_begun && !self.has_ended
    }

    /// Sends a response like a hit, in [`Self::poll_alone`].
    pub(crate) fn send_written(&mut self, written: Written) {
        self.own = written;
    }

    pub(crate) fn into_socket(self) -> S {
        self.socket
    }

    /// See [`announce_end`].
    pub(crate) async fn announce_end(&mut self) {
        announce_end(&mut self.socket).await;
    }
}

impl<S: Socket, A: AtOnce> Watched<S, A> {
    /// Answers requests until one is not ready at once or needs hyper.
    pub(crate) fn poll_alone(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Next>> {
        loop {
            ready!(Pin::new(&mut self.batch).poll(context));
            ready!(self.poll_own(context))?;
            let ahead = std::mem::take(&mut self.ahead);
            let next = if ahead.is_empty() {
                let mut room = [const { MaybeUninit::uninit() }; ROOM];
                let mut into = ReadBuf::uninit(&mut room);
                ready!(Pin::new(&mut self.socket).poll_read(context, &mut into))?;
                if into.filled().is_empty() {
                    return Poll::Ready(Ok(Next::End));
                }
                self.connection.read_some(true);
                let next = self.answer(into.filled());
                if let Some(Next::Library) = next {
                    self.ahead = Bytes::copy_from_slice(into.filled());
                }
                next
            } else {
                self.connection.read_some(true);
                let next = self.answer(&ahead);
                if let Some(Next::Library) = next {
                    self.ahead = ahead;
                }
                next
            };
            if let Some(next) = next {
                return Poll::Ready(Ok(next));
            }
        }
    }

    /// After the client has closed its side: ready when it has left.
    fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.connection.is_from_node.load(Ordering::Relaxed) || self.socket.news().is_none() {
            return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
        }
        // During a response only unsent bytes show whether the client still reads.
        if self.has_begun && !self.has_ended && !self.connection.is_blocked() {
            return Poll::Ready(io::ErrorKind::UnexpectedEof.into());
        }
        self.has_ended = true;
        if !self.has_begun
            && let Poll::Ready(sent) = Pin::new(&mut self.socket).poll_write(context, FIRST)
        {
            match sent {
                Ok(sent) => (self.has_begun, self.is_ahead) = (true, sent > 0),
                Err(error) => return Poll::Ready(error),
            }
        }
        loop {
            if let Some(Err(error)) = self.socket.news() {
                return Poll::Ready(error);
            }
            ready!(self.look.get_or_insert_with(|| Box::pin(sleep(LOOK))).as_mut().poll(context));
            self.look = None;
        }
    }

    /// Whether the client has sent more than the requests that were answered, or has yet to finish one.
    fn has_unread(&mut self, context: &mut Context<'_>) -> bool {
        let is_between = self.note_what_follows().is_ok() && self.framing.is_between();
        let mut room = [MaybeUninit::uninit()];
        let mut into = ReadBuf::uninit(&mut room);
        drop(Pin::new(&mut self.socket).poll_read(context, &mut into));
        !is_between || !self.ahead.is_empty() || !into.filled().is_empty()
    }

    /// Ready when the client leaves during its request. Bytes of further requests are kept, and
    /// after them the end of the connection is not noticed before their turn.
    pub(crate) fn poll_leaving(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if !self.ahead.is_empty() {
            return Poll::Pending;
        }
        let mut room = [const { MaybeUninit::uninit() }; ROOM];
        let mut into = ReadBuf::uninit(&mut room);
        match ready!(Pin::new(&mut self.socket).poll_read(context, &mut into)) {
            Ok(()) if into.filled().is_empty() => self.poll_gone(context),
            Ok(()) => {
                self.ahead = Bytes::copy_from_slice(into.filled());
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }
}

impl<S: Socket, A: AtOnce> AsyncRead for Watched<S, A> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.note_what_follows()? {
            return Poll::Pending; // hyper reads on after the handler has set what follows
        }
        if !self.ahead.is_empty() {
            let Self { framing, ahead, .. } = &mut *self;
            let has_bare_lf = framing.pass_ahead(ahead, into)?;
            self.note_passed(has_bare_lf);
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, into);
        let came = into.filled().get(before..).unwrap_or_default();
        let has_ended = came.is_empty() && matches!(read, Poll::Ready(Ok(())));
        if has_ended && self.framing.is_between() && self.connection.is_serving() {
            return self.poll_gone(context).map(Err);
        }
        if came.is_empty() {
            self.connection.awaits(self.is_between && read.is_pending());
            return read;
        }
        let Self { framing, ahead, .. } = &mut *self;
        let has_bare_lf = framing.pass_read(ahead, into, before)?;
        self.note_passed(has_bare_lf);
        read
    }
}

impl<S: Socket, A: AtOnce> AsyncWrite for Watched<S, A> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_own(context))?;
        if let (true, [_, rest @ ..]) = (self.is_ahead, bytes) {
            let wrote = match rest {
                [] => Poll::Ready(Ok(0)),
                rest => Pin::new(&mut self.socket).poll_write(context, rest),
            };
            self.wrote(&wrote);
            let wrote = ready!(wrote)?;
            self.is_ahead = false;
            return Poll::Ready(Ok(FIRST.len() + wrote));
        }
        let wrote = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.has_begun = true;
        self.wrote(&wrote);
        wrote
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_ahead {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(context, first.map_or(&[], |first| &**first));
        }
        ready!(self.poll_own(context))?;
        let wrote = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.has_begun = true;
        self.wrote(&wrote);
        wrote
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    /// hyper flushes when it has nothing left to write: then interim responses are sent.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_own(context))?;
        let interims = self.connection.interims.take();
        if !interims.is_empty() {
            self.own = Written::new(interims, Rest::default());
            if std::mem::take(&mut self.is_ahead) {
                self.own.advance(FIRST.len());
            }
            ready!(self.poll_own(context))?;
        }
        ready!(self.poll_drain(context))?;
        self.connection.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(self.poll_own(context))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
            if !self.has_unread(context) {
                return Poll::Ready(Ok(()));
            }
        }
        let Self { socket, linger, .. } = &mut *self;
        linger
            .get_or_insert_with(|| Linger::begin(LingerLimits::UPLOAD))
            .poll(socket, context)
            .map(Ok)
    }
}
