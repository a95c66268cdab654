//! How long a client waits for origins before it gets a stale response: the site's limit, or less
//! while the origins are silent.
//!
//! # Invariants
//! - Never longer than the limit of the site.
//! - A slow response to one request does not shorten the wait of others while the origin responds
//!   to them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::server::Upstream;

/// This many unanswered requests indicate silence; a single one does not.
const MIN_UNANSWERED: u32 = 8;
/// Silence is assumed no earlier than the site's limit divided by this.
const EARLY_DIVISOR: u32 = 4;
/// Silence is assumed no earlier than this multiple of the p99 latency.
const LATENCY_FACTOR: u32 = 3;
/// Time for a fetch to fail fast, for example because a breaker is open.
const FAST_FAIL_TIME: Duration = Duration::from_millis(50);

/// Computes the wait of a client from the state of its origins.
#[derive(Debug, Clone, Copy)]
pub struct StaleTimeout<'a>(pub &'a [Arc<Upstream>]);

impl StaleTimeout<'_> {
    /// How long to wait before checking whether the origins are [silent](Self::is_silent); at most
    /// `limit`.
    pub fn first_wait(self, limit: Duration) -> Duration {
        if self.is_confirmed() {
            return limit.min(FAST_FAIL_TIME);
        }
        let measured = self.0.first().and_then(|origin| origin.guard.latency(0.99));
        let early = |latency| (limit / EARLY_DIVISOR).max(LATENCY_FACTOR * latency);
        measured.map_or(limit, early).min(limit)
    }

    /// Whether the origins are silent: they have responded neither to a request sent at `since` nor
    /// to others.
    pub fn is_silent(self, since: Instant) -> bool {
        let in_flight = self.0.iter().map(|origin| origin.bulkhead.in_flight()).sum::<u32>();
        self.is_confirmed() || (in_flight >= MIN_UNANSWERED && self.is_silent_since(since))
    }

    /// Records that a request sent at `since` has waited longer than any client would.
    pub fn record_timeout(self, since: Instant) {
        if self.is_silent_since(since) {
            self.0.iter().for_each(|origin| origin.silence.record_timeout(since));
        }
    }

    fn is_silent_since(self, since: Instant) -> bool {
        self.0.iter().all(|origin| origin.silence.is_silent_since(since))
    }

    fn is_confirmed(self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|origin| origin.silence.is_confirmed())
    }
}
