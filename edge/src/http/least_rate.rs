//! Checks the minimum transfer rate of a client connection, and that of an origin's body
//! ([`crate::upstream::resilience::body_rate`]).
//!
//! Answers "is it too slow"; [`crate::downstream::connection`] handles idle connections.
//!
//! # Invariants
//! - Only time spent waiting for the client counts, so a slow origin is not the client's fault.
//! - The average starts again with each grace period, so that an early burst does not excuse a
//!   later stall.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::sys::clock::SharedClock;

/// The minimum rate of a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeastRate {
    /// Bytes per second; 0 means no limit.
    pub(crate) bytes: u64,
    /// Waiting time over which the rate is averaged.
    pub(crate) grace: Duration,
}

/// The pace of one connection. Times are in milliseconds of one clock.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Number of parts that wait for the client: its socket, response bodies, request bodies.
    waits: AtomicU32,
    /// Since when at least one of them waits, plus one; 0 if none does.
    since: AtomicU64,
    /// Earlier waiting time in this period.
    waited: AtomicU64,
    /// Bytes transferred in this period.
    moved: AtomicU64,
}

impl Pace {
    /// Another part waits for the client.
    pub(crate) fn wait(&self, now: u64) {
        if self.waits.fetch_add(1, Ordering::Relaxed) == 0 {
            self.since.store(now + 1, Ordering::Relaxed);
        }
    }

    /// A part no longer waits.
    pub(crate) fn go_on(&self, now: u64) {
        if self.waits.fetch_sub(1, Ordering::Relaxed) == 1 {
            let since = self.since.swap(0, Ordering::Relaxed);
            let waited = (now + 1).saturating_sub(since);
            self.waited.fetch_add(waited, Ordering::Relaxed);
        }
    }

