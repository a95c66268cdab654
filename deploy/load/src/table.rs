//! The report as text: a table with one line per region.
//!
//! # Invariants
//! - Lines are as wide as their columns need, without colours.

use crate::columns::{Align, align_columns};
use crate::estimate::Estimate;
use crate::plan::results::HitRatios;
use crate::predict::{CauseCount, Prediction};
use crate::report::{CountedBy, Latency, LatencyDistribution, Report, TrafficStats};
use crate::sizes::format_bytes;

/// The complete report, ending with a line break.
pub fn render(report: &Report) -> String {
    let space = if report.predicted.is_some() { "\n" } else { "" };
    let pace = join_lines(&describe_real_pace(report));
    let gap = if pace.is_empty() { "" } else { "\n" };
    format!(
        "{}{pace}{gap}{}\n{}\n{}{space}{}",
        render_input(&report.input),
        join_lines(&headline(report)),
        align_rows(&region_rows(report)),
        align_rows(&latency_rows(report)),
        join_lines(&list_remarks(report))
    )
}

/// Max width of the lines about a log.
const MAX_WIDTH: usize = 100;

/// What was understood of a log, as a paragraph that ends with an empty line.
pub fn render_input(lines: &[String]) -> String {
    let Some((heading, details)) = lines.split_first() else { return String::new() };
    let mut text = format!("{heading}\n");
    for detail in details {
        let mut line = " ".to_owned();
        for word in detail.split(' ') {
            if line.len() + word.len() >= MAX_WIDTH {
                text.extend([&line, "\n"]);
                "   ".clone_into(&mut line);
            }
            line.extend([" ", word]);
        }
        text.extend([&line, "\n"]);
    }
    text + "\n"
}

pub(crate) const NEEDS_VALIDATORS: &str = "The upper limit for bytes needs ETag or Last-Modified on all responses, which a log does not show.";

/// The main result of a replay, in sentences.
pub(crate) fn describe_real_pace(report: &Report) -> Vec<String> {
    let Some(pace) = report.real_pace else { return Vec::new() };
    let up_to = if pace.models_expiry { "up to " } else { "" };
    let bytes = pace
        .ratios
        .byte_hit_ratio
        .map(|share| format!(" ({up_to}{} of the bytes)", format_ratio(Some(share))));
    let mut lines = vec![format!(
        "At the log's own pace, the edges will have a hit ratio of {}{}{}.",
        if pace.models_expiry { "" } else { "at most " },
        format_ratio(Some(pace.ratios.hit_ratio)),
        bytes.unwrap_or_default()
    )];
    let ttls = if pace.models_expiry {
        "and the TTLs of the responses"
    } else {
        "but no response had a TTL"
    };
    lines.push(format!("This is simulated with the times and POSTs of the log, {ttls}."));
    if pace.models_expiry && pace.ratios.byte_hit_ratio.is_some() {
        lines.push(NEEDS_VALIDATORS.to_owned());
    }
    let speed = pace.duration_seconds / report.duration_seconds;
    if speed >= 1.1 && !report.stopped {
        lines.push(format!(
            "The replay below was {speed:.1} times as fast, so fewer responses could expire."
        ));
    }
    lines
}

