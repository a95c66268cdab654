//! Deadlines as points in time: each step is limited by its own timeout and by the common deadline.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

/// The deadline of one request.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    at: Instant,
    /// The total time, for messages.
    total: Duration,
}

impl Deadline {
    /// Ends `total` after `now`.
    #[inline]
    pub fn after(now: Instant, total: Duration) -> Self {
        Self { at: now + total, total }
    }

    /// The remaining time.
    #[inline]
    pub fn remaining(self, now: Instant) -> Duration {
        self.at.saturating_duration_since(now)
    }

    /// The time that has been used.
    pub fn elapsed(self, now: Instant) -> Duration {
        self.total.saturating_sub(self.remaining(now))
    }

    /// Waits for `step`, at most `limit` from `now`, and never past the deadline. The error of a
    /// timeout is the limit that applied.
    pub async fn timeout<F: Future>(
        self,
        now: Instant,
        limit: Duration,
        step: F,
    ) -> Result<F::Output, Duration> {
        let (at, applied) = self.find_end(now, limit);
        timeout_at(at.into(), step).await.map_err(|_elapsed| applied)
    }

    /// The time at which a step with this `limit` times out, and the limit that applies.
    #[inline]
    pub(crate) fn find_end(self, now: Instant, limit: Duration) -> (Instant, Duration) {
        match now + limit {
            at if at < self.at => (at, limit),
            _ => (self.at, self.total),
        }
    }
}
