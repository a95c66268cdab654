//! The time by which `Idempotency-Key`s expire, while the clock of a host jumps.
//!
//! It continues the time of the state and runs as fast as the monotonic clock. The wall clock only
//! adds time that the process did not see, because it was stopped or suspended. What people read
//! has the date of the wall clock: see `Batch::date_ms`.
//!
//! # Invariants
//! - It never goes back.
//! - No jump makes a key expire within [`KEPT_MS`] after its use: the wall clock adds less than the
//!   expiry at once, and a second leap waits for that long. A replica that restarts or takes over sees
//!   from the state that there may have been a first one.

use std::time::{Duration, Instant};

use meridian_control_node::sys::millis;

/// How long keys are remembered even if the wall clock jumps ahead: clients repeat requests within
/// minutes. Half of the expiry if that is shorter.
const KEPT_MS: u64 = 3_600_000;
/// Two clocks differ by this much without a jump.
const JITTER_MS: u64 = 1_000;

/// See the module.
#[derive(Debug)]
pub(crate) struct SteadyClock {
    at_ms: u64,
    /// Both clocks at the last reading.
    wall_ms: u64,
    read: Instant,
    /// The most that the wall clock may add at once.
    leap_ms: u64,
    /// The min time between two leaps.
    kept: Duration,
    next_leap: Instant,
    /// What the wall clock adds at the next leap.
    owed_ms: u64,
}

impl SteadyClock {
    /// Continues from `known_ms`, the time of the state, and its date `date_ms`. Both are 0 if the
    /// state is new, and the date if an earlier version wrote it.
    pub(crate) fn after(known_ms: u64, date_ms: u64, key_expiry_ms: u64, now: Instant) -> Self {
        let kept_ms = KEPT_MS.min(key_expiry_ms / 2);
        let (leap_ms, kept) = (key_expiry_ms - kept_ms, Duration::from_millis(kept_ms));
        let wall_ms = if date_ms == 0 { known_ms } else { date_ms };
        let has_jumped = wall_ms.abs_diff(known_ms) >= kept_ms;
        let next_leap = if has_jumped { now + kept } else { now };
        Self { at_ms: known_ms, wall_ms, read: now, leap_ms, kept, next_leap, owed_ms: 0 }
    }

    /// The time now, in milliseconds since 1970. `known_ms` is that of the state, which another
    /// replica may have advanced.
    pub(crate) fn read(&mut self, known_ms: u64, wall_ms: u64, now: Instant) -> u64 {
        #[cfg(feature = "simulation")]
        if crate::replication::fault_injection::is(
            crate::replication::fault_injection::Broken::HastyClock,
        ) {
            return wall_ms;
        }
        let passed = millis(now.saturating_duration_since(self.read));
        self.at_ms = if self.at_ms.max(known_ms) == 0 {
            wall_ms
        } else {
            let own = self.at_ms.saturating_add(self.take_step(passed, wall_ms, now));
            if known_ms > own.saturating_add(JITTER_MS) {
                self.next_leap = now + self.kept; // another replica has leapt
            }
            own.max(known_ms)
        };
        (self.wall_ms, self.read) = (wall_ms, now);
        self.at_ms
    }

    /// The time to add for `passed` milliseconds on the monotonic clock.
    fn take_step(&mut self, passed: u64, wall_ms: u64, now: Instant) -> u64 {
        let shown =
            wall_ms.saturating_add(std::mem::take(&mut self.owed_ms)).saturating_sub(self.wall_ms);
        if shown > passed.saturating_add(JITTER_MS) {
            if now < self.next_leap {
                self.owed_ms = shown - passed;
                return passed;
            }
            self.next_leap = now + self.kept;
        }
        shown.min(self.leap_ms).max(passed)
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
        let mut clock = SteadyClock::after(0, 0, DAY, begun);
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
        let read = |wall| SteadyClock::after(TODAY, TODAY, DAY, now).read(TODAY, wall, now);
        assert_eq!(read(TODAY + 8 * HOUR), TODAY + 8 * HOUR);
        assert_eq!(read(TODAY + 9 * DAY), TODAY + DAY - HOUR, "older keys are forgotten");
        assert_eq!(read(TODAY - 9 * DAY), TODAY);
    }

    #[test]
    fn restarts_do_not_repeat_a_jump() {
        let (now, far) = (sys::now(), TODAY + 400 * DAY);
        let restarted = |known_ms, date_ms, wall_ms| {
            SteadyClock::after(known_ms, date_ms, DAY, now).read(known_ms, wall_ms, now)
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
        let mut leader = SteadyClock::after(TODAY, TODAY, DAY, now);
        let ahead = leader.read(TODAY, far, now);
        let restarted = SteadyClock::after(ahead, far, DAY, now);
        let mut successor = SteadyClock::after(TODAY, TODAY, DAY, now);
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
        let mut clock = SteadyClock::after(TODAY, TODAY, DAY, now);
        assert_eq!(clock.read(TODAY + 5 * DAY, TODAY, now), TODAY + 5 * DAY);
        assert_eq!(clock.read(TODAY, TODAY, now), TODAY + 5 * DAY);
    }
}
