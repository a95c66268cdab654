//! Derives per-second request counts from the cumulative counters of edges. No I/O.
//!
//! # Invariants
//! - A restarted edge starts again at zero, and a delayed sample of its counters is not mistaken
//!   for a restart.
//! - A count that an edge does not report is absent, not zero.

use std::collections::BTreeMap;

use serde::Serialize;

/// Counts of requests: since the start of an edge, or in a second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct RequestCounts {
    /// Completed client requests.
    pub requests: u64,
    /// Requests that needed no fetch of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hits: Option<u64>,
    /// Requests served with a stale response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale: Option<u64>,
    /// Requests with a 5xx response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub errors: Option<u64>,
    /// Requests to origins, each attempt counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u64>,
}

impl RequestCounts {
    /// Combines each count with the corresponding count of `other`.
    #[must_use]
    pub fn zip_with(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        let both = |one: Option<u64>, other: Option<u64>| Some(combine(one?, other.unwrap_or(0)));
        Self {
            requests: combine(self.requests, other.requests),
            hits: both(self.hits, other.hits),
            stale: both(self.stale, other.stale),
            errors: both(self.errors, other.errors),
            attempts: both(self.attempts, other.attempts),
        }
    }
}

/// Turns the counters of all edges into counts for each second.
#[derive(Debug, Default)]
pub(crate) struct RateMeter {
    last: BTreeMap<String, RequestCounts>,
}

impl RateMeter {
    /// The counts since the last call, by edge. Edges without requests are omitted.
    pub(crate) fn update(
        &mut self,
        now: impl IntoIterator<Item = (String, RequestCounts)>,
    ) -> BTreeMap<String, RequestCounts> {
        let mut deltas = BTreeMap::new();
        let mut last = BTreeMap::new();
        for (edge, now) in now {
            let before = self.last.get(&edge).copied();
            let Some(before) = before else {
                last.insert(edge, now); // the first sample is only the baseline
                continue;
            };
            // A small decrease is taken as a delayed sample, and a drop below half as a restart.
            let is_stale = now.requests < before.requests && now.requests >= before.requests / 2;
            if is_stale {
                last.insert(edge, before);
                continue;
            }
            let start =
                if now.requests < before.requests { RequestCounts::default() } else { before };
            let counts = now.zip_with(start, u64::saturating_sub);
            last.insert(edge.clone(), now);
            if counts.requests > 0 || counts.attempts.is_some_and(|attempts| attempts > 0) {
                deltas.insert(edge, counts);
            }
        }
        self.last = last;
        deltas
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{RateMeter, RequestCounts};

    fn counts(requests: u64, hits: u64) -> RequestCounts {
        let attempts = Some(requests - hits);
        RequestCounts { requests, hits: Some(hits), stale: Some(0), errors: Some(0), attempts }
    }

    fn second(meter: &mut RateMeter, now: RequestCounts) -> Option<RequestCounts> {
        meter.update([("fra-1".to_owned(), now)]).remove("fra-1")
    }

    #[test]
    fn counts_what_clients_got_in_a_second() {
        let mut meter = RateMeter::default();
        let rows = [
            (counts(100, 50), None, "what was before"),
            (counts(110, 57), Some(counts(10, 7)), "a second"),
            (counts(110, 57), None, "nothing"),
            (counts(109, 56), None, "a late copy"),
            (counts(112, 59), Some(counts(2, 2)), "nothing is lost by it"),
            (counts(3, 1), Some(counts(3, 1)), "a restart"),
        ];
        for (now, want, what) in rows {
            assert_eq!(second(&mut meter, now), want, "{what}");
        }
        assert_eq!(meter.update([]), BTreeMap::new());
    }

    #[test]
    fn leaves_out_what_edges_do_not_tell() {
        let mut meter = RateMeter::default();
        let old = |requests| RequestCounts { requests, ..RequestCounts::default() };
        assert_eq!(second(&mut meter, old(1)), None);
        let counted = second(&mut meter, old(5)).unwrap();
        assert_eq!(counted, old(4));
        assert_eq!(serde_json::to_string(&counted).unwrap(), r#"{"requests":4}"#);
    }
}
