//! Measures the transfer rate of a client while the node waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use crate::clock::TimeSource;
use crate::rate_meter::RateMeter;

/// The rate meter of a connection, with its clock.
#[derive(Debug)]
pub struct ConnectionRate {
    pub meter: RateMeter,
    /// Streaming requests and responses in flight, which may be idle for long.
    streams: AtomicU32,
    /// When the last of them ended, in milliseconds.
    stream_ended_at: AtomicU64,
    clock: Arc<dyn TimeSource>,
}

impl ConnectionRate {
    pub fn new(clock: Arc<dyn TimeSource>) -> Arc<Self> {
        Arc::new(Self {
            meter: RateMeter::default(),
            streams: AtomicU32::new(0),
            stream_ended_at: AtomicU64::new(0),
            clock,
        })
    }

    #[inline]
    pub fn now(&self) -> Instant {
        self.clock.mono()
    }

    /// Measures waiting time until the guard is dropped.
    pub fn start_wait(self: &Arc<Self>) -> ClientWaitGuard {
        self.meter.start_wait(self.clock.millis());
        ClientWaitGuard(Arc::clone(self))
    }

    /// Lets the connection be silent for long, until the guard is dropped.
    pub fn begin_stream(self: &Arc<Self>) -> StreamGuard {
        self.streams.fetch_add(1, Ordering::Relaxed);
        StreamGuard(Arc::clone(self))
    }

    /// Since when no stream is in flight, in milliseconds. `None`: there is one.
    pub fn find_end_of_streams(&self) -> Option<u64> {
        let has_streams = self.streams.load(Ordering::Acquire) > 0;
        (!has_streams).then(|| self.stream_ended_at.load(Ordering::Relaxed))
    }
}

/// Held while a request or a response is a stream.
#[derive(Debug)]
pub struct StreamGuard(Arc<ConnectionRate>);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.stream_ended_at.store(self.0.clock.millis(), Ordering::Relaxed);
        self.0.streams.fetch_sub(1, Ordering::Release);
    }
}

/// Held while a body waits for the client.
#[derive(Debug)]
pub struct ClientWaitGuard(Arc<ConnectionRate>);

impl Drop for ClientWaitGuard {
    fn drop(&mut self) {
        self.0.meter.end_wait(self.0.clock.millis());
    }
}
