//! Renders a plan as text: what was read, the forecast, its assumptions, and tables with a row for
//! each cache size.

use meridian_config::units::HumanDuration;

use crate::plan::results::{
    DiskResult, Goal, HitRatios, Misses, Plan, Point, RegionCacheResult, RequiredMemory,
    ShieldResult, SimulationResult, TtlPoint, Unit,
};
use crate::sizes::format_bytes;
use crate::table::{NEEDS_VALIDATORS, align_rows, format_ratio, placeholder, render_input};

/// For a log without hits and misses. They come early, because most applications fail one of them.
const CONDITIONS: [&str; 2] = [
    "That assumes requests without cookies, and responses without no-cache, private, Vary or Set-Cookie.",
    "A log shows none of these. With them, it can be 0 % whatever the TTL: check with meridian site try.",
];

/// Renders the plan for only the forecast's policy, ending with a line break.
pub fn render_forecast(plan: &Plan) -> String {
    let mut plan = plan.clone();
    let policy = &plan.forecast.policy;
    let regions = plan.regions.iter_mut().map(|region| &mut region.outlook);
    for result in regions.chain([&mut plan.total]) {
        result.curves.retain(|curve| curve.policy == *policy);
    }
    plan.goal.needs.retain(|need| need.policy == *policy);
    if let Some(shield) = &mut plan.shield {
        shield.curves.retain(|curve| curve.policy == *policy);
    }
    render_head(&plan) + &render_details(&plan)
}

/// The plan with the tables of all its policies, ending with a line break.
pub fn render(plan: &Plan) -> String {
    let caches = if plan.regions.is_empty() { "" } else { ", all regions, a cache in each" };
    let policies = render_ratio_tables(plan, &plan.total, caches);
    format!("{}\n{policies}{}", render_head(plan), render_details(plan))
}

fn render_head(plan: &Plan) -> String {
    let [requests, best] = summarize_plan(plan);
    format!(
        "{}{}\n\n{}: {requests}\n{best}\n\nassumptions\n  {}\n\n{}\n{}",
        render_input(&plan.input),
        describe_forecast(plan).join("\n"),
        plan.trace,
        plan.assumptions.join("\n  "),
        name_ttl_table(plan),
        align_rows(&list_ttl_rows(plan)),
    )
}

