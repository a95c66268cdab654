//! Checks an origin for a report, with a connection that carries no request. While all pages are
//! cached, nothing else shows that an origin has stopped or returned.
//!
//! # Invariants
//! - A check runs only when a report asks for one, and at most once in [`CHECK_INTERVAL`].
//! - Its result is only reported. It changes no breaker, and not the order of origins.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_edge_base::error::FetchError;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::resilience::last_failure::LastFailure;
use crate::restart_probe::open_probe;
use crate::server::Upstream;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// An older result says nothing about the present.
const RESULT_TTL: Duration = Duration::from_secs(30);
/// Longer than the signs of an outage are reported without requests: a hang, or a half-open breaker.
const RETURN_TTL: Duration = Duration::from_secs(90);
/// A report waits for the checks, so `connect_timeout` applies only up to this.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(3);
/// How long an origin may take to close its side.
const CLOSE_TIME: Duration = Duration::from_secs(1);
/// A report waits no longer. A check that has not ended by then has no result.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// Max origins that one report checks. The next report continues with the others.
const MAX_CHECKS: usize = 256;

/// The checks of one origin.
#[derive(Debug, Default)]
pub struct ConnectionCheck {
    /// When the last one started. It stays locked during a check, so other reports wait for that.
    started_at: tokio::sync::Mutex<Option<Instant>>,
    last: Mutex<Option<CheckResult>>,
}

#[derive(Debug, Clone, Copy)]
struct CheckResult {
    /// The start of the check, so that the results of edges for one report have the same time.
    at: Instant,
    has_passed: bool,
    /// When a check last ended a failure.
    returned_at: Option<Instant>,
}

impl ConnectionCheck {
    fn find_current(&self, now: Instant) -> Option<CheckResult> {
        self.last.lock().filter(|last| now < last.at + RESULT_TTL)
    }

    /// When the origin accepted a connection, if that is the current result.
    pub fn find_success(&self, now: Instant) -> Option<Instant> {
        self.find_current(now).filter(|last| last.has_passed).map(|last| last.at)
    }

    /// Whether the current result is a failure, and no request has succeeded since.
    pub fn has_failed(&self, failures: &LastFailure, now: Instant) -> bool {
        self.find_current(now).is_some_and(|last| !last.has_passed) && failures.is_failing()
    }

    /// Whether a check has recently ended an outage, and nothing has failed since.
    pub fn has_returned(&self, failures: &LastFailure, now: Instant) -> bool {
        let Some(returned_at) = self.last.lock().and_then(|last| last.returned_at) else {
            return false;
        };
        now < returned_at + RETURN_TTL && failures.read().is_none_or(|last| last.at <= returned_at)
    }

    fn record(
        &self,
        result: Result<(), FetchError>,
        failures: &LastFailure,
        started_at: Instant,
        now: Instant,
    ) {
        let was_unreachable = self.find_current(now).is_some_and(|last| !last.has_passed);
        let mut last = self.last.lock();
        let mut returned_at = last.and_then(|last| last.returned_at);
        match &result {
            Ok(()) if failures.record_connection(was_unreachable) => returned_at = Some(now),
            Ok(()) => {}
            Err(error) => failures.record(error.token(), error.to_string(), started_at),
        }
        *last = Some(CheckResult { at: started_at, has_passed: result.is_ok(), returned_at });
    }
}

/// Checks those `origins` that are due, all at once.
pub async fn check_origins(origins: Vec<Arc<Upstream>>, now: Instant) {
    let mut due = Vec::new();
    for origin in origins {
        let checked_at = origin.check.last.lock().map(|last| last.at);
        if checked_at.is_none_or(|at| now >= at + CHECK_INTERVAL) {
            due.push((checked_at, origin));
        }
    }
    due.sort_by_key(|(checked_at, _)| *checked_at);
    let mut checks = JoinSet::new();
    for (_, origin) in due.into_iter().take(MAX_CHECKS) {
        checks.spawn(run_check(origin));
    }
    drop(timeout(MAX_WAIT, checks.join_all()).await);
}

async fn run_check(origin: Arc<Upstream>) {
    let mut started_at = origin.check.started_at.lock().await;
    let now = origin.clock.mono();
    if started_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
        return;
    }
    *started_at = Some(now);
    let result = match origin.directory {
        Some(_) => check_directory(&origin).await,
        None => check_server(&origin).await,
    };
    origin.check.record(result, &origin.guard.counters.last_failure, now, origin.clock.mono());
}

async fn check_directory(origin: &Upstream) -> Result<(), FetchError> {
    let path = PathBuf::from(&origin.address);
    let result = sys::blocking(move || path.metadata()).await.map_err(io::Error::other).flatten();
    let upstream = origin.name.clone();
    result.map(drop).map_err(|source| FetchError::ConnectionRefused { upstream, source })
}

async fn check_server(origin: &Upstream) -> Result<(), FetchError> {
    let limit = origin.limits.connect.min(MAX_CONNECT_TIME);
    let mut stream = open_probe(origin, limit).await?;
    if origin.tls.is_some() {
        drop(timeout(CLOSE_TIME, stream.shutdown()).await); // spares its log an error
        return Ok(());
    }
    // A proxy on the way accepts before it has reached a distant origin, and resets the connection
    // if it cannot. Some servers close every connection that way, so a second one decides.
    let closing = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    if matches!(timeout(CLOSE_TIME, closing).await, Ok(Err(_))) {
        open_probe(origin, limit).await?;
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;
    use crate::resilience::last_failure::STATUS;

    fn time_out() -> Result<(), FetchError> {
        Err(FetchError::ConnectionTimeout { upstream: "o".to_owned(), limit: MAX_CONNECT_TIME })
    }

    #[test]
    fn a_result_ends_with_its_age_or_with_a_successful_request() {
        let (check, failures) = (ConnectionCheck::default(), LastFailure::default());
        let now = Instant::now();
        check.record(time_out(), &failures, now, now);
        assert!(check.has_failed(&failures, now) && check.find_success(now).is_none());
        assert!(!check.has_failed(&failures, now + RESULT_TTL));
        failures.record_success(false);
        assert!(!check.has_failed(&failures, now));
        check.record(Ok(()), &failures, now, now);
        assert_eq!(check.find_success(now), Some(now));
        assert_eq!(check.find_success(now + RESULT_TTL), None);
    }

    #[test]
    fn a_connection_ends_only_failures_that_it_disproves() {
        let rows = [
            ("connection_refused", false, true),
            ("http_response_timeout", false, false),
            ("http_response_timeout", true, true), // on a connection from before the cut
            (STATUS, true, false),
        ];
        for (kind, was_unreachable, want) in rows {
            let (check, failures) = (ConnectionCheck::default(), LastFailure::default());
            let now = Instant::now();
            if was_unreachable {
                check.record(time_out(), &failures, now, now);
            }
            failures.record(kind, String::new(), now);
            check.record(Ok(()), &failures, now, now);
            let got = (!failures.is_failing(), check.has_returned(&failures, now));
            assert_eq!(got, (want, want), "{kind} {was_unreachable}");
        }
    }
}
