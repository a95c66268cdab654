//! Counts the responses of an edge.
//!
//! # Invariants
//! - Every sent request is counted once, either as served or as one kind of error.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use foldhash::fast::RandomState;
use hdrhistogram::Histogram;
use http::StatusCode;
use tokio::time::Instant;

use crate::cache_status::{CacheClaim, ForwardReason};
use crate::client::{RequestError, ResponseSummary};
use crate::redirects::Redirect;
use crate::workload::{Job, ObjectKind};

/// Counters of one edge, or the sum of several.
#[derive(Debug, Clone)]
pub(crate) struct EdgeCounters {
    /// Finished requests, including errors.
    pub(crate) requests: u64,
    /// Complete responses without an error.
    pub(crate) served: u64,
    /// Body bytes of the `served` responses.
    pub(crate) bytes: u64,
    /// Complete responses of any status and size, to compare with the origin's count.
    pub(crate) responses: u64,
    /// Body bytes of `responses`.
    pub(crate) response_bytes: u64,
    /// Responses with an error status or in an endless chain of redirects, which are neither hits nor misses.
    pub(crate) error_responses: ResponseCount,
    /// Error responses that came from upstream.
    pub(crate) relayed: ResponseCount,
    /// Requests retried because an idle connection had closed.
    pub(crate) retried: u64,
    /// Hashes of the distinct paths.
    pub(crate) paths: HashSet<u64, RandomState>,
    pub(crate) hits: u64,
    pub(crate) collapsed: u64,
    pub(crate) forwarded: BTreeMap<ForwardReason, u64>,
    pub(crate) unclaimed: u64,
    /// Redirects that did not come from the cache's content or its origin.
    pub(crate) own_redirects: u64,
    pub(crate) followed_redirects: u64,
    /// Redirects that leave the site, and the path of the first.
    pub(crate) outbound_redirects: u64,
    pub(crate) outbound_example: Option<String>,
    /// Observed sizes by path, where the workload does not state them.
    pub(crate) sizes: HashMap<u64, u64, RandomState>,
    /// The longest observed TTL by path, in a replay.
    pub(crate) ttls: HashMap<u64, u32, RandomState>,
    /// The shortest and the longest TTL of the responses that have one.
    pub(crate) ttl_range: Option<[u32; 2]>,
    /// Responses for objects that must not be cached.
    pub(crate) private: u64,
    pub(crate) errors: BTreeMap<ErrorKind, u64>,
    /// The first path for each kind of error.
    pub(crate) examples: BTreeMap<ErrorKind, String>,
    /// Time to last byte of successful responses in microseconds, by the outcome that the cache
    /// reported.
    pub(crate) latency: [Histogram<u64>; 4],
    /// Send delay of requests, in microseconds.
    pub(crate) lag: Histogram<u64>,
    /// Requests that were due while no connection was free.
    pub(crate) queued: u64,
    /// When the last fetch for a path ended.
    pub(crate) fetched_at: HashMap<u64, Instant, RandomState>,
    /// The paths that were already cached at their first response.
    pub(crate) found: Vec<u64>,
    /// Fetches that overlapped with another one for the same path.
    pub(crate) duplicate_fetches: u64,
    /// Counts since the last timeline step.
    pub(crate) window: WindowCounters,
}

/// A number of responses, and their body bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseCount {
    pub(crate) responses: u64,
    pub(crate) bytes: u64,
}

impl ResponseCount {
    fn merge(&mut self, other: Self) {
        self.responses += other.responses;
        self.bytes += other.bytes;
    }
}

/// Outcomes that a cache reports in its response headers, in the order of
/// [`EdgeCounters::latency`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportedOutcome {
    Hit,
    Collapsed,
    Forwarded,
    Unclaimed,
}

/// Counts of one time window.
#[derive(Debug, Clone)]
pub(crate) struct WindowCounters {
    pub(crate) requests: u64,
    pub(crate) failed: u64,
    /// Errors that came from upstream.
    pub(crate) relayed: u64,
    /// Responses reported as hits or as collapsed.
    pub(crate) hits: u64,
    /// Responses that report a cache status.
    pub(crate) claims: u64,
    /// Responses that report none, without errors.
    pub(crate) unclaimed: u64,
    pub(crate) bytes: u64,
    pub(crate) latency: Histogram<u64>,
}

