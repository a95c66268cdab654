//! The counts of a site for each minute of the last day.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_control_wire::traffic::{Cause, Totals};

use crate::site::counters::SiteCounters;

/// The minutes of a day.
pub const MAX_MINUTES: usize = 1_440;

/// Requests, hits, errors, the total wait time of misses, and then one count per `Cause`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficCounts([u64; 4 + Cause::ALL.len()]);

impl TrafficCounts {
    /// The sum over all cores.
    pub fn read(cores: &[Arc<SiteCounters>]) -> Self {
        let mut sum = Self::default();
        for core in cores {
            let [errors, micros] = [&core.server_errors, &core.miss_micros]
                .map(|counter| counter.load(Ordering::Relaxed));
            let causes = Cause::ALL.map(|cause| core.read_cause(cause));
            let hits = core.hits();
            // Read last, so that it includes all of the others while requests are being counted.
            let values = [core.requests(), hits, errors, micros].into_iter().chain(causes);
            sum.0.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        }
        sum
    }

    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, value)| *sum += value);
    }

    fn subtract(mut self, earlier: &Self) -> Self {
        self.0
            .iter_mut()
            .zip(earlier.0)
            .for_each(|(count, value)| *count = count.saturating_sub(value));
        self
    }

    pub const fn requests(&self) -> u64 {
        self.0[0]
    }

    pub fn to_totals(self) -> Totals {
        let [requests, hits, errors, miss_micros, causes @ ..] = self.0;
        let answered = hits + causes.iter().sum::<u64>();
        let requests = requests.max(answered);
        let causes = Cause::ALL.into_iter().zip(causes).filter(|(_, count)| *count > 0).collect();
        Totals { requests, hits, local: requests - answered, causes, errors, miss_micros }
    }
}

/// Per-minute counts of a site. Times are Unix seconds.
#[derive(Debug, Default)]
pub struct TrafficHistory {
    /// When the site's counters started.
    pub since: u64,
    /// The start of the current minute, and the counts at that time.
    open: (u64, TrafficCounts),
    /// Completed minutes; only those with requests.
    closed: VecDeque<(u64, TrafficCounts)>,
}

impl TrafficHistory {
    pub(crate) fn new(now: u64) -> Self {
        Self {
            since: now,
            open: (now - now % 60, TrafficCounts::default()),
            closed: VecDeque::new(),
        }
    }

    /// Closes the current minute if it is over, and keeps at most `max` minutes.
    pub fn advance(&mut self, now: u64, counts: TrafficCounts, max: usize) {
        let minute = now - now % 60;
        if minute == self.open.0 {
            return;
        }
        let ended = self.read_open(counts);
        let excess = (self.closed.len() + 1).saturating_sub(max);
        self.closed.drain(..excess.min(self.closed.len()));
        self.closed.extend(ended);
        self.closed.retain(|(start, _)| start + 60 * MAX_MINUTES as u64 > minute);
        self.closed.shrink_to(max);
        self.open = (minute, counts);
    }

    fn read_open(&self, counts: TrafficCounts) -> Option<(u64, TrafficCounts)> {
        Some((self.open.0, counts.subtract(&self.open.1))).filter(|(_, delta)| delta.requests() > 0)
    }

    /// All minutes with requests, given the current counts.
    pub fn list_minutes(
        &self,
        counts: TrafficCounts,
    ) -> impl Iterator<Item = (u64, TrafficCounts)> {
        self.closed.iter().copied().chain(self.read_open(counts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(requests: u64) -> TrafficCounts {
        let mut counts = TrafficCounts::default();
        counts.0[0] = requests;
        counts
    }

    fn list(history: &TrafficHistory, requests: u64) -> Vec<(u64, u64)> {
        history.list_minutes(count(requests)).map(|(at, it)| (at, it.requests())).collect()
    }

    #[test]
    fn minutes_hold_differences_and_idle_ones_are_left_out() {
        let mut history = TrafficHistory::new(61);
        for (now, requests) in [(100, 3), (120, 5), (180, 5), (241, 12)] {
            history.advance(now, count(requests), MAX_MINUTES);
        }
        assert_eq!(list(&history, 13), [(60, 5), (180, 7), (240, 1)]);
    }

    #[test]
    fn it_keeps_a_day_or_its_share_of_the_memory() {
        for (max, expected) in [(MAX_MINUTES, MAX_MINUTES - 1), (10, 10)] {
            let mut history = TrafficHistory::new(0);
            (1..=3_000).for_each(|minute| history.advance(minute * 60, count(minute), max));
            assert_eq!(list(&history, 3_000).len(), expected);
        }
    }
}
