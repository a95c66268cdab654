//! The results of an origin's connection checks, for reports. They affect no request.

use std::time::{Duration, Instant};

use meridian_edge_base::error::FetchError;
use parking_lot::Mutex;

use crate::resilience::last_failure::LastFailure;

/// An older result says nothing about the present.
const RESULT_TTL: Duration = Duration::from_secs(30);
/// Longer than the signs of an outage are reported without requests: a hang, or a half-open breaker.
const RETURN_TTL: Duration = Duration::from_secs(90);

/// The checks of one origin.
#[derive(Debug, Default)]
pub struct CheckResults {
    /// When the last one started. It stays locked during a check, so other reports wait for that.
    pub(crate) started_at: tokio::sync::Mutex<Option<Instant>>,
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

impl CheckResults {
    fn find_current(&self, now: Instant) -> Option<CheckResult> {
        self.last.lock().filter(|last| now < last.at + RESULT_TTL)
    }

    pub(crate) fn find_last_time(&self) -> Option<Instant> {
        self.last.lock().map(|last| last.at)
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

    pub(crate) fn record(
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

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;
    use crate::resilience::last_failure::STATUS;

    fn time_out() -> Result<(), FetchError> {
        Err(FetchError::ConnectionTimeout { upstream: "o".to_owned(), limit: Duration::ZERO })
    }

    #[test]
    fn a_result_ends_with_its_age_or_with_a_successful_request() {
        let (check, failures) = (CheckResults::default(), LastFailure::default());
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
            let (check, failures) = (CheckResults::default(), LastFailure::default());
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
