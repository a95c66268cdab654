//! How long a connection may have been idle and still carry a request that cannot be repeated.
//!
//! Such a request fails if the server closes the connection while it is on its way. Most servers do
//! not announce their keep-alive timeout, so it is estimated from the connections in a pool. HTTP/1.1
//! and HTTP/2 use the same estimate.

use std::time::{Duration, Instant};

/// Assumed at first: half of the shortest timeout that most servers can be set to. The other half
/// is for the round trip.
const INITIAL_LIMIT: Duration = Duration::from_millis(500);
/// Some servers check their timeouts only once a second, so a connection may outlast its timeout
/// by this much.
const TIMER_SLACK: Duration = Duration::from_secs(1);
/// A connection that stays open this long shows that [`INITIAL_LIMIT`] is safe again.
const RECOVERY_TIME: Duration = Duration::from_millis(750);
/// How long announcements are ignored after an early close. A proxy may be passing on those of
/// another server.
const DISTRUST_TIME: Duration = Duration::from_secs(600);

/// The estimate for one server.
#[derive(Debug)]
pub struct SafeIdleTime {
    limit: Duration,
    /// When the server was last seen to close a connection. Only the time since then raises the
    /// limit: the server may have changed, or be several servers with different timeouts.
    closed_at: Option<Instant>,
    ignores_announcements_until: Option<Instant>,
}

impl Default for SafeIdleTime {
    fn default() -> Self {
        Self { limit: INITIAL_LIMIT, closed_at: None, ignores_announcements_until: None }
    }
}

impl SafeIdleTime {
    /// A connection is safe while it has been idle for less than this. `announced` is its
    /// keep-alive timeout, less a margin.
    pub fn limit(&self, announced: Option<Duration>) -> Duration {
        announced.filter(|_| self.ignores_announcements_until.is_none()).unwrap_or(self.limit)
    }

    /// Records that a connection is still open after it was `idle` for so long.
    pub fn record_open(&mut self, idle: Duration, now: Instant) {
        self.ignores_announcements_until.take_if(|until| *until <= now);
        if idle >= RECOVERY_TIME {
            self.limit = self.limit.max(INITIAL_LIMIT);
        }
        let since_close = self.closed_at.map_or(idle, |at| now.saturating_duration_since(at));
        self.limit = self.limit.max(subtract_margin(idle.min(since_close)));
    }

    /// Records that the server has closed a connection that was `idle` for at most so long.
    pub fn record_closed(&mut self, idle: Duration, now: Instant) {
        self.limit = self.limit.min(subtract_margin(idle).max(INITIAL_LIMIT));
        self.closed_at = Some(now);
    }

    /// Makes all connections unsafe until one stays open again: the server closed one early.
    /// Some do so after every response, without notice.
    pub(crate) fn reset(&mut self, now: Instant) {
        self.ignores_announcements_until = Some(now + DISTRUST_TIME);
        self.limit = Duration::ZERO;
        self.closed_at = Some(now);
    }
}

/// The part of an observed idle time that is safe to rely on.
fn subtract_margin(idle: Duration) -> Duration {
    idle.saturating_sub(TIMER_SLACK) / 2
}

#[cfg(test)]
mod tests {
    use meridian_control_node::sys;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn stays_within_half_of_a_timeout_that_fires_late() {
        for timeout in [1, 2, 5, 20] {
            let start = sys::now();
            let mut safe = SafeIdleTime::default();
            for idle in (0..=timeout + 1).map(Duration::from_secs) {
                safe.record_open(idle, start + idle);
            }
            let idle = Duration::from_secs(timeout + 2);
            safe.record_closed(idle, start + idle);
            assert_eq!(safe.limit(None), Duration::from_secs(timeout) / 2);
        }
    }

    #[test]
    fn recovers_from_an_early_close_while_other_connections_time_out() {
        let now = sys::now();
        let announced = Some(9 * SECOND);
        let mut safe = SafeIdleTime::default();
        safe.reset(now);
        safe.record_closed(3 * SECOND, now);
        assert_eq!(safe.limit(announced), Duration::ZERO);
        safe.record_open(SECOND, now);
        assert_eq!(safe.limit(announced), INITIAL_LIMIT);
        safe.record_open(SECOND, now + DISTRUST_TIME);
        assert_eq!(safe.limit(announced), 9 * SECOND);
    }

    #[test]
    fn follows_the_shorter_of_two_timeouts() {
        let now = sys::now();
        let mut safe = SafeIdleTime::default();
        safe.record_open(21 * SECOND, now);
        assert_eq!(safe.limit(None), 10 * SECOND);
        safe.record_closed(3 * SECOND, now);
        safe.record_open(22 * SECOND, now + SECOND);
        assert_eq!(safe.limit(None), SECOND);
    }
}
