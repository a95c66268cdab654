//! Counters of a site's responses to clients: duration, size and status.
//!
//! A response is counted once, when its last byte is sent or its client has left. As with
//! [`SiteCounters`](crate::site::counters::SiteCounters), each core has its own.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_control_node::metrics::StatusCodeCounters;
use meridian_control_wire::rollout::RolloutCounts;

use crate::site::outcome::Outcome;

/// Upper bounds of the histogram buckets. Hits fall into the first two, misses into the others.
pub const BUCKET_BOUNDS: [Duration; 7] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(25),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(2_500),
    Duration::from_secs(10),
];

/// The classes of statuses, in the order of their counters.
pub const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The counters of one core for one site.
#[derive(Debug, Default)]
pub struct ResponseCounters {
    /// In the order of [`STATUS_CLASSES`].
    pub statuses: [AtomicU64; STATUS_CLASSES.len()],
    /// Like `statuses`, for responses to other edges. Rollouts exclude them, since those edges may
    /// have another version of the site.
    edge_statuses: [AtomicU64; STATUS_CLASSES.len()],
    /// Allocated with the first response, since most sites of a large edge are idle.
    codes: OnceLock<Box<StatusCodeCounters>>,
    /// The responses in `statuses` that came from upstream.
    forwarded: AtomicU64,
    /// Bytes of bodies.
    pub bytes_sent: AtomicU64,
    pub hits: DurationHistogram,
    /// Durations of all responses other than hits.
    pub misses: DurationHistogram,
}

#[derive(Debug, Default)]
pub struct DurationHistogram {
    /// In the order of [`BUCKET_BOUNDS`], followed by the overflow bucket.
    buckets: [AtomicU64; BUCKET_BOUNDS.len() + 1],
    nanoseconds: AtomicU64,
}

impl ResponseCounters {
    /// Counts a response.
    pub(crate) fn count(
        &self,
        status: u16,
        outcome: Option<Outcome>,
        is_for_edge: bool,
        duration: Duration,
    ) {
        let statuses = if is_for_edge { &self.edge_statuses } else { &self.statuses };
        let class = usize::from(status / 100).checked_sub(1);
        if let Some(count) = class.and_then(|class| statuses.get(class)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.codes.get_or_init(Box::default).count(status);
        if outcome.is_some_and(Outcome::is_hit) {
            return self.hits.count(duration);
        }
        self.misses.count(duration);
        if matches!(outcome, Some(Outcome::Forwarded(_))) && !is_for_edge {
            self.forwarded.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Number of responses in the status class at this index of [`STATUS_CLASSES`], to clients and
    /// to other edges.
    pub fn read_class(&self, index: usize) -> u64 {
        let both = self.statuses.get(index).into_iter().chain(self.edge_statuses.get(index));
        both.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Responses by status code, to clients and to other edges; `None` before the first.
    pub fn codes(&self) -> Option<&StatusCodeCounters> {
        self.codes.get().map(Box::as_ref)
    }

    pub fn read_for_rollout(&self) -> RolloutCounts {
        let forwarded = self.forwarded.load(Ordering::Relaxed);
        let all = self.statuses.each_ref().map(|count| count.load(Ordering::Relaxed));
        let [.., client_errors, server_errors] = all;
        RolloutCounts { requests: all.iter().sum(), client_errors, server_errors, forwarded }
    }
}

impl DurationHistogram {
    fn count(&self, duration: Duration) {
        let bucket = BUCKET_BOUNDS
            .iter()
            .position(|limit| duration <= *limit)
            .unwrap_or(BUCKET_BOUNDS.len());
        if let Some(count) = self.buckets.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// The sum in seconds, and the count of each bucket.
    pub fn read(&self) -> (f64, [u64; BUCKET_BOUNDS.len() + 1]) {
        let nanoseconds = self.nanoseconds.load(Ordering::Relaxed);
        let buckets = self.buckets.each_ref().map(|count| count.load(Ordering::Relaxed));
        (Duration::from_nanos(nanoseconds).as_secs_f64(), buckets)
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
