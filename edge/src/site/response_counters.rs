//! Counters of what the clients of a site have got: how soon, how much, and with which status.
//!
//! A response is counted once, when its last byte is sent or its client has left. As with
//! [`SiteCounters`](crate::site::counters::SiteCounters), each core has its own.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_control_wire::rollout::RolloutCounts;

use crate::site::outcome::Outcome;

/// Upper limits of the classes of durations. Hits end in the first two, misses in the others: each is what
/// separates a good day from a bad one.
pub(crate) const LIMITS: [Duration; 7] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(25),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(2_500),
    Duration::from_secs(10),
];

/// The classes of statuses, in the order of their counters.
pub(crate) const STATUSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The counters of one core for one site.
#[derive(Debug, Default)]
pub(crate) struct ResponseCounters {
    /// In the order of [`STATUSES`].
    pub(crate) statuses: [AtomicU64; STATUSES.len()],
    /// The same for other edges. Rollouts leave them out, since those may have another version of the site.
    edge_statuses: [AtomicU64; STATUSES.len()],
    /// Those of `statuses` that went upstream.
    forwarded: AtomicU64,
    /// Bytes of bodies.
    pub(crate) sent: AtomicU64,
    pub(crate) hits: Durations,
    /// Of all that were no hits.
    pub(crate) misses: Durations,
}

/// How long responses took.
#[derive(Debug, Default)]
pub(crate) struct Durations {
    /// In the order of [`LIMITS`], and those above.
    classes: [AtomicU64; LIMITS.len() + 1],
    nanoseconds: AtomicU64,
}

impl ResponseCounters {
    /// Counts a response.
    pub(crate) fn count(
        &self,
        status: u16,
        outcome: Option<Outcome>,
        is_for_edge: bool,
        took: Duration,
    ) {
        let statuses = if is_for_edge { &self.edge_statuses } else { &self.statuses };
        let class = usize::from(status / 100).checked_sub(1);
        if let Some(count) = class.and_then(|class| statuses.get(class)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if outcome.is_some_and(Outcome::is_hit) {
            return self.hits.count(took);
        }
        self.misses.count(took);
        if matches!(outcome, Some(Outcome::Forwarded(_))) && !is_for_edge {
            self.forwarded.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// All responses with the class of statuses at this index of [`STATUSES`].
    pub(crate) fn read_class(&self, index: usize) -> u64 {
        let both = self.statuses.get(index).into_iter().chain(self.edge_statuses.get(index));
        both.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn read_for_rollout(&self) -> RolloutCounts {
        let forwarded = self.forwarded.load(Ordering::Relaxed);
        let all = self.statuses.each_ref().map(|count| count.load(Ordering::Relaxed));
        let [.., client_errors, server_errors] = all;
        RolloutCounts { requests: all.iter().sum(), client_errors, server_errors, forwarded }
    }
}

impl Durations {
    fn count(&self, took: Duration) {
        let class = LIMITS.iter().position(|limit| took <= *limit).unwrap_or(LIMITS.len());
        if let Some(count) = self.classes.get(class) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// The sum in seconds, and the count of each class.
    pub(crate) fn read(&self) -> (f64, [u64; LIMITS.len() + 1]) {
        let nanoseconds = self.nanoseconds.load(Ordering::Relaxed);
        let classes = self.classes.each_ref().map(|count| count.load(Ordering::Relaxed));
        (Duration::from_nanos(nanoseconds).as_secs_f64(), classes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use super::{Outcome, ResponseCounters};

    #[test]
    fn responses_are_counted_by_class() {
        let counters = ResponseCounters::default();
        let rows = [
            (200, true, Duration::from_micros(40)),
            (200, true, Duration::from_millis(1)),
            (304, true, Duration::from_millis(2)),
            (101, false, Duration::from_millis(30)),
            (502, false, Duration::from_secs(11)),
        ];
        for (status, is_hit, took) in rows {
            counters.count(status, is_hit.then_some(Outcome::Hit), false, took);
        }
        let statuses = counters.statuses.each_ref().map(|count| count.load(Ordering::Relaxed));
        assert_eq!(statuses, [1, 2, 1, 0, 1]);
        let (sum, classes) = counters.hits.read();
        assert!((sum - 0.003_04).abs() < 1e-9, "{sum}");
        assert_eq!(classes, [2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(counters.misses.read().1, [0, 0, 0, 1, 0, 0, 0, 1]);
    }
}