fn join_lines(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// The lines above the tables: the workload, and how hits were measured.
pub(crate) fn headline(report: &Report) -> Vec<String> {
    let ended = if report.stopped { ", stopped early" } else { "" };
    let mut lines = vec![
        format!("{}, seed {}", report.workload, report.seed),
        format!(
            "{} requests in {:.1} s, {:.0} requests/s, {}, {} connections per region, {}{ended}",
            report.total.requests,
            report.duration_seconds,
            report.total.requests_per_second,
            report.pace,
            report.connections,
            report.protocol,
        ),
    ];
    if report.warm_up > 0 {
        lines.push(format!("{} earlier requests warmed up the caches", report.warm_up));
    }
    lines.push(describe_counting(report.counted_by).to_owned());
    lines
}

/// The lines below the tables: predictions, causes, errors and notes.
pub(crate) fn list_remarks(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    let stats = &report.total;
    if let Some(predicted) = &report.predicted {
        let limit = if report.real_pace.is_some() { ", if nothing expires" } else { "" };
        lines.push(format!("predicted hit ratio: {}{limit}", describe_prediction(predicted)));
    }
    let estimates = [("memory", report.estimated), ("disk", report.estimated_by_disk)];
    for (item, estimate) in estimates {
        let Some(Estimate { half, twice, four_times }) = estimate else { continue };
        let [half, twice, four_times] =
            [half, twice, four_times].map(|item| format_ratio(Some(item)));
        lines.push(format!(
            "the edges' own estimates with half, twice and four times the {item}: {half}, {twice}, \
             {four_times}"
        ));
    }
    if !report.causes.is_empty() {
        let part = |part: &CauseCount| format!("{} {}", part.requests, part.cause.description());
        let parts: Vec<String> = report.causes.iter().map(part).collect();
        lines.push(format!("requests to the origin: {}", parts.join(", ")));
    }
    if let Some(causes) = report.misses_by_cause.as_ref().filter(|causes| !causes.is_empty()) {
        let mut causes: Vec<_> = causes.iter().collect();
        causes.sort_by(|(_, one), (_, other)| other.cmp(one));
        let parts: Vec<_> =
            causes.iter().map(|(cause, count)| format!("{count} {cause}")).collect();
        lines.push(format!("causes of misses, as the edges report them: {}", parts.join(", ")));
    }
    if stats.failed() > 0 {
        let kinds: Vec<String> =
            stats.errors.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        lines.push(format!("errors: {}", kinds.join(", ")));
        let examples = stats.error_examples.iter().map(|(kind, path)| format!("{kind} {path}"));
        lines.push(format!("  such as: {}", examples.collect::<Vec<_>>().join(", ")));
    }
    if let Some(since) = report.steady_since_seconds.filter(|since| *since > 0.0) {
        lines.push(format!("the hit ratio was steady from {since:.0} s on"));
    }
    lines.push(format!("measured on {}", report.machine));
    lines.extend(report.notes.iter().map(|note| format!("note: {note}")));
    lines
}

/// The prediction and its assumptions.
pub(crate) fn describe_prediction(predicted: &Prediction) -> String {
    let disk = predicted.disk.map(|size| format!(" and {} of disk", format_bytes(size)));
    let disk = disk.unwrap_or_default();
    let caches = match predicted.memory {
        Some(memory) => {
            format!(
                "caches of {}{disk} with the eviction policy {}",
                format_bytes(memory),
                predicted.policy
            )
        }
        None => "caches of unlimited capacity".to_owned(),
    };
    let on_disk = predicted.disk_hit_ratio.filter(|share| *share > 0.0);
    let on_disk = on_disk.map(|share| format!("; {} are only on disk", format_ratio(Some(share))));
    let HitRatios { hit_ratio, byte_hit_ratio } = predicted.ratios;
    let by_bytes =
        byte_hit_ratio.map(|bytes| format!(", {} of the bytes", format_ratio(Some(bytes))));
    format!(
        "{} of the requests{}, for {caches}{}",
        format_ratio(Some(hit_ratio)),
        by_bytes.unwrap_or_default(),
        on_disk.unwrap_or_default()
    )
}

/// Latency by claimed outcome.
pub(crate) fn latency_rows(report: &Report) -> Vec<Vec<String>> {
    let header = ["latency of", "requests", "p50", "p90", "p99", "p99.9", "max"];
    let row = |entry: &LatencyDistribution| {
        let all = entry.latency_seconds;
        let times = [all.p50, all.p90, all.p99, all.p99_9, all.max].map(format_duration);
        [entry.outcome.clone(), entry.answers.to_string()].into_iter().chain(times).collect()
    };
    let rows = report.latency.iter().map(row);
    [header.map(str::to_owned).to_vec()].into_iter().chain(rows).collect()
}

fn describe_counting(counted_by: CountedBy) -> &'static str {
    match counted_by {
        CountedBy::Origin => {
            "hit: measured by the origin's request counters; claimed: according to Cache-Status"
        }
        CountedBy::Edges => {
            "hit: measured by the edges' upstream counters; claimed: according to Cache-Status"
        }
        CountedBy::Nobody => {
            "hit: unknown without counters of the origin or edges; claimed: according to Cache-Status"
        }
    }
}

