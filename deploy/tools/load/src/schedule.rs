//! The schedule of requests: immediate, random with a given rate, or from a trace.
//!
//! # Invariants
//! - Times never decrease: an out-of-order trace row gets the time of the previous row.

use std::f64::consts::TAU;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::options::Pacing;

/// Computes when each request of a stream is due.
pub(crate) struct Schedule {
    pacing: Pacing,
    /// A separate generator, so that the schedule does not affect the requested paths.
    random: ChaCha8Rng,
    /// Time of the last request, in seconds since the start.
    last: f64,
    /// Time of the first request in the trace.
    first: Option<f64>,
}

/// Amplitude of the daily rate cycle, relative to the average: the peak of a web cache is 1.6 times
/// its average.
const DAILY_AMPLITUDE: f64 = 0.6;

impl Schedule {
    pub(crate) fn new(pacing: Pacing, seed: u64) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed.wrapping_add(1));
        Self { pacing, random, last: 0.0, first: None }
    }

    /// Restarts the schedule now.
    pub(crate) fn restart(&mut self) {
        self.last = 0.0;
        self.first = None;
    }

    /// When the next request is due, counted from the start; `None` means as soon as a connection
    /// is free. `trace_time` is its time in the trace.
    pub(crate) fn next_due(&mut self, trace_time: Option<f64>) -> Option<Duration> {
        match self.pacing {
            Pacing::ClosedLoop { .. } => return None,
            Pacing::Rate { per_second, day } => {
                let share = day.map_or(0.0, |day| self.last / day.as_secs_f64());
                let rate = match day {
                    Some(_) => per_second * (1.0 - DAILY_AMPLITUDE * (share * TAU).cos()),
                    None => per_second,
                };
                // Independent arrivals have exponentially distributed gaps.
                self.last += -(1.0 - self.random.random::<f64>()).ln() / rate;
            }
            Pacing::Trace { speed } => {
                let trace_time = trace_time?;
                let first = *self.first.get_or_insert(trace_time);
                self.last = self.last.max((trace_time - first) / speed);
            }
        }
        Duration::try_from_secs_f64(self.last).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Schedule;
    use crate::options::Pacing;

    #[test]
    fn arrivals_are_random_with_the_given_rate() {
        let mut schedule = Schedule::new(Pacing::Rate { per_second: 1_000.0, day: None }, 1);
        let due: Vec<f64> =
            (0..10_000).map(|_| schedule.next_due(None).unwrap().as_secs_f64()).collect();
        assert!(due.is_sorted());
        assert!((9.7..10.3).contains(due.last().unwrap()), "{:?}", due.last());
        // In an exponential distribution, a share of 1/e is above the mean.
        let long = due.array_windows().filter(|[a, b]| b - a > 0.001).count();
        assert!((3_500..3_850).contains(&long), "{long}");
    }

    #[test]
    fn the_daily_peak_is_at_noon() {
        let day = Some(Duration::from_secs(8));
        let mut schedule = Schedule::new(Pacing::Rate { per_second: 1_000.0, day }, 1);
        let mut hours = [0; 8];
        while let Some(at) = schedule.next_due(None).filter(|at| at.as_secs() < 8) {
            hours[usize::try_from(at.as_secs()).unwrap()] += 1;
        }
        assert!(hours[0] < 600 && hours[7] < 600, "{hours:?}");
        assert!(hours[3] > 1_400 && hours[4] > 1_400, "{hours:?}");
    }

    #[test]
    fn traces_keep_their_relative_gaps() {
        let mut schedule = Schedule::new(Pacing::Trace { speed: 10.0 }, 1);
        let at = [Some(100.0), Some(101.0), Some(100.5), Some(103.0), None];
        let due = at.map(|at| schedule.next_due(at).map(|due| due.as_millis()));
        assert_eq!(due, [Some(0), Some(100), Some(100), Some(300), None]);
        schedule.restart();
        assert_eq!(schedule.next_due(Some(110.0)), Some(Duration::ZERO));
        let mut closed = Schedule::new(Pacing::ClosedLoop { think_time: Duration::ZERO }, 1);
        assert_eq!(closed.next_due(Some(1.0)), None);
    }
}
