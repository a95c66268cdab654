//! The health of an origin: combines health checks with the results of calls.
//!
//! Unhealthy origins are tried last. The breaker decides whether they may be tried at all.
//!
//! # Invariants
//! - Repeated failures of one path count once: a broken page does not make its origin unhealthy.
//! - Without health checks, an origin is unhealthy for at most [`HealthSettings::ejection`], unless
//!   another call fails: then only calls can show a recovery.

use std::time::{Duration, Instant};

/// Max number of failed paths that are tracked.
const MAX_PATHS: usize = 64;

/// Thresholds for changes of health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HealthSettings {
    /// Consecutive failed checks until unhealthy.
    pub(crate) unhealthy_after: u32,
    /// Consecutive successful checks or calls until healthy.
    pub(crate) healthy_after: u32,
    /// Consecutive failed calls until unhealthy. 0: calls are ignored.
    pub(crate) passive_failures: u32,
    /// How long an origin without health checks stays unhealthy.
    pub(crate) ejection: Duration,
    /// Whether there are health checks.
    pub(crate) is_checked: bool,
}

#[derive(Debug)]
pub(crate) struct HealthTracker {
    settings: HealthSettings,
    state: State,
    /// Hashes of the paths that have failed since the last success.
    failed_paths: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Up { failed_checks: u32, failed_calls: u32 },
    Down { successes: u32, until: Option<Instant> },
}

/// The result of a check or call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthSignal {
    CheckPassed,
    CheckFailed,
    CallSucceeded,
    CallFailed,
}

impl HealthTracker {
    pub(crate) const fn new(settings: HealthSettings) -> Self {
        let state = State::Up { failed_checks: 0, failed_calls: 0 };
        Self { settings, state, failed_paths: Vec::new() }
    }

    /// Adds a failed call for this path; `None`: there was no connection.
    pub(crate) fn record_failure(&mut self, path: Option<u64>, now: Instant) -> Option<bool> {
        if let Some(path) = path {
            if self.failed_paths.contains(&path) {
                return None;
            }
            if self.failed_paths.len() < MAX_PATHS {
                self.failed_paths.push(path);
            }
        }
        self.record(HealthSignal::CallFailed, now)
    }

    pub(crate) fn is_up(&self, now: Instant) -> bool {
        match self.state {
            State::Up { .. } => true,
            State::Down { until, .. } => until.is_some_and(|until| until <= now),
        }
    }

    /// Records a result. If the state has changed, returns whether the origin is now healthy.
    pub(crate) fn record(&mut self, signal: HealthSignal, now: Instant) -> Option<bool> {
        let was_up = matches!(self.state, State::Up { .. });
        if signal == HealthSignal::CallSucceeded {
            self.failed_paths.clear();
        }
        if let State::Down { until: Some(until), .. } = self.state
            && until <= now
        {
            // The ejection has expired: the origin is healthy on probation, and one more failure
            // ejects it again.
            let failed_calls = self.settings.passive_failures.saturating_sub(1);
            self.state = State::Up { failed_checks: 0, failed_calls };
        }
        match &mut self.state {
            State::Up { failed_checks, failed_calls } => {
                match signal {
                    HealthSignal::CheckPassed => *failed_checks = 0,
                    HealthSignal::CallSucceeded => *failed_calls = 0,
                    HealthSignal::CheckFailed => *failed_checks += 1,
                    HealthSignal::CallFailed => *failed_calls += 1,
                }
                let HealthSettings { unhealthy_after, passive_failures, .. } = self.settings;
                let by_calls = passive_failures > 0 && *failed_calls >= passive_failures;
                if *failed_checks >= unhealthy_after.max(1) || by_calls {
                    let until = (!self.settings.is_checked).then(|| now + self.settings.ejection);
                    self.state = State::Down { successes: 0, until };
                }
            }
            State::Down { successes, .. } => match signal {
                HealthSignal::CheckPassed | HealthSignal::CallSucceeded => {
                    *successes += 1;
                    if *successes >= self.settings.healthy_after {
                        self.state = State::Up { failed_checks: 0, failed_calls: 0 };
                    }
                }
                HealthSignal::CheckFailed | HealthSignal::CallFailed => *successes = 0,
            },
        }
        let is_up = matches!(self.state, State::Up { .. });
        if is_up != was_up {
            self.failed_paths.clear();
        }
        (is_up != was_up).then_some(is_up)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::HealthSignal::{CallFailed, CallSucceeded, CheckFailed, CheckPassed};
    use super::*;

    const CHECKED: HealthSettings = HealthSettings {
        unhealthy_after: 2,
        healthy_after: 2,
        passive_failures: 3,
        ejection: Duration::from_secs(10),
        is_checked: true,
    };

    #[test]
    fn changes_after_consecutive_results() {
        let passive = HealthSettings { is_checked: false, ..CHECKED };
        let deaf = HealthSettings { passive_failures: 0, ..CHECKED };
        let rows: [(HealthSettings, &[HealthSignal], bool); 12] = [
            (CHECKED, &[CheckFailed], true),
            (CHECKED, &[CheckFailed, CheckFailed], false),
            (CHECKED, &[CheckFailed, CheckPassed, CheckFailed], true),
            (CHECKED, &[CallFailed, CallFailed], true),
            (CHECKED, &[CallFailed, CallFailed, CallFailed], false),
            (CHECKED, &[CallFailed, CallFailed, CallSucceeded, CallFailed], true),
            (CHECKED, &[CallFailed, CallFailed, CheckPassed, CallFailed], false), // only its health check works
            (CHECKED, &[CheckFailed, CheckFailed, CheckPassed], false),
            (CHECKED, &[CheckFailed, CheckFailed, CheckPassed, CallFailed, CheckPassed], false),
            (CHECKED, &[CheckFailed, CheckFailed, CheckPassed, CallSucceeded], true),
            (passive, &[CallFailed, CallFailed, CallFailed], false),
            (deaf, &[CallFailed; 50], true),
        ];
        for (settings, signs, want) in rows {
            let now = Instant::now();
            let mut health = HealthTracker::new(settings);
            for sign in signs {
                health.record(*sign, now);
            }
            assert_eq!(health.is_up(now), want, "{signs:?}");
        }
    }

    #[test]
    fn one_broken_path_does_not_make_origins_unhealthy() {
        let now = Instant::now();
        let mut health = HealthTracker::new(CHECKED);
        for _ in 0..50 {
            health.record_failure(Some(1), now);
        }
        assert!(health.is_up(now));
        health.record_failure(Some(2), now);
        health.record_failure(Some(3), now);
        assert!(!health.is_up(now));
        let mut health = HealthTracker::new(CHECKED);
        for _ in 0..3 {
            health.record_failure(None, now);
        }
        assert!(!health.is_up(now), "it cannot be reached");
    }

    #[test]
    fn without_checks_time_gives_it_another_chance_and_one_failure_takes_it() {
        let now = Instant::now();
        let mut health = HealthTracker::new(HealthSettings { is_checked: false, ..CHECKED });
        for want in [None, None, Some(false)] {
            assert_eq!(health.record(CallFailed, now), want);
        }
        let later = now + Duration::from_secs(10);
        assert!(!health.is_up(later - Duration::from_millis(1)));
        assert!(health.is_up(later));
        health.record(CallFailed, later);
        assert!(!health.is_up(later), "on probation");
        let much_later = later + Duration::from_secs(10);
        assert_eq!(health.record(CallSucceeded, much_later), Some(true));
        health.record(CallFailed, much_later);
        assert!(health.is_up(much_later), "it has proved itself");
    }
}
