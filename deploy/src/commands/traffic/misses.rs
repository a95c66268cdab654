//! `meridian traffic misses`: the causes of misses, and the advice for them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use meridian_config::timestamp;
use meridian_config::units::SiteName;
use meridian_console::traffic::remedy::Remedy;
use meridian_console::traffic::wording::{COMPRESSION_REMEDY, summarize_cause};
use meridian_console::traffic::{CauseRow, Report, compute_share};
use meridian_control_wire::traffic::{Cause, Detail, UnstablePage};
use tokio::time::timeout;

use crate::cli::traffic::TrafficSource;
use crate::commands::traffic::edges::{
    Deployment, Edge, fetch_report, find_deployment, run_calls, warn_of_edges,
};
use crate::commands::traffic::steps::{Goal, SiteEdit, format_steps};
use crate::commands::traffic::text::{escape_text, format_unstable, write_escaped};
use crate::commands::up::outage::confirm_outage;
use crate::discovery::Search;
use crate::error::CommandError;
use crate::numbers::{format_count, format_percent};
use crate::output::Format;
use crate::target::Target;

/// Max sites, and max details and hints of one cause, in the text output.
const MAX_ROWS: usize = 6;

/// Max time for finding out whether an origin is failing.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn print_misses(args: &TrafficSource) -> Result<(), CommandError> {
    let Deployment { edges, target } =
        find_deployment(&args.single, &args.target, Search::Machine).await?;
    let mut report = fetch_report(&edges, args.site.as_ref().map(SiteName::as_str), 0).await?;
    // Advice needs a site.
    let only_site = <[String; 1]>::try_from(list_busy_sites(&report)).ok().map(|[site]| site);
    if let Some(site) = report.site.take().or(only_site) {
        compare_pages(&edges, &site).await;
        report = fetch_report(&edges, Some(&site), 0).await?;
    }
    warn_of_edges(&report.unreachable);
    let mut steps = String::new();
    let edits_site = report.causes.iter().filter_map(|row| row.remedy).any(Remedy::edits_site);
    if let Some(site) = report.site.as_ref().filter(|_| edits_site && !args.target.json) {
        steps = match describe_outage(&report, target.as_ref()).await {
            Some(warning) => warning,
            None => {
                let mut remedies = report.causes.iter().filter_map(|row| row.remedy);
                let edit = &SiteEdit {
                    toml: list_advice(&report.causes).join("\n"),
                    has_choices: remedies.any(Remedy::leaves_choice),
                };
                format_steps(
                    Goal::HitRatio,
                    site,
                    edit,
                    target.as_ref(),
                    &args.single,
                    &args.target,
                )
                .await
            }
        };
        steps.insert(0, '\n');
    }
    write_escaped(&report, Format::from_flag(args.target.json), |report| {
        format_report(report) + &steps
    })
}

/// Takes the place of the steps: most advice changes cache keys, which drops what is cached.
async fn describe_outage(report: &Report, target: Option<&Target>) -> Option<String> {
    let origin = match target {
        Some(target) => timeout(OUTAGE_TIMEOUT, confirm_outage(target)).await.ok()?.ok()??.origin,
        None => report.is_origin_down.then(|| "the origin".to_owned())?,
    };
    Some(format!(
        "DO NOT APPLY THIS YET: {} is failing, and such changes can empty the cache.\n\
         For what helps now: meridian outage\n",
        escape_text(&origin)
    ))
}

/// Makes the edges check whether the pages that differed do so for identical requests, too. Where
/// that fails, as at an older edge, those differences still withhold advice.
async fn compare_pages(edges: &[Edge], site: &str) {
    let calls = edges.iter().map(|edge| {
        let api = edge.api.clone();
        let path = format!("/v1/comparisons/{site}");
        async move { drop(api.post::<Vec<UnstablePage>>(&path, &()).await) }
    });
    run_calls(calls).await;
}

/// The sites with requests, the busiest first.
fn list_busy_sites(report: &Report) -> Vec<String> {
    let mut sites: Vec<_> = report.sites.iter().filter(|(_, requests)| **requests > 0).collect();
    sites.sort_by_key(|(_, requests)| Reverse(**requests));
    sites.into_iter().map(|(name, _)| name.clone()).collect()
}

fn format_report(report: &Report) -> String {
    let subject = report.site.as_deref().map_or("all sites".to_owned(), escape_text);
    let since = timestamp::format_seconds(Duration::from_secs(report.since));
    if report.requests == 0 {
        return format!("{subject}: no requests since {since}");
    }
    let mut text = format!(
        "{subject}: hit ratio {} of {} at {} since {since}\n",
        format_percent(report.hit_ratio),
        format_count(report.requests, "request"),
        format_count(report.edges as u64, "edge"),
    );
    if report.errors > 0 {
        let errors = format_count(report.errors, "response");
        text += &format!("{errors} with a 5xx status: see `meridian traffic top --by errors`\n");
    }
    if report.hits < report.requests {
        text += &format_causes(report);
    }
    if let Some(UnstablePage { path, difference, .. }) = report.unstable.first() {
        text += &format!("\n{}\n", format_unstable(path, difference));
    }
    if report.uncompressed > 0 {
        let responses = format_count(report.uncompressed, "large text response");
        text += &format!("\nThe origin sent {responses} uncompressed.\n{COMPRESSION_REMEDY}\n");
    }
    text + &format_advice(report)
}

