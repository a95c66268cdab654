//! `meridian traffic misses`: the causes of misses, and the advice for them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_config::timestamp;
use meridian_config::units::SiteName;
use meridian_console::traffic::remedy::Remedy;
use meridian_console::traffic::wording::{COMPRESSION_REMEDY, summarize_cause};
use meridian_console::traffic::{CauseRow, Report, compute_share, format_share};
use meridian_control_wire::traffic::{Cause, Detail, UnstablePage};
use tokio::time::timeout;

use crate::cli::traffic::TrafficSource;
use crate::commands::traffic::edges::{
    Deployment, Edge, fetch_report, find_deployment, run_calls, warn_of_edges,
};
use crate::commands::traffic::steps::{Goal, format_steps};
use crate::commands::traffic::text::{MAX_ADVICE, ReportText, format_unstable};
use crate::commands::up::outage::confirm_outage;
use crate::discovery::Search;
use crate::error::CommandError;
use crate::numbers::format_count;
use crate::output::{Format, write_result};
use crate::target::Target;

/// Max sites, parameters, cookies or headers in one sentence.
const MAX_NAMES: usize = 6;

/// Max time for finding out whether an origin is failing.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn print_misses(args: &TrafficSource, details: bool) -> Result<(), CommandError> {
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
    let mut advice = group_advice(&report.causes);
    advice.truncate(if details { usize::MAX } else { MAX_ADVICE });
    let mut text = ReportText::new(details);
    add_headline(&mut text, &report);
    let rows = advice.iter().map(|(row, _)| *row);
    let edits = Vec::from_iter(rows.filter(|row| row.remedy.is_some_and(Remedy::edits_site)));
    let mut steps = String::new();
    if let Some(site) = report.site.as_ref().filter(|_| !edits.is_empty() && !args.target.json) {
        // Most advice changes cache keys, which drops what is cached.
        if is_origin_failing(&report, target.as_ref()).await {
            text.add_prose(
                "DO NOT APPLY THIS YET: an origin is failing, and such changes can empty the \
                 cache. For what helps now, run meridian outage.",
            );
        } else {
            let tables = list_distinct(edits.iter().copied().flat_map(list_tables)).join("\n");
            let toml = edits.iter().copied().all(is_complete).then_some(&*tables);
            steps = format_steps(Goal::HitRatio, site, toml, target.as_ref(), args).await;
        }
    }
    add_advice(&mut text, &report, &advice);
    text.end_paragraph();
    text.add_verbatim(&steps);
    add_causes(&mut text, &report, details);
    write_result(&report, Format::from_flag(args.target.json), |_| text.finish())
}

