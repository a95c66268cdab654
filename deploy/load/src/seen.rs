//! Counts and latencies of clients, separately for stored and new paths.
//!
//! # Invariants
//! - Every sent request is counted once, at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};

use crate::cache_status::Claim;
use crate::client::{Answer, Failure};

/// Kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A path that the edges have stored.
    Stored,
    /// A path that was never requested.
    Unique,
}

/// Results for one kind of request.
#[derive(Debug, Clone)]
pub struct Class {
    /// Finished requests.
    pub requests: u64,
    /// Complete fresh answers from the store, according to the edge.
    pub hits: u64,
    /// Stale answers, according to the edge.
    pub stale: u64,
    /// Answers by another request's fetch.
    pub collapsed: u64,
    /// Answers with a status from 500, and incomplete ones.
    pub errors: u64,
    /// Complete answers by status.
    pub statuses: BTreeMap<u16, u64>,
    /// Incomplete answers.
    pub broken: u64,
    latency: Histogram<u64>,
    failed: Histogram<u64>,
}

impl Default for Class {
    fn default() -> Self {
        Self {
            requests: 0,
            hits: 0,
            stale: 0,
            collapsed: 0,
            errors: 0,
            statuses: BTreeMap::new(),
            broken: 0,
            latency: histogram(),
            failed: histogram(),
        }
    }
}

/// Microseconds up to an hour, with three digits; longer times count as an hour.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST, 3).expect("the bounds are constants that fit")
}

const LONGEST: u64 = 3_600_000_000;

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(LONGEST)
}

fn quantile(of: &Histogram<u64>, quantile: f64) -> Option<Duration> {
    (!of.is_empty()).then(|| Duration::from_micros(of.value_at_quantile(quantile)))
}

impl Class {
    pub(crate) fn count(&mut self, outcome: &Result<Answer, Failure>, took: Duration) {
        self.requests += 1;
        self.latency.saturating_record(micros(took));
        let is_error = match outcome {
            Ok(answer) => {
                *self.statuses.entry(answer.status.as_u16()).or_default() += 1;
                self.stale += u64::from(answer.stale);
                match answer.claim {
                    Claim::Hit => self.hits += u64::from(!answer.stale),
                    Claim::Collapsed(_) => self.collapsed += 1,
                    Claim::Forwarded(_) | Claim::Nothing => {}
                }
                answer.status.is_server_error()
            }
            Err(_) => {
                self.broken += 1;
                true
            }
        };
        if is_error {
            self.errors += 1;
            self.failed.saturating_record(micros(took));
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.hits += other.hits;
        self.stale += other.stale;
        self.collapsed += other.collapsed;
        self.errors += other.errors;
        self.broken += other.broken;
        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        let fits = "both histograms have the same bounds";
        self.latency.add(&other.latency).expect(fits);
        self.failed.add(&other.failed).expect(fits);
    }

    /// The latency at this quantile.
    pub fn latency(&self, share: f64) -> Option<Duration> {
        quantile(&self.latency, share)
    }

    /// The same for failed requests.
    pub fn failure_latency(&self, share: f64) -> Option<Duration> {
        quantile(&self.failed, share)
    }
}

/// Results of all requests in a period.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// For stored paths.
    pub stored: Class,
    /// For new paths.
    pub unique: Class,
    /// Requests that were due but not sent, because too many were in flight.
    pub unsent: u64,
}

impl Seen {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.stored.add(&other.stored);
        self.unique.add(&other.unique);
        self.unsent += other.unsent;
    }

    /// The sum of both kinds.
    pub fn all(&self) -> Class {
        let mut all = self.stored.clone();
        all.add(&self.unique);
        all
    }

    pub(crate) fn count(&mut self, kind: Kind, outcome: &Result<Answer, Failure>, took: Duration) {
        match kind {
            Kind::Stored => self.stored.count(outcome, took),
            Kind::Unique => self.unique.count(outcome, took),
        }
    }
}

/// Shared results, written by clients and read by an observer.
#[derive(Debug, Default)]
pub struct Board(Mutex<Seen>);

impl Board {
    /// The results since the last call.
    pub fn take(&self) -> Seen {
        std::mem::take(&mut *self.lock())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::StatusCode;

    use super::{Board, Kind};
    use crate::cache_status::{Claim, Fwd};
    use crate::client::{Answer, Failure};

    fn answer(status: u16, claim: Claim, stale: bool) -> Result<Answer, Failure> {
        let status = StatusCode::from_u16(status).unwrap();
        Ok(Answer { status, bytes: 1, claim, stale, relayed: false, retried: false })
    }

    #[test]
    fn counts_each_request_once_until_taken() {
        let board = Board::default();
        let ms = Duration::from_millis;
        board.lock().count(Kind::Stored, &answer(200, Claim::Hit, false), ms(1));
        board.lock().count(Kind::Stored, &answer(200, Claim::Forwarded(Fwd::Stale), true), ms(2));
        board.lock().count(Kind::Stored, &answer(200, Claim::Hit, true), ms(2));
        board.lock().count(
            Kind::Unique,
            &answer(503, Claim::Forwarded(Fwd::UriMiss), false),
            ms(3),
        );
        board.lock().count(Kind::Unique, &answer(404, Claim::Nothing, false), ms(4));
        board.lock().count(Kind::Unique, &Err(Failure::Timeout), ms(500));
        let mut seen = board.take();
        assert_eq!((seen.stored.requests, seen.stored.hits, seen.stored.stale), (3, 1, 2));
        assert_eq!((seen.stored.errors, seen.unique.errors, seen.unique.broken), (0, 2, 1));
        assert_eq!(seen.unique.statuses.get(&404), Some(&1));
        assert!(seen.unique.failure_latency(1.0).unwrap() >= ms(500));
        assert!(seen.unique.failure_latency(0.1).unwrap() < ms(4), "404 is no failure");
        assert_eq!(board.take().all().requests, 0);
        let other = seen.clone();
        seen.add(&other);
        assert_eq!((seen.all().requests, seen.all().errors), (12, 4));
        assert_eq!(board.take().stored.latency(0.5), None);
    }
}
