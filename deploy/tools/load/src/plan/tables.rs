//! The tables of a plan. Each has a row for each cache size.

use crate::document::Section;
use crate::format::{format_count, format_ratio, format_share, placeholder};
use crate::plan::results::{Curve, HitRatios, Plan, Point, Unit};

pub(super) fn build_table(
    title: &str,
    unit: Unit,
    columns: &[(String, &[Point])],
    format_cell: fn(HitRatios) -> String,
) -> Section {
    let mut header = vec!["memory"];
    let sizes = columns.iter().take(1).flat_map(|(_, points)| *points);
    let mut rows = Vec::from_iter(sizes.map(|point| vec![unit.format_memory(point.memory)]));
    for (name, points) in columns {
        header.push(name);
        for (row, point) in rows.iter_mut().zip(*points) {
            row.push(format_cell(point.ratios));
        }
    }
    Section::from_rows(title, &header, rows)
}

/// A table for requests, and one for bytes if sizes are known.
fn build_tables(subject: &str, unit: Unit, columns: &[(String, &[Point])]) -> Vec<Section> {
    let title = format!("Hit ratio {subject}");
    let mut tables =
        vec![build_table(&title, unit, columns, |of| format_ratio(Some(of.hit_ratio)))];
    if unit == Unit::Bytes {
        let title = format!("Byte hit ratio {subject}");
        tables.push(build_table(&title, unit, columns, |of| format_ratio(of.byte_hit_ratio)));
    }
    tables
}

fn name_curves(curves: &[Curve]) -> Vec<(String, &[Point])> {
    curves.iter().map(|curve| (curve.policy.clone(), curve.points.as_slice())).collect()
}

pub(super) fn list_policy_tables(plan: &Plan) -> Vec<Section> {
    let mut tables =
        build_tables("by eviction policy", plan.unit, &name_curves(&plan.total.curves));
    if let Some(table) = tables.first_mut().filter(|_| !plan.goal.needs.is_empty()) {
        let mut row = vec![format!("for {}", format_share(plan.goal.hit_ratio))];
        row.extend(plan.goal.needs.iter().map(|need| plan.unit.format_need(need)));
        table.rows.push(row);
    }
    tables
}

/// Each region, and the traffic between the edges of a region.
pub(super) fn list_region_tables(plan: &Plan) -> Vec<Section> {
    let mut tables = Vec::new();
    for region in &plan.regions {
        let requests = format_count(region.outlook.requests, "request");
        let subject = format!("in region {} ({requests})", region.region);
        tables.extend(build_tables(&subject, plan.unit, &name_curves(&region.outlook.curves)));
    }
    if let Some(result) = &plan.region_cache {
        let title = format!("Hits and traffic between {} edges", result.edges);
        let header = ["memory", "hits", "local hits", "to the owner", "from the owner, bytes"];
        let rows = result.points.iter().map(|point| {
            vec![
                plan.unit.format_memory(point.memory),
                format_share(point.ratios.hit_ratio),
                format_share(point.local_hit_ratio),
                format_share(point.peer_ratio),
                point.peer_byte_ratio.map_or_else(placeholder, format_share),
            ]
        });
        tables.push(Section::from_rows(&title, &header, rows.collect()));
    }
    tables
}

/// The results of `--shield` and `--disk`.
pub(super) fn list_tier_tables(plan: &Plan, shows_policies: bool) -> Vec<Section> {
    let mut tables = Vec::new();
    if let Some(shield) = &plan.shield {
        let mut rows = Vec::new();
        for curve in &shield.curves {
            if !shows_policies && curve.policy != plan.forecast.policy {
                continue;
            }
            for point in &curve.points {
                let bytes = point.edges.byte_hit_ratio.zip(point.shield.byte_hit_ratio);
                rows.push(vec![
                    plan.unit.format_memory(point.memory),
                    curve.policy.clone(),
                    format_share(point.edges.hit_ratio),
                    format_share(point.shield.hit_ratio),
                    format_share(point.edges.hit_ratio + point.shield.hit_ratio),
                    bytes.map_or_else(placeholder, |(edges, shield)| format_share(edges + shield)),
                ]);
            }
        }
        let title =
            format!("Hit ratio with a shield of {}", plan.unit.format_memory(shield.memory));
        let header = ["memory", "policy", "edges", "shield", "both", "both, bytes"];
        tables.push(Section::from_rows(&title, &header, rows));
    }
    if !plan.disk.is_empty() {
        let columns = plan.disk.iter().map(|disk| match disk.disk {
            0 => ("no disk".to_owned(), disk.points.as_slice()),
            size => (plan.unit.format_memory(size), disk.points.as_slice()),
        });
        tables.extend(build_tables(
            "with a disk at each edge",
            plan.unit,
            &Vec::from_iter(columns),
        ));
    }
    tables
}