/// The forecast, in sentences.
pub(super) fn describe_forecast(plan: &Plan) -> Vec<String> {
    let forecast = &plan.forecast;
    let percent = |ratios: &HitRatios| format_ratio(Some(ratios.hit_ratio));
    let size = |amount| match plan.unit {
        Unit::Bytes => format!("{} of memory", format_bytes(amount)),
        Unit::Objects => format!("memory for {amount} objects"),
    };
    let by_bytes = forecast.ratios.byte_hit_ratio;
    let min = forecast.min_hit_ratio.filter(|min| min + 0.005 < forecast.ratios.hit_ratio);
    let min_bytes = find_min_bytes(plan);
    let from = min_bytes.map(|min| format!("{} to ", format_ratio(Some(min)))).unwrap_or_default();
    let bound = match min {
        Some(_) => format!("{} to ", format_ratio(min)),
        None if forecast.models_expiry => String::new(),
        None => "at most ".to_owned(),
    };
    let mut lines = vec![format!(
        "You will get a hit ratio of {bound}{}{} with {}{}{}{}.",
        percent(&forecast.ratios),
        by_bytes
            .map(|share| format!(" ({from}{} of the bytes)", format_ratio(Some(share))))
            .unwrap_or_default(),
        size(forecast.memory),
        plan.region_cache
            .as_ref()
            .map(|result| format!(" at each of {} edges", result.edges))
            .unwrap_or_default(),
        if plan.regions.is_empty() { "" } else { " in each region" },
        if forecast.models_expiry { "" } else { ", if nothing expires" },
    )];
    if forecast.logged_hit_ratio.is_none() {
        lines.extend(CONDITIONS.map(str::to_owned));
    }
    if let Some(warning) = &forecast.warning {
        lines.extend(format!("WARNING: {warning}").lines().map(str::to_owned));
    }
    if min.is_some() {
        lines.push(
            "Expect the lower figure, unless your settings remove the cause of the log's misses."
                .to_owned(),
        );
    }
    if min.is_some() && by_bytes.is_some() {
        let note =
            "Bytes assume one size per URL. If only hits are compressed, their share is lower.";
        lines.push(note.to_owned());
    }
    if min_bytes.is_some() && forecast.misses.expired + forecast.misses.served_stale > 0.0 {
        lines.push(NEEDS_VALIDATORS.to_owned());
    }
    if min_bytes.or(by_bytes).is_some_and(|share| share < 0.0) {
        lines.push(
            "Below 0 %, edges fetch more than clients read: a range needs a whole file or slice."
                .to_owned(),
        );
    }
    if forecast.min_hit_ratio.is_some() {
        lines.push(
            "Some URLs kept missing in the log. A TTL may not help them: see meridian traffic misses."
                .to_owned(),
        );
    }
    let describe = |point: &TtlPoint| {
        format!("{} gives at most {}", format_ttl(point.ttl_seconds), percent(&point.ratios))
    };
    if forecast.models_expiry {
        lines.push(forecast.longer_ttl.as_ref().map_or_else(
            || "A longer TTL gains less than one point.".to_owned(),
            |point| format!("A TTL of at least {}.", describe(point)),
        ));
    } else if !forecast.other_ttls.is_empty() {
        let all: Vec<String> = forecast.other_ttls.iter().map(describe).collect();
        lines.push(format!("A TTL of {}.", all.join(", ")));
    }
    lines.push(forecast.more_memory.map_or_else(
        || "More memory gains less than one point.".to_owned(),
        |point| {
            format!(
                "More memory ({}) gives at most {}.",
                format_memory(plan.unit, point.memory),
                percent(&point.ratios)
            )
        },
    ));
    lines.push(describe_misses(forecast.misses));
    if forecast.logged_hit_ratio.is_some() {
        let note = "The plan cannot see cookies or the origin's headers, which can change this figure a lot.";
        lines.push(note.to_owned());
    }
    lines
}

/// The lower limit of the byte hit ratio, unless it is close to the upper one.
fn find_min_bytes(plan: &Plan) -> Option<f64> {
    let max = plan.forecast.ratios.byte_hit_ratio?;
    plan.forecast.min_byte_hit_ratio.filter(|min| min + 0.005 < max)
}

fn describe_misses(misses: Misses) -> String {
    let Misses { first, expired, served_stale, evicted, uncacheable, invalidated } = misses;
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
    let causes: Vec<String> =
        causes.map(|(share, cause)| format!("{} {cause}", format_ratio(Some(share)))).collect();
    format!("The rest reaches the origin: {}.", causes.join(", "))
}

fn format_ttl(seconds: u64) -> String {
    HumanDuration::secs(seconds).to_string()
}

pub(super) fn name_ttl_table(plan: &Plan) -> String {
    let by_ttl = match (plan.forecast.by_ttl.is_empty(), plan.forecast.models_expiry) {
        (true, _) => "",
        (false, true) => " and minimum TTL",
        (false, false) => " and TTL",
    };
    format!("hit ratio by memory{by_ttl} ({})", plan.forecast.policy)
}

/// A row for each cache size: the ratios as assumed, and the request hit ratios with other TTLs.
pub(super) fn list_ttl_rows(plan: &Plan) -> Vec<Vec<String>> {
    let forecast = &plan.forecast;
    let is_sized = plan.unit == Unit::Bytes;
    let mut header = vec!["memory".to_owned(), "requests".to_owned()];
    let bytes = if find_min_bytes(plan).is_some() { "max bytes" } else { "bytes" };
    header.extend(is_sized.then(|| bytes.to_owned()));
    let ttls = forecast.by_ttl.iter();
    header.extend(ttls.map(|curve| format!("TTL {}", format_ttl(curve.ttl_seconds))));
    let row = |(index, point): (usize, &Point)| {
        let mut row = vec![
            format_memory(plan.unit, point.memory),
            format_ratio(Some(point.ratios.hit_ratio)),
        ];
        row.extend(is_sized.then(|| format_ratio(point.ratios.byte_hit_ratio)));
        let others = forecast.by_ttl.iter().map(|curve| curve.points.get(index));
        row.extend(others.map(|point| format_ratio(point.map(|point| point.ratios.hit_ratio))));
        row
    };
    let curves = plan.total.curves.iter().filter(|curve| curve.policy == forecast.policy);
    [header]
        .into_iter()
        .chain(curves.flat_map(|curve| &curve.points).enumerate().map(row))
        .collect()
}

