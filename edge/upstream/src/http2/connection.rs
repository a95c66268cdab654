//! One HTTP/2 connection to an origin, and its stream accounting.
//!
//! # Invariants
//! - Its tasks end with the last handle to it. Each request holds one until the end of its
//!   response.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::stream::Stream;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::http2::client::Client;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Debug, Clone)]
pub(crate) struct Http2Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    /// Requests in flight.
    streams: AtomicUsize,
    /// The origin's limit of concurrent streams; 0: not known yet.
    max_streams: watch::Receiver<usize>,
    opened_at: Instant,
    /// When the last response ended.
    idle_since: Mutex<Instant>,
    is_draining: AtomicBool,
    clock: SharedClock,
    stop: CancellationToken,
    _tasks: DropGuard,
}

impl Http2Connection {
    /// Starts the HTTP/2 handshake. `max_head` is the max size of a response head. `last_limit` is
    /// the origin's last announced stream limit, or 0; the connection keeps it up to date.
    pub(crate) fn start(
        stream: Stream,
        opened_at: Instant,
        max_head: usize,
        clock: &SharedClock,
        last_limit: Arc<AtomicUsize>,
    ) -> Self {
        let stop = CancellationToken::new();
        let (limit_sender, max_streams) = watch::channel(last_limit.load(Ordering::Relaxed));
        let on_limit = Box::new(move |limit| {
            last_limit.store(limit, Ordering::Relaxed);
            limit_sender.send_replace(limit);
        });
        let (client, task) = Client::new(stream, max_head, on_limit);
        let connection = Self(Arc::new(Shared {
            client,
            streams: AtomicUsize::new(0),
            max_streams,
            opened_at,
            idle_since: Mutex::new(clock.mono()),
            is_draining: AtomicBool::new(false),
            clock: Arc::clone(clock),
            stop: stop.clone(),
            _tasks: stop.drop_guard(),
        }));
        connection.spawn(task);
        connection
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "these tasks end with their connection, which its handles own"
    )]
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(task)));
    }

    /// Whether the connection may carry more requests, now or later.
    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_draining.load(Ordering::Relaxed) && self.0.client.is_open()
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
        // Check the connection too, because an upload can keep its stream after its slot is
        // released.
        self.0.streams.load(Ordering::Relaxed) < max_streams && self.0.client.has_free_stream()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.streams.load(Ordering::Relaxed) == 0
    }

    /// When the connect began.
    pub(crate) fn opened_at(&self) -> Instant {
        self.0.opened_at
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

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }
}

/// One reserved stream of a connection; released on drop.
#[derive(Debug)]
pub(crate) struct StreamSlot(Http2Connection);

impl StreamSlot {
    pub(crate) fn connection(&self) -> &Http2Connection {
        &self.0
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
