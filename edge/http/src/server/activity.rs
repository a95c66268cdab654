//! What a connection is doing, since when, and which timeout that exceeds.
//!
//! A timer for each request would slow down hits. Instead the socket records its progress here, and
//! the listener regularly calls `find_timeout`, possibly from another thread.
//!
//! # Invariants
//! - The header timeout starts with the first byte of a head, also during protocol detection.
//! - A connection is idle only while it has no request in flight and no byte of a new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use crate::clock::TimeSource;
use crate::http2_frames::IoProgress;
use crate::rate_meter::MinRate;
use crate::server::limits::{Limits, StallTimeouts, TimeoutKind};
use crate::server::rate::ConnectionRate;

/// What a connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    ReadingHead,
    Serving,
    /// A handshake or a tunnel, which have their own timeouts.
    Untimed,
}

/// The progress of a connection. Times are in milliseconds of `clock`.
#[derive(Debug)]
pub struct Activity {
    pub(super) clock: Arc<dyn TimeSource>,
    phase: AtomicU8,
    phase_since: AtomicU64,
    /// Writes are blocked because the socket is full.
    is_blocked: AtomicBool,
    blocked_since: AtomicU64,
    /// When the last byte of a message moved in either direction.
    last_byte_at: AtomicU64,
    pub(super) rate: Arc<ConnectionRate>,
}

impl Activity {
    pub(super) fn new(clock: Arc<dyn TimeSource>) -> Self {
        let now = clock.millis();
        Self {
            rate: ConnectionRate::new(Arc::clone(&clock)),
            clock,
            phase: AtomicU8::new(Phase::Idle as u8),
            phase_since: AtomicU64::new(now),
            is_blocked: AtomicBool::new(false),
            blocked_since: AtomicU64::new(0),
            last_byte_at: AtomicU64::new(now),
        }
    }

    #[inline]
    fn is_in(&self, phase: Phase) -> bool {
        self.phase.load(Ordering::Acquire) == phase as u8
    }

    #[inline]
    pub(crate) fn enter(&self, phase: Phase) {
        self.enter_at(phase, self.clock.millis());
    }

    #[inline]
    pub(super) fn enter_at(&self, phase: Phase, since: u64) {
        self.phase_since.store(since, Ordering::Relaxed);
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// Like [`Self::enter`] just after a read, which saves reading the clock.
    #[inline]
    pub(super) fn enter_at_last_byte(&self, phase: Phase) {
        self.enter_at(phase, self.last_byte_at.load(Ordering::Relaxed));
    }

    /// Restarts the idle time, if the connection is idle. It leaves the phase alone, which a request on
    /// another thread may be changing.
    pub(super) fn restart_idle_time(&self) {
        if self.is_in(Phase::Idle) {
            self.phase_since.store(self.clock.millis(), Ordering::Relaxed);
        }
    }

    /// Since when the connection is idle, with everything sent. `None`: it is not.
    pub(super) fn find_idle_since(&self) -> Option<u64> {
        let is_idle = self.is_in(Phase::Idle) && !self.is_blocked();
        is_idle.then(|| self.phase_since())
    }

    pub(super) fn phase_since(&self) -> u64 {
        self.phase_since.load(Ordering::Relaxed)
    }

    /// Whether writes are blocked because the socket is full.
    #[inline]
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Acquire)
    }

    /// Records a read over HTTP/1, where any byte between requests begins a head.
    #[inline]
    pub(super) fn record_http1_read(&self) {
        let now = self.clock.millis();
        self.last_byte_at.store(now, Ordering::Relaxed);
        if self.is_in(Phase::Idle) {
            self.enter_at(Phase::ReadingHead, now);
        }
    }

    /// Records that bytes of a message were read over HTTP/2 or HTTP/3. Between requests the idle
    /// timeout still applies.
    #[inline]
    pub(crate) fn record_stream_read(&self) {
        self.last_byte_at.store(self.clock.millis(), Ordering::Relaxed);
    }

    /// Records a write and its message bytes, or that the socket is full.
    #[inline]
    pub(crate) fn record_write(&self, progress: Poll<IoProgress>) {
        let now = self.clock.millis();
        let was_blocked = self.is_blocked();
        let Poll::Ready(IoProgress { has_message, body_bytes }) = progress else {
            if !was_blocked {
                self.blocked_since.store(now, Ordering::Relaxed);
                self.is_blocked.store(true, Ordering::Release);
                self.rate.meter.start_wait(now);
            }
            return;
        };
        self.rate.meter.record_bytes(body_bytes);
        if has_message {
            self.last_byte_at.store(now, Ordering::Relaxed);
        }
        if was_blocked {
            // The request has ended, but its response was unsent: the idle time starts now.
            self.restart_idle_time();
            self.is_blocked.store(false, Ordering::Release);
            self.rate.meter.end_wait(now);
        }
    }

    /// Records that the client reads bytes that TLS has buffered, while writes are still blocked.
    pub(super) fn record_tls_drain(&self) {
        if self.is_blocked() {
            let now = self.clock.millis();
            self.blocked_since.store(now, Ordering::Relaxed);
            self.last_byte_at.store(now, Ordering::Relaxed);
        }
    }

    fn measure_since(&self, time: &AtomicU64) -> Duration {
        Duration::from_millis(self.clock.millis().saturating_sub(time.load(Ordering::Relaxed)))
    }

    /// Whether a response without a length has had nothing to send for `time`.
    pub(super) fn is_silent_stream(&self, time: Duration) -> bool {
        self.rate.find_end_of_streams().is_none()
            && !self.is_blocked()
            && self.measure_since(&self.last_byte_at) >= time
    }

    /// The limit that the connection exceeds, if any. It may be idle for `idle_timeout`.
    pub(super) fn find_timeout(
        &self,
        limits: &Limits,
        idle_timeout: Duration,
    ) -> Option<TimeoutKind> {
        if self.is_blocked() && self.measure_since(&self.blocked_since) > limits.send_timeout {
            return Some(TimeoutKind::Send);
        }
        // Over HTTP/2 and HTTP/3, a client can stop reading without blocking the socket.
        let (min_rate, too_slow) = match limits.min_rate {
            Some(min_rate) => (min_rate, TimeoutKind::Rate),
            None => (MinRate { bytes: 1, grace: limits.send_timeout }, TimeoutKind::Send),
        };
        if self.rate.meter.is_below(min_rate, self.clock.millis()) {
            return Some(too_slow);
        }
        let exceeds = |limit| self.measure_since(&self.phase_since) > limit;
        if self.is_in(Phase::ReadingHead) && exceeds(limits.head_timeout) {
            return Some(TimeoutKind::Head);
        }
        if self.find_idle_since().is_some() && exceeds(idle_timeout) {
            return Some(TimeoutKind::Idle);
        }
        let stall_timeouts = limits.stall_timeouts?;
        (self.is_in(Phase::Serving) && self.is_stalled(stall_timeouts))
            .then_some(TimeoutKind::Stall)
    }

    /// The silence of a stream does not count once it has ended: the upload of a gRPC call is
    /// dropped a moment before its response is sent.
    fn is_stalled(&self, timeouts: StallTimeouts) -> bool {
        let last_byte_at = self.last_byte_at.load(Ordering::Relaxed);
        let (since, limit) = match self.rate.find_end_of_streams() {
            Some(end) => (last_byte_at.max(end), timeouts.default),
            None => (last_byte_at, timeouts.streams),
        };
        Duration::from_millis(self.clock.millis().saturating_sub(since)) > limit
    }
}