impl WindowCounters {
    fn new() -> Self {
        // Only two significant digits, because there may be hundreds of windows.
        let latency = Histogram::new_with_bounds(1, MAX_MICROS, 2).expect("as above");
        Self {
            requests: 0,
            failed: 0,
            relayed: 0,
            hits: 0,
            claims: 0,
            unclaimed: 0,
            bytes: 0,
            latency,
        }
    }

    /// Adds the counts of `other` to `self`, and resets `other`.
    pub(crate) fn drain_from(&mut self, other: &mut Self) {
        self.requests += std::mem::take(&mut other.requests);
        self.failed += std::mem::take(&mut other.failed);
        self.relayed += std::mem::take(&mut other.relayed);
        self.hits += std::mem::take(&mut other.hits);
        self.claims += std::mem::take(&mut other.claims);
        self.unclaimed += std::mem::take(&mut other.unclaimed);
        self.bytes += std::mem::take(&mut other.bytes);
        self.latency.add(&other.latency).expect(SAME_BOUNDS);
        other.latency.reset();
    }
}

impl Default for WindowCounters {
    fn default() -> Self {
        Self::new()
    }
}

/// The timing of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTiming {
    /// When the request was sent.
    pub(crate) sent_at: Instant,
    /// Time from sending to the last byte.
    pub(crate) response_time: Duration,
    /// Time to the last byte from when the request was due, or else from sending.
    pub(crate) latency: Duration,
    /// Delay between the earliest possible send time and the actual one.
    pub(crate) lag: Duration,
    /// The request was due before a connection was free.
    pub(crate) queued: bool,
}

/// A finished request that is not counted yet.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) job: Job,
    pub(crate) timing: RequestTiming,
    pub(crate) outcome: Result<ResponseSummary, RequestError>,
}

impl Exchange {
    /// The `Location` of a redirect that has not been followed.
    pub(crate) fn find_location(&self) -> Option<&str> {
        match &self.outcome.as_ref().ok()?.redirect {
            Some(Redirect::To(location)) => Some(location),
            _ => None,
        }
    }

    pub(crate) fn mark_redirect(&mut self, redirect: Redirect) {
        if let Ok(response) = &mut self.outcome {
            response.redirect = Some(redirect);
        }
    }
}

/// A kind of error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ErrorKind {
    /// No connection could be opened.
    Connect,
    /// The connection broke before the end of the response.
    Broken,
    /// The request timed out.
    Timeout,
    /// The body size differs from the size that the workload expects.
    WrongSize,
    /// The response is part of an endless chain of redirects.
    RedirectLoop,
    /// A status of 400 or above.
    Status(StatusCode),
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect => f.write_str("connect"),
            Self::Broken => f.write_str("broken"),
            Self::Timeout => f.write_str("timeout"),
            Self::WrongSize => f.write_str("wrong-size"),
            Self::RedirectLoop => f.write_str("redirect-loop"),
            Self::Status(status) => write!(f, "status-{}", status.as_u16()),
        }
    }
}

/// Upper limit of recorded latencies.
const MAX_MICROS: u64 = 3_600_000_000; // an hour in microseconds, far above any timeout

const SAME_BOUNDS: &str = "all histograms have the same bounds";

pub(crate) fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_MICROS, 3)
        .expect("1 us to an hour at three digits is a valid histogram")
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(MAX_MICROS).clamp(1, MAX_MICROS)
}

impl EdgeCounters {
    pub(crate) fn new() -> Self {
        Self {
            requests: 0,
            served: 0,
            bytes: 0,
            responses: 0,
            response_bytes: 0,
            error_responses: ResponseCount::default(),
            relayed: ResponseCount::default(),
            retried: 0,
            paths: HashSet::default(),
            hits: 0,
            collapsed: 0,
            forwarded: BTreeMap::new(),
            unclaimed: 0,
            own_redirects: 0,
            followed_redirects: 0,
            outbound_redirects: 0,
            outbound_example: None,
            sizes: HashMap::default(),
            ttls: HashMap::default(),
            ttl_range: None,
            private: 0,
            errors: BTreeMap::new(),
            examples: BTreeMap::new(),
            latency: [(); 4].map(|()| new_histogram()),
            lag: new_histogram(),
            queued: 0,
            fetched_at: HashMap::default(),
            found: Vec::new(),
            duplicate_fetches: 0,
            window: WindowCounters::new(),
        }
    }

