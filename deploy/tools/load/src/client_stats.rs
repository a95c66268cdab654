//! Request counts and latencies, separately for cached and unique paths.
//!
//! # Invariants
//! - Every sent request is counted once, at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};

use crate::cache_status::CacheClaim;
use crate::client::{RequestError, ResponseSummary};

/// The kind of path that was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    /// A path that the edges have cached.
    Cached,
    /// A path that was never requested.
    Unique,
}

/// Results for one kind of request.
#[derive(Debug, Clone)]
pub struct RequestStats {
    /// Finished requests.
    pub requests: u64,
    /// Complete fresh responses from the cache, according to the edge.
    pub hits: u64,
    /// Stale responses, according to the edge.
    pub stale: u64,
    /// Responses that were collapsed into another request's fetch.
    pub collapsed: u64,
    /// 5xx responses, and incomplete ones.
    pub errors: u64,
    /// Complete responses by status.
    pub statuses: BTreeMap<u16, u64>,
    /// Incomplete responses.
    pub incomplete: u64,
    latency: Histogram<u64>,
    error_latency: Histogram<u64>,
}

impl Default for RequestStats {
    fn default() -> Self {
        Self {
            requests: 0,
            hits: 0,
            stale: 0,
            collapsed: 0,
            errors: 0,
            statuses: BTreeMap::new(),
            incomplete: 0,
            latency: new_histogram(),
            error_latency: new_histogram(),
        }
    }
}

/// A histogram of microseconds up to an hour, with three significant digits. Longer times are
/// clamped.
fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_MICROS, 3).expect("the bounds are constants that fit")
}

const MAX_MICROS: u64 = 3_600_000_000;

fn micros(elapsed: Duration) -> u64 {
    u64::try_from(elapsed.as_micros()).unwrap_or(MAX_MICROS)
}

fn quantile(histogram: &Histogram<u64>, quantile: f64) -> Option<Duration> {
    (!histogram.is_empty()).then(|| Duration::from_micros(histogram.value_at_quantile(quantile)))
}

impl RequestStats {
    pub(crate) fn record(
        &mut self,
        outcome: &Result<ResponseSummary, RequestError>,
        elapsed: Duration,
    ) {
        self.requests += 1;
        self.latency.saturating_record(micros(elapsed));
        let is_error = match outcome {
            Ok(response) => {
                *self.statuses.entry(response.status.as_u16()).or_default() += 1;
                self.stale += u64::from(response.stale);
                match response.claim {
                    CacheClaim::Hit => self.hits += u64::from(!response.stale),
                    CacheClaim::Collapsed(_) => self.collapsed += 1,
                    CacheClaim::Forwarded(_) | CacheClaim::Unknown => {}
                }
                response.status.is_server_error()
            }
            Err(_) => {
                self.incomplete += 1;
                true
            }
        };
        if is_error {
            self.errors += 1;
            self.error_latency.saturating_record(micros(elapsed));
        }
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.requests += other.requests;
        self.hits += other.hits;
        self.stale += other.stale;
        self.collapsed += other.collapsed;
        self.errors += other.errors;
        self.incomplete += other.incomplete;
        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        let message = "both histograms have the same bounds";
        self.latency.add(&other.latency).expect(message);
        self.error_latency.add(&other.error_latency).expect(message);
    }

    /// The latency at the quantile `share`.
    pub fn latency(&self, share: f64) -> Option<Duration> {
        quantile(&self.latency, share)
    }

    /// The latency of failed requests at the quantile `share`.
    pub fn failure_latency(&self, share: f64) -> Option<Duration> {
        quantile(&self.error_latency, share)
    }
}

/// Results of all requests in a period.
#[derive(Debug, Clone, Default)]
pub struct ClientStats {
    /// For cached paths.
    pub cached: RequestStats,
    /// For unique paths.
    pub unique: RequestStats,
    /// Requests that were due but not sent, because too many were in flight.
    pub unsent: u64,
}

impl ClientStats {
    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.cached.merge(&other.cached);
        self.unique.merge(&other.unique);
        self.unsent += other.unsent;
    }

    /// The sum of both kinds.
    pub fn total(&self) -> RequestStats {
        let mut all = self.cached.clone();
        all.merge(&self.unique);
        all
    }

    pub(crate) fn record(
        &mut self,
        kind: PathKind,
        outcome: &Result<ResponseSummary, RequestError>,
        elapsed: Duration,
    ) {
        match kind {
            PathKind::Cached => self.cached.record(outcome, elapsed),
            PathKind::Unique => self.unique.record(outcome, elapsed),
        }
    }
}

/// Shared results, written by clients and read by an observer.
#[derive(Debug, Default)]
pub struct SharedStats(Mutex<ClientStats>);

impl SharedStats {
    /// Returns the results since the last call, and resets them.
    pub fn take(&self) -> ClientStats {
        std::mem::take(&mut *self.lock())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ClientStats> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::StatusCode;

    use super::{PathKind, SharedStats};
    use crate::cache_status::{CacheClaim, ForwardReason};
    use crate::client::{RequestError, ResponseSummary};

    fn answer(
        status: u16,
        claim: CacheClaim,
        stale: bool,
    ) -> Result<ResponseSummary, RequestError> {
        let status = StatusCode::from_u16(status).unwrap();
        Ok(ResponseSummary {
            ttl: None,
            status,
            bytes: 1,
            claim,
            upstream: None,
            stale,
            relayed: false,
            retried: false,
            redirect: None,
        })
    }

    #[test]
    fn counts_each_request_once_until_taken() {
        let board = SharedStats::default();
        let ms = Duration::from_millis;
        board.lock().record(PathKind::Cached, &answer(200, CacheClaim::Hit, false), ms(1));
        board.lock().record(
            PathKind::Cached,
            &answer(200, CacheClaim::Forwarded(ForwardReason::Stale), true),
            ms(2),
        );
        board.lock().record(PathKind::Cached, &answer(200, CacheClaim::Hit, true), ms(2));
        board.lock().record(
            PathKind::Unique,
            &answer(503, CacheClaim::Forwarded(ForwardReason::UriMiss), false),
            ms(3),
        );
        board.lock().record(PathKind::Unique, &answer(404, CacheClaim::Unknown, false), ms(4));
        board.lock().record(PathKind::Unique, &Err(RequestError::Timeout), ms(500));
        let mut seen = board.take();
        assert_eq!((seen.cached.requests, seen.cached.hits, seen.cached.stale), (3, 1, 2));
        assert_eq!((seen.cached.errors, seen.unique.errors, seen.unique.incomplete), (0, 2, 1));
        assert_eq!(seen.unique.statuses.get(&404), Some(&1));
        assert!(seen.unique.failure_latency(1.0).unwrap() >= ms(500));
        assert!(seen.unique.failure_latency(0.1).unwrap() < ms(4), "404 is no failure");
        assert_eq!(board.take().total().requests, 0);
        let other = seen.clone();
        seen.merge(&other);
        assert_eq!((seen.total().requests, seen.total().errors), (12, 4));
        assert_eq!(board.take().cached.latency(0.5), None);
    }
}
