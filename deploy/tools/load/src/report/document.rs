//! What a load test says: its hit ratio, speed and errors, and what limits the hit ratio.

use crate::document::{Document, Section};
use crate::estimate::Estimate;
use crate::format::{
    format_bytes, format_count, format_duration, format_ratio, format_share, format_thousands,
    placeholder,
};
use crate::predict::{Cause, Prediction};
use crate::report::plots::{plot_prediction, plot_run};
use crate::report::{CountedBy, Latency, MissGroup, Report, TrafficStats, VisitorStats};

/// The report of a run.
pub fn describe_run(report: &Report) -> Document {
    let header = ["region", "requests", "errors", "hits", "to origin", "p50", "p99"];
    let rows = list_groups(report, false).into_iter().map(|(name, stats)| {
        let [p50, _, p99, ..] = format_latency(stats.latency_seconds);
        vec![
            name,
            stats.requests.to_string(),
            stats.failed().to_string(),
            stats.find_hit_ratio().map_or_else(placeholder, format_share),
            stats.origin_requests.map_or_else(placeholder, |count| count.to_string()),
            p50,
            p99,
        ]
    });
    let mut causes = Section::from_lines("Predictions and causes", list_causes(report));
    causes.plots.extend(plot_prediction(report));
    let mut advice = Vec::from_iter(report.failed_thresholds.iter().map(|text| format!("{text}.")));
    advice.push(state_answer(report));
    advice.extend(list_advice(report));
    let visitors = report.visitors.as_ref();
    let mut sections = Vec::from_iter(visitors.and_then(build_miss_list));
    sections.push(Section::from_rows("Measured in this run", &header, rows.collect()));
    let external = visitors.and_then(|visitors| visitors.external_asset.as_ref());
    let external =
        external.map(|url| format!("assets on other hosts were left out, such as {url}"));
    let time = report.started_at.get(..16).unwrap_or_default().replace('T', " ");
    Document {
        title: format!("Load test of {}, {time} UTC: {}", report.site, report.workload),
        answer: advice.remove(0),
        advice,
        figures: list_figures(report),
        plots: plot_run(report),
        sections,
        doubts: report.notes.iter().chain(&external).map(|note| format!("Note: {note}.")).collect(),
        details: vec![
            build_hit_table(report),
            build_latency_table(report),
            causes,
            Section::from_lines("What was read", report.input.clone()),
            Section::from_lines("Method", describe_method(report)),
        ],
    }
}

fn state_answer(report: &Report) -> String {
    let total = &report.total;
    let mut requests = format_count(total.requests, "request");
    if let Some(visitors) = &report.visitors {
        requests += &format!(" by {}", format_count(visitors.visits, "visitor"));
    }
    let assumption = if report.assumes_popularity {
        ",\n  assuming that the first URLs of the list are the most popular"
    } else {
        ""
    };
    let hits = total.find_hit_ratio().map(format_share);
    let mut caches = match list_serving_regions(report).len() {
        0 | 1 => "one cache".to_owned(),
        regions => format!("a cache in each of {regions} regions"),
    };
    if !report.shields.is_empty() {
        caches += " and a shield";
    }
    if total.failed() > 0 {
        let others = hits.map(|hits| format!("; {hits} of the others were hits{assumption}"));
        let failed = format_thousands(total.failed());
        return format!("{failed} of {requests} failed{}.", others.unwrap_or_default());
    }
    if let Some(hits) = format_real_pace(report) {
        return format!("{hits} of {requests} would be hits at the log's own pace, with {caches}.");
    }
    match hits {
        Some(hits) => {
            format!("{hits} of {requests} were hits and none failed, with {caches}{assumption}.")
        }
        None => format!("None of {requests} failed. To count hits, add --origin-stats."),
    }
}

fn list_serving_regions(report: &Report) -> Vec<&str> {
    let serving = report.regions.iter().filter(|region| region.figures.requests > 0);
    serving.map(|region| region.region.as_str()).collect()
}

fn format_real_pace(report: &Report) -> Option<String> {
    report.find_paced_hit_ratio().map(format_share)
}

fn describe_visits(visitors: &VisitorStats, total: &TrafficStats) -> Vec<String> {
    let kinds = [("Pages", visitors.pages), ("Assets", visitors.assets)];
    let kinds = kinds.iter().filter_map(|(kind, counts)| {
        let hits = format_share(total.claimed_hit_ratio.and(counts.compute_hit_ratio())?);
        Some(format!("{kind}: {hits} of {} were hits.", format_thousands(counts.responses)))
    });
    let mut lines = vec![Vec::from_iter(kinds).join(" ")];
    let excess = total.claimed_hit_ratio.zip(total.hit_ratio).map(|(claimed, all)| claimed - all);
    if excess.is_some_and(|excess| excess > 0.02) {
        lines.push(
            "The total is lower: the cache also sent requests of its own to the origin.".to_owned(),
        );
    }
    if visitors.were_repeated {
        let text =
            "The cache was warm: the same visits came once before. `--warm-up 0` skips that.";
        lines.push(text.to_owned());
    }
    if visitors.moved_requests > 0 {
        let moved = format_count(visitors.moved_requests, "request");
        lines.push(format!("Another region than the visitor's served {moved}."));
    }
    if visitors.page_seconds.is_some() {
        let [p50, _, p99, ..] = format_latency(visitors.page_seconds);
        lines.push(format!("A whole page with its assets: median {p50}, p99 {p99}."));
    }
    lines.retain(|line| !line.is_empty());
    lines
}

