//! What a plan says: the hit ratio, which TTL and size to choose, and the chart behind that.

use meridian_config::edge::Cache;
use meridian_config::units::{ByteSize, HumanDuration};

use crate::document::{Document, Section};
use crate::format::{format_bytes, format_count, format_period, format_share, format_thousands};
use crate::page::plot::{Colour, Curve, Plot};
use crate::page::scale::{Scale, format_number};
use crate::plan::results::{Column, Misses, Plan, Point, Recommendation, Unit};
use crate::plan::tables::{build_table, list_policy_tables, list_region_tables, list_tier_tables};

/// A shorter log misses the daily peak or the night, and with them many of the objects in use.
const MIN_SIZING_SECONDS: f64 = 12.0 * 3_600.0;

/// The report of a plan. Without `shows_policies`, eviction policies are among its details.
pub fn describe_plan(plan: &Plan, shows_policies: bool) -> Document {
    let columns = Vec::from_iter(
        plan.view
            .grid
            .columns
            .iter()
            .map(|column| (name_ttl(plan, column.ttl_seconds), column.points.as_slice())),
    );
    let title =
        if columns.len() > 1 { "Hit ratio by memory and TTL" } else { "Hit ratio by memory" };
    let mut table =
        build_table(title, plan.unit, &columns, |ratios| format_share(ratios.hit_ratio));
    // Bytes show why a size is recommended that adds few hits.
    let bytes = list_byte_ratios(plan);
    let cells = bytes.iter().map(|(_, share)| format_share(*share));
    if !bytes.is_empty() {
        let cells = ["by bytes".to_owned()].into_iter().chain(cells);
        table.rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell));
    }
    let mut sections = vec![table];
    sections.extend(list_tier_tables(plan, shows_policies));
    let mut details = vec![Section::from_lines("Misses and bytes", describe_traffic(plan))];
    if shows_policies {
        sections.extend(list_policy_tables(plan));
    } else {
        details.extend(list_policy_tables(plan));
    }
    details.extend(list_region_tables(plan));
    details.push(Section::from_lines("What was read", plan.input.clone()));
    details.push(Section::from_lines("Assumptions", plan.assumptions.clone()));

    let colours = Colour::SERIES.into_iter().cycle();
    let mut chart = plot_by_memory(plan.unit, columns.into_iter().zip(colours));
    chart.lines.extend((!bytes.is_empty()).then(|| Curve {
        colour: Colour::REQUESTS,
        name: "by bytes".to_owned(),
        points: bytes.iter().map(|(memory, share)| (*memory as f64, Some(share * 100.0))).collect(),
        is_limit: true, // it assumes a 304 for each expired response
    }));
    if let Some(Recommendation { memory, ratios, .. }) = plan.recommendation {
        chart.marks.push((memory as f64, "recommended".to_owned()));
        chart.dot =
            Some(((memory as f64, ratios.hit_ratio * 100.0), format_share(ratios.hit_ratio)));
    }
    Document {
        title: format!("Cache plan for {}", plan.trace),
        answer: state_answer(plan),
        advice: list_advice(plan),
        figures: list_figures(plan),
        plots: vec![chart],
        sections,
        doubts: list_doubts(plan),
        details,
    }
}

/// The byte hit ratio of each size, with the recommended TTL.
fn list_byte_ratios(plan: &Plan) -> Vec<(u64, f64)> {
    let column = plan.recommendation.and_then(|best| plan.view.grid.find_column(best.ttl_seconds));
    let points = column.into_iter().flat_map(|column| &column.points);
    points.filter_map(|point| Some((point.memory, point.ratios.byte_hit_ratio?))).collect()
}

fn name_ttl(plan: &Plan, ttl_seconds: Option<u64>) -> String {
    match ttl_seconds.or(plan.view.ttl_seconds) {
        Some(seconds) => HumanDuration::secs(seconds).to_string(),
        None if plan.forecast.models_expiry => "as given".to_owned(),
        None => "no expiry".to_owned(),
    }
}

