//! One HTTP/2 connection to an origin, and how many requests it carries.
//!
//! # Invariants
//! - Its tasks end with the last handle to it. Each request has one until the end of its response.
//! - Clients that read slowly do not keep others from the origin: the connection has room for the unread data of
//!   all its streams.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::rt::{Executor, Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use meridian_control_node::stream::Stream;
use meridian_control_tls::handshake::HandshakeError;
use parking_lot::Mutex;
use tokio::select;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use crate::sys::clock::SharedClock;
use crate::upstream::http2::upload::Upload;

/// Most requests at once on a connection, also if the origin takes more.
pub(crate) const MAX_STREAMS: usize = 100;
/// What the HTTP library takes for the limit of the origin until that has told it. No origin can say this number.
const UNTOLD: usize = usize::MAX - 1;
/// Unread data of a response.
const WINDOW: u32 = 256 << 10;
/// The same on connections that are opened while many responses wait for slow clients.
const SMALL_WINDOW: u32 = 64 << 10;
/// Unread data of all responses of a connection: of [`MAX_STREAMS`].
const WHOLE_WINDOW: u32 = WINDOW * 100;
/// Unsent data of a request.
const UNSENT: usize = 64 << 10;

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    sender: SendRequest<Upload>,
    /// Requests in flight.
    streams: AtomicUsize,
    /// How many the origin takes at once; 0: it has not told yet.
    room: watch::Receiver<usize>,
    began: Instant,
    /// When the last response ended.
    rests_since: Mutex<Instant>,
    is_retired: AtomicBool,
    refusal: Arc<OnceLock<HandshakeError>>,
    clock: SharedClock,
    _tasks: DropGuard,
}

impl Connection {
    /// Begins HTTP/2 on a connection for which the origin chose it. Its response heads have up to `head` bytes.
    /// `known` is how many requests the origin takes at once, as it told last, or 0. This keeps it up to date.
    ///
    /// # Errors
    /// If the connection breaks.
    pub(crate) async fn begin(
        stream: Stream,
        head: usize,
        clock: &SharedClock,
        known: Arc<AtomicUsize>,
        is_crowded: bool,
    ) -> hyper::Result<Self> {
        let (stop, refusal) = (CancellationToken::new(), Arc::new(OnceLock::new()));
        let tasks = Tasks(stop.clone());
        let stop = stop.drop_guard();
        let looked = Arc::new(Notify::new());
        let stream = Watched {
            stream: TokioIo::new(stream),
            refusal: Arc::clone(&refusal),
            looked: Arc::clone(&looked),
        };
        let (sender, connection) = Builder::new(tasks.clone())
            .initial_max_send_streams(UNTOLD)
            .initial_stream_window_size(if is_crowded { SMALL_WINDOW } else { WINDOW })
            .initial_connection_window_size(WHOLE_WINDOW)
            .max_send_buf_size(UNSENT)
            .max_header_list_size(u32::try_from(head).unwrap_or(u32::MAX))
            .handshake(stream)
            .await?;
        let (tell, room) = watch::channel(known.load(Ordering::Relaxed));
        tasks.execute(async move {
            let mut connection = pin!(connection);
            let ended = loop {
                if connection.current_max_send_streams() != UNTOLD {
                    break poll_fn(|context| {
                        let most = connection.current_max_send_streams().clamp(1, MAX_STREAMS);
                        known.store(most, Ordering::Relaxed);
                        tell.send_if_modified(|room| std::mem::replace(room, most) != most);
                        connection.as_mut().poll(context)
                    })
                    .await;
                }
                select! {
                    biased;
                    ended = connection.as_mut() => break ended,
                    () = looked.notified() => {}
                }
            };
            if let Err(error) = ended {
                debug!(%error, "HTTP/2 connection to an origin broke");
            }
        });
        let now = clock.mono();
        Ok(Self(Arc::new(Shared {
            sender,
            streams: AtomicUsize::new(0),
            room,
            began: now,
            rests_since: Mutex::new(now),
            is_retired: AtomicBool::new(false),
            refusal,
            clock: Arc::clone(clock),
            _tasks: stop,
        })))
    }

    /// Whether it may carry more requests, now or later.
    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_retired.load(Ordering::Relaxed) && !self.0.sender.is_closed()
    }

    /// Waits until the origin has told how many requests it takes at once, if that is not known from another
    /// connection. `false`: this one ended before.
    pub(crate) async fn knows_room(&self) -> bool {
        let mut room = self.0.room.clone();
        let known = room.wait_for(|room| *room > 0).await;
        known.is_ok()
    }

    /// Whether the origin takes another request now.
    pub(crate) fn has_room(&self) -> bool {
        let room = *self.0.room.borrow();
        self.0.streams.load(Ordering::Relaxed) < room
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.streams.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0.began)
    }

    /// How long it has had no request; zero while it has one.
    pub(crate) fn rested(&self, now: Instant) -> Duration {
        if !self.is_idle() {
            return Duration::ZERO;
        }
        let since = *self.0.rests_since.lock();
        now.saturating_duration_since(since)
    }

    /// Counts a request until the handle is dropped.
    pub(crate) fn carry(&self) -> Carried {
        self.0.streams.fetch_add(1, Ordering::Relaxed);
        Carried(self.clone())
    }

    /// Lets its requests end, and takes no more.
    pub(crate) fn retire(&self) {
        self.0.is_retired.store(true, Ordering::Relaxed);
    }

    /// Why the origin refuses the certificate of this edge, if it does: known only after the handshake.
    pub(crate) fn refusal(&self) -> Option<&HandshakeError> {
        self.0.refusal.get()
    }
}

/// A connection that carries a request.
#[derive(Debug)]
pub(crate) struct Carried(Connection);

impl Carried {
    pub(crate) fn connection(&self) -> &Connection {
        &self.0
    }

    pub(crate) fn sender(&self) -> SendRequest<Upload> {
        self.0.0.sender.clone()
    }
}

impl Drop for Carried {
    fn drop(&mut self) {
        let shared = &self.0.0;
        let now = shared.clock.mono();
        *shared.rests_since.lock() = now;
        shared.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs the tasks of a connection until it is dropped.
#[derive(Debug, Clone)]
struct Tasks(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Tasks {
    #[expect(
        clippy::disallowed_methods,
        reason = "these tasks end with their connection, which its handles own"
    )]
    fn execute(&self, task: F) {
        let stop = self.0.clone();
        drop(tokio::spawn(async move {
            stop.run_until_cancelled(task).await;
        }));
    }
}

/// The bytes of a connection. Keeps the reason if the origin refuses the certificate of this edge: the HTTP
/// library passes on only a text.
struct Watched {
    stream: TokioIo<Stream>,
    refusal: Arc<OnceLock<HandshakeError>>,
    /// Told when the HTTP library has looked at all that came.
    looked: Arc<Notify>,
}

impl Read for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        if let Poll::Ready(Err(error)) = &read
            && let Some(refusal) = HandshakeError::after(error)
        {
            drop(self.refusal.set(refusal)); // the first one counts
        }
        if read.is_pending() {
            self.looked.notify_one();
        }
        read
    }
}

impl Write for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
