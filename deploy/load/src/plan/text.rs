//! A plan as text: the answer, its assumptions, and tables with a line for each store size.

use meridian_config::units::HumanDuration;

use crate::plan::outlook::{
    DiskOutlook, Goal, Misses, Need, Outlook, Plan, Point, Ratios, ShieldOutlook, TtlPoint, Unit,
};
use crate::table::{absent, align, bytes, ratio};

/// The plan for the policy of its forecast, ending with a line break.
pub fn render_forecast(plan: &Plan) -> String {
    let mut plan = plan.clone();
    let policy = &plan.forecast.policy;
    let regions = plan.regions.iter_mut().map(|region| &mut region.outlook);
    for outlook in regions.chain([&mut plan.total]) {
        outlook.curves.retain(|curve| curve.policy == *policy);
    }
    plan.goal.needs.retain(|need| need.policy == *policy);
    if let Some(shield) = &mut plan.shield {
        shield.curves.retain(|curve| curve.policy == *policy);
    }
    render_head(&plan) + &render_details(&plan)
}

/// The plan with the tables of all its policies, ending with a line break.
pub fn render(plan: &Plan) -> String {
    let stores = if plan.regions.is_empty() { "" } else { ", all regions, a cache in each" };
    let policies = outlook(plan, &plan.total, stores);
    format!("{}\n{policies}{}", render_head(plan), render_details(plan))
}

fn render_head(plan: &Plan) -> String {
    let [requests, best] = summary(plan);
    format!(
        "{}\n\n{}: {requests}\n{best}\n\nassumptions\n  {}\n\n{}\n{}",
        describe_forecast(plan).join("\n"),
        plan.trace,
        plan.assumptions.join("\n  "),
        name_ttl_table(plan),
        align(&list_ttl_rows(plan)),
    )
}

/// The answer, in sentences.
pub(super) fn describe_forecast(plan: &Plan) -> Vec<String> {
    let forecast = &plan.forecast;
    let percent = |ratios: &Ratios| ratio(Some(ratios.hit_ratio));
    let size = |amount| match plan.unit {
        Unit::Bytes => format!("{} of memory", bytes(amount)),
        Unit::Objects => format!("memory for {amount} objects"),
    };
    let of_bytes = forecast.ratios.byte_hit_ratio;
    let mut lines = vec![format!(
        "You will get a hit ratio of {}{}{} with {}{}{}.",
        if forecast.models_expiry { "" } else { "at most " },
        percent(&forecast.ratios),
        of_bytes.map(|share| format!(" ({} of the bytes)", ratio(Some(share)))).unwrap_or_default(),
        size(forecast.memory),
        if plan.regions.is_empty() { "" } else { " in each region" },
        if forecast.models_expiry { "" } else { ", if nothing expires" },
    )];
    let gives = |point: &TtlPoint| {
        format!("{} gives {}", format_ttl(point.ttl_seconds), percent(&point.ratios))
    };
    if forecast.models_expiry {
        lines.push(forecast.longer_ttl.as_ref().map_or_else(
            || "A longer TTL gains less than one point.".to_owned(),
            |point| format!("A TTL of at least {}.", gives(point)),
        ));
    } else if !forecast.other_ttls.is_empty() {
        let all: Vec<String> = forecast.other_ttls.iter().map(gives).collect();
        lines.push(format!("A TTL of {}.", all.join(", ")));
    }
    lines.push(forecast.more_memory.map_or_else(
        || "More memory gains less than one point.".to_owned(),
        |point| {
            format!(
                "More memory ({}) gives {}.",
                memory(plan.unit, point.memory),
                percent(&point.ratios)
            )
        },
    ));
    lines.push(describe_misses(forecast.misses));
    lines
}