fn describe_ttl(plan: &Plan, ttl_seconds: Option<u64>) -> String {
    let name = name_ttl(plan, ttl_seconds);
    let has_mixed_ttls = plan.forecast.models_expiry && plan.view.ttl_seconds.is_none();
    match ttl_seconds.or(plan.view.ttl_seconds) {
        Some(_) if has_mixed_ttls => format!("a TTL of at least {name}"),
        Some(_) => format!("a TTL of {name}"),
        None if has_mixed_ttls => "the given TTLs".to_owned(),
        None => name,
    }
}

/// `max`, or a range if `min` is clearly lower.
fn format_range(min: Option<f64>, max: f64) -> String {
    match min.filter(|min| min + 0.01 < max) {
        Some(min) => format!("{} to {}", format_share(min), format_share(max)),
        None => format_share(max),
    }
}

fn format_forecast(plan: &Plan) -> String {
    format_range(plan.forecast.min_hit_ratio, plan.forecast.ratios.hit_ratio)
}

fn count_all_requests(plan: &Plan) -> u64 {
    plan.total.requests + plan.other_requests
}

/// The forecast as a share of all requests of the log.
fn format_spared(plan: &Plan) -> String {
    let counted = plan.total.requests as f64 / count_all_requests(plan) as f64;
    let forecast = &plan.forecast;
    format_range(
        forecast.min_hit_ratio.map(|min| min * counted),
        forecast.ratios.hit_ratio * counted,
    )
}

fn state_answer(plan: &Plan) -> String {
    let size = plan.unit.format_memory(plan.forecast.memory);
    let caches = match (plan.regions.len(), plan.view.edges) {
        (0, 1) => format!("one cache of {size}"),
        (regions, 1) => format!("{regions} caches of {size}"),
        (0, edges) => format!("one cache of {edges} edges with {size} each,"),
        (regions, edges) => format!("{regions} caches of {edges} edges with {size} each,"),
    };
    let noun = if plan.other_requests > 0 { "successful GET" } else { "request" };
    format!(
        "{} of {} would be hits, with {caches} and {}.",
        format_forecast(plan),
        format_count(plan.total.requests, noun),
        describe_ttl(plan, None)
    )
}

fn list_advice(plan: &Plan) -> Vec<String> {
    let mut lines = describe_tiers(plan);
    if plan.other_requests > 0 {
        lines.push(format!(
            "The origin is spared {} of all {}, which include errors, redirects and POSTs.",
            format_spared(plan),
            format_count(count_all_requests(plan), "request")
        ));
    }
    match plan.recommendation {
        Some(best) => lines.extend(describe_recommendation(plan, best)),
        None => lines.push(format!("No TTL or size helps. {}", describe_misses(plan))),
    }
    let goal = format_number(plan.goal.hit_ratio * 100.0);
    for need in plan.goal.needs.iter().filter(|need| need.policy == plan.forecast.policy) {
        let size = plan.unit.format_need(need);
        lines.push(format!("For {goal} % with {}, {size} is enough.", describe_ttl(plan, None)));
    }
    lines
}

/// What the shield and the disks add to the forecast.
fn describe_tiers(plan: &Plan) -> Vec<String> {
    let forecast = &plan.forecast;
    let mut tiers = Vec::new();
    if let Some(shield) = &plan.shield
        && let Some(curve) = shield.curves.iter().find(|curve| curve.policy == forecast.policy)
        && let Some(point) = curve.points.iter().find(|point| point.memory == forecast.memory)
    {
        tiers.push(("shield", shield.memory, point.edges.hit_ratio + point.shield.hit_ratio));
    }
    if let Some(largest) = plan.disk.last()
        && let Some(point) = largest.points.iter().find(|point| point.memory == forecast.memory)
    {
        tiers.push(("disk", largest.disk, point.ratios.hit_ratio));
    }
    let describe = |(tier, size, hits)| {
        format!("A {tier} of {} makes that {}.", plan.unit.format_memory(size), format_share(hits))
    };
    tiers.into_iter().map(describe).collect()
}

/// Without times in the log, only a size is recommended.
fn has_ttl(plan: &Plan, best: Recommendation) -> bool {
    best.ttl_seconds.is_some() || plan.forecast.models_expiry
}