    /// Counts one finished request.
    pub(crate) fn record(
        &mut self,
        job: &Job,
        timing: RequestTiming,
        outcome: Result<ResponseSummary, RequestError>,
    ) {
        self.requests += 1;
        self.window.requests += 1;
        self.lag.saturating_record(micros(timing.lag));
        self.queued += u64::from(timing.queued);
        let is_new = self.paths.insert(job.key);
        let response = match outcome {
            Ok(response) => response,
            Err(error) => return self.record_error(error_kind(&error), job),
        };
        if is_new
            && matches!(
                response.claim,
                CacheClaim::Hit | CacheClaim::Forwarded(ForwardReason::Stale)
            )
        {
            self.found.push(job.key);
        }
        self.retried += u64::from(response.retried);
        self.responses += 1;
        self.response_bytes += response.bytes;
        self.window.bytes += response.bytes;
        let is_expected =
            job.kind == ObjectKind::Missing && response.status == StatusCode::NOT_FOUND;
        if response.status.as_u16() >= 400 && !is_expected {
            let kind = ErrorKind::Status(response.status);
            return self.record_failure(kind, job, response.bytes, response.relayed);
        }
        match response.redirect {
            Some(Redirect::Endless) => {
                let is_relayed = matches!(response.claim, CacheClaim::Forwarded(_));
                return self.record_failure(
                    ErrorKind::RedirectLoop,
                    job,
                    response.bytes,
                    is_relayed,
                );
            }
            Some(Redirect::Followed) => self.followed_redirects += 1,
            Some(Redirect::To(_)) => {
                self.outbound_redirects += 1;
                self.outbound_example.get_or_insert_with(|| job.path.to_string());
            }
            None => {}
        }
        self.private += u64::from(job.kind == ObjectKind::Private);
        if matches!(
            response.claim,
            CacheClaim::Forwarded(ForwardReason::UriMiss | ForwardReason::Miss)
        ) {
            let before = self.fetched_at.insert(job.key, timing.sent_at + timing.response_time);
            self.duplicate_fetches += u64::from(before.is_some_and(|ended| timing.sent_at < ended));
        }
        self.add_ttls(response.ttl.filter(|ttl| *ttl > 0).map(|ttl| [ttl; 2]));
        if let Some(ttl) = response.ttl.filter(|_| job.logged.is_some()) {
            let known = self.ttls.entry(job.key).or_default();
            *known = ttl.max(*known);
        }
        let claimed = self.record_claim(match response.claim {
            // A fallback after the shared fetch has failed, which edges count as a miss too.
            CacheClaim::Collapsed(reason) if response.stale => CacheClaim::Forwarded(reason),
            claim => claim,
        });
        let is_redirect =
            response.status.is_redirection() && response.status != StatusCode::NOT_MODIFIED;
        self.own_redirects += u64::from(is_redirect && claimed == ReportedOutcome::Unclaimed);
        let is_complete = response.status == StatusCode::OK;
        match job.size {
            Some(size) if is_complete && size != response.bytes => {
                return self.record_error(ErrorKind::WrongSize, job);
            }
            // Skips the lookup once all sizes are known.
            None if is_complete && self.sizes.len() < self.paths.len() => {
                self.sizes.insert(job.key, response.bytes);
            }
            Some(_) | None => {}
        }
        self.served += 1;
        self.bytes += response.bytes;
        let elapsed = micros(timing.latency);
        self.window.latency.saturating_record(elapsed);
        if let Some(latency) = self.latency.get_mut(claimed as usize) {
            latency.saturating_record(elapsed);
        }
    }

    fn record_claim(&mut self, claim: CacheClaim) -> ReportedOutcome {
        let outcome = match claim {
            CacheClaim::Hit => ReportedOutcome::Hit,
            CacheClaim::Collapsed(_) => ReportedOutcome::Collapsed,
            CacheClaim::Forwarded(fwd) => {
                *self.forwarded.entry(fwd).or_default() += 1;
                ReportedOutcome::Forwarded
            }
            CacheClaim::Unknown => ReportedOutcome::Unclaimed,
        };
        match outcome {
            ReportedOutcome::Hit => self.hits += 1,
            ReportedOutcome::Collapsed => self.collapsed += 1,
            ReportedOutcome::Forwarded => {}
            ReportedOutcome::Unclaimed => self.unclaimed += 1,
        }
        self.window.claims += u64::from(outcome != ReportedOutcome::Unclaimed);
        self.window.unclaimed += u64::from(outcome == ReportedOutcome::Unclaimed);
        self.window.hits +=
            u64::from(matches!(outcome, ReportedOutcome::Hit | ReportedOutcome::Collapsed));
        outcome
    }

