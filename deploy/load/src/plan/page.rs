//! Renders a plan as an HTML page: the forecast, the memory for the target hit ratio, a plot for
//! each policy, and all tables.

use crate::page::plot::{Colour, Curve, Plot, render_plots};
use crate::page::scale::{Scale, format_number};
use crate::page::{escape_html, render_document, render_paragraphs, render_section, render_table};
use crate::plan::results::{HitRatios, Plan, RequiredMemory, SimulationResult, Unit};
use crate::plan::text::{
    DISK_TITLE, describe_forecast, disk_rows, format_required, list_peer_rows, list_policy_rows,
    list_ttl_rows, name_peer_table, name_ttl_table, shield_rows, shield_title, summarize_plan,
};
use crate::policies::Policy;
use crate::sizes::format_bytes;

/// The pseudo-policy name of the theoretical upper bound.
const BOUND: &str = "bound";

/// Legend for the dashed upper-bound lines.
pub(crate) const BOUND_LEGEND: &str =
    "Dashed: the upper bound for any policy, even one that knows the future.";

/// Renders the plan as a complete HTML page.
pub fn render_page(plan: &Plan) -> String {
    let notes: Vec<String> = plan.notes.iter().map(|note| format!("Note: {note}.")).collect();
    let mut body = render_paragraphs(&plan.input) + &render_paragraphs(&describe_forecast(plan));
    body += &(render_paragraphs(&summarize_plan(plan)) + &render_paragraphs(&notes));
    body += &render_section("Assumptions", &render_paragraphs(&plan.assumptions));
    body += &render_section(
        &format!("Predicted {}", name_ttl_table(plan)),
        &render_table(1, &list_ttl_rows(plan)),
    );
    let title =
        format!("Memory of each cache for a hit ratio of {}", format_percent(plan.goal.hit_ratio));
    body += &render_section(&title, &render_required_memory(plan));
    let policies = plan.total.curves.iter().map(|curve| curve.policy.as_str());
    let policies: Vec<&str> = policies.filter(|policy| *policy != BOUND).collect();
    let all = policies.iter().map(|policy| plot_hit_ratio(plan.unit, &plan.total, policy, policy));
    let all =
        render_paragraphs(&[BOUND_LEGEND.to_owned()]) + &render_plots(&all.collect::<Vec<_>>());
    body += &render_section(
        "Hit ratio by the memory of each cache",
        &(all + &render_tables(plan, &plan.total)),
    );
    if !plan.regions.is_empty() {
        body += &render_regions(plan, &policies);
    }
    if let Some(result) = &plan.region_cache {
        body += &render_section(
            &format!("Predicted {}", name_peer_table(result)),
            &render_table(1, &list_peer_rows(plan, result)),
        );
    }
    if let Some(shield) = &plan.shield {
        let title = shield_title(plan, shield);
        body += &render_section(
            &format!("Hit ratio {title}"),
            &render_table(2, &shield_rows(plan, shield)),
        );
    }
    if !plan.disk.is_empty() {
        let rows = disk_rows(plan, |ratios| Some(ratios.hit_ratio));
        body +=
            &render_section(&format!("Request hit ratio {DISK_TITLE}"), &render_table(1, &rows));
    }
    render_document(&format!("meridian load plan {}", plan.trace), &body)
}

/// Formats a share as a percentage, without trailing zeros.
fn format_percent(share: f64) -> String {
    format!("{} %", format_number(share * 100.0))
}

/// The memory that each policy needs, in ascending order.
fn render_required_memory(plan: &Plan) -> String {
    let mut needs: Vec<&RequiredMemory> = plan.goal.needs.iter().collect();
    needs.sort_by_key(|need| need.memory.unwrap_or(u64::MAX));
    let max = needs.iter().filter_map(|need| need.memory).max().unwrap_or(1).max(1);
    let row = |need: &&RequiredMemory| {
        let policy = escape_html(&need.policy);
        let memory = escape_html(&format_required(plan.unit, need));
        let part = need.memory.map_or(0.0, |memory| memory as f64 / max as f64 * 100.0);
        let bar = format!("<i class=\"bar\" style=\"width:{part:.1}%\"></i>");
        format!("<tr><td class=\"words\">{policy}</td><td>{memory}</td><td>{bar}</td></tr>\n")
    };
    let rows: String = needs.iter().map(row).collect();
    format!("<table class=\"bars\"><tbody>\n{rows}</tbody></table>\n")
}

/// The hit ratios of `policy`, and the bound.
pub(crate) fn plot_hit_ratio<'a>(
    unit: Unit,
    result: &SimulationResult,
    policy: &str,
    title: &'a str,
) -> Plot<'a> {
    let line = |name: &str, colour, value: fn(&HitRatios) -> Option<f64>| {
        let curves = result
            .curves
            .iter()
            .filter(move |curve| curve.policy == BOUND || curve.policy == policy);
        let name = name.to_owned();
        curves.map(move |curve| {
            let is_limit = curve.policy == BOUND;
            let points = curve.points.iter();
            let points = points.map(|point| {
                (point.memory as f64, value(&point.ratios).map(|ratio| ratio * 100.0))
            });
            let name = if is_limit { String::new() } else { name.clone() };
            Curve { colour, name, points: points.collect(), is_limit }
        })
    };
    let mut lines: Vec<Curve> =
        line("requests", Colour::ATTEMPTS, |ratios| Some(ratios.hit_ratio)).collect();
    if unit == Unit::Bytes {
        lines.extend(line("bytes", Colour::STALE, |ratios| ratios.byte_hit_ratio));
    }
    let memory = lines.iter().flat_map(|line| line.points.iter().map(|(memory, _)| *memory));
    let scale = Scale::log4(memory);
    Plot {
        title,
        x_axis: (scale, if unit == Unit::Bytes { format_size } else { format_number }),
        y_axis: (Scale::Linear(100.0), |percent| format!("{percent} %")),
        lines,
        marks: Vec::new(),
        dot: None,
    }
}

/// All ratios as tables.
pub(crate) fn render_tables(plan: &Plan, result: &SimulationResult) -> String {
    let table = |title: &str, ratios: fn(&HitRatios) -> Option<f64>| {
        format!(
            "<h3>{title}</h3>\n{}",
            render_table(1, &list_policy_rows(plan.unit, result, ratios))
        )
    };
    let mut text = table("Requests", |ratios| Some(ratios.hit_ratio));
    if plan.unit == Unit::Bytes {
        text += &table("Bytes", |ratios| ratios.byte_hit_ratio);
    }
    text
}

/// A plot for each region, with the policy of an edge if that was simulated.
fn render_regions(plan: &Plan, policies: &[&str]) -> String {
    let meridian = policies.iter().find(|policy| **policy == Policy::Meridian.name());
    let policy = meridian.or(policies.first()).copied().unwrap_or_default();
    let all = plan
        .regions
        .iter()
        .map(|region| plot_hit_ratio(plan.unit, &region.outlook, policy, &region.region));
    let plots = render_plots(&all.collect::<Vec<_>>());
    let mut text = render_section(&format!("Each region with its own cache, {policy}"), &plots);
    for region in &plan.regions {
        let title = format!("Region {}, {} requests", region.region, region.outlook.requests);
        text += &render_section(&title, &render_tables(plan, &region.outlook));
    }
    text
}

/// Formats memory for an axis.
#[expect(clippy::cast_possible_truncation, reason = "saturates, far beyond any memory")]
fn format_size(size: f64) -> String {
    format_bytes(size as u64).replace(".0", "")
}
