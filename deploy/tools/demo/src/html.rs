//! The report of a demo: one self-contained page without scripts.
//!
//! # Invariants
//! - Text of the report is escaped: it never becomes markup.

use meridian_load::document::{Document, Section};
use meridian_load::page::plot::{Colour, Curve, Plot};
use meridian_load::page::scale::{Scale, format_number};
use meridian_support::numbers::format_now;

use crate::edge_stats::BREAKER_STATES;
use crate::report::{Report, Sample, Step};
use crate::results::Results;
use crate::text::{list_checks, summarize_report};

/// A line of a plot: its colour, name and value.
type Series = (Colour, &'static str, fn(&Sample) -> Option<f64>);

const RESPONSES: [Series; 4] = [
    (Colour::REQUESTS, "all", |sample| Some(sample.requests as f64)),
    (Colour::HITS, "fresh", |sample| Some(sample.hits as f64)),
    (Colour::STALE, "stale", |sample| Some(sample.stale as f64)),
    (Colour::ERRORS, "errors", |sample| Some(sample.errors as f64)),
];

const ATTEMPTS: [Series; 1] = [(Colour::ATTEMPTS, "", |sample| Some(sample.attempts as f64))];

const BREAKER: [Series; 1] = [(Colour::ERRORS, "", |sample| {
    BREAKER_STATES.iter().position(|state| *state == sample.breaker).map(|at| at as f64)
})];

const LATENCIES: [Series; 3] = [
    (Colour::REQUESTS, "p50", |sample| sample.p50_ms),
    (Colour::ERRORS, "p99", |sample| sample.p99_ms),
    (Colour::HITS, "p99, cached", |sample| sample.stored_p99_ms),
];

const WAITING: [Series; 2] = [
    (Colour::ATTEMPTS, "in flight", |sample| Some(sample.in_flight as f64)),
    (Colour::STALE, "waiting", |sample| Some(sample.queue as f64)),
];

const RESOURCES: [Series; 2] = [
    (Colour::REQUESTS, "connections", |sample| Some(sample.connections as f64)),
    (Colour::HITS, "tasks", |sample| Some(sample.tasks as f64)),
];

/// A line is broken where there are no samples for this many seconds.
const MAX_GAP: f64 = 2.5;

pub(crate) fn render(report: &Report) -> String {
    let mut advice = summarize_report(report);
    let mut results = build_table("Results", report.results.build_table());
    results.lines.extend(report.results.caveat.map(str::to_owned));
    let mut plots =
        if report.timeline.is_empty() { Vec::new() } else { build_plots(report).into() };
    let title = "Second by second".to_owned();
    let others =
        Section { title, plots: plots.split_off(plots.len().min(1)), ..Section::default() };
    let describe = |step: &Step| format!("{:.0} s, {}: {}", step.at, step.phase, step.text);
    let steps = Section::from_lines("Steps", report.marks.iter().map(describe).collect());
    let document = Document {
        title: format!("Demo {}, {}", report.demo, format_now()),
        answer: advice.remove(0),
        advice,
        figures: list_figures(report),
        plots,
        sections: vec![results, build_table("Failed checks", list_checks(report, false)), others],
        doubts: Vec::new(),
        details: vec![steps, build_table("Checks", list_checks(report, true))],
    };
    document.render_html()
}

/// The figure of the answer, with and without the protection.
fn list_figures(report: &Report) -> Vec<(String, String)> {
    let Results { figure, unprotected_figure, .. } = &report.results;
    let runs = report.story.columns.zip(unprotected_figure.as_ref());
    let Some(([with, without], unprotected)) = runs else { return Vec::new() };
    vec![(figure.clone(), with.to_owned()), (unprotected.clone(), without.to_owned())]
}

/// Joins the two columns of text, because a phone has room for only one. An empty first cell
/// repeats the one above.
fn build_table(title: &str, mut rows: Vec<Vec<String>>) -> Section {
    let mut group = String::new();
    for (index, row) in rows.iter_mut().enumerate() {
        let first = row.remove(0);
        if !first.is_empty() {
            group = first;
        }
        if let Some(label) = row.first_mut() {
            *label = if index == 0 { String::new() } else { format!("{group} – {label}") };
        }
    }
    Section { title: title.to_owned(), rows, ..Section::default() }
}

fn build_plots(report: &Report) -> [Plot<'static>; 6] {
    let linear_scale = |series: &[Series]| {
        let values =
            series.iter().flat_map(|(_, _, metric)| report.timeline.iter().filter_map(metric));
        Scale::linear(values)
    };
    let plot = |title, series: &[Series]| plot(report, title, series, linear_scale(series));
    let times =
        LATENCIES.iter().flat_map(|(_, _, metric)| report.timeline.iter().filter_map(metric));
    let mut breaker = plot("Worst state of a breaker", &BREAKER);
    breaker.y_axis = (Scale::Linear(3.0), |state| {
        let names = BREAKER_STATES.iter().zip(0_u8..);
        let mut names = names.filter(|(_, at)| (f64::from(*at) - state).abs() < 0.5);
        names.next().map_or_else(String::new, |(name, _)| (*name).to_owned())
    });
    for line in &mut breaker.lines {
        line.points = to_staircase(&line.points);
    }
    [
        plot("Responses per second", &RESPONSES),
        plot("Attempts to reach the origin", &ATTEMPTS),
        breaker,
        self::plot(report, "Latency in milliseconds", &LATENCIES, Scale::log10(times)),
        plot("Requests of the edges to the origin", &WAITING),
        plot("Resources of the edges", &RESOURCES),
    ]
}

/// Converts points to a step line: states are discrete, so they are not interpolated.
fn to_staircase(points: &[(f64, Option<f64>)]) -> Vec<(f64, Option<f64>)> {
    let later = points.iter().skip(1);
    let step = |((at, before), (until, value)): (&(f64, Option<f64>), &(f64, _))| {
        [(*at, before.and(*value)), (*until, *value)]
    };
    points.iter().take(1).copied().chain(points.iter().zip(later).flat_map(step)).collect()
}

/// A plot over time, with a marker for each phase.
fn plot(report: &Report, title: &'static str, series: &[Series], y_scale: Scale) -> Plot<'static> {
    let samples = &report.timeline;
    let ends =
        samples.iter().map(|sample| sample.at).chain(report.marks.iter().map(|step| step.at));
    let line = |(colour, name, metric): &Series| {
        let mut points = Vec::with_capacity(samples.len());
        let mut last = 0.0;
        for sample in samples {
            if sample.at - last > MAX_GAP {
                points.push((last, None));
            }
            points.push((sample.at, metric(sample)));
            last = sample.at;
        }
        Curve { colour: *colour, name: (*name).to_owned(), points, is_limit: false }
    };
    Plot {
        title,
        lines: series.iter().map(line).collect(),
        x_axis: (Scale::Linear(ends.fold(1.0, f64::max)), |at| format!("{} s", format_number(at))),
        y_axis: (y_scale, format_number),
        marks: report.marks.iter().map(|step| (step.at, step.phase.clone())).collect(),
        dot: None,
    }
}

#[cfg(test)]
mod tests {
    use super::{render, to_staircase};
    use crate::args::DemoName;
    use crate::report::{Bound, Report, Sample};

    #[test]
    fn states_change_in_steps_and_are_not_known_in_gaps() {
        let steps =
            to_staircase(&[(1.0, Some(0.0)), (2.0, Some(3.0)), (2.0, None), (9.0, Some(1.0))]);
        let known: Vec<_> =
            steps.iter().map(|(at, state)| state.map(|state| (*at, state))).collect();
        let expected = [(1.0, 0.0), (1.0, 3.0), (2.0, 3.0)].map(Some);
        assert_eq!(known[..3], expected);
        assert_eq!(known[3..], [None, None, None, Some((9.0, 1.0))]);
    }

    #[test]
    fn contains_the_report_and_no_external_resource() {
        let mut report = Report::new(DemoName::Outage, 2, false);
        report.begin_phase("gone", "links <b> & \"such\" are cut");
        let breaker = "half-open".to_owned();
        let sample =
            Sample { at: 1.0, requests: 70, p99_ms: Some(3.0), breaker, ..Sample::default() };
        report.timeline.push(sample);
        report.check_count("nothing > everything", 0.0, Bound::Exactly(0.0));
        report.finish();
        let page = render(&report);
        assert!(page.contains("links &lt;b&gt; &amp; &quot;such&quot; are cut"), "{page}");
        assert!(page.contains("nothing &gt; everything"), "{page}");
        assert!(page.contains(report.story.lesson) && page.contains("<polyline"), "{page}");
        assert!(page.contains(">half-open</text>"), "{page}");
        assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
        for outside in ["http:", "https:", "<script", "<link", "src=", "@import", "url("] {
            assert!(!page.contains(outside), "{outside} in {page}");
        }
    }
}
