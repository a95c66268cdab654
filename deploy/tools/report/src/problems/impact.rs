//! The figures of a problem: what visitors have got since it started. No I/O.

use std::collections::BTreeMap;

use meridian_control_wire::series::{EdgeSeries, ResponseKind, SeriesStep};
use schemars::JsonSchema;
use serde::Serialize;

use crate::traffic::{compute_share, format_share};

/// Max period of the figures, in seconds.
const IMPACT_SECONDS: u64 = 30;

/// Recent requests, since the problem has started.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ProblemImpact {
    seconds: u64,
    pub(super) requests: u64,
    /// Those served from the cache, fresh or stale.
    cached: u64,
    /// Those with a status of 500 or more, from an edge or a front door.
    failed: u64,
    /// Those whose client left before there was a response.
    abandoned: u64,
    /// Those that still wait for a response, after at least 5 s.
    waiting: u64,
}

/// Adds up the `series` of edges and the `failures` of front doors from `since` on.
pub(super) fn measure_impact(
    series: &[&EdgeSeries],
    failures: Option<&BTreeMap<u64, u64>>,
    since: u64,
    now: u64,
) -> ProblemImpact {
    let mut sum = SeriesStep::default();
    let mut seconds = 0;
    for series in series {
        let start = since.max(series.until.saturating_sub(IMPACT_SECONDS));
        for step in series.steps.iter().filter(|step| step.at >= start) {
            seconds = seconds.max(series.until.saturating_sub(step.at));
            sum.add(step);
        }
    }
    let at_edges = sum.count(&ResponseKind::ALL) + sum.waiting;
    // Edges report only up to their last sample, and both counts must end at the same time.
    let end = series.iter().map(|series| series.until).max().filter(|_| at_edges > 0);
    let mut at_fronts: u64 = 0;
    for (second, count) in failures.into_iter().flatten() {
        if *second >= since && end.is_none_or(|end| *second < end) {
            seconds = seconds.max(end.unwrap_or(now).saturating_sub(*second));
            at_fronts = at_fronts.saturating_add(*count);
        }
    }
    ProblemImpact {
        seconds,
        requests: at_edges.saturating_add(at_fronts),
        cached: sum.count(&[ResponseKind::Hit, ResponseKind::Stale]),
        failed: sum.count(&[ResponseKind::Error]).saturating_add(at_fronts),
        abandoned: sum.abandoned,
        waiting: sum.waiting,
    }
}

impl ProblemImpact {
    /// Whether some requests got an error or no response.
    pub(super) const fn has_losses(&self) -> bool {
        self.failed > 0 || self.abandoned > 0 || self.waiting > 0
    }

    pub(super) fn format_shares(&self) -> String {
        let format = |count| format_share(compute_share(count, self.requests));
        let unanswered = match self.abandoned + self.waiting {
            0 => String::new(),
            count => format!(" {} got no answer,", format(count)),
        };
        format!(
            "{} of requests in the last {} s were served from the cache,{unanswered} {} failed.",
            format(self.cached),
            self.seconds.max(1),
            format(self.failed)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_front_doors_over_the_same_period_as_edges() {
        let results = [(ResponseKind::Hit, 30)].into();
        let steps = vec![SeriesStep { at: 95, results, ..SeriesStep::default() }];
        let series = EdgeSeries { until: 100, steps, ..EdgeSeries::default() };
        let failures = BTreeMap::from([(80, 5), (96, 10), (102, 7)]);
        let measure = |since| {
            let impact = measure_impact(&[&series], Some(&failures), since, 103);
            (impact.requests, impact.failed, impact.seconds)
        };
        assert_eq!([0, 90, 101].map(measure), [(45, 15, 20), (40, 10, 5), (7, 7, 1)]);
    }
}
