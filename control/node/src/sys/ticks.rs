//! Lets periodic work happen at the same moments, in all tasks and processes of a machine. An idle node
//! pays for waking up, not for the work. Machines boot at different times, so they still take turns.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Distances between ticks, in milliseconds. All have a tick at each half second.
const STEPS: [u32; 5] = [500, 250, 125, 100, 50];
/// Longer periods cause few wake-ups.
const MAX_PERIOD: Duration = Duration::from_secs(2);
/// A caller this close to a tick has woken for it.
const TOLERANCE: Duration = Duration::from_millis(2);

/// Monotonic time on tokio's clock, which tests can pause.
#[expect(clippy::disallowed_methods, reason = "the only caller")]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// How long to sleep in a loop with this `period`. The first sleep may be shorter.
pub fn align_period(period: Duration) -> Duration {
    if cfg!(feature = "simulation") {
        return period;
    }
    let nanos = u64::try_from(clock_gettime(ClockId::Monotonic).tv_nsec).unwrap_or_default();
    align_at(period, Duration::from_nanos(nanos))
}

fn align_at(period: Duration, now: Duration) -> Duration {
    let mut steps = STEPS.into_iter().map(|millis| u128::from(millis) * 1_000_000);
    let step = steps.find(|step| period.as_nanos().is_multiple_of(*step));
    let Some(step) = step.filter(|_| !period.is_zero() && period <= MAX_PERIOD) else {
        return period;
    };
    let since_tick = u64::try_from((now + TOLERANCE).as_nanos() % step).unwrap_or_default();
    (period + TOLERANCE).saturating_sub(Duration::from_nanos(since_tick))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a loop wakes, if it starts at `start` and its work takes `work`. In milliseconds.
    fn list_wake_ups(period: u64, start: u64, work: u64) -> [u128; 3] {
        let mut now = Duration::from_millis(start);
        [(); 3].map(|()| {
            now += align_at(Duration::from_millis(period), now);
            let woke_at = now.as_millis();
            now += Duration::from_millis(work);
            woke_at
        })
    }

    #[test]
    fn loops_meet_at_ticks_and_keep_their_periods() {
        assert_eq!(list_wake_ups(250, 30, 1), [250, 500, 750]);
        assert_eq!(list_wake_ups(250, 170, 90), [250, 500, 750]);
        assert_eq!(list_wake_ups(200, 130, 0), [300, 500, 700]);
        assert_eq!(list_wake_ups(1_000, 30, 5), [1_000, 2_000, 3_000]);
    }

    #[test]
    fn a_loop_that_wakes_early_does_not_run_twice() {
        assert_eq!(list_wake_ups(250, 249, 0), [500, 750, 1_000]);
    }

    #[test]
    fn odd_and_long_periods_stay_as_they_are() {
        for period in [0, 10, 333, 60_000].map(Duration::from_millis) {
            assert_eq!(align_at(period, Duration::from_millis(77)), period);
        }
    }
}
