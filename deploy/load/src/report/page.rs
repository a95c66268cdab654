//! A report as an HTML page: hit ratio and load over time, latency, and the measured point on the
//! predicted curve.

use crate::page::plot::{AxisFormat, Colour, Curve, Plot, render_plots};
use crate::page::scale::{Scale, format_number};
use crate::page::{render_document, render_paragraphs, render_section, render_table};
use crate::plan::page::{BOUND_LEGEND, plot_hit_ratio};
use crate::plan::results;
use crate::report::{LatencyDistribution, Report};
use crate::table::{describe_real_pace, headline, latency_rows, list_remarks, region_rows};
use crate::timeline::Step;

/// Number of leading columns that go in the requests table; the rest are latencies.
const REQUEST_COLUMNS: usize = 9;

/// Renders the report as a complete HTML page.
pub fn render_page(report: &Report) -> String {
    let all = region_rows(report);
    let requests: Vec<Vec<String>> =
        all.iter().map(|row| row.iter().take(REQUEST_COLUMNS).cloned().collect()).collect();
    let latency: Vec<Vec<String>> = all
        .iter()
        .map(|row| row.iter().take(1).chain(row.iter().skip(REQUEST_COLUMNS)).cloned().collect())
        .collect();
    let body = [
        render_paragraphs(&report.input),
        render_paragraphs(&describe_real_pace(report)),
        render_paragraphs(&headline(report)),
        render_section("Requests", &render_table(1, &requests)),
        render_plots(&build_plots(report)),
        render_paragraphs(
            &report.predicted.iter().map(|_| BOUND_LEGEND.to_owned()).collect::<Vec<_>>(),
        ),
        render_section(
            "Latency",
            &(render_table(1, &latency) + &render_table(1, &latency_rows(report))),
        ),
        render_section("Remarks", &render_paragraphs(&list_remarks(report))),
    ];
    render_document("meridian load", &body.concat())
}

fn build_plots(report: &Report) -> Vec<Plot<'static>> {
    let mut all = Vec::new();
    if report.timeline.len() > 1 {
        all.extend(plot_timeline(&report.timeline));
    }
    if !report.latency.is_empty() {
        all.push(plot_latencies(&report.latency));
    }
    if let Some(predicted) = &report.predicted {
        let is_sized = predicted.ratios.byte_hit_ratio.is_some();
        let unit = if is_sized { results::Unit::Bytes } else { results::Unit::Objects };
        let title = "Hit ratio by the memory of each cache, predicted";
        let mut plot = plot_hit_ratio(unit, &predicted.outlook, predicted.policy.name(), title);
        if let (Some(memory), Some(ratio)) = (predicted.memory, report.total.hit_ratio) {
            plot.dot = Some(((memory as f64, ratio * 100.0), "measured".to_owned()));
        }
        all.push(plot);
    }
    all
}

fn new_plot(
    title: &str,
    lines: Vec<Curve>,
    x_axis: (Scale, AxisFormat),
    y_axis: (Scale, AxisFormat),
) -> Plot<'_> {
    Plot { title, lines, x_axis, y_axis, marks: Vec::new(), dot: None }
}

fn format_percent(value: f64) -> String {
    format!("{} %", format_number(value))
}

fn plot_timeline(steps: &[Step]) -> [Plot<'static>; 3] {
    let line = |colour, name: &str, value: &dyn Fn(&Step) -> Option<f64>| Curve {
        colour,
        name: name.to_owned(),
        points: steps.iter().map(|step| (step.seconds, value(step))).collect(),
        is_limit: false,
    };
    let end = steps.last().map_or(1.0, |step| step.seconds);
    let x_axis =
        (Scale::Linear(end), (|seconds| format!("{} s", format_number(seconds))) as AxisFormat);
    let percent_of = |ratio: Option<f64>| ratio.map(|ratio| ratio * 100.0);
    let ratios = vec![
        line(Colour::ATTEMPTS, "claimed", &|step| percent_of(step.claimed_hit_ratio)),
        line(Colour::HITS, "measured", &|step| percent_of(step.hit_ratio)),
    ];
    // Steps may have different lengths, so plot rates.
    let starts: Vec<f64> = [0.0].into_iter().chain(steps.iter().map(|step| step.seconds)).collect();
    let rate = |colour, name: &str, count: fn(&Step) -> u64| {
        let each = steps.iter().zip(&starts).filter(|(step, start)| step.seconds > **start);
        let rate = |(step, start): (&Step, &f64)| count(step) as f64 / (step.seconds - start);
        let points = each.map(|each| (each.0.seconds, Some(rate(each)))).collect();
        Curve { colour, name: name.to_owned(), points, is_limit: false }
    };
    let rates = vec![
        rate(Colour::REQUESTS, "requests", |step| step.requests),
        rate(Colour::ERRORS, "errors", |step| step.errors),
    ];
    let times = vec![
        line(Colour::REQUESTS, "p50", &|step| step.p50_seconds.map(|time| time * 1e3)),
        line(Colour::ERRORS, "p99", &|step| step.p99_seconds.map(|time| time * 1e3)),
    ];
    let top = Scale::linear(values(&rates));
    let scale = Scale::log10(values(&times));
    [
        new_plot("Hit ratio", ratios, x_axis, (Scale::Linear(100.0), format_percent)),
        new_plot("Requests per second", rates, x_axis, (top, format_number)),
        new_plot("Latency in milliseconds", times, x_axis, (scale, format_number)),
    ]
}

/// All values of `lines`.
fn values(lines: &[Curve]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| line.points.iter().filter_map(|(_, value)| *value))
}

/// Plots latency percentiles. The tail matters most to users, so the x axis counts nines: 99 % is
/// at 2, 99.9 % at 3.
fn plot_latencies(distributions: &[LatencyDistribution]) -> Plot<'static> {
    const END: f64 = 4.0;
    let line = |(distribution, colour): (&LatencyDistribution, Colour)| {
        let nines = |share: f64| -(1.0 - share).max(10_f64.powf(-END)).log10();
        let points =
            distribution.curve.iter().map(|(share, time)| (nines(*share), Some(time * 1e3)));
        Curve {
            colour,
            name: distribution.outcome.clone(),
            points: points.collect(),
            is_limit: false,
        }
    };
    let lines: Vec<Curve> = distributions.iter().zip(Colour::PALETTE).map(line).collect();
    let scale = Scale::log10(values(&lines));
    let share: AxisFormat = |nines| format_percent(100.0 - 100.0 * 10_f64.powf(-nines));
    let title = "Latency percentiles in milliseconds";
    new_plot(title, lines, (Scale::Linear(END), share), (scale, format_number))
}
