//! The last failure of an origin, for `GET /v1/status`. It affects no request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// The kind of a response with an error status.
pub(crate) const STATUS: &str = "status";
/// The kind of a failed health check.
pub(crate) const HEALTH_CHECK: &str = "health_check";

#[derive(Debug, Clone)]
pub struct Failure {
    pub kind: &'static str,
    pub message: String,
    pub at: Instant,
    /// The first of the failures in a row; `None` after a success.
    pub failing_since: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct LastFailure {
    /// Spares successes the lock.
    is_failing: AtomicBool,
    last: Mutex<Option<Failure>>,
}

fn is_connect_failure(kind: &str) -> bool {
    matches!(
        kind,
        "connection_refused" | "connection_timeout" | "dns_error" | "tls_certificate_error"
    )
}

impl LastFailure {
    pub(crate) fn record(&self, kind: &'static str, message: String, now: Instant) {
        let mut last = self.last.lock();
        let failing_since = last.as_ref().and_then(|last| last.failing_since).or(Some(now));
        *last = Some(Failure { kind, message, at: now, failing_since });
        self.is_failing.store(true, Ordering::Relaxed);
    }

    /// A passed health check ends only a failure of health checks or connections: requests may still
    /// fail.
    pub(crate) fn record_success(&self, is_check: bool) {
        if self.is_failing.load(Ordering::Relaxed)
            && let Some(last) = &mut *self.last.lock()
            && (!is_check || last.kind == HEALTH_CHECK || is_connect_failure(last.kind))
        {
            last.failing_since = None;
            self.is_failing.store(false, Ordering::Relaxed);
        }
    }

    /// Records that the origin accepts connections, and returns whether that ends a failure. If it
    /// `was_unreachable`, that also explains the requests that got no response.
    pub(crate) fn record_connection(&self, was_unreachable: bool) -> bool {
        let mut last = self.last.lock();
        let Some(last) = last.as_mut().filter(|last| last.failing_since.is_some()) else {
            return false;
        };
        let is_disproved = match last.kind {
            STATUS | HEALTH_CHECK => false,
            kind => was_unreachable || is_connect_failure(kind),
        };
        if is_disproved {
            last.failing_since = None;
            self.is_failing.store(false, Ordering::Relaxed);
        }
        is_disproved
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    pub fn read(&self) -> Option<Failure> {
        self.last.lock().clone()
    }
}