fn build_miss_list(visitors: &VisitorStats) -> Option<Section> {
    let lines = visitors.top_misses.iter().map(|MissGroup { path, cause, requests }| {
        format!("{} for `{path}`: {cause}", format_count(*requests, "request"))
    });
    visitors.top_misses.first()?;
    Some(Section::from_lines("What costs the origin most", lines.collect()))
}

fn list_advice(report: &Report) -> Vec<String> {
    let total = &report.total;
    let mut lines =
        report.visitors.as_ref().map(|of| describe_visits(of, total)).unwrap_or_default();
    for (kind, count) in &total.errors {
        let example = total.error_examples.get(kind).map(|path| format!(", such as {path}"));
        lines.push(format!("{count} {kind}{}", example.unwrap_or_default()));
    }
    if let Some(paced) = format_real_pace(report) {
        if let Some(hits) = total.find_hit_ratio().map(format_share).filter(|hits| *hits != paced) {
            lines.push(format!(
                "Expect {paced}, not the {hits} measured below: less expires in a fast replay."
            ));
        }
        lines.push(match list_serving_regions(report).as_slice() {
            all if !report.shields.is_empty() => format!(
                "To try other TTLs and sizes: `meridian load plan LOG --regions {} --shield SIZE`",
                all.join(",")
            ),
            [_] => "To try other TTLs and sizes: `meridian load plan LOG`".to_owned(),
            all => format!(
                "To try other TTLs and sizes: `meridian load plan LOG --regions {}`. Without that option it plans one cache, which hits more often.",
                all.join(",")
            ),
        });
    } else {
        lines.extend(explain_misses(report).map(str::to_owned));
    }
    let [p50, _, p99, ..] = format_latency(total.latency_seconds);
    if total.latency_seconds.is_some() {
        lines.push(format!(
            "{:.0} requests/s for {}, in {:.1} s{}. Latency: median {p50}, p99 {p99}.",
            total.requests_per_second,
            format_count(report.urls, "URL"),
            report.duration_seconds,
            if report.stopped { ", stopped early" } else { "" },
        ));
    }
    lines
}

/// What to do about the largest cause of misses.
fn explain_misses(report: &Report) -> Option<&'static str> {
    if report.total.find_hit_ratio()? >= 0.99 {
        let advice = "Real visitors may hit less often. To find out: `meridian load --visitors 20`";
        return report.visitors.is_none().then_some(advice);
    }
    let largest = report.causes.iter().max_by_key(|part| part.requests);
    match largest.map(|part| part.cause) {
        Some(Cause::First) => {
            Some("Misses were mainly first requests. To measure a warm cache, add `--warm-up N`")
        }
        Some(Cause::Capacity | Cause::Admission) => {
            Some("Misses were mainly due to a full cache: give it more memory, or a disk.")
        }
        Some(Cause::Lifetime) => Some("Misses were mainly expired responses: raise their TTL."),
        // Only Meridian's edges report causes.
        _ if report.misses_by_cause.is_some() => {
            Some("To see why requests missed: `meridian traffic misses`")
        }
        _ => None,
    }
}

fn list_figures(report: &Report) -> Vec<(String, String)> {
    let total = &report.total;
    let [.., p99, _, _] = format_latency(total.latency_seconds);
    let visitors = report.visitors.as_ref();
    let page_time = visitors.and_then(|visitors| visitors.page_seconds);
    let figures = [
        (format_real_pace(report), "hits at the log's own pace"),
        (total.find_hit_ratio().map(format_share), "hits in this run"),
        (page_time.map(|time| format_duration(time.p50)), "a whole page, median"),
        (Some(format!("{:.0}", total.requests_per_second)), "requests per second"),
        (Some(p99), "latency, p99"),
        (Some(format_thousands(total.failed())), "errors"),
    ];
    figures.into_iter().filter_map(|(value, caption)| Some((value?, caption.to_owned()))).collect()
}

