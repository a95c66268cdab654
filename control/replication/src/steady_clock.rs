//! The clock by which `Idempotency-Key`s expire, even if the wall clock of a host jumps.
//!
//! It continues the time of the state and runs as fast as the monotonic clock. The wall clock only
//! adds time that the process missed, because it was stopped or suspended. Displayed timestamps use
//! the wall clock: see `Batch::date_ms`.
//!
//! # Invariants
//! - It never goes back.
//! - No jump makes a key expire within [`MIN_RETENTION_MS`] after its use: the wall clock adds less
//!   than the expiry in one leap, and a second leap is deferred for that long. A replica that
//!   restarts or takes over sees from the state that there may have been a first one.

use std::time::{Duration, Instant};

use meridian_control_node::sys::millis;

/// How long keys are remembered even if the wall clock jumps ahead: clients repeat requests within
/// minutes. Half of the expiry if that is shorter.
const MIN_RETENTION_MS: u64 = 3_600_000;
/// Max difference between the wall clock and the monotonic clock that does not count as a jump.
const JITTER_MS: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct SteadyClock {
    at_ms: u64,
    /// The wall clock at the last reading; `read_at` is the monotonic clock at that time.
    wall_ms: u64,
    read_at: Instant,
    /// Max time that the wall clock may add in one leap.
    max_leap_ms: u64,
    /// The min time between two leaps.
    leap_interval: Duration,
    next_leap: Instant,
    /// Wall-clock time that is deferred to the next leap.
    deferred_ms: u64,
}

impl SteadyClock {
    /// Resumes from the stored steady time `state_ms` and wall-clock time `date_ms`. Both are 0 for
    /// a new state; `date_ms` is also 0 if an earlier version wrote the state.
    pub(crate) fn resume(state_ms: u64, date_ms: u64, key_expiry_ms: u64, now: Instant) -> Self {
        let retention_ms = MIN_RETENTION_MS.min(key_expiry_ms / 2);
        let max_leap_ms = key_expiry_ms - retention_ms;
        let leap_interval = Duration::from_millis(retention_ms);
        let wall_ms = if date_ms == 0 { state_ms } else { date_ms };
        let has_jumped = wall_ms.abs_diff(state_ms) >= retention_ms;
        let next_leap = if has_jumped { now + leap_interval } else { now };
        Self {
            at_ms: state_ms,
            wall_ms,
            read_at: now,
            max_leap_ms,
            leap_interval,
            next_leap,
            deferred_ms: 0,
        }
    }

    /// The current time, in milliseconds since 1970. `state_ms` is the time in the replicated
    /// state, which another replica may have advanced.
    pub(crate) fn read(&mut self, state_ms: u64, wall_ms: u64, now: Instant) -> u64 {
        #[cfg(feature = "simulation")]
        if crate::fault_injection::is_active(crate::fault_injection::InjectedFault::WallClockExpiry)
        {
            return wall_ms;
        }
        let elapsed = millis(now.saturating_duration_since(self.read_at));
        self.at_ms = if self.at_ms.max(state_ms) == 0 {
            wall_ms
        } else {
            let local = self.at_ms.saturating_add(self.take_step(elapsed, wall_ms, now));
            if state_ms > local.saturating_add(JITTER_MS) {
                self.next_leap = now + self.leap_interval; // another replica's clock has leapt
            }
            local.max(state_ms)
        };
        (self.wall_ms, self.read_at) = (wall_ms, now);
        self.at_ms
    }

    /// The time to add for `elapsed` milliseconds on the monotonic clock.
    fn take_step(&mut self, elapsed: u64, wall_ms: u64, now: Instant) -> u64 {
        let wall_elapsed = wall_ms
            .saturating_add(std::mem::take(&mut self.deferred_ms))
            .saturating_sub(self.wall_ms);
        if wall_elapsed > elapsed.saturating_add(JITTER_MS) {
            if now < self.next_leap {
                self.deferred_ms = wall_elapsed - elapsed;
                return elapsed;
            }
            self.next_leap = now + self.leap_interval;
        }
        wall_elapsed.min(self.max_leap_ms).max(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_control_node::sys;

    use super::SteadyClock;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    const TODAY: u64 = 20_000 * DAY;

    #[test]
    fn jumps_of_the_wall_clock_do_not_change_its_speed() {
        let begun = sys::now();
        let mut clock = SteadyClock::resume(0, 0, DAY, begun);
        let later = |ms| begun + Duration::from_millis(ms);
        assert_eq!(clock.read(0, TODAY, begun), TODAY);
        // 400 days ahead: a key of a moment ago is still remembered.
        let ahead = clock.read(TODAY, TODAY + 400 * DAY, later(10));
        assert!(ahead - TODAY <= DAY - HOUR, "{}", ahead - TODAY);
        // Right again, and then before 1971: time goes on by what has really passed.
        assert_eq!(clock.read(ahead, TODAY + 30, later(30)), ahead + 20);
        assert_eq!(clock.read(ahead, 5, later(DAY + 30)), ahead + 20 + DAY);
    }

    #[test]
    fn counts_the_time_of_a_stop() {
        let now = sys::now();
        let read = |wall| SteadyClock::resume(TODAY, TODAY, DAY, now).read(TODAY, wall, now);
        assert_eq!(read(TODAY + 8 * HOUR), TODAY + 8 * HOUR);
        assert_eq!(read(TODAY + 9 * DAY), TODAY + DAY - HOUR, "older keys are forgotten");
        assert_eq!(read(TODAY - 9 * DAY), TODAY);
    }

    #[test]
    fn restarts_do_not_repeat_a_jump() {
        let (now, far) = (sys::now(), TODAY + 400 * DAY);
        let restarted = |known_ms, date_ms, wall_ms| {
            SteadyClock::resume(known_ms, date_ms, DAY, now).read(known_ms, wall_ms, now)
        };
        let ahead = restarted(TODAY, TODAY, far);
        assert_eq!(ahead, TODAY + DAY - HOUR);
        assert_eq!(restarted(ahead, far, far + 5), ahead + 5);
        // Negative control: without a date, each restart adds time.
        assert_eq!(restarted(ahead, 0, far + 5), ahead + DAY - HOUR);
    }

    #[test]
    fn a_second_jump_waits_for_an_hour() {
        let (now, far, farther) = (sys::now(), TODAY + 400 * DAY, TODAY + 800 * DAY);
        let mut leader = SteadyClock::resume(TODAY, TODAY, DAY, now);
        let ahead = leader.read(TODAY, far, now);
        let restarted = SteadyClock::resume(ahead, far, DAY, now);
        let mut successor = SteadyClock::resume(TODAY, TODAY, DAY, now);
        assert_eq!(successor.read(ahead, TODAY, now), ahead);
        for mut clock in [leader, restarted, successor] {
            assert_eq!(
                clock.read(ahead, farther, now),
                ahead,
                "a key of a moment ago would expire"
            );
            let later = now + Duration::from_millis(HOUR);
            assert_eq!(clock.read(ahead, farther + HOUR, later), ahead + DAY - HOUR);
        }
    }

    #[test]
    fn follows_the_state_of_another_leader() {
        let now = sys::now();
        let mut clock = SteadyClock::resume(TODAY, TODAY, DAY, now);
        assert_eq!(clock.read(TODAY + 5 * DAY, TODAY, now), TODAY + 5 * DAY);
        assert_eq!(clock.read(TODAY, TODAY, now), TODAY + 5 * DAY);
    }
}
