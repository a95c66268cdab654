//! Limits that a run must keep, for CI.

use std::time::Duration;

use crate::format::{format_duration, format_ratio};
use crate::report::{Report, fraction};

/// The thresholds of a run. Shares are from 0 to 1.
#[derive(Debug, Clone, Copy, Default)]
pub struct Thresholds {
    /// Min hit ratio.
    pub min_hits: Option<f64>,
    /// Max share of failed requests.
    pub max_errors: Option<f64>,
    /// Max 99th percentile of the latency.
    pub max_p99: Option<Duration>,
}

impl Thresholds {
    /// A sentence for each threshold that failed. A figure that was not measured fails.
    pub fn list_failures(&self, report: &Report) -> Vec<String> {
        let total = &report.total;
        let hits = report.find_paced_hit_ratio().or(total.find_hit_ratio());
        let errors = fraction(total.failed(), total.requests);
        let p99 = total.latency_seconds.map(|latency| latency.p99);
        let share: fn(f64) -> String = |share| format_ratio(Some(share));
        let max_p99 = self.max_p99.map(|max| max.as_secs_f64());
        let rows = [
            ("--min-hits", "the hit ratio", self.min_hits, hits, "below", share),
            ("--max-errors", "the share of errors", self.max_errors, errors, "above", share),
            ("--max-p99", "the p99 latency", max_p99, p99, "above", format_duration),
        ];
        let mut failures = Vec::new();
        for (flag, figure, limit, value, side, format) in rows {
            let Some(limit) = limit else { continue };
            let Some(value) = value else {
                failures.push(format!("{flag} failed: {figure} was not measured"));
                continue;
            };
            // A ratio of exactly the limit may differ from it by a rounding error.
            let excess = if side == "below" { limit - value } else { value - limit };
            if excess > 1e-12 {
                let [value, limit] = [value, limit].map(format);
                failures.push(format!("{flag} failed: {figure} is {value}, {side} {limit}"));
            }
        }
        failures
    }
}
