//! Counters of a site's responses to clients: duration, size and status.
//!
//! A response is counted once, when its last byte is sent or its client has left. As with
//! [`SiteCounters`](crate::traffic::counters::SiteCounters), each core has its own.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_control_node::metrics::StatusCodeCounters;
use meridian_control_wire::rollout::RolloutCounts;
use meridian_control_wire::series::{BUCKETS, ResponseKind, find_bucket};
use meridian_edge_semantics::decide::Fwd;

use crate::traffic::outcome::Outcome;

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
    clients: OnceLock<Box<ClientCounters>>,
    edge_codes: OnceLock<Box<StatusCodeCounters>>,
    /// The responses in `statuses` that came from upstream.
    forwarded: AtomicU64,
    /// Bytes of bodies to clients.
    pub bytes_sent: AtomicU64,
    pub edge_bytes_sent: AtomicU64,
    pub hits: DurationHistogram,
    /// Durations of all responses other than hits.
    pub misses: DurationHistogram,
}

/// The responses to clients. Those to other edges are left out, so that the series of a cluster
/// count each request once.
#[derive(Debug)]
pub(crate) struct ClientCounters {
    /// In the order of [`ResponseKind::ALL`].
    pub(crate) kinds: [AtomicU64; ResponseKind::ALL.len()],
    /// The stale responses that needed no fetch; the others replace an error.
    pub(crate) stale_hits: AtomicU64,
    pub(crate) codes: StatusCodeCounters,
    pub(crate) first_byte: [AtomicU64; BUCKETS],
}

impl Default for ClientCounters {
    fn default() -> Self {
        let first_byte = [const { AtomicU64::new(0) }; BUCKETS];
        let codes = StatusCodeCounters::default();
        Self { kinds: Default::default(), stale_hits: AtomicU64::new(0), codes, first_byte }
    }
}

#[derive(Debug, Default)]
pub(crate) struct SentResponse {
    pub(crate) status: u16,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) is_for_edge: bool,
    /// Its origin has failed.
    pub(crate) is_fallback: bool,
    pub(crate) first_byte: Duration,
    pub(crate) duration: Duration,
}

impl SentResponse {
    const fn classify(&self) -> ResponseKind {
        match self.outcome {
            _ if self.status >= 500 => ResponseKind::Error,
            _ if self.is_fallback => ResponseKind::Stale,
            Some(Outcome::Hit | Outcome::Collapsed) => ResponseKind::Hit,
            Some(Outcome::HitStale) => ResponseKind::Stale,
            Some(Outcome::Forwarded(Fwd::Bypass | Fwd::Method | Fwd::Request)) => {
                ResponseKind::Bypass
            }
            Some(Outcome::Forwarded(_)) => ResponseKind::Miss,
            _ => ResponseKind::Local,
        }
    }
}

#[derive(Debug, Default)]
pub struct DurationHistogram {
    /// In the order of [`BUCKET_BOUNDS`], followed by the overflow bucket.
    buckets: [AtomicU64; BUCKET_BOUNDS.len() + 1],
    nanoseconds: AtomicU64,
}

impl ResponseCounters {
    /// Counts a response.
    pub(crate) fn count(&self, response: &SentResponse) {
        let SentResponse { status, outcome, is_for_edge, duration, .. } = *response;
        let statuses = if is_for_edge { &self.edge_statuses } else { &self.statuses };
        let class = usize::from(status / 100).checked_sub(1);
        if let Some(count) = class.and_then(|class| statuses.get(class)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if is_for_edge {
            self.edge_codes.get_or_init(Box::default).count(status);
        } else {
            let ClientCounters { kinds, stale_hits, codes, first_byte } =
                &**self.clients.get_or_init(Box::default);
            codes.count(status);
            if outcome == Some(Outcome::HitStale) && status < 500 {
                stale_hits.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(count) = kinds.get(response.classify() as usize) {
                count.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(count) = first_byte.get(find_bucket(response.first_byte)) {
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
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

    /// Responses by status code, to clients and to other edges.
    pub fn codes(&self) -> impl Iterator<Item = &StatusCodeCounters> {
        let clients = self.clients().map(|clients| &clients.codes);
        clients.into_iter().chain(self.edge_codes.get().map(Box::as_ref))
    }

    /// `None` before the first response to a client.
    pub(crate) fn clients(&self) -> Option<&ClientCounters> {
        self.clients.get().map(Box::as_ref)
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

    use super::{Outcome, ResponseCounters, SentResponse};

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
        for (status, is_hit, duration) in rows {
            let outcome = is_hit.then_some(Outcome::Hit);
            counters.count(&SentResponse { status, outcome, duration, ..SentResponse::default() });
        }
        let statuses = counters.statuses.each_ref().map(|count| count.load(Ordering::Relaxed));
        assert_eq!(statuses, [1, 2, 1, 0, 1]);
        let (sum, classes) = counters.hits.read();
        assert!((sum - 0.003_04).abs() < 1e-9, "{sum}");
        assert_eq!(classes, [2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(counters.misses.read().1, [0, 0, 0, 1, 0, 0, 0, 1]);
    }
}
