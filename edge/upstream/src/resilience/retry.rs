//! Decides whether a failed request is retried, at the same origin or another one.
//!
//! The delay ([`crate::resilience::backoff`]) and the retry budget
//! ([`crate::resilience::budget`]) are handled separately.
//!
//! # Invariants
//! - A request that may have been executed is only retried if it is repeatable.

use http::header::{ETAG, EXPIRES, LAST_MODIFIED};
use http::{HeaderMap, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_semantics::cache_control::CacheControl;

use crate::resilience::guard::RetryPolicy;

/// The result of an attempt.
#[derive(Debug, Clone, Copy)]
pub enum AttemptResult<'a> {
    Response(StatusCode, &'a HeaderMap),
    Failed(&'a FetchError),
}

/// The request state that the retry decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct RetryContext {
    /// Whether retries are enabled.
    pub is_enabled: bool,
    /// Retries so far.
    pub retries: u32,
    /// Whether the request may safely be sent again.
    pub is_repeatable: bool,
    /// Whether there is another origin that was not tried yet.
    pub has_others: bool,
    /// Whether a client is waiting that has no stale response to fall back on.
    pub is_needed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// Use this result.
    Stop,
    /// Try the next origin immediately: nothing was sent to the last one.
    Failover,
    /// Retry after a backoff and within the budget.
    Retry,
}

#[inline]
pub fn decide_retry(
    retry: &RetryPolicy,
    context: &RetryContext,
    result: AttemptResult<'_>,
) -> RetryDecision {
    let is_retryable = match result {
        AttemptResult::Response(status, headers) => {
            retry.has_status(status) && context.is_repeatable && !is_intentional(headers)
        }
        AttemptResult::Failed(error) if error.nothing_was_sent() && context.has_others => {
            return RetryDecision::Failover;
        }
        AttemptResult::Failed(error) => match error {
            FetchError::ConnectionRefused { .. }
            | FetchError::ConnectionTimeout { .. }
            | FetchError::DnsError { .. }
            | FetchError::TlsHandshake { .. } => true,
            FetchError::ConnectionTerminated { is_unprocessed, .. } => {
                *is_unprocessed || context.is_repeatable
            }
            FetchError::HttpResponseTimeout { .. } => context.is_repeatable && retry.timeouts,
            FetchError::ConnectionLimitReached { .. }
            | FetchError::MemoryLimitReached { .. }
            | FetchError::DestinationUnavailable { .. }
            | FetchError::SiteMismatch { .. }
            | FetchError::ConnectionWriteTimeout { .. }
            | FetchError::HttpResponseIncomplete { .. }
            | FetchError::HttpResponseHeaderSectionSize { .. }
            | FetchError::HttpProtocolError { .. }
            | FetchError::BucketRejected { .. }
            | FetchError::InternalRedirect { .. }
            | FetchError::RequestTooLarge { .. }
            | FetchError::UploadNotBuffered(_)
            | FetchError::HttpRequestError { .. }
            | FetchError::SharedFailure { .. }
            | FetchError::ProxyInternalError
            | FetchError::Cancelled => false,
        },
    };
    let is_allowed = context.is_enabled && context.is_needed && context.retries < retry.retries;
    if is_retryable && is_allowed { RetryDecision::Retry } else { RetryDecision::Stop }
}

/// Whether an error response is probably intended by the origin, not produced by a broken proxy: it
/// has validators or an explicit lifetime.
fn is_intentional(headers: &HeaderMap) -> bool {
    let directives = CacheControl::from_headers(headers);
    let lifetime = directives.s_maxage.or(directives.max_age);
    let has_validators = headers.contains_key(ETAG) || headers.contains_key(LAST_MODIFIED);
    has_validators || lifetime.map_or(headers.contains_key(EXPIRES), |time| !time.is_zero())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use super::*;
    use crate::resilience::backoff;

    const ZERO: Duration = Duration::ZERO;

    fn errors() -> [FetchError; 6] {
        let upstream = || "o".to_owned();
        [
            FetchError::ConnectionRefused { upstream: upstream(), source: io::Error::other("") },
            FetchError::HttpResponseTimeout { upstream: upstream(), limit: ZERO },
            FetchError::ConnectionLimitReached { upstream: upstream(), limit: 1 },
            FetchError::DestinationUnavailable { upstream: upstream(), retry_after: ZERO },
            FetchError::HttpRequestError { reason: "" },
            FetchError::HttpProtocolError { upstream: upstream(), reason: "" },
        ]
    }

    #[test]
    fn decides_about_retries() {
        use RetryDecision::{Failover, Retry, Stop};
        let [refused, late, full, open, of_client, broken] = &errors();
        let none = HeaderMap::new();
        let status = |code| AttemptResult::Response(StatusCode::from_u16(code).unwrap(), &none);
        let tries = RetryContext {
            is_enabled: true,
            retries: 0,
            is_repeatable: true,
            has_others: false,
            is_needed: true,
        };
        let post = RetryContext { is_repeatable: false, ..tries };
        let others = RetryContext { has_others: true, ..tries };
        let post_others = RetryContext { has_others: true, ..post };
        let off = RetryContext { is_enabled: false, ..tries };
        let off_others = RetryContext { has_others: true, ..off };
        let covered = RetryContext { is_needed: false, ..tries };
        let spent = RetryContext { retries: 2, ..tries };
        let rows = [
            (tries, status(503), Retry),
            (tries, status(500), Stop),
            (tries, status(200), Stop),
            (post, status(503), Stop),
            (others, status(503), Retry),
            (off, status(503), Stop),
            (covered, status(503), Stop),
            (spent, status(503), Stop),
            (tries, AttemptResult::Failed(refused), Retry),
            (post, AttemptResult::Failed(refused), Retry), // nothing was sent
            (others, AttemptResult::Failed(refused), Failover),
            (post_others, AttemptResult::Failed(refused), Failover),
            (off, AttemptResult::Failed(refused), Stop),
            (off_others, AttemptResult::Failed(refused), Failover),
            (covered, AttemptResult::Failed(refused), Stop),
            (spent, AttemptResult::Failed(refused), Stop),
            (tries, AttemptResult::Failed(late), Stop), // a retry would slow the origin down further
            (others, AttemptResult::Failed(late), Stop),
            (tries, AttemptResult::Failed(full), Stop),
            (others, AttemptResult::Failed(full), Failover),
            (tries, AttemptResult::Failed(open), Stop),
            (others, AttemptResult::Failed(open), Failover),
            (others, AttemptResult::Failed(of_client), Stop),
            (others, AttemptResult::Failed(broken), Stop),
        ];
        let retry = RetryPolicy {
            enabled: None,
            retries: 2,
            statuses: vec![502, 503, 504],
            timeouts: false,
            backoff: backoff::BackoffSettings { base: ZERO, max: ZERO },
        };
        for (row, (tries, ended, want)) in rows.into_iter().enumerate() {
            assert_eq!(decide_retry(&retry, &tries, ended), want, "row {row}: {tries:?} {ended:?}");
        }
        let patient = RetryPolicy { timeouts: true, ..retry };
        assert_eq!(decide_retry(&patient, &tries, AttemptResult::Failed(late)), Retry);
        assert_eq!(decide_retry(&patient, &post, AttemptResult::Failed(late)), Stop);
    }

    #[test]
    fn intended_errors_are_not_retried() {
        let rows = [
            ("content-type", "text/html", false),
            ("cache-control", "no-store", false),
            ("cache-control", "max-age=0", false),
            ("cache-control", "max-age=60", true),
            ("cache-control", "max-age=0, s-maxage=60", true),
            ("expires", "Sun, 06 Nov 1994 08:49:37 GMT", true),
            ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT", true),
            ("etag", "\"1\"", true),
        ];
        for (name, value, want) in rows {
            let fields = [(name.parse().unwrap(), value.parse().unwrap())];
            assert_eq!(is_intentional(&HeaderMap::from_iter(fields)), want, "{name}: {value}");
        }
    }
}
