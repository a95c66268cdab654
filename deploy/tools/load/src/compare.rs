//! `meridian load compare`: compares two reports.
//!
//! # Invariants
//! - A metric that is missing from either report is not compared.

use meridian_config::units::HumanDuration;
use serde::{Deserialize, Serialize};

use crate::document::{Document, Section};
use crate::format::{format_bytes, format_duration, format_ratio, format_share, placeholder};
use crate::report::plots::plot_comparison;
use crate::report::{Latency, Report};

/// The comparison of two reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// Differences that make the reports hard to compare.
    pub notes: Vec<String>,
    /// The settings of the CDN that differ, each with both values.
    #[serde(default)]
    pub settings: Vec<String>,
    /// One row per metric.
    pub rows: Vec<Row>,
}

/// One metric in both reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Name of the metric.
    pub figure: String,
    /// Its unit.
    pub unit: Unit,
    /// Value in the first report.
    pub before: Option<f64>,
    /// Value in the second report.
    pub after: Option<f64>,
    /// The absolute difference for ratios, otherwise the relative change.
    pub change: Option<f64>,
}

/// Unit of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// From 0 to 1.
    Ratio,
    /// Seconds.
    Seconds,
    /// Bytes.
    Bytes,
    /// A plain count.
    Count,
}

/// Reads a metric from a report.
type MetricGetter = fn(&Report) -> Option<f64>;

const METRICS: [(&str, Unit, MetricGetter); 16] = [
    ("hit ratio, measured", Unit::Ratio, |report| report.total.hit_ratio),
    ("hit ratio, claimed", Unit::Ratio, |report| report.total.claimed_hit_ratio),
    ("hit ratio, predicted", Unit::Ratio, find_prediction),
    ("byte hit ratio, measured", Unit::Ratio, |report| report.total.byte_hit_ratio),
    ("requests/s", Unit::Count, |report| Some(report.total.requests_per_second)),
    ("requests", Unit::Count, |report| Some(report.total.requests as f64)),
    ("errors", Unit::Count, |report| Some(report.total.failed() as f64)),
    ("origin requests", Unit::Count, |report| Some(report.total.origin_requests? as f64)),
    ("origin bytes", Unit::Bytes, |report| Some(report.total.origin_bytes? as f64)),
    ("latency p50", Unit::Seconds, |report| total_latency(report, |all| all.p50)),
    ("latency p90", Unit::Seconds, |report| total_latency(report, |all| all.p90)),
    ("latency p99", Unit::Seconds, |report| total_latency(report, |all| all.p99)),
    ("latency p99.9", Unit::Seconds, |report| total_latency(report, |all| all.p99_9)),
    ("latency p99 of hits", Unit::Seconds, |report| outcome_p99(report, "hit")),
    ("latency p99 of misses", Unit::Seconds, |report| outcome_p99(report, "forwarded")),
    ("time spent in the load generator", Unit::Ratio, |report| Some(report.tool.busy)),
];

/// The simulation lets nothing expire, so it says nothing about a run in which responses did.
fn find_prediction(report: &Report) -> Option<f64> {
    let is_short = |[shortest, _]: [u32; 2]| f64::from(shortest) < report.duration_seconds;
    let predicted = report.predicted.as_ref().filter(|_| !report.ttl_seconds.is_some_and(is_short));
    predicted.map(|predicted| predicted.ratios.hit_ratio)
}

/// Describes one setting of a run; `None` if the report does not show it.
type SettingGetter = fn(&Report) -> Option<String>;

const SETTINGS: [(&str, SettingGetter); 6] = [
    ("memory of each edge", |report| report.cache_bytes[0].map(format_bytes)),
    ("disk of each edge", |report| {
        let [memory, disk] = report.cache_bytes;
        memory.map(|_| disk.map_or("none".to_owned(), format_bytes))
    }),
    ("regions", |report| {
        Some(Vec::from_iter(report.regions.iter().map(|it| it.region.as_str())).join(", "))
    }),
    ("number of edges", |report| {
        Some(report.regions.iter().map(|region| region.edges.len()).sum::<usize>().to_string())
    }),
    ("shields", |report| {
        Some(if report.shields.is_empty() { "none".to_owned() } else { report.shields.join(", ") })
    }),
    ("warm-up", |report| Some(format!("{} requests", report.warm_up))),
];

