//! The health of an origin: combines health checks with the results of calls.
//!
//! Unhealthy origins are tried last. The breaker decides whether they may be tried at all.
//!
//! # Invariants
//! - Repeated failures of one path count once: a broken page does not make its origin unhealthy.
//! - Without health checks, an origin is unhealthy for at most [`Settings::ejection`], unless
//!   another call fails: then only calls can show a recovery.

use std::time::{Duration, Instant};

/// Limit of distinguished paths.
const MAX_PATHS: usize = 64;

/// When it changes its mind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Consecutive failed checks until unhealthy.
    pub(crate) unhealthy_after: u32,
    /// Consecutive successful checks or calls until healthy.
    pub(crate) healthy_after: u32,
    /// Consecutive failed calls until unhealthy. 0: calls are ignored.
    pub(crate) passive_failures: u32,
    /// Without checks: how long it stays unhealthy.
    pub(crate) ejection: Duration,
    /// Whether there are health checks.
    pub(crate) is_checked: bool,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Health {
    settings: Settings,
    state: State,
    /// Hashes of the paths that have failed since the last success.
    failed: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Up { failed_checks: u32, failed_calls: u32 },
    Down { good: u32, until: Option<Instant> },
}

/// The result of a check or call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    CheckGood,
    CheckFailed,
    CallGood,
    CallFailed,
}

impl Health {
    pub(crate) const fn new(settings: Settings) -> Self {
        let state = State::Up { failed_checks: 0, failed_calls: 0 };
        Self { settings, state, failed: Vec::new() }
    }

    /// Adds a failed call for this path; `None`: there was no connection.
    pub(crate) fn fail(&mut self, path: Option<u64>, now: Instant) -> Option<bool> {
        if let Some(path) = path {
            if self.failed.contains(&path) {
                return None;
            }
            if self.failed.len() < MAX_PATHS {
                self.failed.push(path);
            }
        }
        self.see(Sign::CallFailed, now)
    }

    pub(crate) fn is_up(&self, now: Instant) -> bool {
        match self.state {
            State::Up { .. } => true,
            State::Down { until, .. } => until.is_some_and(|until| until <= now),
        }
    }

    /// Adds a result. `Some`: the state has changed, to healthy or not.
    pub(crate) fn see(&mut self, sign: Sign, now: Instant) -> Option<bool> {
        let was = matches!(self.state, State::Up { .. });
        if sign == Sign::CallGood {
            self.failed.clear();
        }
        if let State::Down { until: Some(until), .. } = self.state
            && until <= now
        {
            // The time is over: it is healthy on probation, and one more failure makes it
            // unhealthy.
            let failed_calls = self.settings.passive_failures.saturating_sub(1);
            self.state = State::Up { failed_checks: 0, failed_calls };
        }
        match &mut self.state {
            State::Up { failed_checks, failed_calls } => {
                match sign {
                    Sign::CheckGood => *failed_checks = 0,
                    Sign::CallGood => *failed_calls = 0,
                    Sign::CheckFailed => *failed_checks += 1,
                    Sign::CallFailed => *failed_calls += 1,
                }
                let Settings { unhealthy_after, passive_failures, .. } = self.settings;
                let by_calls = passive_failures > 0 && *failed_calls >= passive_failures;
                if *failed_checks >= unhealthy_after.max(1) || by_calls {
                    let until = (!self.settings.is_checked).then(|| now + self.settings.ejection);
                    self.state = State::Down { good: 0, until };
                }
            }
            State::Down { good, .. } => match sign {
                Sign::CheckGood | Sign::CallGood => {
                    *good += 1;
                    if *good >= self.settings.healthy_after {
                        self.state = State::Up { failed_checks: 0, failed_calls: 0 };
                    }
                }
                Sign::CheckFailed | Sign::CallFailed => *good = 0,
            },
        }
        let is = matches!(self.state, State::Up { .. });
        if is != was {
            self.failed.clear();
        }
        (is != was).then_some(is)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::Sign::{CallFailed, CallGood, CheckFailed, CheckGood};
    use super::*;

    const CHECKED: Settings = Settings {
        unhealthy_after: 2,
        healthy_after: 2,
        passive_failures: 3,
        ejection: Duration::from_secs(10),
        is_checked: true,
    };

    #[test]
    fn changes_after_consecutive_results() {
        let passive = Settings { is_checked: false, ..CHECKED };
        let deaf = Settings { passive_failures: 0, ..CHECKED };
        let rows: [(Settings, &[Sign], bool); 12] = [
            (CHECKED, &[CheckFailed], true),
            (CHECKED, &[CheckFailed, CheckFailed], false),
            (CHECKED, &[CheckFailed, CheckGood, CheckFailed], true),
            (CHECKED, &[CallFailed, CallFailed], true),
            (CHECKED, &[CallFailed, CallFailed, CallFailed], false),
            (CHECKED, &[CallFailed, CallFailed, CallGood, CallFailed], true),
            (CHECKED, &[CallFailed, CallFailed, CheckGood, CallFailed], false), // only its health check works
            (CHECKED, &[CheckFailed, CheckFailed, CheckGood], false),
            (CHECKED, &[CheckFailed, CheckFailed, CheckGood, CallFailed, CheckGood], false),
            (CHECKED, &[CheckFailed, CheckFailed, CheckGood, CallGood], true),
            (passive, &[CallFailed, CallFailed, CallFailed], false),
            (deaf, &[CallFailed; 50], true),
        ];
        for (settings, signs, want) in rows {
            let now = Instant::now();
            let mut health = Health::new(settings);
            for sign in signs {
                health.see(*sign, now);
            }
            assert_eq!(health.is_up(now), want, "{signs:?}");
        }
    }

    #[test]
    fn one_broken_path_does_not_make_origins_unhealthy() {
        let now = Instant::now();
        let mut health = Health::new(CHECKED);
        for _ in 0..50 {
            health.fail(Some(1), now);
        }
        assert!(health.is_up(now));
        health.fail(Some(2), now);
        health.fail(Some(3), now);
        assert!(!health.is_up(now));
        let mut health = Health::new(CHECKED);
        for _ in 0..3 {
            health.fail(None, now);
        }
        assert!(!health.is_up(now), "it cannot be reached");
    }

    #[test]
    fn without_checks_time_gives_it_another_chance_and_one_failure_takes_it() {
        let now = Instant::now();
        let mut health = Health::new(Settings { is_checked: false, ..CHECKED });
        for want in [None, None, Some(false)] {
            assert_eq!(health.see(CallFailed, now), want);
        }
        let later = now + Duration::from_secs(10);
        assert!(!health.is_up(later - Duration::from_millis(1)));
        assert!(health.is_up(later));
        health.see(CallFailed, later);
        assert!(!health.is_up(later), "on probation");
        let much_later = later + Duration::from_secs(10);
        assert_eq!(health.see(CallGood, much_later), Some(true));
        health.see(CallFailed, much_later);
        assert!(health.is_up(much_later), "it has proved itself");
    }
}
