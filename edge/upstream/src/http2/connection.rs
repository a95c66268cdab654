//! One HTTP/2 connection to an origin, and its stream accounting.
//!
//! # Invariants
//! - Its tasks end with the last handle to it. Each request holds one until the end of its
//!   response.
//! - Slow clients do not block other streams: the connection window covers the unread data of all
//!   its streams.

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
use meridian_edge_base::sys::clock::SharedClock;
use parking_lot::Mutex;
use tokio::select;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use crate::http2::upload::Upload;

/// Max concurrent streams per connection, even if the origin allows more.
pub(crate) const MAX_STREAMS: usize = 100;
/// The stream limit that hyper assumes until the origin's `SETTINGS` arrive. No origin can send
/// this value.
const UNKNOWN_STREAM_LIMIT: usize = usize::MAX - 1;
/// Flow-control window of one response.
const STREAM_WINDOW: u32 = 256 << 10;
/// The stream window of connections opened while many responses wait for slow clients.
const SMALL_STREAM_WINDOW: u32 = 64 << 10;
/// Flow-control window of the connection: enough for [`MAX_STREAMS`] streams.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * 100;
/// Max buffered body data of one request.
const SEND_BUFFER_SIZE: usize = 64 << 10;

#[derive(Debug, Clone)]
pub(crate) struct Http2Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    sender: SendRequest<Upload>,
    /// Requests in flight.
    streams: AtomicUsize,
    /// The origin's limit of concurrent streams; 0: not known yet.
    max_streams: watch::Receiver<usize>,
    opened_at: Instant,
    /// When the last response ended.
    idle_since: Mutex<Instant>,
    is_draining: AtomicBool,
    tls_error: Arc<OnceLock<HandshakeError>>,
    clock: SharedClock,
    _tasks: DropGuard,
}

impl Http2Connection {
    /// Runs the HTTP/2 handshake. `max_head` is the max size of a response head. `last_limit` is
    /// the origin's last announced stream limit, or 0; the connection keeps it up to date.
    ///
    /// # Errors
    /// If the connection fails.
    pub(crate) async fn handshake(
        stream: Stream,
        max_head: usize,
        clock: &SharedClock,
        last_limit: Arc<AtomicUsize>,
        is_crowded: bool,
    ) -> hyper::Result<Self> {
        let stop = CancellationToken::new();
        let tls_error = Arc::new(OnceLock::new());
        let executor = ConnectionExecutor(stop.clone());
        let stop = stop.drop_guard();
        let read_drained = Arc::new(Notify::new());
        let stream = ObservedStream {
            stream: TokioIo::new(stream),
            tls_error: Arc::clone(&tls_error),
            read_drained: Arc::clone(&read_drained),
        };
        let (sender, connection) = Builder::new(executor.clone())
            .initial_max_send_streams(UNKNOWN_STREAM_LIMIT)
            .initial_stream_window_size(if is_crowded {
                SMALL_STREAM_WINDOW
            } else {
                STREAM_WINDOW
            })
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buf_size(SEND_BUFFER_SIZE)
            .max_header_list_size(u32::try_from(max_head).unwrap_or(u32::MAX))
            .handshake(stream)
            .await?;
        let (limit_sender, max_streams) = watch::channel(last_limit.load(Ordering::Relaxed));
        executor.execute(async move {
            let mut connection = pin!(connection);
            let result = loop {
                if connection.current_max_send_streams() != UNKNOWN_STREAM_LIMIT {
                    break poll_fn(|context| {
                        let limit = connection.current_max_send_streams().clamp(1, MAX_STREAMS);
                        last_limit.store(limit, Ordering::Relaxed);
                        limit_sender.send_if_modified(|max_streams| {
                            std::mem::replace(max_streams, limit) != limit
                        });
                        connection.as_mut().poll(context)
                    })
                    .await;
                }
                select! {
                    biased;
                    result = connection.as_mut() => break result,
                    () = read_drained.notified() => {}
                }
            };
            if let Err(error) = result {
                debug!(%error, "HTTP/2 connection to an origin broke");
            }
        });
        let now = clock.mono();
        Ok(Self(Arc::new(Shared {
            sender,
            streams: AtomicUsize::new(0),
            max_streams,
            opened_at: now,
            idle_since: Mutex::new(now),
            is_draining: AtomicBool::new(false),
            tls_error,
            clock: Arc::clone(clock),
            _tasks: stop,
        })))
    }

    /// Whether the connection may carry more requests, now or later.
    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_draining.load(Ordering::Relaxed) && !self.0.sender.is_closed()
    }

    /// Waits for the origin's stream limit, unless it is known from another connection. `false`:
    /// the connection closed first.
    pub(crate) async fn wait_for_settings(&self) -> bool {
        let mut max_streams = self.0.max_streams.clone();
        let result = max_streams.wait_for(|max_streams| *max_streams > 0).await;
        result.is_ok()
    }

    /// Whether the origin accepts another stream now.
    pub(crate) fn has_free_stream(&self) -> bool {
        let max_streams = *self.0.max_streams.borrow();
        self.0.streams.load(Ordering::Relaxed) < max_streams
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.streams.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0.opened_at)
    }

    /// How long the connection has been idle; zero while a request is in flight.
    pub(crate) fn idle_time(&self, now: Instant) -> Duration {
        if !self.is_idle() {
            return Duration::ZERO;
        }
        let since = *self.0.idle_since.lock();
        now.saturating_duration_since(since)
    }

    /// Reserves a stream until the returned slot is dropped.
    pub(crate) fn reserve_stream(&self) -> StreamSlot {
        self.0.streams.fetch_add(1, Ordering::Relaxed);
        StreamSlot(self.clone())
    }

    /// Lets running requests finish, and accepts no new ones.
    pub(crate) fn drain(&self) {
        self.0.is_draining.store(true, Ordering::Relaxed);
    }

    /// Why the origin rejected this edge's certificate, if it did. That is only known after the
    /// handshake.
    pub(crate) fn tls_error(&self) -> Option<&HandshakeError> {
        self.0.tls_error.get()
    }
}

/// One reserved stream of a connection; released on drop.
#[derive(Debug)]
pub(crate) struct StreamSlot(Http2Connection);

impl StreamSlot {
    pub(crate) fn connection(&self) -> &Http2Connection {
        &self.0
    }

    pub(crate) fn sender(&self) -> SendRequest<Upload> {
        self.0.0.sender.clone()
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let shared = &self.0.0;
        let now = shared.clock.mono();
        *shared.idle_since.lock() = now;
        shared.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Spawns the tasks of a connection, which are cancelled when the connection is dropped.
#[derive(Debug, Clone)]
struct ConnectionExecutor(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ConnectionExecutor {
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

/// The I/O of a connection. Captures the error if the origin rejects this edge's certificate,
/// because hyper passes on only its text.
struct ObservedStream {
    stream: TokioIo<Stream>,
    tls_error: Arc<OnceLock<HandshakeError>>,
    /// Notified when hyper has read all available data.
    read_drained: Arc<Notify>,
}

impl Read for ObservedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buf);
        if let Poll::Ready(Err(error)) = &read
            && let Some(tls_error) = HandshakeError::from_late_alert(error)
        {
            drop(self.tls_error.set(tls_error)); // the first error wins
        }
        if read.is_pending() {
            self.read_drained.notify_one();
        }
        read
    }
}

impl Write for ObservedStream {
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
