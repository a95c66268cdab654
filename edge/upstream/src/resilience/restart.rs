//! Whether an origin is restarting, and the requests that wait for it.
//!
//! [`crate::restart_probe`] reports here. The caller provides the time.
//!
//! # Invariants
//! - At most one task probes an origin.
//! - At most `max_queue` requests wait.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use meridian_config::edge::Upstream as Config;
use meridian_config::units::HumanDuration;
use meridian_edge_base::error::FetchError;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::resilience::bulkhead_limits::find_max_queue;

/// Probes end this long after the last failed request, so that an unused origin costs nothing.
const PROBE_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct RestartTracker {
    /// `retry.wait_for_restart`.
    pub max_wait: Duration,
    /// An origin that goes down sooner after its return is flapping.
    min_uptime: Duration,
    /// How long the breaker may reject requests after the origin's return.
    recovery: Duration,
    queue: Semaphore,
    max_queue: u32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Set while a task probes.
    probes_until: Option<Instant>,
    down_since: Option<Instant>,
    returned_at: Option<Instant>,
}

/// Whether `error` shows that nothing listens at the origin's address, or that it has none, like a
/// stopped container. A timeout does not: it may be overload.
pub fn is_refusal(error: &FetchError) -> bool {
    if let FetchError::DnsError { .. } = error {
        return true;
    }
    let FetchError::ConnectionRefused { source, .. } = error else { return false };
    matches!(
        source.kind(),
        ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::NotFound
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
    )
}

impl RestartTracker {
    pub(crate) fn new(config: &Config) -> Self {
        let Config { retry, breaker, .. } = config;
        let max_queue = find_max_queue(config);
        let max_wait = retry.wait_for_restart.filter(|_| retry.enabled != Some(false));
        Self {
            max_wait: max_wait.map_or(Duration::ZERO, HumanDuration::get),
            min_uptime: breaker.window.get(),
            recovery: breaker.cool_down_max.get() + breaker.ramp_up.get(),
            queue: Semaphore::new(max_queue as usize),
            max_queue,
            state: Mutex::default(),
        }
    }

    pub fn is_down(&self) -> bool {
        self.state.lock().down_since.is_some()
    }

    /// Whether the origin is down, or a probe is finding that out.
    pub fn is_probing(&self) -> bool {
        self.state.lock().probes_until.is_some()
    }

    /// Whether the origin may be down, or has just returned.
    pub fn is_restarting(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.probes_until.is_some() || state.returned_at.is_some_and(|at| now < at + self.recovery)
    }

    /// A place among the waiting requests, if one is free.
    pub fn join_queue(&self) -> Option<SemaphorePermit<'_>> {
        self.queue.try_acquire().ok()
    }

    pub(crate) fn count_waiting(&self) -> u32 {
        self.max_queue.saturating_sub(self.queue.available_permits().try_into().unwrap_or(u32::MAX))
    }

    /// Returns `true` if the caller must start the task that probes.
    pub(crate) fn request_probes(&self, is_down: bool, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.down_since = state.down_since.or(is_down.then_some(now));
        state.probes_until.replace(now + PROBE_PERIOD).is_none()
    }

    /// Records a failed probe, and returns whether to go on. `is_down`: it cannot be overload.
    pub(crate) fn record_failure(&self, is_down: bool, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.down_since = state.down_since.or(is_down.then_some(now));
        if state.down_since.is_some() && state.probes_until.is_some_and(|until| now < until) {
            return true;
        }
        state.down_since = None;
        state.probes_until = None;
        false
    }

    /// Records a successful probe, which is the last. Returns whether the origin has restarted, and
    /// is not flapping.
    pub(crate) fn record_success(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.probes_until = None;
        let Some(down_since) = state.down_since.take() else { return false };
        state.returned_at.replace(now).is_none_or(|at| at + self.min_uptime <= down_since)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;

    #[test]
    fn only_an_origin_that_stayed_up_has_restarted() {
        let tracker = RestartTracker::new(&Config::from_name("o"));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (down, up, want) in [(0, 3, true), (8, 13, false), (22, 60, false), (70, 71, true)] {
            assert!(tracker.request_probes(true, at(down)));
            assert!(!tracker.request_probes(true, at(up)), "one task is enough");
            assert_eq!(tracker.record_success(at(up)), want, "{down}");
        }
        assert!(tracker.is_restarting(at(85)) && !tracker.is_restarting(at(86)));
    }

    #[test]
    fn probes_only_an_origin_that_is_down_and_in_use() {
        let tracker = RestartTracker::new(&Config::from_name("o"));
        let now = Instant::now();
        assert!(tracker.request_probes(false, now) && !tracker.record_success(now));
        assert!(tracker.request_probes(false, now) && !tracker.record_failure(false, now));
        assert!(tracker.request_probes(false, now) && tracker.record_failure(true, now));
        assert!(tracker.record_failure(false, now), "a machine that boots is silent");
        assert!(!tracker.record_failure(true, now + PROBE_PERIOD));
        assert!(!tracker.is_restarting(now));
    }
}