/// The goal, regions, peers, shield, disks and notes.
fn render_details(plan: &Plan) -> String {
    let mut text = describe_goal(plan, &plan.goal);
    for region in &plan.regions {
        let title = format!(", region {} ({} requests)", region.region, region.outlook.requests);
        text += &format!("\n{}", render_ratio_tables(plan, &region.outlook, &title));
    }
    if let Some(result) = &plan.region_cache {
        text += &format!(
            "\n{}\n{}",
            name_peer_table(result),
            align_rows(&list_peer_rows(plan, result))
        );
    }
    if let Some(shield) = &plan.shield {
        text += &format!(
            "\n{}\n{}",
            shield_title(plan, shield),
            align_rows(&shield_rows(plan, shield))
        );
    }
    if !plan.disk.is_empty() {
        text += &format!("\nrequest hit ratio {DISK_TITLE}\n");
        text += &align_rows(&disk_rows(plan, |ratios| Some(ratios.hit_ratio)));
        if plan.unit == Unit::Bytes {
            text += &format!("\nbyte hit ratio {DISK_TITLE}\n");
            text += &align_rows(&disk_rows(plan, |ratios| ratios.byte_hit_ratio));
        }
    }
    for note in &plan.notes {
        text += &format!("note: {note}\n");
    }
    text
}

/// The size of the workload, and the hit ratio with unlimited memory.
pub(super) fn summarize_plan(plan: &Plan) -> [String; 2] {
    let total = &plan.total;
    let size = match plan.unit {
        Unit::Bytes => format!("of {} together", format_memory(plan.unit, total.working_set)),
        Unit::Objects => "sizes not known".to_owned(),
    };
    let comma = if plan.unit == Unit::Bytes { "" } else { "," };
    let by_bytes = total.unlimited.byte_hit_ratio;
    let up_to = if find_min_bytes(plan).is_some() { "up to " } else { "" };
    let by_bytes =
        by_bytes.map(|bytes| format!(", {up_to}{} of the bytes", format_ratio(Some(bytes))));
    [
        format!("{} requests for {} objects{comma} {size}", total.requests, total.objects),
        format!(
            "with unlimited capacity: {} of the requests{}",
            format_ratio(Some(total.unlimited.hit_ratio)),
            by_bytes.unwrap_or_default()
        ),
    ]
}

/// A table for requests, and one for bytes if sizes are known.
fn render_ratio_tables(plan: &Plan, result: &SimulationResult, title: &str) -> String {
    let table = |ratios: fn(&HitRatios) -> Option<f64>| {
        align_rows(&list_policy_rows(plan.unit, result, ratios))
    };
    let mut text = format!("request hit ratio{title}\n{}", table(|ratios| Some(ratios.hit_ratio)));
    if plan.unit == Unit::Bytes {
        text += &format!("\nbyte hit ratio{title}\n{}", table(|ratios| ratios.byte_hit_ratio));
    }
    text
}

/// A row for each cache size with the ratios of all policies.
pub(super) fn list_policy_rows(
    unit: Unit,
    result: &SimulationResult,
    get: fn(&HitRatios) -> Option<f64>,
) -> Vec<Vec<String>> {
    let mut header = vec!["memory".to_owned()];
    header.extend(result.curves.iter().map(|curve| curve.policy.clone()));
    let points = result.curves.first().map(|curve| curve.points.as_slice()).unwrap_or_default();
    let row = |(index, point): (usize, &Point)| {
        let cells = result.curves.iter().map(|curve| curve.points.get(index));
        let cells = cells.map(|point| format_ratio(point.and_then(|point| get(&point.ratios))));
        [format_memory(unit, point.memory)].into_iter().chain(cells).collect()
    };
    [header].into_iter().chain(points.iter().enumerate().map(row)).collect()
}