    /// Latency of all successful responses.
    pub(crate) fn total_latency(&self) -> Histogram<u64> {
        let mut all = new_histogram();
        for latency in &self.latency {
            all.add(latency).expect(SAME_BOUNDS);
        }
        all
    }

    /// Counts a complete response that is an error. `is_relayed`: it came from the origin.
    fn record_failure(&mut self, kind: ErrorKind, job: &Job, bytes: u64, is_relayed: bool) {
        let count = ResponseCount { responses: 1, bytes };
        self.error_responses.merge(count);
        if is_relayed {
            self.relayed.merge(count);
            self.window.relayed += 1;
        }
        self.record_error(kind, job);
    }

    fn record_error(&mut self, kind: ErrorKind, job: &Job) {
        *self.errors.entry(kind).or_default() += 1;
        self.examples.entry(kind).or_insert_with(|| job.path.to_string());
        self.window.failed += 1;
    }

    /// Number of failed requests.
    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    fn add_ttls(&mut self, range: Option<[u32; 2]>) {
        let Some([min, max]) = range else { return };
        let [shortest, longest] = self.ttl_range.get_or_insert([min, max]);
        *shortest = min.min(*shortest);
        *longest = max.max(*longest);
    }

    /// Adds the counts of another edge. A path requested from both edges counts twice, because each
    /// has its own cache.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.requests += other.requests;
        self.served += other.served;
        self.bytes += other.bytes;
        self.responses += other.responses;
        self.response_bytes += other.response_bytes;
        self.error_responses.merge(other.error_responses);
        self.relayed.merge(other.relayed);
        self.retried += other.retried;
        self.hits += other.hits;
        self.collapsed += other.collapsed;
        self.unclaimed += other.unclaimed;
        self.own_redirects += other.own_redirects;
        self.followed_redirects += other.followed_redirects;
        self.outbound_redirects += other.outbound_redirects;
        if self.outbound_example.is_none() {
            self.outbound_example.clone_from(&other.outbound_example);
        }
        self.private += other.private;
        self.add_ttls(other.ttl_range);
        for (fwd, count) in &other.forwarded {
            *self.forwarded.entry(*fwd).or_default() += count;
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(*kind).or_default() += count;
        }
        for (kind, path) in &other.examples {
            self.examples.entry(*kind).or_insert_with(|| path.clone());
        }
        for (sum, more) in self.latency.iter_mut().zip(&other.latency) {
            sum.add(more).expect(SAME_BOUNDS);
        }
        self.lag.add(&other.lag).expect(SAME_BOUNDS);
        self.queued += other.queued;
        self.duplicate_fetches += other.duplicate_fetches;
    }
}

