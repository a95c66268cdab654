//! A plan as text: a table of ratios with a line for each store size.

use crate::plan::outlook::{
    DiskOutlook, Goal, Need, Outlook, Plan, Point, Ratios, ShieldOutlook, Unit,
};
use crate::table::{absent, align, bytes, ratio};

/// The complete plan, ending with a line break.
pub fn render(plan: &Plan) -> String {
    let [requests, best] = summary(plan);
    let mut text = format!("{}\n{requests}\n{best}\n\n", plan.trace);
    let stores = if plan.regions.is_empty() { "" } else { ", all regions, a cache in each" };
    text += &outlook(plan, &plan.total, stores);
    text += &goal(plan, &plan.goal);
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