/// Why a log that covers these seconds cannot size a cache; `None` if it can.
pub(super) fn describe_short_log(seconds: Option<f64>) -> Option<String> {
    let period = format_period(seconds.filter(|seconds| *seconds < MIN_SIZING_SECONDS)?);
    Some(format!(
        "the log covers only {period}, and a whole day needs more memory: plan with a day's log"
    ))
}

fn format_recommended_size(plan: &Plan, best: Recommendation) -> String {
    let size = plan.unit.format_memory(best.memory);
    match describe_short_log(plan.duration_seconds) {
        Some(_) => format!("at least {size}"),
        None => size,
    }
}

/// How to give edges this much memory. A site file has no such key.
fn describe_capacity_setting(memory: u64) -> String {
    let capacity = ByteSize::mib(memory.div_ceil(1 << 20).max(1));
    if capacity > ByteSize::tib(1) {
        return "No edge has that much memory: plan with `--edges` or `--disk`.".to_owned();
    }
    let mut keys = format!("`cache.capacity = \"{capacity}\"`");
    // An edge refuses a cache that is smaller than its largest body.
    if capacity < Cache::default().max_body {
        keys += &format!(" and `cache.max_body = \"{}\"`", Cache::with_capacity(capacity).max_body);
    }
    format!("Use `meridian up --capacity {capacity}`, or {keys} in each edge's file.")
}

fn describe_recommendation(plan: &Plan, best: Recommendation) -> Vec<String> {
    let short_log = describe_short_log(plan.duration_seconds);
    let size = format_recommended_size(plan, best);
    let limit = if plan.forecast.min_hit_ratio.is_some() { "up to " } else { "" };
    let mut settings = size.clone();
    if has_ttl(plan, best) {
        settings = format!("{} and {size}", describe_ttl(plan, best.ttl_seconds));
    }
    let hits = format_share(best.ratios.hit_ratio);
    let mut lines = vec![format!("Recommended: {settings}, for {limit}{hits}.")];
    // People paste a setting without reading its caveat, so a short log gets none.
    if let Some(doubt) = &short_log {
        lines.push(format!("But {doubt}."));
    } else if plan.unit == Unit::Bytes {
        lines.push(describe_capacity_setting(best.memory));
    }
    if plan.unit == Unit::Objects {
        lines.push("The log has no sizes: for memory in bytes, add `--size 20KiB`.".to_owned());
    }
    if let Some(seconds) = best.ttl_seconds {
        // `s-maxage` would forbid stale responses in an outage.
        let header = format!("CDN-Cache-Control: max-age={seconds}");
        lines.push(format!("Give public pages `{header}`, and purge what changes."));
    }
    if best.ttl_seconds.is_some()
        && short_log.is_none()
        && plan.forecast.models_expiry
        && let Some(column) = plan.view.grid.find_column(None)
        && let Some(point) = column.find_memory_for_hits()
    {
        lines.push(format!(
            "If you keep {}, {} is enough, for {limit}{}.",
            describe_ttl(plan, None),
            plan.unit.format_memory(point.memory),
            format_share(point.ratios.hit_ratio)
        ));
        lines.extend(describe_byte_gain(plan, column, point));
    }
    lines
}

/// What more memory than `enough` would add. The table shows no bytes for this column.
fn describe_byte_gain(plan: &Plan, column: &Column, enough: Point) -> Option<String> {
    let larger = column.find_enough_memory().filter(|point| point.memory > enough.memory)?;
    Some(format!(
        "With {}, the cache sends {} of the bytes instead of {}.",
        plan.unit.format_memory(larger.memory),
        format_share(larger.ratios.byte_hit_ratio?),
        format_share(enough.ratios.byte_hit_ratio?)
    ))
}