fn describe_misses(misses: Misses) -> String {
    let Misses { first, expired, served_stale, evicted, uncacheable } = misses;
    let mut causes = [
        (first, "first requests"),
        (expired, "expired"),
        (served_stale, "expired but served stale"),
        (evicted, "evicted"),
        (uncacheable, "not cacheable"),
    ];
    causes.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let causes = causes.into_iter().filter(|(share, _)| *share > 0.0);
    let causes: Vec<String> =
        causes.map(|(share, cause)| format!("{} {cause}", ratio(Some(share)))).collect();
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

/// A row for each store size: the ratios as assumed, and those of requests with other TTLs.
pub(super) fn list_ttl_rows(plan: &Plan) -> Vec<Vec<String>> {
    let (forecast, is_sized) = (&plan.forecast, plan.unit == Unit::Bytes);
    let mut header = vec!["memory".to_owned(), "requests".to_owned()];
    header.extend(is_sized.then(|| "bytes".to_owned()));
    let ttls = forecast.by_ttl.iter();
    header.extend(ttls.map(|curve| format!("TTL {}", format_ttl(curve.ttl_seconds))));
    let row = |(at, point): (usize, &Point)| {
        let mut row = vec![memory(plan.unit, point.memory), ratio(Some(point.ratios.hit_ratio))];
        row.extend(is_sized.then(|| ratio(point.ratios.byte_hit_ratio)));
        let others = forecast.by_ttl.iter().map(|curve| curve.points.get(at));
        row.extend(others.map(|point| ratio(point.map(|point| point.ratios.hit_ratio))));
        row
    };
    let own = plan.total.curves.iter().filter(|curve| curve.policy == forecast.policy);
    [header].into_iter().chain(own.flat_map(|curve| &curve.points).enumerate().map(row)).collect()
}

/// The goal, regions, shield, disks and notes.
fn render_details(plan: &Plan) -> String {
    let mut text = goal(plan, &plan.goal);
    for region in &plan.regions {
        let title = format!(", region {} ({} requests)", region.region, region.outlook.requests);
        text += &format!("\n{}", outlook(plan, &region.outlook, &title));
    }
    if let Some(shield) = &plan.shield {
        text += &format!("\n{}\n{}", behind(plan, shield), align(&shield_rows(plan, shield)));
    }
    if !plan.disk.is_empty() {
        text += &format!("\nrequest hit ratio {DISK}\n");
        text += &align(&disk_rows(plan, |of| Some(of.hit_ratio)));
        if plan.unit == Unit::Bytes {
            text += &format!("\nbyte hit ratio {DISK}\n");
            text += &align(&disk_rows(plan, |of| of.byte_hit_ratio));
        }
    }
    for note in &plan.notes {
        text += &format!("note: {note}\n");
    }
    text
}

/// What was requested, and the best that any store can do.
pub(super) fn summary(plan: &Plan) -> [String; 2] {
    let total = &plan.total;
    let size = match plan.unit {
        Unit::Bytes => format!("of {} together", memory(plan.unit, total.working_set)),
        Unit::Objects => "sizes not known".to_owned(),
    };
    let comma = if plan.unit == Unit::Bytes { "" } else { "," };
    let of_bytes = total.unlimited.byte_hit_ratio;
    let of_bytes = of_bytes.map(|bytes| format!(", {} of the bytes", ratio(Some(bytes))));
    [
        format!("{} requests for {} objects{comma} {size}", total.requests, total.objects),
        format!(
            "with unlimited capacity: {} of the requests{}",
            ratio(Some(total.unlimited.hit_ratio)),
            of_bytes.unwrap_or_default()
        ),
    ]
}

/// A table for requests, and one for bytes if sizes are known.
fn outlook(plan: &Plan, outlook: &Outlook, title: &str) -> String {
    let table = |of: fn(&Ratios) -> Option<f64>| align(&rows(plan.unit, outlook, of));
    let mut text = format!("request hit ratio{title}\n{}", table(|of| Some(of.hit_ratio)));
    if plan.unit == Unit::Bytes {
        text += &format!("\nbyte hit ratio{title}\n{}", table(|of| of.byte_hit_ratio));
    }
    text
}

/// A row for each store size with the ratios of all policies.
pub(super) fn rows(
    unit: Unit,
    outlook: &Outlook,
    of: fn(&Ratios) -> Option<f64>,
) -> Vec<Vec<String>> {
    let mut header = vec!["memory".to_owned()];
    header.extend(outlook.curves.iter().map(|curve| curve.policy.clone()));
    let points = outlook.curves.first().map(|curve| curve.points.as_slice()).unwrap_or_default();
    let row = |(at, point): (usize, &Point)| {
        let cells = outlook.curves.iter().map(|curve| curve.points.get(at));
        let cells = cells.map(|point| ratio(point.and_then(|point| of(&point.ratios))));
        [memory(unit, point.memory)].into_iter().chain(cells).collect()
    };
    [header].into_iter().chain(points.iter().enumerate().map(row)).collect()
}

fn goal(plan: &Plan, goal: &Goal) -> String {
    let need = |need: &Need| format!("{} {}", need.policy, needed(plan.unit, need));
    let needs: Vec<String> = goal.needs.iter().map(need).collect();
    format!("\nmemory for {} of the requests: {}\n", ratio(Some(goal.hit_ratio)), needs.join(", "))
}

/// The memory that a policy needs.
pub(super) fn needed(unit: Unit, need: &Need) -> String {
    need.memory.map_or_else(|| "never".to_owned(), |size| memory(unit, size))
}

/// The title of the table for a shield.
pub(super) fn behind(plan: &Plan, shield: &ShieldOutlook) -> String {
    format!("with a shield of {} behind the caches", memory(plan.unit, shield.memory))
}

/// A row for each store size and policy.
pub(super) fn shield_rows(plan: &Plan, shield: &ShieldOutlook) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["memory", "policy", "edges", "shield", "both", "both, bytes"].map(str::to_owned).to_vec(),
    ];
    for curve in &shield.curves {
        for point in &curve.points {
            let (edges, behind) = (point.edges, point.shield);
            let bytes = edges.byte_hit_ratio.zip(behind.byte_hit_ratio);
            rows.push(vec![
                memory(plan.unit, point.memory),
                curve.policy.clone(),
                ratio(Some(edges.hit_ratio)),
                ratio(Some(behind.hit_ratio)),
                ratio(Some(edges.hit_ratio + behind.hit_ratio)),
                bytes.map_or_else(absent, |(edges, behind)| ratio(Some(edges + behind))),
            ]);
        }
    }
    rows
}

/// The title of the tables for disks.
pub(super) const DISK: &str = "with a disk behind each cache (meridian)";

/// A row for each store size with the ratios of all disks.
pub(super) fn disk_rows(plan: &Plan, of: fn(&Ratios) -> Option<f64>) -> Vec<Vec<String>> {
    let title = |disk: &DiskOutlook| match disk.disk {
        0 => "no disk".to_owned(),
        size => memory(plan.unit, size),
    };
    let header = ["memory".to_owned()].into_iter().chain(plan.disk.iter().map(title)).collect();
    let points = plan.disk.first().map(|disk| disk.points.as_slice()).unwrap_or_default();
    let row = |(at, point): (usize, &Point)| {
        let cells = plan.disk.iter().map(|disk| disk.points.get(at));
        let cells = cells.map(|point| ratio(point.and_then(|point| of(&point.ratios))));
        [memory(plan.unit, point.memory)].into_iter().chain(cells).collect()
    };
    [header].into_iter().chain(points.iter().enumerate().map(row)).collect()
}

/// Formats memory.
pub(super) fn memory(unit: Unit, amount: u64) -> String {
    match unit {
        Unit::Bytes => bytes(amount),
        Unit::Objects => amount.to_string(),
    }
}