fn error_kind(error: &RequestError) -> ErrorKind {
    match error {
        RequestError::Connect(_) => ErrorKind::Connect,
        RequestError::Io(_) => ErrorKind::Broken,
        RequestError::Timeout => ErrorKind::Timeout,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::StatusCode;
    use tokio::time::Instant;

    use super::{EdgeCounters, ErrorKind, RequestTiming, ResponseCount};
    use crate::cache_status::{CacheClaim, ForwardReason};
    use crate::client::{RequestError, ResponseSummary};
    use crate::workload::{Job, ObjectKind};

    fn job(key: u64, size: Option<u64>) -> Job {
        let (path, kind) = ("/".parse().unwrap(), ObjectKind::Cacheable);
        Job { region: 0, edge: 0, path, size, key, due: None, kind, logged: None }
    }

    fn took(latency: Duration) -> RequestTiming {
        RequestTiming {
            sent_at: Instant::now(),
            response_time: latency,
            latency,
            lag: Duration::ZERO,
            queued: false,
        }
    }

    fn answer(status: u16, bytes: u64, claim: CacheClaim) -> Result<ResponseSummary, RequestError> {
        Ok(ResponseSummary {
            ttl: None,
            upstream: None,
            status: StatusCode::from_u16(status).unwrap(),
            bytes,
            claim,
            stale: false,
            relayed: status >= 400 && matches!(claim, CacheClaim::Forwarded(_)),
            retried: false,
            redirect: None,
        })
    }

    #[test]
    fn each_request_is_served_or_an_error() {
        let mut tally = EdgeCounters::new();
        let took = took(Duration::from_millis(2));
        tally.record(&job(1, Some(10)), took, answer(200, 10, CacheClaim::Hit));
        tally.record(
            &job(1, None),
            took,
            answer(200, 7, CacheClaim::Collapsed(ForwardReason::UriMiss)),
        );
        tally.record(
            &job(2, Some(9)),
            took,
            answer(304, 0, CacheClaim::Forwarded(ForwardReason::Stale)),
        );
        tally.record(&job(3, Some(10)), took, answer(200, 9, CacheClaim::Hit));
        tally.record(&job(3, Some(0)), took, answer(404, 80, CacheClaim::Hit));
        tally.record(&job(4, None), took, answer(502, 0, CacheClaim::Unknown));
        tally.record(&job(4, None), took, Err(RequestError::Timeout));
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        tally.record(&job(5, None), took, Err(RequestError::Connect(refused)));

        assert_eq!((tally.requests, tally.served, tally.bytes), (8, 3, 17));
        // An error is not a hit, even if it cost nothing.
        assert_eq!((tally.responses, tally.response_bytes), (6, 106));
        assert_eq!(tally.error_responses, ResponseCount { responses: 2, bytes: 80 });
        assert_eq!((tally.hits, tally.collapsed, tally.unclaimed), (2, 1, 0));
        assert_eq!(tally.forwarded.get(&ForwardReason::Stale), Some(&1));
        assert_eq!(tally.paths.len(), 5);
        assert_eq!(tally.served + tally.failed(), tally.requests);
        let kinds: Vec<String> = tally.errors.keys().map(ErrorKind::to_string).collect();
        assert_eq!(kinds, ["connect", "timeout", "wrong-size", "status-404", "status-502"]);
        assert_eq!(tally.total_latency().len(), 3);
        assert_eq!(tally.latency.each_ref().map(hdrhistogram::Histogram::len), [1, 1, 1, 0]);
    }

    #[test]
    fn a_fallback_after_a_shared_fetch_is_no_hit() {
        for (stale, hits) in [(false, 1), (true, 0)] {
            let mut tally = EdgeCounters::new();
            let shared = answer(200, 7, CacheClaim::Collapsed(ForwardReason::Stale));
            let response = shared.map(|response| ResponseSummary { stale, ..response });
            tally.record(&job(1, None), took(Duration::ZERO), response);
            assert_eq!((tally.served, tally.collapsed, tally.window.hits), (1, hits, hits));
        }
    }

    #[test]
    fn missing_objects_may_be_missing() {
        let mut tally = EdgeCounters::new();
        let missing = Job { kind: ObjectKind::Missing, ..job(1, None) };
        let took = took(Duration::from_millis(2));
        tally.record(&missing, took, answer(404, 80, CacheClaim::Hit));
        tally.record(&missing, took, answer(503, 80, CacheClaim::Unknown));
        assert_eq!((tally.served, tally.failed()), (1, 1));
        assert_eq!((tally.window.requests, tally.window.failed, tally.window.hits), (2, 1, 1));
    }

    #[test]
    fn detects_overlapping_fetches() {
        let mut tally = EdgeCounters::new();
        let began = Instant::now();
        let ms = Duration::from_millis;
        // Each takes 10 ms: the second begins before the end of the first, the third after the
        // second.
        for (after, key, want) in [(0, 1, 0), (5, 1, 1), (5, 2, 1), (16, 1, 1)] {
            let times = RequestTiming { sent_at: began + ms(after), ..took(ms(10)) };
            tally.record(
                &job(key, None),
                times,
                answer(200, 1, CacheClaim::Forwarded(ForwardReason::UriMiss)),
            );
            assert_eq!(tally.duplicate_fetches, want, "after {after} ms, object {key}");
        }
    }

    #[test]
    fn adding_keeps_all_counts() {
        let (mut one, mut other) = (EdgeCounters::new(), EdgeCounters::new());
        let took = took(Duration::from_micros(500));
        one.record(
            &job(1, None),
            took,
            answer(200, 1, CacheClaim::Forwarded(ForwardReason::UriMiss)),
        );
        other.record(
            &job(1, None),
            took,
            answer(200, 2, CacheClaim::Forwarded(ForwardReason::UriMiss)),
        );
        other.record(&job(2, None), took, Err(RequestError::Timeout));
        one.merge(&other);
        assert_eq!((one.requests, one.served, one.bytes, one.failed()), (3, 2, 3, 1));
        assert_eq!(one.forwarded.get(&ForwardReason::UriMiss), Some(&2));
        assert_eq!(one.total_latency().len(), 2);
    }
}
