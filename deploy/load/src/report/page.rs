//! A report as an HTML page: hit ratio and load over time, latency, and the measured point on the
//! predicted curve.

use crate::page::plot::{Colour, Curve, Plot, Unit, plots};
use crate::page::scale::{Scale, number};
use crate::page::{document, paragraphs, section, table};
use crate::plan::outlook;
use crate::plan::page::{DASHED, hit_ratio};
use crate::report::{Distribution, Report};
use crate::table::{headline, outcomes, remarks, rows};
use crate::timeline::Step;

/// Columns of the table with requests; the others are latencies.
const REQUESTS: usize = 9;

/// Writes the page.
pub fn page(report: &Report) -> String {
    let all = rows(report);
    let requests: Vec<Vec<String>> =
        all.iter().map(|row| row.iter().take(REQUESTS).cloned().collect()).collect();
    let latency: Vec<Vec<String>> = all
        .iter()
        .map(|row| row.iter().take(1).chain(row.iter().skip(REQUESTS)).cloned().collect())
        .collect();
    let body = [
        paragraphs(&headline(report)),
        section("Requests", &table(1, &requests)),
        plots(&all_plots(report)),
        paragraphs(&report.predicted.iter().map(|_| DASHED.to_owned()).collect::<Vec<_>>()),
        section("Latency", &(table(1, &latency) + &table(1, &outcomes(report)))),
        section("Remarks", &paragraphs(&remarks(report))),
    ];
    document("meridian load", &body.concat())
}

fn all_plots(report: &Report) -> Vec<Plot<'static>> {
    let mut all = Vec::new();
    if report.timeline.len() > 1 {
        all.extend(over_time(&report.timeline));
    }
    if !report.latency.is_empty() {
        all.push(latencies(&report.latency));
    }
    if let Some(predicted) = &report.predicted {
        let is_sized = predicted.ratios.byte_hit_ratio.is_some();
        let unit = if is_sized { outlook::Unit::Bytes } else { outlook::Unit::Objects };
        let title = "Hit ratio by the memory of each cache, predicted";
        let mut plot = hit_ratio(unit, &predicted.outlook, predicted.policy.name(), title);
        if let (Some(memory), Some(ratio)) = (predicted.memory, report.total.hit_ratio) {
            plot.dot = Some(((memory as f64, ratio * 100.0), "measured".to_owned()));
        }
        all.push(plot);
    }
    all
}

fn plot(title: &str, lines: Vec<Curve>, across: (Scale, Unit), up: (Scale, Unit)) -> Plot<'_> {
    Plot { title, lines, across, up, marks: Vec::new(), dot: None }
}

fn percent(value: f64) -> String {
    format!("{} %", number(value))
}

fn over_time(steps: &[Step]) -> [Plot<'static>; 3] {
    let line = |colour, name: &str, value: &dyn Fn(&Step) -> Option<f64>| Curve {
        colour,
        name: name.to_owned(),
        points: steps.iter().map(|step| (step.seconds, value(step))).collect(),
        is_limit: false,
    };
    let end = steps.last().map_or(1.0, |step| step.seconds);
    let across = (Scale::Even(end), (|at| format!("{} s", number(at))) as Unit);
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
    let (top, scale) = (Scale::even(values(&rates)), Scale::powers(values(&times)));
    [
        plot("Hit ratio", ratios, across, (Scale::Even(100.0), percent)),
        plot("Requests per second", rates, across, (top, number)),
        plot("Latency in milliseconds", times, across, (scale, number)),
    ]
}

/// All values of `lines`.
fn values(lines: &[Curve]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| line.points.iter().filter_map(|(_, value)| *value))
}

/// The tail matters most to users, so it gets most of the axis: 99 % is at 2, 99.9 % at 3.
fn latencies(all: &[Distribution]) -> Plot<'static> {
    const END: f64 = 4.0;
    let line = |(of, colour): (&Distribution, Colour)| {
        let nines = |share: f64| -(1.0 - share).max(10_f64.powf(-END)).log10();
        let points = of.curve.iter().map(|(share, time)| (nines(*share), Some(time * 1e3)));
        Curve { colour, name: of.outcome.clone(), points: points.collect(), is_limit: false }
    };
    let lines: Vec<Curve> = all.iter().zip(Colour::SEVERAL).map(line).collect();
    let scale = Scale::powers(values(&lines));
    let share: Unit = |nines| percent(100.0 - 100.0 * 10_f64.powf(-nines));
    let title = "Latency percentiles in milliseconds";
    plot(title, lines, (Scale::Even(END), share), (scale, number))
}
