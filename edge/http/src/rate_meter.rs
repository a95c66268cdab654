//! Checks the minimum transfer rate of a client connection, or of an origin's body.
//!
//! # Invariants
//! - Only time spent waiting for the client is measured, so a slow origin is not the client's
//!   fault.
//! - The average restarts with each grace period, so that an early burst does not excuse a later
//!   stall.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The minimum rate of a client.
#[derive(Debug, Clone, Copy)]
pub struct MinRate {
    /// Bytes per second; 0 means no limit.
    pub bytes: u64,
    /// Waiting time over which the rate is averaged.
    pub grace: Duration,
}

/// Measures the transfer rate of one connection. Times are in milliseconds of one clock.
#[derive(Debug, Default)]
pub struct RateMeter {
    /// Number of operations that wait for the client: its socket, response bodies, request bodies.
    waiters: AtomicU32,
    /// Start of the current wait, plus one; 0 if nothing is waiting.
    since: AtomicU64,
    /// Earlier waiting time in this period.
    waited: AtomicU64,
    /// Bytes transferred in this period.
    transferred: AtomicU64,
}

impl RateMeter {
    /// An operation starts to wait for the client.
    pub fn start_wait(&self, now: u64) {
        if self.waiters.fetch_add(1, Ordering::Relaxed) == 0 {
            self.since.store(now + 1, Ordering::Relaxed);
        }
    }

    /// An operation stops waiting.
    pub fn end_wait(&self, now: u64) {
        if self.waiters.fetch_sub(1, Ordering::Relaxed) == 1 {
            let since = self.since.swap(0, Ordering::Relaxed);
            // It is 0 if another thread has just ended a wait.
            if since > 0 {
                self.waited.fetch_add((now + 1).saturating_sub(since), Ordering::Relaxed);
            }
        }
    }

    /// Counts bytes received from or sent to the client.
    #[inline]
    pub fn record_bytes(&self, bytes: usize) {
        let has_started = self.since.load(Ordering::Relaxed) > 0 || self.has_waited();
        if has_started {
            self.transferred.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    fn has_waited(&self) -> bool {
        self.waited.load(Ordering::Relaxed) > 0
    }

    /// Starts a new period.
    #[inline]
    pub fn reset(&self) {
        if self.has_waited() {
            self.waited.store(0, Ordering::Relaxed);
            self.transferred.store(0, Ordering::Relaxed);
        }
    }

    /// Whether the connection waits for its client, and has been below the rate for longer than the
    /// grace period.
    pub fn is_below(&self, min: MinRate, now: u64) -> bool {
        let since = self.since.load(Ordering::Relaxed);
        if since == 0 || min.bytes == 0 {
            return false;
        }
        let before = self.waited.load(Ordering::Relaxed);
        let waited = (now + 1).saturating_sub(since).saturating_add(before);
        if u128::from(waited) <= min.grace.as_millis() {
            return false;
        }
        let transferred = u128::from(self.transferred.load(Ordering::Relaxed));
        let is_below = transferred * 1_000 < u128::from(min.bytes) * u128::from(waited);
        // The rate was met: start a new period, so that this one cannot excuse a later stall.
        // The exchange fails if another thread has just ended the wait.
        if !is_below
            && self
                .since
                .compare_exchange(since, now + 1, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            self.waited.store(0, Ordering::Relaxed);
            self.transferred.store(0, Ordering::Relaxed);
        }
        is_below
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_RATE: MinRate = MinRate { bytes: 100, grace: Duration::from_secs(10) };

    #[test]
    fn slow_clients_fail_only_after_the_grace_period() {
        for (bytes, is_below) in [(0, true), (1, true), (99, true), (101, false), (1_000, false)] {
            let pace = RateMeter::default();
            pace.start_wait(0);
            for second in 1..=10 {
                pace.record_bytes(bytes);
                assert!(!pace.is_below(MIN_RATE, second * 1_000), "{bytes} within the grace");
            }
            assert_eq!(pace.is_below(MIN_RATE, 10_001), is_below, "{bytes} in a second");
        }
    }

    #[test]
    fn only_waiting_for_the_client_counts() {
        let pace = RateMeter::default();
        pace.start_wait(0);
        pace.end_wait(5_000);
        assert!(!pace.is_below(MIN_RATE, 900_000), "the origin is slow, not the client");
        pace.start_wait(900_000);
        assert!(!pace.is_below(MIN_RATE, 905_000));
        assert!(pace.is_below(MIN_RATE, 905_001), "but what was waited before counts");
    }

    #[test]
    fn bursts_do_not_excuse_later_stalls() {
        let pace = RateMeter::default();
        pace.start_wait(0);
        pace.record_bytes(1 << 30);
        assert!(!pace.is_below(MIN_RATE, 10_001));
        assert!(!pace.is_below(MIN_RATE, 20_001));
        assert!(pace.is_below(MIN_RATE, 20_002));
    }

    #[test]
    fn new_requests_start_a_new_period() {
        let pace = RateMeter::default();
        pace.start_wait(0);
        pace.start_wait(1_000);
        pace.end_wait(2_000);
        assert!(pace.is_below(MIN_RATE, 10_001));
        pace.end_wait(10_001);
        pace.reset();
        pace.start_wait(20_000);
        assert!(!pace.is_below(MIN_RATE, 30_000));
        assert!(pace.is_below(MIN_RATE, 30_001));
    }

    #[test]
    fn zero_means_no_limit() {
        let pace = RateMeter::default();
        pace.start_wait(0);
        assert!(!pace.is_below(MinRate { bytes: 0, ..MIN_RATE }, u64::MAX - 1));
    }
}
