//! The plots of load tests: hits, latency and origin load over time, and the predicted curve.

use crate::page::plot::{AxisFormat, Colour, Curve, Plot};
use crate::page::scale::{Scale, format_number};
use crate::plan::document::plot_by_memory;
use crate::plan::results::Unit;
use crate::report::Report;
use crate::timeline::Step;

/// A shorter step, as at the end of a run, has too few requests for a rate.
const MIN_STEP_SECONDS: f64 = 0.25;

/// Reads a value from a step that took this many seconds.
type Metric = fn(&Step, f64) -> Option<f64>;

const HITS: Metric = |step, _| Some(step.hit_ratio.or(step.claimed_hit_ratio)? * 100.0);
const P50: Metric = |step, _| Some(step.p50_seconds? * 1e3);
const P99: Metric = |step, _| Some(step.p99_seconds? * 1e3);
const REQUESTS: Metric = |step, seconds| Some(step.requests as f64 / seconds);
const ERRORS: Metric = |step, seconds| (step.errors > 0).then(|| step.errors as f64 / seconds);
const ORIGIN: Metric = |step, seconds| {
    Some((1.0 - step.hit_ratio?) * step.requests.saturating_sub(step.errors) as f64 / seconds)
};

/// A run with fewer steps is too short for plots over time.
const MIN_STEPS: usize = 5;

pub(super) fn plot_run(report: &Report) -> Vec<Plot<'static>> {
    let steps = &report.timeline;
    if steps.len() < MIN_STEPS {
        return Vec::from_iter(plot_latency(report));
    }
    let line = |name, colour, metric| trace_metric(steps, name, colour, metric);
    let latency = vec![line("p50", Colour::REQUESTS, P50), line("p99", Colour::STALE, P99)];
    let rates = vec![
        line("clients", Colour::REQUESTS, REQUESTS),
        line("origin", Colour::ATTEMPTS, ORIGIN),
        line("errors", Colour::ERRORS, ERRORS),
    ];
    let plots = [
        plot_over_time("Hit ratio in percent", vec![line("", Colour::HITS, HITS)], 100.0),
        plot_over_time("Latency in milliseconds", latency, 0.0),
        plot_over_time("Requests per second", rates, 0.0),
    ];
    plots.into_iter().flatten().collect()
}

/// The latency of hits and misses by percentile. `None` if no request succeeded.
fn plot_latency(report: &Report) -> Option<Plot<'static>> {
    report.latency.first()?;
    let lines = Vec::from_iter(report.latency.iter().map(|of| {
        let (name, colour) = match of.outcome.as_str() {
            "hit" => ("hits", Colour::HITS),
            "collapsed" => ("collapsed", Colour::STALE),
            "forwarded" => ("misses", Colour::ATTEMPTS),
            _ => ("unknown", Colour::REQUESTS),
        };
        let points = of.curve.iter().map(|(share, seconds)| (share * 100.0, Some(seconds * 1e3)));
        Curve { colour, name: name.to_owned(), points: points.collect(), is_limit: false }
    }));
    let values = lines.iter().flat_map(|line| &line.points).filter_map(|(_, value)| *value);
    Some(Plot {
        title: "Latency in milliseconds, by percentile",
        x_axis: (Scale::Linear(100.0), |share| format!("{} %", format_number(share))),
        y_axis: (Scale::log10(values), format_number),
        lines,
        marks: Vec::new(),
        dot: None,
    })
}

pub(crate) fn plot_comparison(before: &[Step], after: &[Step]) -> Vec<Plot<'static>> {
    let lines = |metric| {
        vec![
            trace_metric(before, "before", Colour::REQUESTS, metric),
            trace_metric(after, "after", Colour::ATTEMPTS, metric),
        ]
    };
    let plots = [
        plot_over_time("Hit ratio in percent", lines(HITS), 100.0),
        plot_over_time("Latency (p99) in milliseconds", lines(P99), 0.0),
        plot_over_time("Origin requests per second", lines(ORIGIN), 0.0),
    ];
    plots.into_iter().flatten().collect()
}

/// The measured hit ratio on the curve that the simulation predicts.
pub(super) fn plot_prediction(report: &Report) -> Option<Plot<'static>> {
    let predicted = report.predicted.as_ref()?;
    let unit = if predicted.ratios.byte_hit_ratio.is_some() { Unit::Bytes } else { Unit::Objects };
    let curves = predicted.outlook.curves.iter();
    let own = curves.filter(|curve| curve.policy == predicted.policy.name());
    let lines = own.map(|curve| ((String::new(), curve.points.as_slice()), Colour::ATTEMPTS));
    let mut plot = plot_by_memory(unit, lines);
    if let (Some(memory), Some(ratio)) = (predicted.memory, report.total.hit_ratio) {
        plot.dot = Some(((memory as f64, ratio * 100.0), "measured".to_owned()));
    }
    Some(plot)
}

fn trace_metric(steps: &[Step], name: &str, colour: Colour, metric: Metric) -> Curve {
    let mut points = Vec::new();
    let mut start = 0.0;
    for step in steps {
        if step.seconds - start >= MIN_STEP_SECONDS {
            points.push((step.seconds, metric(step, step.seconds - start)));
        }
        start = step.seconds;
    }
    Curve { colour, name: name.to_owned(), points, is_limit: false }
}

/// The y axis reaches at least `min_top`. `None` if the run was too short for a line.
fn plot_over_time(title: &'static str, lines: Vec<Curve>, min_top: f64) -> Option<Plot<'static>> {
    lines.iter().find(|line| line.points.len() > 1)?;
    let points = lines.iter().flat_map(|line| &line.points);
    let end = points.clone().map(|(seconds, _)| *seconds).fold(0.0, f64::max);
    let scale = Scale::linear(points.filter_map(|(_, value)| *value).chain([min_top]));
    let format_seconds: AxisFormat = |seconds| format!("{} s", format_number(seconds));
    let x_axis = (Scale::Linear(end), format_seconds);
    Some(Plot {
        title,
        lines,
        x_axis,
        y_axis: (scale, format_number),
        marks: Vec::new(),
        dot: None,
    })
}