fn format_ttls([shortest, longest]: [u32; 2]) -> String {
    let [min, max] = [shortest, longest].map(|seconds| HumanDuration::secs(seconds.into()));
    if longest.abs_diff(shortest) <= 1 { max.to_string() } else { format!("{min} to {max}") }
}

fn list_changed_settings(before: &Report, after: &Report) -> Vec<String> {
    let describe = |name, old, new| format!("{name}: {old} before, {new} after");
    let mut changes = Vec::new();
    // Caches report whole seconds, so the same TTL may seem one second shorter.
    if let (Some(old), Some(new)) = (before.ttl_seconds, after.ttl_seconds)
        && old.iter().zip(new).any(|(old, new)| old.abs_diff(new) > 1)
    {
        changes.push(describe("TTL", format_ttls(old), format_ttls(new)));
    }
    for (name, get) in SETTINGS {
        if let Some((old, new)) = get(before).zip(get(after)).filter(|(old, new)| old != new) {
            changes.push(describe(name, old, new));
        }
    }
    changes
}

fn total_latency(report: &Report, get: fn(&Latency) -> f64) -> Option<f64> {
    report.total.latency_seconds.as_ref().map(get)
}

fn outcome_p99(report: &Report, outcome: &str) -> Option<f64> {
    let found = report.latency.iter().find(|entry| entry.outcome == outcome);
    found.map(|entry| entry.latency_seconds.p99)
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
    let row = |(figure, unit, get): (&str, Unit, MetricGetter)| {
        let before = get(before);
        let after = get(after);
        let change = before.zip(after).and_then(|(before, after)| match unit {
            Unit::Ratio => Some(after - before),
            _ => (before != 0.0).then(|| after / before - 1.0),
        });
        Row { figure: figure.to_owned(), unit, before, after, change }
    };
    Comparison {
        notes: notes.map(|(what, _)| format!("the {what} differ")).collect(),
        settings: list_changed_settings(before, after),
        rows: METRICS.map(row).to_vec(),
    }
}

/// The report of a comparison.
pub fn describe_comparison(before: &Report, after: &Report) -> Document {
    let comparison = compare(before, after);
    let mut rows = Vec::new();
    for row in &comparison.rows {
        let value = |value: Option<f64>| {
            value.map_or_else(placeholder, |value| format_value(row.unit, value))
        };
        let change = row.change.map_or_else(placeholder, |change| match row.unit {
            Unit::Ratio => format!("{:+.2} points", change * 100.0),
            _ => format!("{:+.1} %", change * 100.0),
        });
        rows.push(vec![row.figure.clone(), value(row.before), value(row.after), change]);
    }
    let mut figures = Vec::new();
    let mut describe = |caption: &str, get: fn(&Report) -> Option<String>| {
        let [old, new] =
            [before, after].map(|report| get(report).unwrap_or_else(|| "unknown".to_owned()));
        figures.push((new.clone(), format!("{caption}; before: {old}")));
        format!("{old} to {new}")
    };
    let hits = describe("hits", |report| report.total.find_hit_ratio().map(format_share));
    let p99 =
        describe("p99 latency", |report| total_latency(report, |all| all.p99).map(format_duration));
    let errors = describe("errors", |report| Some(report.total.failed().to_string()));
    let settings =
        comparison.settings.iter().map(|change| format!("The runs differ in the {change}."));
    let doubts = comparison.notes.iter();
    let doubts =
        doubts.map(|note| format!("This may be because {note}: repeat the runs with equal ones."));
    Document {
        title: "Comparison of two load tests".to_owned(),
        answer: format!("Hits went from {hits}, p99 latency from {p99}, and errors from {errors}."),
        advice: settings.chain(doubts).collect(),
        figures,
        plots: plot_comparison(&before.timeline, &after.timeline),
        sections: vec![Section::from_rows("All figures", &["", "before", "after", "change"], rows)],
        ..Document::default()
    }
}

#[expect(clippy::cast_possible_truncation, reason = "counts and bytes are whole and not negative")]
fn format_value(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Ratio => format_ratio(Some(value)),
        Unit::Seconds => format_duration(value),
        Unit::Bytes => format_bytes(value as u64),
        Unit::Count => format!("{value:.0}"),
    }
}
