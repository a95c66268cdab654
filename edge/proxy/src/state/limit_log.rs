//! Logs which configuration key has refused a request, or made the edge ignore a part of it.
//!
//! # Invariants
//! - Clients cause these lines, so each key gets at most one per [`INTERVAL`].

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

const INTERVAL: Duration = Duration::from_secs(60);

/// When each key was last logged.
#[derive(Debug, Default)]
pub struct LimitLog(Mutex<BTreeMap<&'static str, Entry>>);

#[derive(Debug)]
struct Entry {
    next_line: Instant,
    /// Requests since the last line.
    requests: u64,
}

impl LimitLog {
    /// Reports that `key` has limited a request. `site` is `None` before routing.
    pub(crate) fn report(&self, key: &'static str, site: Option<&str>, detail: &str, now: Instant) {
        if let Some(requests) = self.count_request(key, now) {
            warn!(key, site, detail, requests, "request limited by the configuration");
        }
    }

    /// The number of requests since the last line, if another line is due.
    fn count_request(&self, key: &'static str, now: Instant) -> Option<u64> {
        let mut entries = self.0.lock();
        let entry = entries.entry(key).or_insert(Entry { next_line: now, requests: 0 });
        entry.requests += 1;
        if now < entry.next_line {
            return None;
        }
        entry.next_line = now + INTERVAL;
        Some(mem::take(&mut entry.requests))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn logs_each_key_once_per_interval() {
        let (log, began) = (LimitLog::default(), Instant::now());
        let rows = [
            ("a", 0, Some(1)),
            ("a", 1, None),
            ("b", 1, Some(1)),
            ("a", 59, None),
            ("a", 60, Some(3)),
            ("a", 61, None),
        ];
        for (key, second, want) in rows {
            let now = began + Duration::from_secs(second);
            assert_eq!(log.count_request(key, now), want, "{key} at {second}s");
        }
    }
}
