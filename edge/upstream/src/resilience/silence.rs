//! Detects a silent origin, which responds to no request at all.
//!
//! How long clients wait for it is decided in [`crate::stale_timeout`].
//!
//! # Invariants
//! - Any response ends the silence.
//! - Only missing responses indicate silence, not missing requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Tracks the time of the last response, and the send time of the latest request that timed out.
/// Both are milliseconds since `base`, plus one; 0: never.
#[derive(Debug)]
pub struct SilenceDetector {
    base: Instant,
    last_response: AtomicU64,
    last_timeout: AtomicU64,
}

impl SilenceDetector {
    pub(crate) fn new(now: Instant) -> Self {
        Self { base: now, last_response: AtomicU64::new(0), last_timeout: AtomicU64::new(0) }
    }

    /// Records a response.
    #[inline]
    pub fn record_response(&self, now: Instant) {
        self.last_response.fetch_max(self.to_millis(now), Ordering::Relaxed);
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

    fn to_millis(&self, time: Instant) -> u64 {
        let elapsed = time.saturating_duration_since(self.base);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX - 1) + 1
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