async fn is_origin_failing(report: &Report, target: Option<&Target>) -> bool {
    let Some(target) = target else { return report.is_origin_down };
    matches!(timeout(OUTAGE_TIMEOUT, confirm_outage(target)).await, Ok(Ok(Some(_))))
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

fn add_headline(text: &mut ReportText, report: &Report) {
    let subject = report.site.as_ref().map_or("all sites".into(), |site| format!("site {site}"));
    let since = timestamp::format_seconds(Duration::from_secs(report.since));
    if report.requests == 0 {
        return text.add_prose(&format!("No requests ({subject}, since {since})."));
    }
    let share = format_share(report.hit_ratio);
    let requests = format_count(report.requests, "request");
    text.add_prose(&format!("{share} of {requests} were cache hits ({subject}, since {since})."));
    if report.site.is_none() {
        let sites = Vec::from_iter(list_busy_sites(report).into_iter().take(MAX_NAMES));
        text.add_prose(&format!("For advice, name a site: {}", sites.join(", ")));
    } else if report.causes.iter().all(|row| row.remedy.is_none()) {
        text.add_prose("No change is advised.");
    }
}

/// One row for each piece of advice, with all requests that it is for. The largest comes first.
fn group_advice(causes: &[CauseRow]) -> Vec<(&CauseRow, u64)> {
    let identify = |row: &CauseRow| row.advice.as_ref().or(row.hint.as_ref()).cloned();
    let mut groups = Vec::<(&CauseRow, u64)>::new();
    for row in causes.iter().filter(|row| row.remedy.is_some()) {
        match groups.iter_mut().find(|(first, _)| identify(first) == identify(row)) {
            Some((_, requests)) => *requests += row.requests,
            None => groups.push((row, row.requests)),
        }
    }
    groups.sort_by_key(|(_, requests)| Reverse(*requests));
    groups
}

/// Whether the TOML is the whole change. Otherwise the hint says what to do.
fn is_complete(row: &CauseRow) -> bool {
    row.advice.is_some() && row.remedy != Some(Remedy::DefaultTtl)
}

fn list_tables(row: &CauseRow) -> impl Iterator<Item = &str> {
    row.advice.iter().flat_map(|advice| advice.split("\n\n"))
}

fn add_advice(text: &mut ReportText, report: &Report, advice: &[(&CauseRow, u64)]) {
    let mut printed = BTreeSet::new();
    for (row, requests) in advice {
        let share = format_share(compute_share(*requests, report.requests).max(0.01));
        let mut gain = format!("Up to {share} more could be hits. ");
        let hint = row.hint.as_deref().unwrap_or_default();
        if !is_complete(row) {
            add_hint(text, &std::mem::take(&mut gain), hint);
        }
        // A site must not have the same table twice.
        let tables = Vec::from_iter(list_tables(row).filter(|table| printed.insert(*table)));
        if !tables.is_empty() {
            text.add_prose(&format!("{gain}Add to the end of the site file:"));
            text.add_code(&tables.join("\n"));
        }
        if is_complete(row) {
            add_hint(text, "  ", hint);
        }
    }
}

fn add_hint(text: &mut ReportText, mut prefix: &str, hint: &str) {
    for line in hint.lines() {
        match line.strip_prefix("    ") {
            Some(code) => text.add_code(code),
            None => text.add_prose(&format!("{prefix}{line}")),
        }
        prefix = "  ";
    }
}

fn add_causes(text: &mut ReportText, report: &Report, details: bool) {
    // Requests have their inputs in many combinations, so those rows are merged.
    let mut groups = BTreeMap::<_, Vec<&CauseRow>>::new();
    for row in &report.causes {
        let is_merged = !details && matches!(row.cause, Cause::Query | Cause::Variant);
        groups.entry((row.cause, (!is_merged).then_some(&row.summary))).or_default().push(row);
    }
    let local = "local: The edge responded itself: redirects, access rules and functions.";
    let mut causes = vec![(report.local, local.to_owned(), None)];
    for ((cause, summary), rows) in groups {
        let inputs = list_distinct(rows.iter().flat_map(|row| row.detail.split_whitespace()));
        let detail = inputs.get(..MAX_NAMES).unwrap_or(&inputs).join(" ");
        let merged = summarize_cause(&Detail { cause, detail, requests: 0, prefix: String::new() });
        let summary = format!("{}: {}", cause.name(), summary.unwrap_or(&merged));
        let hint = rows.iter().find_map(|row| row.hint.as_ref().filter(|_| row.remedy.is_none()));
        causes.push((rows.iter().map(|row| row.requests).sum(), summary, hint));
    }
    causes.retain(|(requests, ..)| *requests > 0);
    causes.sort_by_key(|(requests, ..)| Reverse(*requests));
    text.end_paragraph();
    for (requests, summary, hint) in text.limit_rows(causes) {
        let share = format_share(compute_share(requests, report.requests));
        let count = if details { &format!(" ({requests})") } else { "" };
        text.add_prose(&format!("{share}{count} {summary}"));
        add_hint(text, "  ", hint.map_or("", String::as_str));
    }
    if report.errors > 0 {
        text.add_prose(&format!("{} had a 5xx status.", format_count(report.errors, "response")));
    }
    if let Some(UnstablePage { path, difference, .. }) = report.unstable.first() {
        text.add_verbatim(&format_unstable(path, difference));
    }
    if report.uncompressed > 0 {
        let count = format_count(report.uncompressed, "large text response");
        text.add_verbatim(&format!("The origin sent {count} uncompressed.\n{COMPRESSION_REMEDY}"));
    }
}

fn list_distinct<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<&'t str> {
    let mut seen = BTreeSet::new();
    texts.filter(|text| seen.insert(*text)).collect()
}

#[cfg(test)]
mod tests {
    use meridian_console::traffic::merge;
    use meridian_control_wire::traffic::{Cause, Detail, EdgeTraffic, Evidence, Totals};

    use super::*;

    fn format_report(report: &Report) -> String {
        let mut text = ReportText::new(false);
        add_headline(&mut text, report);
        add_advice(&mut text, report, &group_advice(&report.causes));
        add_causes(&mut text, report, false);
        text.finish()
    }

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
        for line in ["variant", "70 %", "cookie _ga and the cookie _gid", "analytics", "[[rule]]"] {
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
        assert!(text.starts_with("40 % of 100 requests"), "{text}");
        assert_eq!(text.matches("[query]\n    drop = [\"a\", \"b\"]\n").count(), 1, "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']) && text.contains(r"\u001b[2J"), "{text:?}");
    }
}