    /// Counts bytes received from or sent to the client.
    pub(crate) fn count(&self, bytes: usize) {
        let has_begun = self.since.load(Ordering::Relaxed) > 0 || self.has_waited();
        if has_begun {
            self.moved.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    fn has_waited(&self) -> bool {
        self.waited.load(Ordering::Relaxed) > 0
    }

    /// Starts a new period.
    pub(crate) fn begin_anew(&self) {
        if self.has_waited() {
            self.waited.store(0, Ordering::Relaxed);
            self.moved.store(0, Ordering::Relaxed);
        }
    }

    /// Whether the connection waits for its client, and has been below the rate for longer than the
    /// grace period.
    pub(crate) fn is_below(&self, least: LeastRate, now: u64) -> bool {
        let since = self.since.load(Ordering::Relaxed);
        if since == 0 || least.bytes == 0 {
            return false;
        }
        let before = self.waited.load(Ordering::Relaxed);
        let waited = (now + 1).saturating_sub(since).saturating_add(before);
        if u128::from(waited) <= least.grace.as_millis() {
            return false;
        }
        let moved = u128::from(self.moved.load(Ordering::Relaxed));
        let is_below = moved * 1_000 < u128::from(least.bytes) * u128::from(waited);
        if !is_below {
            self.since.store(now + 1, Ordering::Relaxed);
            self.waited.store(0, Ordering::Relaxed);
            self.moved.store(0, Ordering::Relaxed);
        }
        is_below
    }
}

/// The pace of a connection, and its clock.
#[derive(Debug)]
pub(crate) struct Paced {
    pub(crate) pace: Pace,
    /// Requests and responses in flight that are streams, and may be silent for long.
    pub(crate) streams: AtomicU32,
    clock: SharedClock,
}

impl Paced {
    pub(crate) fn new(clock: SharedClock) -> Arc<Self> {
        Arc::new(Self { pace: Pace::default(), streams: AtomicU32::new(0), clock })
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.mono()
    }

    /// Counts as waiting for the client until the guard is dropped.
    pub(crate) fn waits(self: &Arc<Self>) -> Waits {
        self.pace.wait(self.clock.millis());
        Waits(Arc::clone(self))
    }
}

/// A body that waits for the client.
#[derive(Debug)]
pub(crate) struct Waits(Arc<Paced>);

impl Drop for Waits {
    fn drop(&mut self) {
        self.0.pace.go_on(self.0.clock.millis());
    }
}

/// The pace of one request body.
#[derive(Debug)]
pub(crate) struct UploadPace {
    paced: Arc<Paced>,
    state: Mutex<Upload>,
}

#[derive(Debug)]
enum Upload {
    Flowing,
    Waiting {
        _waits: Waits,
    },
    /// It may pause between messages, so it has no minimum rate.
    Stream,
}

impl UploadPace {
    pub(crate) fn new(paced: &Arc<Paced>) -> Arc<Self> {
        Arc::new(Self { paced: Arc::clone(paced), state: Mutex::new(Upload::Flowing) })
    }

    /// Records whether the edge waits for the client.
    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        let mut state = self.state.lock();
        match (&*state, is_waiting) {
            (Upload::Flowing, true) => *state = Upload::Waiting { _waits: self.paced.waits() },
            (Upload::Waiting { .. }, false) => *state = Upload::Flowing,
            (Upload::Flowing | Upload::Waiting { .. } | Upload::Stream, _) => {}
        }
    }

    pub(crate) fn count(&self, bytes: usize) {
        self.paced.pace.count(bytes);
    }

    /// Exempts the rest of the body from the minimum rate. Its connection may be silent until this is dropped.
    pub(crate) fn make_stream(&self) {
        if !matches!(std::mem::replace(&mut *self.state.lock(), Upload::Stream), Upload::Stream) {
            self.paced.streams.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for UploadPace {
    fn drop(&mut self) {
        if let Upload::Stream = self.state.get_mut() {
            self.paced.streams.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_RATE: LeastRate = LeastRate { bytes: 100, grace: Duration::from_secs(10) };

    #[test]
    fn slow_clients_fail_only_after_the_grace_period() {
        for (bytes, is_below) in [(0, true), (1, true), (99, true), (101, false), (1_000, false)] {
            let pace = Pace::default();
            pace.wait(0);
            for second in 1..=10 {
                pace.count(bytes);
                assert!(!pace.is_below(MIN_RATE, second * 1_000), "{bytes} within the grace");
            }
            assert_eq!(pace.is_below(MIN_RATE, 10_001), is_below, "{bytes} in a second");
        }
    }

    #[test]
    fn only_waiting_for_the_client_counts() {
        let pace = Pace::default();
        pace.wait(0);
        pace.go_on(5_000);
        assert!(!pace.is_below(MIN_RATE, 900_000), "the origin is slow, not the client");
        pace.wait(900_000);
        assert!(!pace.is_below(MIN_RATE, 905_000));
        assert!(pace.is_below(MIN_RATE, 905_001), "but what was waited before counts");
    }

    #[test]
    fn bursts_do_not_excuse_later_stalls() {
        let pace = Pace::default();
        pace.wait(0);
        pace.count(1 << 30);
        assert!(!pace.is_below(MIN_RATE, 10_001));
        assert!(!pace.is_below(MIN_RATE, 20_001));
        assert!(pace.is_below(MIN_RATE, 20_002));
    }

    #[test]
    fn new_requests_start_a_new_period() {
        let pace = Pace::default();
        pace.wait(0);
        pace.wait(1_000);
        pace.go_on(2_000);
        assert!(pace.is_below(MIN_RATE, 10_001));
        pace.go_on(10_001);
        pace.begin_anew();
        pace.wait(20_000);
        assert!(!pace.is_below(MIN_RATE, 30_000));
        assert!(pace.is_below(MIN_RATE, 30_001));
    }

    #[test]
    fn zero_means_no_limit() {
        let pace = Pace::default();
        pace.wait(0);
        assert!(!pace.is_below(LeastRate { bytes: 0, ..MIN_RATE }, u64::MAX - 1));
    }
}
