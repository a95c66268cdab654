//! `meridian load compare`: compares two reports.
//!
//! # Invariants
//! - Figures that one of the reports lacks are not compared.

use serde::{Deserialize, Serialize};

use crate::report::{Latency, Report};
use crate::table::{absent, align, bytes, duration, ratio};

/// Two reports in comparison.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// Differences that make the reports hard to compare.
    pub notes: Vec<String>,
    /// One row per figure.
    pub rows: Vec<Row>,
}

/// A figure of both reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Its name.
    pub figure: String,
    /// Its unit.
    pub unit: Unit,
    /// Value in the first report.
    pub before: Option<f64>,
    /// Value in the second report.
    pub after: Option<f64>,
    /// The difference for ratios; else the relative change.
    pub change: Option<f64>,
}

/// Unit of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// From 0 to 1.
    Ratio,
    /// Seconds.
    Seconds,
    /// Bytes.
    Bytes,
    /// A number of things.
    Count,
}

/// Reads a figure from a report.
type Figure = fn(&Report) -> Option<f64>;

const FIGURES: [(&str, Unit, Figure); 16] = [
    ("hit ratio, measured", Unit::Ratio, |report| report.total.hit_ratio),
    ("hit ratio, claimed", Unit::Ratio, |report| report.total.claimed_hit_ratio),
    ("hit ratio, predicted", Unit::Ratio, |report| {
        report.predicted.as_ref().map(|predicted| predicted.ratios.hit_ratio)
    }),
    ("byte hit ratio, measured", Unit::Ratio, |report| report.total.byte_hit_ratio),
    ("requests/s", Unit::Count, |report| Some(report.total.requests_per_second)),
    ("requests", Unit::Count, |report| Some(report.total.requests as f64)),
    ("errors", Unit::Count, |report| Some(report.total.failed() as f64)),
    ("origin requests", Unit::Count, |report| Some(report.total.origin_requests? as f64)),
    ("origin bytes", Unit::Bytes, |report| Some(report.total.origin_bytes? as f64)),
    ("latency p50", Unit::Seconds, |report| latency(report, |all| all.p50)),
    ("latency p90", Unit::Seconds, |report| latency(report, |all| all.p90)),
    ("latency p99", Unit::Seconds, |report| latency(report, |all| all.p99)),
    ("latency p99.9", Unit::Seconds, |report| latency(report, |all| all.p99_9)),
    ("latency p99 of hits", Unit::Seconds, |report| outcome(report, "hit")),
    ("latency p99 of misses", Unit::Seconds, |report| outcome(report, "forwarded")),
    ("time spent in the load generator", Unit::Ratio, |report| Some(report.tool.busy)),
];

fn latency(report: &Report, of: fn(&Latency) -> f64) -> Option<f64> {
    report.total.latency_seconds.as_ref().map(of)
}

fn outcome(report: &Report, outcome: &str) -> Option<f64> {
    let found = report.latency.iter().find(|one| one.outcome == outcome);
    found.map(|one| one.latency_seconds.p99)
}

/// Compares two reports.
pub fn compare(before: &Report, after: &Report) -> Comparison {
    let differs = [
        ("workloads", before.workload != after.workload),
        ("seeds", before.seed != after.seed),
        ("paces", before.pace != after.pace),
        ("protocols", before.protocol != after.protocol),
        ("numbers of connections", before.connections != after.connections),
        ("machines", before.machine != after.machine),
    ];
    let notes = differs.into_iter().filter(|(_, differ)| *differ);
    let row = |(figure, unit, of): (&str, Unit, Figure)| {
        let (before, after) = (of(before), of(after));
        let change = before.zip(after).and_then(|(before, after)| match unit {
            Unit::Ratio => Some(after - before),
            _ => (before != 0.0).then(|| after / before - 1.0),
        });
        Row { figure: figure.to_owned(), unit, before, after, change }
    };
    Comparison {
        notes: notes.map(|(what, _)| format!("the {what} differ")).collect(),
        rows: FIGURES.map(row).to_vec(),
    }
}

/// The comparison as text, ending with a line break.
pub fn render(comparison: &Comparison) -> String {
    let mut rows = vec![["", "before", "after", "change"].map(str::to_owned).to_vec()];
    for row in &comparison.rows {
        let value = |value: Option<f64>| value.map_or_else(absent, |value| show(row.unit, value));
        let change = row.change.map_or_else(absent, |change| match row.unit {
            Unit::Ratio => format!("{:+.2} points", change * 100.0),
            _ => format!("{:+.1} %", change * 100.0),
        });
        rows.push(vec![row.figure.clone(), value(row.before), value(row.after), change]);
    }
    let notes: String = comparison.notes.iter().map(|note| format!("note: {note}\n")).collect();
    align(&rows) + &notes
}

#[expect(clippy::cast_possible_truncation, reason = "counts and bytes are whole and not negative")]
fn show(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Ratio => ratio(Some(value)),
        Unit::Seconds => duration(value),
        Unit::Bytes => bytes(value as u64),
        Unit::Count => format!("{value:.0}"),
    }
}
