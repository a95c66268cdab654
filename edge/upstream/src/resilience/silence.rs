//! Detects a silent origin, which responds to no request at all.
//!
//! How long clients wait for it is decided in [`crate::stale_timeout`].
//!
//! # Invariants
//! - Any response ends the silence.
//! - Only missing responses indicate silence, not missing requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Times are milliseconds since `base`, plus one; 0: never.
#[derive(Debug)]
pub struct SilenceDetector {
    base: Instant,
    last_response: AtomicU64,
    /// When the latest request that timed out was sent.
    last_timeout: AtomicU64,
    /// When the first request since the last response was sent.
    first_unanswered: AtomicU64,
}

impl SilenceDetector {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            base: now,
            last_response: AtomicU64::new(0),
            last_timeout: AtomicU64::new(0),
            first_unanswered: AtomicU64::new(0),
        }
    }

    #[inline]
    pub fn record_request(&self, now: Instant) {
        if self.first_unanswered.load(Ordering::Relaxed) == 0 {
            self.first_unanswered.store(self.to_millis(now), Ordering::Relaxed);
        }
    }

    /// When the first request since the last response was sent.
    pub fn find_unanswered(&self) -> Option<Instant> {
        self.read_time(&self.first_unanswered)
    }

    pub fn last_response(&self) -> Option<Instant> {
        self.read_time(&self.last_response)
    }

    pub fn forget_unanswered(&self) {
        self.first_unanswered.store(0, Ordering::Relaxed);
    }

    /// Records a response.
    #[inline]
    pub fn record_response(&self, now: Instant) {
        self.last_response.fetch_max(self.to_millis(now), Ordering::Relaxed);
        self.forget_unanswered();
    }

    /// Records that a request sent at `since` has waited for too long.
    pub(crate) fn record_timeout(&self, since: Instant) {
        self.last_timeout.fetch_max(self.to_millis(since), Ordering::Relaxed);
    }

    /// Whether no response has arrived after `since`.
    pub(crate) fn is_silent_since(&self, since: Instant) -> bool {
        self.last_response.load(Ordering::Relaxed) <= self.to_millis(since)
    }

    /// Whether a request waited for too long, without any response since.
    pub(crate) fn is_confirmed(&self) -> bool {
        let last_timeout = self.last_timeout.load(Ordering::Relaxed);
        last_timeout > 0 && last_timeout >= self.last_response.load(Ordering::Relaxed)
    }

    fn read_time(&self, time: &AtomicU64) -> Option<Instant> {
        Some(self.base + Duration::from_millis(time.load(Ordering::Relaxed).checked_sub(1)?))
    }

    fn to_millis(&self, time: Instant) -> u64 {
        let elapsed = time.saturating_duration_since(self.base);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX - 1) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any time will do; it is moved by hand")]
    #[test]
    fn starts_after_a_long_wait_and_ends_with_a_response() {
        let known = Instant::now();
        let at = |n| known + Duration::from_millis(n);
        let silence = SilenceDetector::new(known);
        assert!(!silence.is_confirmed(), "nobody has asked");
        silence.record_response(at(10));
        assert!(!silence.is_silent_since(at(5)) && silence.is_silent_since(at(20)));
        silence.record_timeout(at(20));
        assert!(silence.is_confirmed());
        silence.record_response(at(1_000));
        assert!(!silence.is_confirmed() && !silence.is_silent_since(at(20)));
        silence.record_timeout(at(900));
        assert!(!silence.is_confirmed(), "others were answered meanwhile");
    }
}