fn list_figures(plan: &Plan) -> Vec<(String, String)> {
    let caption = format!("hits with {}", describe_ttl(plan, None));
    let mut figures = vec![(format_forecast(plan), caption)];
    if plan.other_requests > 0 {
        let all = format_thousands(count_all_requests(plan));
        figures.push((format_spared(plan), format!("of all {all} requests")));
    }
    if let Some(best) = plan.recommendation {
        if has_ttl(plan, best) {
            figures.push((name_ttl(plan, best.ttl_seconds), "recommended TTL".to_owned()));
        }
        figures.extend([
            (format_recommended_size(plan, best), "recommended memory".to_owned()),
            (format_share(best.ratios.hit_ratio), "hits as recommended".to_owned()),
        ]);
    }
    figures
}

fn list_doubts(plan: &Plan) -> Vec<String> {
    let forecast = &plan.forecast;
    let mut lines = Vec::from_iter(forecast.warning.iter().map(|text| text.replace('\n', " ")));
    lines.extend(plan.view.doubts.iter().map(|doubt| format!("Note: {doubt}.")));
    if forecast.ratios.byte_hit_ratio.is_some_and(|share| share < 0.0) {
        lines.push(EXTRA_BYTES.to_owned());
    }
    if forecast.min_hit_ratio.is_some() {
        let text = "Some URLs kept missing, so the table has upper limits. See why: `meridian traffic misses`";
        lines.push(text.to_owned());
    } else if forecast.logged_hit_ratio.is_none() {
        let text = "This log shows no cookies or Cache-Control. To check those on live traffic: `meridian site try`";
        lines.push(text.to_owned());
    }
    lines
}

const EXTRA_BYTES: &str =
    "Edges can fetch more bytes than clients read, because a range needs a whole file or slice.";

fn describe_traffic(plan: &Plan) -> Vec<String> {
    let mut lines = vec![describe_misses(plan)];
    let objects = format_count(plan.total.objects, "object");
    let Some(max) = plan.forecast.ratios.byte_hit_ratio else {
        lines.push(format!("The log has {objects} of unknown size."));
        return lines;
    };
    let min = plan.forecast.min_byte_hit_ratio;
    lines
        .push(format!("The log has {objects}, {} together.", format_bytes(plan.total.working_set)));
    lines.push(format!("The origin is spared {} of the bytes.", format_range(min, max)));
    if min.is_some_and(|min| min + 0.01 < max) {
        lines.push("The upper figure needs ETag or Last-Modified on all responses.".to_owned());
    }
    if min.is_some_and(|min| min < 0.0) {
        lines.push(EXTRA_BYTES.to_owned());
    }
    lines
}

fn describe_misses(plan: &Plan) -> String {
    let Misses { first, expired, served_stale, evicted, uncacheable, invalidated } =
        plan.forecast.misses;
    let mut causes = [
        (first, "first requests"),
        (expired, "expired"),
        (served_stale, "expired but served stale"),
        (evicted, "evicted"),
        (uncacheable, "not cacheable"),
        (invalidated, "after a POST or another write"),
    ];
    causes.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let causes = causes.into_iter().filter(|(share, _)| *share > 0.0);
    let causes = causes.map(|(share, cause)| format!("{} {cause}", format_share(share)));
    format!("Misses: {}.", Vec::from_iter(causes).join(", "))
}

/// A line of request hit ratios for each name.
pub(crate) fn plot_by_memory<'p>(
    unit: Unit,
    curves: impl Iterator<Item = ((String, &'p [Point]), Colour)>,
) -> Plot<'static> {
    let lines = Vec::from_iter(curves.map(|((name, points), colour)| {
        let place = |point: &Point| (point.memory as f64, Some(point.ratios.hit_ratio * 100.0));
        Curve { colour, name, points: points.iter().map(place).collect(), is_limit: false }
    }));
    let sizes = lines.iter().flat_map(|line| line.points.iter().map(|(size, _)| *size));
    Plot {
        title: "Hit ratio by memory per edge",
        x_axis: (Scale::log4(sizes), if unit == Unit::Bytes { format_tick } else { format_number }),
        y_axis: (Scale::Linear(100.0), |percent| format!("{percent} %")),
        lines,
        marks: Vec::new(),
        dot: None,
    }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates, far beyond any memory")]
fn format_tick(size: f64) -> String {
    format_bytes(size as u64)
}
