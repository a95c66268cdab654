//! A plan as an HTML page: the answer, the memory for the requested hit ratio, a plot for each policy, and all
//! figures.

use crate::page::plot::{Colour, Curve, Plot, plots};
use crate::page::scale::{Scale, number};
use crate::page::{document, paragraphs, section, table, text};
use crate::plan::outlook::{Need, Outlook, Plan, Ratios, Unit};
use crate::plan::text::{
    DISK, behind, describe_forecast, disk_rows, list_ttl_rows, name_ttl_table, needed, rows,
    shield_rows, summary,
};
use crate::policies::Policy;
use crate::table::bytes;

/// The name of the upper bound among the policies.
const BOUND: &str = "bound";

/// Explains the lines of the bound.
pub(crate) const DASHED: &str =
    "Dashed: the upper bound for any policy, even one that knows the future.";

/// Writes the page.
pub fn page(plan: &Plan) -> String {
    let notes: Vec<String> = plan.notes.iter().map(|note| format!("Note: {note}.")).collect();
    let mut body = paragraphs(&describe_forecast(plan));
    body += &(paragraphs(&summary(plan)) + &paragraphs(&notes));
    body += &section("Assumptions", &paragraphs(&plan.assumptions));
    body +=
        &section(&format!("Predicted {}", name_ttl_table(plan)), &table(1, &list_ttl_rows(plan)));
    let title = format!("Memory of each cache for {} of the requests", share(plan.goal.hit_ratio));
    body += &section(&title, &needs(plan));
    let policies = plan.total.curves.iter().map(|curve| curve.policy.as_str());
    let policies: Vec<&str> = policies.filter(|policy| *policy != BOUND).collect();
    let all = policies.iter().map(|policy| hit_ratio(plan.unit, &plan.total, policy, policy));
    let all = paragraphs(&[DASHED.to_owned()]) + &plots(&all.collect::<Vec<_>>());
    body += &section("Hit ratio by the memory of each cache", &(all + &figures(plan, &plan.total)));
    if !plan.regions.is_empty() {
        body += &regions(plan, &policies);
    }
    if let Some(shield) = &plan.shield {
        let title = behind(plan, shield);
        body += &section(&format!("Hit ratio {title}"), &table(2, &shield_rows(plan, shield)));
    }
    if !plan.disk.is_empty() {
        let rows = disk_rows(plan, |of| Some(of.hit_ratio));
        body += &section(&format!("Request hit ratio {DISK}"), &table(1, &rows));
    }
    document(&format!("meridian load plan {}", plan.trace), &body)
}

/// Without the zeros of a round percentage.
fn share(share: f64) -> String {
    format!("{} %", number(share * 100.0))
}

/// The memory that each policy needs, the least first.
fn needs(plan: &Plan) -> String {
    let mut needs: Vec<&Need> = plan.goal.needs.iter().collect();
    needs.sort_by_key(|need| need.memory.unwrap_or(u64::MAX));
    let most = needs.iter().filter_map(|need| need.memory).max().unwrap_or(1).max(1);
    let row = |need: &&Need| {
        let (policy, memory) = (text(&need.policy), text(&needed(plan.unit, need)));
        let part = need.memory.map_or(0.0, |memory| memory as f64 / most as f64 * 100.0);
        let bar = format!("<i class=\"bar\" style=\"width:{part:.1}%\"></i>");
        format!("<tr><td class=\"words\">{policy}</td><td>{memory}</td><td>{bar}</td></tr>\n")
    };
    let rows: String = needs.iter().map(row).collect();
    format!("<table class=\"bars\"><tbody>\n{rows}</tbody></table>\n")
}

/// The hit ratios of `policy`, and the bound.
pub(crate) fn hit_ratio<'a>(
    unit: Unit,
    outlook: &Outlook,
    policy: &str,
    title: &'a str,
) -> Plot<'a> {
    let line = |name: &str, colour, value: fn(&Ratios) -> Option<f64>| {
        let curves = outlook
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
    let across = Scale::quadruples(memory);
    Plot {
        title,
        across: (across, if unit == Unit::Bytes { size } else { number }),
        up: (Scale::Even(100.0), |percent| format!("{percent} %")),
        lines,
        marks: Vec::new(),
        dot: None,
    }
}

/// All ratios as tables.
pub(crate) fn figures(plan: &Plan, outlook: &Outlook) -> String {
    let table = |title: &str, of: fn(&Ratios) -> Option<f64>| {
        format!("<h3>{title}</h3>\n{}", table(1, &rows(plan.unit, outlook, of)))
    };
    let mut text = table("Requests", |of| Some(of.hit_ratio));
    if plan.unit == Unit::Bytes {
        text += &table("Bytes", |of| of.byte_hit_ratio);
    }
    text
}

/// A plot for each region with the policy of an edge, if that was planned.
fn regions(plan: &Plan, policies: &[&str]) -> String {
    let own = policies.iter().find(|policy| **policy == Policy::Meridian.name());
    let policy = own.or(policies.first()).copied().unwrap_or_default();
    let all = plan
        .regions
        .iter()
        .map(|region| hit_ratio(plan.unit, &region.outlook, policy, &region.region));
    let plots = plots(&all.collect::<Vec<_>>());
    let mut text = section(&format!("Each region with its own cache, {policy}"), &plots);
    for region in &plan.regions {
        let title = format!("Region {}, {} requests", region.region, region.outlook.requests);
        text += &section(&title, &figures(plan, &region.outlook));
    }
    text
}

/// Formats memory for an axis.
#[expect(clippy::cast_possible_truncation, reason = "saturates, far beyond any memory")]
fn size(size: f64) -> String {
    bytes(size as u64).replace(".0", "")
}
