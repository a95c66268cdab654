//! The errors of the last minute, from samples of two counters. Pure.
//!
//! A window opens with the first error, so it allocates nothing for a healthy site.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
const BUCKET: Duration = Duration::from_secs(10);

/// Min errors to report: a few errors on a quiet site are not an incident.
const MIN_ERRORS: u64 = 5;
/// Min error rate to report, as in the alert `MeridianServerErrors`.
const MIN_PERCENT: u64 = 5;

/// The window closes early after this many successes in a row, over at least [`RECOVERY_TIME`].
const RECOVERY_COUNT: u64 = 100;
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// Events, and the errors among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ErrorCounts {
    pub(crate) total: u64,
    pub(crate) errors: u64,
}

impl ErrorCounts {
    /// Whether the errors are frequent enough to report.
    pub(crate) fn is_high(self) -> bool {
        self.errors >= MIN_ERRORS && self.errors * 100 >= self.total * MIN_PERCENT
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.total += other.total;
        self.errors += other.errors;
    }
}

#[derive(Debug, Default)]
pub(crate) struct ErrorWindow {
    last: ErrorCounts,
    /// The counts of each bucket with its start time, oldest first.
    buckets: VecDeque<(Instant, ErrorCounts)>,
    /// The time and the total of the last sample with a new error.
    last_error: Option<(Instant, u64)>,
}

impl ErrorWindow {
    /// Records the current values of the counters, and returns the counts in the window.
    pub(crate) fn sample(&mut self, counters: ErrorCounts, now: Instant) -> ErrorCounts {
        let last = std::mem::replace(&mut self.last, counters);
        let Some((total, errors)) =
            counters.total.checked_sub(last.total).zip(counters.errors.checked_sub(last.errors))
        else {
            // The counters have restarted, as when a site was removed and added again.
            *self = Self { last: counters, ..Self::default() };
            return ErrorCounts::default();
        };
        if errors > 0 {
            self.last_error = Some((now, counters.total));
        }
        let Some((error_time, error_total)) = self.last_error else {
            return ErrorCounts::default();
        };
        let age = |time: Instant| now.saturating_duration_since(time);
        let has_recovered =
            age(error_time) >= RECOVERY_TIME && counters.total - error_total >= RECOVERY_COUNT;
        if has_recovered || age(error_time) >= WINDOW {
            *self = Self { last: counters, ..Self::default() };
            return ErrorCounts::default();
        }
        self.buckets.retain(|(start, _)| age(*start) < WINDOW);
        match self.buckets.back_mut().filter(|(start, _)| age(*start) < BUCKET) {
            Some((_, counts)) => counts.add(ErrorCounts { total, errors }),
            None => self.buckets.push_back((now, ErrorCounts { total, errors })),
        }
        let mut sum = ErrorCounts::default();
        self.buckets.iter().for_each(|(_, counts)| sum.add(*counts));
        sum
    }

    /// Like `sample` for one counter: returns its increase within the window.
    pub(crate) fn sample_increase(&mut self, counter: u64, now: Instant) -> u64 {
        self.sample(ErrorCounts { total: 0, errors: counter }, now).errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the window is high after each of `samples`: second, total, errors.
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn replay(samples: &[(u64, u64, u64)]) -> Vec<bool> {
        let (mut window, start) = (ErrorWindow::default(), Instant::now());
        let results = samples.iter().map(|&(second, total, errors)| {
            let recent =
                window.sample(ErrorCounts { total, errors }, start + Duration::from_secs(second));
            assert!(window.buckets.len() <= 6);
            recent.is_high()
        });
        results.collect()
    }

    #[test]
    fn earlier_successes_do_not_hide_an_outage() {
        assert_eq!(replay(&[(0, 1_000_000, 0), (1, 1_000_020, 10)]), [false, true]);
    }

    #[test]
    fn few_or_rare_errors_are_not_reported() {
        assert_eq!(replay(&[(0, 4, 4), (1, 1_000, 40)]), [false, false]);
    }

    #[test]
    fn clears_after_a_minute_or_after_many_successes() {
        assert_eq!(replay(&[(0, 20, 10), (59, 20, 10), (60, 20, 10)]), [true, true, false]);
        assert_eq!(replay(&[(0, 20, 20), (4, 120, 20), (5, 120, 20)]), [true, true, false]);
        assert_eq!(replay(&[(0, 20, 20), (9, 119, 20)]), [true, true]);
    }

    #[test]
    fn a_long_outage_stays_reported() {
        let samples: Vec<_> = (5..600).map(|second| (second, second * 2, second)).collect();
        assert!(replay(&samples).into_iter().all(|is_high| is_high));
    }

    #[test]
    fn restarted_counters_start_a_new_window() {
        assert_eq!(replay(&[(0, 20, 10), (1, 2, 0), (2, 12, 9)]), [true, false, true]);
    }
}