/// A table with measured and claimed ratios.
pub(crate) fn region_rows(report: &Report) -> Vec<Vec<String>> {
    let header = [
        "region",
        "requests",
        "errors",
        "hit",
        "byte hit",
        "claimed",
        "origin req",
        "origin bytes",
        "unique URLs",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "max",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for region in &report.regions {
        rows.push(build_row(region.region.as_str().to_owned(), &region.figures));
        if region.edges.len() > 1 {
            for edge in &region.edges {
                rows.push(build_row(format!("  {}", edge.edge), &edge.figures));
            }
        }
    }
    rows.push(build_row("total".to_owned(), &report.total));
    rows
}

fn build_row(name: String, stats: &TrafficStats) -> Vec<String> {
    let latency = |get: fn(&Latency) -> f64| {
        stats.latency_seconds.as_ref().map_or_else(placeholder, |all| format_duration(get(all)))
    };
    vec![
        name,
        stats.requests.to_string(),
        stats.failed().to_string(),
        format_ratio(stats.hit_ratio),
        format_ratio(stats.byte_hit_ratio),
        format_ratio(stats.claimed_hit_ratio),
        stats.origin_requests.map_or_else(placeholder, |count| count.to_string()),
        stats.origin_bytes.map_or_else(placeholder, format_bytes),
        stats.distinct.to_string(),
        latency(|all| all.p50),
        latency(|all| all.p90),
        latency(|all| all.p99),
        latency(|all| all.p99_9),
        latency(|all| all.max),
    ]
}

pub(crate) fn placeholder() -> String {
    "-".to_owned()
}

pub(crate) fn format_ratio(ratio: Option<f64>) -> String {
    ratio.map_or_else(placeholder, |ratio| format!("{:.2} %", ratio * 100.0))
}

/// Formats a duration with three digits, in a suitable unit.
pub(crate) fn format_duration(seconds: f64) -> String {
    match seconds {
        short if short < 0.01 => format!("{:.2}ms", short * 1e3),
        middle if middle < 0.1 => format!("{:.1}ms", middle * 1e3),
        long if long < 1.0 => format!("{:.0}ms", long * 1e3),
        seconds => format!("{seconds:.2}s"),
    }
}

/// Aligns the first column to the left, and the others to the right.
pub(crate) fn align_rows(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let columns: Vec<_> =
        (0..count).map(|index| if index == 0 { Align::Left } else { Align::Right }).collect();
    align_columns(rows, &columns)
}

#[cfg(test)]
mod tests {
    use super::{align_rows, format_bytes, format_duration, format_ratio};

    #[test]
    fn aligns_columns() {
        let rows = [["region", "n"], ["fra", "1000"], ["é", "2"]];
        let rows: Vec<Vec<String>> =
            rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
        assert_eq!(align_rows(&rows), "region     n\nfra     1000\né          2\n");
    }

    #[test]
    fn formats_values_briefly() {
        let rows = [(0.000_123, "0.12ms"), (0.0123, "12.3ms"), (0.123, "123ms"), (12.3, "12.30s")];
        for (seconds, want) in rows {
            assert_eq!(format_duration(seconds), want);
        }
        let rows = [(0, "0B"), (1023, "1023B"), (1024, "1.0KiB"), (5 << 30, "5.0GiB")];
        for (size, want) in rows {
            assert_eq!(format_bytes(size), want);
        }
        assert_eq!(format_ratio(Some(0.912_34)), "91.23 %");
        assert_eq!(format_ratio(None), "-");
    }
}