/// One paragraph for each cause, the largest first.
fn format_causes(report: &Report) -> String {
    let format_title = |name: &str, requests: u64| {
        let share = format_percent(compute_share(requests, report.requests));
        format!("\n{share}  {name}: {}\n", format_count(requests, "request"))
    };
    let mut paragraphs = Vec::new();
    for cause in Cause::ALL {
        let rows: Vec<&CauseRow> = report.causes.iter().filter(|row| row.cause == cause).collect();
        let requests = rows.iter().map(|row| row.requests).sum();
        let lines = match cause {
            Cause::Query | Cause::Variant => describe_inputs(cause, &rows),
            _ => describe_details(&rows),
        };
        let text: String = lines.iter().map(|line| format!("  {}\n", escape_text(line))).collect();
        paragraphs.push((requests, format_title(cause.name(), requests) + &text));
    }
    let local = "  The edge responded itself: redirects, access rules and functions.\n";
    paragraphs.push((report.local, format_title("local", report.local) + local));
    paragraphs.retain(|(requests, _)| *requests > 0);
    paragraphs.sort_by_key(|(requests, _)| Reverse(*requests));
    paragraphs.into_iter().map(|(_, text)| text).collect()
}

/// One sentence for all inputs, since requests have them in many combinations, and then the hints.
fn describe_inputs(cause: Cause, rows: &[&CauseRow]) -> Vec<String> {
    let inputs = rows.iter().flat_map(|row| row.detail.split_whitespace());
    let detail = list_distinct(inputs).join(" ");
    let summary = summarize_cause(&Detail { cause, detail, requests: 0, prefix: String::new() });
    let hints = list_distinct(rows.iter().filter_map(|row| row.hint.as_deref()));
    [summary].into_iter().chain(hints.into_iter().map(|hint| format!("  {hint}"))).collect()
}

fn list_distinct<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<&'t str> {
    let mut seen = BTreeSet::new();
    texts.filter(|text| seen.insert(*text)).take(MAX_ROWS).collect()
}

fn describe_details(rows: &[&CauseRow]) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        // The hint of advice may have a condition for it.
        if index >= MAX_ROWS && row.remedy.is_none() {
            continue;
        }
        let count = if rows.len() > 1 { format!("{}: ", row.requests) } else { String::new() };
        lines.push(format!("{count}{}", row.summary));
        let hint = row.hint.as_ref().map(|hint| format!("  {hint}"));
        let new_hint = hint.filter(|hint| !lines.contains(hint));
        lines.extend(new_hint);
    }
    lines.extend((rows.len() > MAX_ROWS).then(|| "--json lists the smaller reasons.".to_owned()));
    lines
}

fn format_advice(report: &Report) -> String {
    if report.site.is_none() {
        let sites: Vec<String> = list_busy_sites(report).into_iter().take(MAX_ROWS).collect();
        return format!("\nFor advice, name a site: {}\n", escape_text(&sites.join(", ")));
    }
    let blocks = list_advice(&report.causes);
    if blocks.is_empty() {
        return String::new();
    }
    let blocks = blocks.join("\n\n");
    let lines: Vec<String> = blocks.lines().map(escape_text).collect();
    format!("\nAdd this to the end of the site file:\n\n{}\n", lines.join("\n"))
}

/// The distinct TOML tables of the advice; several rows may suggest the same one.
fn list_advice(causes: &[CauseRow]) -> Vec<&str> {
    let mut blocks = Vec::new();
    let all = causes.iter().filter_map(|row| row.advice.as_deref());
    for block in all.flat_map(|advice| advice.split("\n\n")) {
        if !blocks.contains(&block) {
            blocks.push(block);
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use meridian_console::traffic::merge;
    use meridian_control_wire::traffic::{Cause, Detail, EdgeTraffic, Evidence, Totals};

    use super::*;

    #[test]
    fn prints_each_cause_once() {
        let details =
            ["cookie:_ga", "cookie:_ga cookie:_gid", "cookie:_gid"].map(|inputs| Detail {
                cause: Cause::Variant,
                detail: inputs.to_owned(),
                requests: 20,
                prefix: "/".to_owned(),
            });
        let causes = [(Cause::Variant, 70)].into();
        let totals = Totals { requests: 100, hits: 30, causes, ..Totals::default() };
        let traffic = EdgeTraffic { totals, details: details.into(), ..EdgeTraffic::default() };
        let text = format_report(&merge(vec![("fra-1".to_owned(), Ok(traffic))], Some("shop")));
        for line in ["variant", "70.0 %", "cookie _ga and the cookie _gid", "analytics", "[[rule]]"]
        {
            assert_eq!(text.matches(line).count(), 1, "{line}: {text}");
        }
    }

    #[test]
    fn prints_shared_advice_once_and_escapes_names() {
        let detail = |input: &str| Detail {
            cause: Cause::Query,
            detail: input.to_owned(),
            requests: 20,
            prefix: "/\u{202e}".to_owned(),
        };
        let evidence =
            |input: &str| Evidence { input: input.to_owned(), equal: 20, prefix: "/".to_owned() };
        let causes = [(Cause::Query, 60)].into();
        let traffic = EdgeTraffic {
            totals: Totals { requests: 100, hits: 40, causes, ..Totals::default() },
            details: ["?a", "?b", "?\u{1b}[2J"].map(detail).into(),
            evidence: ["?a", "?b", "?\u{1b}[2J"].map(evidence).into(),
            query: Some(serde_json::json!({})),
            ..EdgeTraffic::default()
        };
        let text = format_report(&merge(vec![("fra-1".to_owned(), Ok(traffic))], Some("shop")));
        assert!(text.starts_with("shop: hit ratio 40.0 % of 100 requests at 1 edge"), "{text}");
        assert_eq!(text.matches("[query]\ndrop = [\"a\", \"b\"]\n").count(), 1, "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']) && text.contains(r"\u001b[2J"), "{text:?}");
    }
}
