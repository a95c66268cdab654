//! The statistics of a run, second by second.
//!
//! # Invariants
//! - At most [`MAX_STEPS`] steps are kept; beyond that, pairs are merged.

use serde::{Deserialize, Serialize};

use crate::counters::WindowCounters;
use crate::origin_series::OriginSeries;

/// A plot cannot show more steps.
const MAX_STEPS: usize = 600;

/// Counts of one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// End of the step, in seconds since the start.
    pub seconds: f64,
    /// Finished requests.
    pub requests: u64,
    /// Failed requests.
    pub errors: u64,
    /// Body bytes.
    pub bytes: u64,
    /// Share of responses that needed no request to the origin.
    pub hit_ratio: Option<f64>,
    /// Share of responses that the cache reported as hits or as collapsed.
    pub claimed_hit_ratio: Option<f64>,
    /// Median latency.
    pub p50_seconds: Option<f64>,
    /// 99th percentile of the latency.
    pub p99_seconds: Option<f64>,
}

impl Step {
    /// The step that ended at `seconds`; `origin_count` is the number of requests to the origin, if
    /// known.
    pub(crate) fn new(seconds: f64, window: &WindowCounters, origin_count: Option<f64>) -> Self {
        let served = window.requests - window.failed;
        let origin_count = origin_count
            .filter(|_| served > 0)
            .map(|origin_count| origin_count - window.relayed as f64);
        let value_at = |quantile| {
            let is_empty = window.latency.is_empty();
            (!is_empty).then(|| window.latency.value_at_quantile(quantile) as f64 / 1e6)
        };
        Self {
            seconds,
            requests: window.requests,
            errors: window.failed,
            bytes: window.bytes,
            hit_ratio: origin_count
                .map(|origin_count| (1.0 - origin_count / served as f64).clamp(0.0, 1.0)),
            claimed_hit_ratio: (window.claims > 0)
                .then(|| window.hits as f64 / (window.claims + window.unclaimed) as f64),
            p50_seconds: value_at(0.5),
            p99_seconds: value_at(0.99),
        }
    }
}

/// The steps so far.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    steps: Vec<(f64, WindowCounters)>,
    /// Number of windows per step.
    step_windows: usize,
    /// Number of windows in the last step.
    filled: usize,
}

impl Timeline {
    /// Adds the counts since the last call.
    pub(crate) fn add(&mut self, seconds: f64, mut window: WindowCounters) {
        let step_windows = self.step_windows.max(1);
        match self.steps.last_mut().filter(|_| self.filled < step_windows && self.filled > 0) {
            Some((end, last)) => {
                *end = seconds;
                last.drain_from(&mut window);
                self.filled += 1;
            }
            None => {
                self.steps.push((seconds, window));
                self.filled = 1;
            }
        }
        if self.steps.len() > MAX_STEPS {
            let mut old = std::mem::take(&mut self.steps).into_iter();
            while let Some((mut end, mut first)) = old.next() {
                if let Some((later, mut second)) = old.next() {
                    first.drain_from(&mut second);
                    end = later;
                }
                self.steps.push((end, first));
            }
            self.step_windows = step_windows * 2;
            self.filled = self.step_windows; // the next window begins a step
        }
    }

    /// The steps, including the requests at the origin.
    pub(crate) fn steps(&self, series: &OriginSeries) -> Vec<Step> {
        let mut begin = 0.0;
        let step = |(seconds, window): &(f64, WindowCounters)| {
            let origin_count =
                series.requests_between(std::mem::replace(&mut begin, *seconds), *seconds);
            Step::new(*seconds, window, origin_count)
        };
        self.steps.iter().map(step).collect()
    }
}

/// Allowed distance from the final hit ratio.
const STEADY_TOLERANCE: f64 = 0.02;

/// The time at which the hit ratio settled at its final value (the mean of the last quarter);
/// `None` if it never settled, or the run was too short.
pub(crate) fn steady_since(steps: &[Step]) -> Option<f64> {
    // Uses the claimed ratio, which is exact for each step, or else the measured one.
    let ratio = |step: &Step| Some((step.seconds, step.claimed_hit_ratio.or(step.hit_ratio)?));
    let ratios: Vec<(f64, f64)> = steps.iter().filter_map(ratio).collect();
    let end = ratios.get(ratios.len() - ratios.len() / 4..).filter(|end| end.len() >= 2)?;
    let last = end.iter().map(|(_, ratio)| ratio).sum::<f64>() / end.len() as f64;
    let unsteady = ratios.iter().rposition(|(_, ratio)| (ratio - last).abs() > STEADY_TOLERANCE);
    match unsteady {
        None => Some(0.0),
        Some(index) if index + end.len() < ratios.len() => {
            ratios.get(index).map(|(seconds, _)| *seconds)
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_STEPS, Step, Timeline, steady_since};
    use crate::counters::WindowCounters;
    use crate::origin_series::OriginSeries;

    #[test]
    fn long_runs_merge_steps_without_losses() {
        let mut timeline = Timeline::default();
        for second in 1..=2_000_u32 {
            let window =
                WindowCounters { requests: 3, hits: 1, claims: 2, ..WindowCounters::default() };
            timeline.add(f64::from(second), window);
        }
        let steps = timeline.steps(&OriginSeries::default());
        assert!(steps.len() <= MAX_STEPS && steps.len() > MAX_STEPS / 2, "{}", steps.len());
        assert_eq!(steps.iter().map(|step| step.requests).sum::<u64>(), 6_000);
        assert_eq!(steps.last().unwrap().seconds, 2_000.0);
        assert!(steps.iter().all(|step| step.claimed_hit_ratio == Some(0.5)));
    }

    #[test]
    fn finds_when_the_hit_ratio_settled() {
        let steps = |ratios: &[f64]| -> Vec<Step> {
            let mut timeline = Timeline::default();
            for (second, ratio) in (1_u32..).zip(ratios) {
                #[expect(clippy::cast_possible_truncation, reason = "of a hundred")]
                let hits = (ratio * 100.0) as u64;
                let window = WindowCounters { hits, claims: 100, ..WindowCounters::default() };
                timeline.add(f64::from(second), window);
            }
            timeline.steps(&OriginSeries::default())
        };
        let rows = [
            (&[0.1, 0.5, 0.8, 0.9, 0.9, 0.91, 0.9, 0.9][..], Some(3.0)),
            (&[0.9; 8], Some(0.0)),
            (&[0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8], None),
            (&[0.9, 0.9], None),
        ];
        for (ratios, want) in rows {
            assert_eq!(steady_since(&steps(ratios)), want, "{ratios:?}");
        }
    }
}
