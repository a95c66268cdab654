//! The limits on concurrent work that were reached recently, for `meridian status`.
//!
//! Limits on one request, such as its size, do not belong here: any client can exceed them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const REPORT_TIME: Duration = Duration::from_secs(60);

/// When the limit of each configuration key was last reached.
#[derive(Debug, Default)]
pub struct ReachedLimits(Mutex<BTreeMap<&'static str, Instant>>);

impl ReachedLimits {
    pub fn record(&self, key: &'static str, now: Instant) {
        self.0.lock().insert(key, now);
    }

    /// The keys of the last minute, each with the message of its problem.
    pub fn list_recent(&self, now: Instant) -> Vec<(&'static str, String)> {
        let mut reached = self.0.lock();
        reached.retain(|_, at| now < *at + REPORT_TIME);
        reached.keys().map(|&key| (key, format!("{key} was reached in the last minute"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys;

    #[test]
    fn a_limit_is_listed_until_a_minute_after_it_was_last_reached() {
        let limits = ReachedLimits::default();
        let start = sys::now();
        limits.record("a", start);
        limits.record("a", start + REPORT_TIME);
        assert_eq!(limits.list_recent(start + REPORT_TIME).len(), 1);
        assert!(limits.list_recent(start + 2 * REPORT_TIME).is_empty());
    }
}
