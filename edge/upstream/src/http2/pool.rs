//! The open HTTP/2 connections to an origin, per core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_edge_http::http1::pool::{MAX_CONNECTION_AGE, RENEWAL_PAUSE};
use meridian_edge_http::http1::safe_idle::SafeIdleTime;
use meridian_edge_http::http2::client::MAX_STREAMS;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::http2::connection::{Http2Connection, StreamSlot};

#[derive(Debug)]
pub(crate) struct Http2Pool {
    cores: Vec<CorePool>,
    /// Whether the origin chose HTTP/1.1 for the last connection.
    prefers_http1: AtomicBool,
    /// The origin's last announced stream limit; 0: not known yet.
    max_streams: Arc<AtomicUsize>,
    max_connections: usize,
    idle_timeout: Duration,
}

/// The connections of one core.
#[derive(Debug)]
pub(crate) struct CorePool {
    open: Mutex<OpenConnections>,
    /// Limits concurrent connects, so that waiting requests share a new connection. Each connect
    /// takes [`Http2Pool::permits_per_connect`] permits.
    pub(crate) opening: Semaphore,
}

#[derive(Debug, Default)]
struct OpenConnections {
    connections: Vec<Http2Connection>,
    safe_time: SafeIdleTime,
}

impl Http2Pool {
    /// Keeps at most `max_connections` connections per core, each idle for at most `idle_timeout`.
    pub(crate) fn new(cores: usize, max_connections: u32, idle_timeout: Duration) -> Self {
        let core = |_| CorePool { open: Mutex::default(), opening: Semaphore::new(MAX_STREAMS) };
        let cores = (0..cores).map(core).collect();
        let prefers_http1 = AtomicBool::new(false);
        let max_streams = Arc::default();
        Self {
            cores,
            prefers_http1,
            max_streams,
            max_connections: max_connections as usize,
            idle_timeout,
        }
    }

    pub(crate) fn for_core(&self, core: usize) -> Option<&CorePool> {
        self.cores.get(core)
    }

    pub(crate) fn prefers_http1(&self) -> bool {
        self.prefers_http1.load(Ordering::Relaxed)
    }

    /// Records the protocol that the origin negotiated.
    pub(crate) fn set_prefers_http1(&self, http1: bool) {
        self.prefers_http1.store(http1, Ordering::Relaxed);
    }

    /// The shared cell in which connections store the origin's stream limit.
    pub(crate) fn max_streams(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.max_streams)
    }

    /// How many of the [`MAX_STREAMS`] permits a connect takes: one per stream that the connection
    /// can carry. So a lower stream limit allows more concurrent connects.
    pub(crate) fn permits_per_connect(&self) -> u32 {
        let max_streams = self.max_streams.load(Ordering::Relaxed);
        let permits = if max_streams == 0 { MAX_STREAMS } else { max_streams };
        u32::try_from(permits).unwrap_or(1)
    }

    /// Reserves a stream on a connection of `core` that was opened `since` then. A congested connection
    /// is only for repeatable requests. Without `always_reuse`, so is one that has been idle for a
    /// while: the origin may be closing it.
    pub(crate) fn find(
        &self,
        core: &CorePool,
        may_repeat: bool,
        always_reuse: bool,
        since: Option<Instant>,
        now: Instant,
    ) -> Option<StreamSlot> {
        let mut open = core.lock_open();
        open.remove_closed(now);
        let max_idle =
            if may_repeat || always_reuse { Duration::MAX } else { open.safe_time.limit(None) };
        let max_idle = max_idle.min(self.idle_timeout);
        let is_usable = |conn: &&Http2Connection| {
            conn.has_free_stream()
                && since <= Some(conn.opened_at())
                && conn.idle_time(now) < max_idle
                && (may_repeat || !conn.client().is_congested())
        };
        open.connections.iter().find(is_usable).map(Http2Connection::reserve_stream)
    }

    /// Adds a new connection to the pool, unless that is full. It replaces those from before `since`.
    pub(crate) fn insert(
        &self,
        core: &CorePool,
        connection: Http2Connection,
        since: Option<Instant>,
    ) {
        let mut open = core.lock_open();
        open.connections.retain(|conn| since <= Some(conn.opened_at()));
        if open.connections.len() < self.max_connections {
            open.connections.push(connection);
        }
    }

    /// Closes connections that were idle for too long, and drains old ones and those from before
    /// `moved_at`.
    pub(crate) fn close_idle(&self, now: Instant, moved_at: Option<Instant>) {
        for core in &self.cores {
            let open = &mut *core.lock_open();
            open.remove_closed(now);
            open.connections.retain(|conn| {
                let idle = conn.idle_time(now);
                open.safe_time.record_open(idle, now);
                idle < self.idle_timeout
                    && moved_at < Some(conn.opened_at())
                    && now < conn.opened_at() + MAX_CONNECTION_AGE
            });
        }
    }

    /// Drains all connections.
    pub(crate) fn drain(&self) {
        self.cores.iter().for_each(|core| core.lock_open().connections.clear());
    }

    /// The number of connections without a request.
    pub(crate) fn idle_count(&self) -> usize {
        let idle = |core: &CorePool| {
            core.lock_open().connections.iter().filter(|conn| conn.is_idle()).count()
        };
        self.cores.iter().map(idle).sum()
    }
}

impl CorePool {
    /// How long to wait before a new connection replaces those from before `since`.
    pub(crate) fn find_renewal_pause(
        &self,
        since: Option<Instant>,
        now: Instant,
    ) -> Option<Duration> {
        let newest = self.lock_open().connections.last()?.opened_at();
        (newest + RENEWAL_PAUSE).checked_duration_since(now).filter(|_| Some(newest) < since)
    }

    fn lock_open(&self) -> MutexGuard<'_, OpenConnections> {
        self.open.lock()
    }
}

impl OpenConnections {
    /// An early close is no reason to stop all reuse, as it is over HTTP/1.1: `GOAWAY` announces it.
    fn remove_closed(&mut self, now: Instant) {
        self.connections.retain(|conn| {
            let is_open = conn.is_open();
            if !is_open {
                self.safe_time.record_closed(conn.idle_time(now), now);
            }
            is_open
        });
    }
}