/// The rows of a table: each region, optionally its edges, and the total.
fn list_groups(report: &Report, shows_edges: bool) -> Vec<(String, &TrafficStats)> {
    let mut groups = Vec::new();
    for region in &report.regions {
        groups.push((region.region.to_string(), &region.figures));
        if shows_edges && region.edges.len() > 1 {
            groups.extend(
                region.edges.iter().map(|edge| (format!("  {}", edge.edge), &edge.figures)),
            );
        }
    }
    groups.push(("total".to_owned(), &report.total));
    groups
}

fn build_hit_table(report: &Report) -> Section {
    let header = ["region", "requests", "errors", "measured", "claimed", "bytes", "from origin"];
    let rows = list_groups(report, true).into_iter().map(|(name, stats)| {
        vec![
            name,
            stats.requests.to_string(),
            stats.failed().to_string(),
            format_ratio(stats.hit_ratio),
            format_ratio(stats.claimed_hit_ratio),
            format_ratio(stats.byte_hit_ratio),
            stats.origin_bytes.map_or_else(placeholder, format_bytes),
        ]
    });
    Section::from_rows("Hit ratios", &header, rows.collect())
}

fn build_latency_table(report: &Report) -> Section {
    let groups = list_groups(report, true).into_iter();
    let groups = groups.map(|(name, stats)| (name, stats.latency_seconds));
    let outcomes = report.latency.iter().map(|of| (of.outcome.clone(), Some(of.latency_seconds)));
    let rows = groups
        .chain(outcomes)
        .map(|(name, latency)| [name].into_iter().chain(format_latency(latency)).collect());
    Section::from_rows("Latency", &["", "p50", "p90", "p99", "p99.9", "max"], rows.collect())
}

fn format_latency(latency: Option<Latency>) -> [String; 5] {
    match latency {
        Some(all) => [all.p50, all.p90, all.p99, all.p99_9, all.max].map(format_duration),
        None => std::array::from_fn(|_| placeholder()),
    }
}

fn list_causes(report: &Report) -> Vec<String> {
    let mut lines = Vec::from_iter(report.predicted.as_ref().map(describe_prediction));
    if let Some(bytes) = report.real_pace.and_then(|pace| pace.ratios.byte_hit_ratio) {
        lines.push(format!("at the log's own pace: up to {} of the bytes", format_share(bytes)));
    }
    for (item, estimate) in [("memory", report.estimated), ("disk", report.estimated_by_disk)] {
        let Some(Estimate { half, twice, four_times }) = estimate else { continue };
        let shares = [half, twice, four_times].map(format_share).join(", ");
        lines.push(format!(
            "the edges' estimates for half, twice and four times the {item}: {shares}"
        ));
    }
    if !report.causes.is_empty() {
        let parts = report.causes.iter();
        let parts = parts.map(|part| format!("{} {}", part.requests, part.cause.description()));
        lines.push(format!("requests to the origin: {}", Vec::from_iter(parts).join(", ")));
    }
    let mut causes = Vec::from_iter(report.misses_by_cause.iter().flatten());
    if !causes.is_empty() {
        causes.sort_by(|(_, one), (_, other)| other.cmp(one));
        let parts = Vec::from_iter(causes.iter().map(|(cause, count)| format!("{count} {cause}")));
        lines.push(format!("causes of misses, as the edges report them: {}", parts.join(", ")));
    }
    if let Some(since) = report.steady_since_seconds.filter(|since| *since > 0.0) {
        lines.push(format!("the hit ratio was steady from {since:.0} s on"));
    }
    lines
}

fn describe_prediction(predicted: &Prediction) -> String {
    let hits = format_ratio(Some(predicted.ratios.hit_ratio));
    let mut text = format!("predicted without expiry: {hits} of the requests");
    if predicted.ratios.byte_hit_ratio.is_some() {
        text += &format!(", {} of the bytes", format_ratio(predicted.ratios.byte_hit_ratio));
    }
    if let Some(memory) = predicted.memory {
        text += &format!(", for {} and the policy {}", format_bytes(memory), predicted.policy);
    }
    if let Some(disk) = predicted.disk {
        let share = format_ratio(predicted.disk_hit_ratio);
        text += &format!("; {share} are only on the disk of {}", format_bytes(disk));
    }
    text
}

fn describe_method(report: &Report) -> Vec<String> {
    let counter = match report.counted_by {
        CountedBy::Origin => "by the origin's counters",
        CountedBy::Edges => "by the edges' upstream counters",
        CountedBy::Nobody => "nowhere",
    };
    let Report { workload, seed, warm_up, pace, connections, protocol, machine, .. } = report;
    let clients = if report.visitors.is_some() {
        "connections of their own".to_owned()
    } else {
        format!("{connections} connections per region")
    };
    vec![
        format!("{workload}, seed {seed}, after a warm-up of {warm_up} requests"),
        format!("{pace}, {clients}, {protocol}"),
        format!("hits are measured {counter}, and claimed by Cache-Status"),
        format!("measured on {machine}"),
    ]
}
