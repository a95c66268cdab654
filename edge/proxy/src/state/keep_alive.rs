//! Lets a front door reuse a connection for requests that it cannot repeat, such as POSTs. Such a
//! request fails if the edge closes the connection while it is on its way.
//!
//! # Invariants
//! - The edge does not stop within [`KEEP_ALIVE_TIMEOUT`] after a response that announces it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_control_node::sys::millis;

/// Short, because it delays a stop. The front door uses one second less.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
const ANNOUNCEMENT: HeaderValue = HeaderValue::from_static("timeout=2");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const STOPPING: u64 = u64::MAX;

/// When the last announcement expires, in milliseconds of the edge's clock.
#[derive(Debug, Default)]
pub struct KeepAlive(AtomicU64);

impl KeepAlive {
    /// Adds `Keep-Alive` to a response, unless the edge is stopping.
    pub(crate) fn announce(&self, headers: &mut HeaderMap, now: u64) {
        if self.0.fetch_max(now + millis(KEEP_ALIVE_TIMEOUT), Ordering::Relaxed) != STOPPING {
            headers.insert(KEEP_ALIVE, ANNOUNCEMENT);
        }
    }

    /// Ends the announcements, and returns how long connections must still stay open.
    pub fn stop(&self, now: u64) -> Duration {
        let expires_at = self.0.swap(STOPPING, Ordering::Relaxed);
        Duration::from_millis(expires_at.saturating_sub(now)).min(KEEP_ALIVE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use meridian_edge_http::http1::pool::parse_keep_alive;

    use super::*;

    fn announce(keep_alive: &KeepAlive, now: u64) -> Option<Duration> {
        let mut headers = HeaderMap::new();
        keep_alive.announce(&mut headers, now);
        parse_keep_alive(&headers)
    }

    #[test]
    fn a_stop_waits_for_the_last_announcement_and_makes_no_more() {
        let keep_alive = KeepAlive::default();
        assert_eq!(announce(&keep_alive, 1_000), Some(KEEP_ALIVE_TIMEOUT / 2));
        assert_eq!(announce(&keep_alive, 5_000), Some(KEEP_ALIVE_TIMEOUT / 2));
        assert_eq!(keep_alive.stop(5_500), Duration::from_millis(1_500));
        assert_eq!(announce(&keep_alive, 5_600), None);
    }

    #[test]
    fn a_stop_without_a_recent_announcement_does_not_wait() {
        assert_eq!(KeepAlive::default().stop(0), Duration::ZERO);
        let keep_alive = KeepAlive::default();
        announce(&keep_alive, 1_000);
        assert_eq!(keep_alive.stop(3_000), Duration::ZERO);
    }
}