fn describe_goal(plan: &Plan, goal: &Goal) -> String {
    let need = |need: &RequiredMemory| {
        format!("{} with {}", format_required(plan.unit, need), need.policy)
    };
    let needs: Vec<String> = goal.needs.iter().map(need).collect();
    format!(
        "\nmemory needed for a hit ratio of {}: {}\n",
        format_ratio(Some(goal.hit_ratio)),
        needs.join(", ")
    )
}

/// The memory that a policy needs.
pub(super) fn format_required(unit: Unit, need: &RequiredMemory) -> String {
    need.memory.map_or_else(|| "no size is enough".to_owned(), |size| format_memory(unit, size))
}

pub(super) fn name_peer_table(result: &RegionCacheResult) -> String {
    format!("hits and traffic between {} edges ({})", result.edges, result.policy)
}

/// A row for each cache size.
pub(super) fn list_peer_rows(plan: &Plan, result: &RegionCacheResult) -> Vec<Vec<String>> {
    let header = ["memory", "hits", "local hits", "to the owner", "from the owner, bytes"];
    let rows = result.points.iter().map(|point| {
        vec![
            format_memory(plan.unit, point.memory),
            format_ratio(Some(point.ratios.hit_ratio)),
            format_ratio(Some(point.local_hit_ratio)),
            format_ratio(Some(point.peer_ratio)),
            format_ratio(point.peer_byte_ratio),
        ]
    });
    [header.map(str::to_owned).to_vec()].into_iter().chain(rows).collect()
}

/// The title of the table for a shield.
pub(super) fn shield_title(plan: &Plan, shield: &ShieldResult) -> String {
    format!("with a shield of {} behind the caches", format_memory(plan.unit, shield.memory))
}

/// A row for each cache size and policy.
pub(super) fn shield_rows(plan: &Plan, shield: &ShieldResult) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["memory", "policy", "edges", "shield", "both", "both, bytes"].map(str::to_owned).to_vec(),
    ];
    for curve in &shield.curves {
        for point in &curve.points {
            let edges = point.edges;
            let at_shield = point.shield;
            let bytes = edges.byte_hit_ratio.zip(at_shield.byte_hit_ratio);
            rows.push(vec![
                format_memory(plan.unit, point.memory),
                curve.policy.clone(),
                format_ratio(Some(edges.hit_ratio)),
                format_ratio(Some(at_shield.hit_ratio)),
                format_ratio(Some(edges.hit_ratio + at_shield.hit_ratio)),
                bytes.map_or_else(placeholder, |(edges, at_shield)| {
                    format_ratio(Some(edges + at_shield))
                }),
            ]);
        }
    }
    rows
}

/// The title of the tables for disks.
pub(super) const DISK_TITLE: &str = "with a disk behind each cache (meridian)";

/// A row for each cache size with the ratios of all disks.
pub(super) fn disk_rows(plan: &Plan, get: fn(&HitRatios) -> Option<f64>) -> Vec<Vec<String>> {
    let title = |disk: &DiskResult| match disk.disk {
        0 => "no disk".to_owned(),
        size => format_memory(plan.unit, size),
    };
    let header = ["memory".to_owned()].into_iter().chain(plan.disk.iter().map(title)).collect();
    let points = plan.disk.first().map(|disk| disk.points.as_slice()).unwrap_or_default();
    let row = |(index, point): (usize, &Point)| {
        let cells = plan.disk.iter().map(|disk| disk.points.get(index));
        let cells = cells.map(|point| format_ratio(point.and_then(|point| get(&point.ratios))));
        [format_memory(plan.unit, point.memory)].into_iter().chain(cells).collect()
    };
    [header].into_iter().chain(points.iter().enumerate().map(row)).collect()
}

pub(super) fn format_memory(unit: Unit, amount: u64) -> String {
    match unit {
        Unit::Bytes => format_bytes(amount),
        Unit::Objects => amount.to_string(),
    }
}
