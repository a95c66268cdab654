//! `meridian traffic misses`: the causes of misses, and the advice for them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_config::timestamp;
use meridian_config::units::SiteName;
use meridian_control_wire::traffic::{Cause, Detail, UnstablePage};
use meridian_report::edges::{Edge, call_edges};
use meridian_report::traffic::remedy::Remedy;
use meridian_report::traffic::wording::{COMPRESSION_REMEDY, summarize_cause};
use meridian_report::traffic::{CauseRow, Report, compute_share, format_share};
use meridian_support::args::TrafficSource;
use meridian_support::discovery::Search;
use meridian_support::edges::{Deployment, fetch_report, find_deployment, warn_of_edges};
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;
use meridian_support::origin_outage::confirm_outage;
use meridian_support::output::{Format, write_result};
use meridian_support::report_text::ReportText;
use meridian_support::site_steps::{format_steps, format_tune};
use meridian_support::target::Target;
use tokio::time::timeout;

/// Max sites, parameters, cookies or headers in one sentence.
const MAX_NAMES: usize = 6;

/// The width of a share, below which its advice is indented.
const INDENT: &str = "        ";

/// Max time for finding out whether an origin is failing.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn print_misses(args: &TrafficSource, details: bool) -> Result<(), CommandError> {
    let Deployment { edges, target } =
        find_deployment(&args.single, &args.target, Search::Machine).await?;
    let mut report = fetch_report(&edges, args.site.as_ref().map(SiteName::as_str), 0).await?;
    // Advice needs a site.
    if let Some(site) = report.site.take().or_else(|| report.find_only_site()) {
        compare_pages(&edges, &site).await;
        report = fetch_report(&edges, Some(&site), 0).await?;
    }
    warn_of_edges(&report.unreachable);
    let mut text = ReportText::new(details);
    add_headline(&mut text, &report);
    let groups = text.limit_rows(group_causes(&report, details));
    let remedies = Vec::from_iter(groups.iter().filter_map(|group| group.advice?.remedy));
    let edits_site = !args.target.json && remedies.iter().any(|remedy| remedy.edits_site());
    // A change of the site can drop what is cached.
    let must_wait = edits_site && is_origin_failing(&report, target.as_ref()).await;
    add_causes(&mut text, &report, &groups, must_wait);
    if must_wait {
        text.add_prose(
            "An origin is failing, so leave the site as it is, and run meridian outage.",
        );
    } else if let Some(site) = report.site.as_ref().filter(|_| edits_site) {
        if remedies.iter().any(|remedy| remedy.edits_site() && *remedy != Remedy::Tune) {
            text.add_verbatim(&format_steps(site, target.as_ref(), args).await);
        }
        if remedies.iter().any(|remedy| remedy.changes_cache_keys()) {
            text.add_prose("Dropping a parameter empties the cache once.");
        }
        if remedies.contains(&Remedy::Tune) {
            let command = format_tune(site, target.as_ref()).await;
            text.add_verbatim(&format!("For rules about TTLs and cookies, run: {command}"));
        }
    }
    add_remarks(&mut text, &report);
    write_result(&report, Format::from_flag(args.target.json), |_| text.finish())
}

async fn is_origin_failing(report: &Report, target: Option<&Target>) -> bool {
    let Some(target) = target else { return report.is_origin_down };
    matches!(timeout(OUTAGE_TIMEOUT, confirm_outage(target)).await, Ok(Ok(Some(_))))
}

/// Makes the edges check whether the pages that differed do so for identical requests, too. Where
/// that fails, those differences still withhold advice.
async fn compare_pages(edges: &[Edge], site: &str) {
    let path = format!("/v1/comparisons/{site}");
    call_edges(edges, |edge| edge.api.post::<Vec<UnstablePage>>(&path, &())).await;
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
    let origin = format_count(report.origin_requests, "request");
    text.add_prose(&format!(
        "The origin got {origin}, so it was spared {}.",
        format_share(report.spared)
    ));
    if report.site.is_none() {
        let sites = Vec::from_iter(report.list_busy_sites().into_iter().take(MAX_NAMES));
        text.add_prose(&format!("For advice, name a site: {}", sites.join(", ")));
    }
}

/// The misses that one row of the text stands for.
struct CauseGroup<'r> {
    requests: u64,
    summary: String,
    /// The largest of its rows that has a fix, or else a hint.
    advice: Option<&'r CauseRow>,
}

/// The largest comes first.
fn group_causes(report: &Report, details: bool) -> Vec<CauseGroup<'_>> {
    // Requests have their inputs in many combinations, so those rows are merged.
    let mut merged = BTreeMap::<_, Vec<&CauseRow>>::new();
    for row in &report.causes {
        let is_merged = !details && matches!(row.cause, Cause::Query | Cause::Variant);
        let cause = (details || is_merged).then_some(row.cause);
        merged.entry((cause, (!is_merged).then_some(&row.summary))).or_default().push(row);
    }
    let local = "The edge responded itself: redirects, access rules and functions.".to_owned();
    let mut groups = vec![CauseGroup { requests: report.local, summary: local, advice: None }];
    for ((cause, summary), rows) in merged {
        let requests = rows.iter().map(|row| row.requests).sum();
        let mut summary = summary.cloned().unwrap_or_default();
        if let Some(cause) = cause {
            let inputs: BTreeSet<_> =
                rows.iter().flat_map(|it| it.detail.split_whitespace()).collect();
            let detail = Vec::from_iter(inputs.into_iter().take(MAX_NAMES)).join(" ");
            summary = if details {
                format!("{summary} ({requests}, {})", cause.name())
            } else {
                summarize_cause(&Detail { cause, detail, requests, prefix: String::new() })
            };
        }
        let advice = rows.into_iter().min_by_key(|row| (row.remedy.is_none(), row.hint.is_none()));
        groups.push(CauseGroup { requests, summary, advice });
    }
    groups.retain(|group| group.requests > 0);
    groups.sort_by_key(|group| Reverse(group.requests));
    groups
}

/// With `must_wait`, changes of the site are left out.
fn add_causes(text: &mut ReportText, report: &Report, groups: &[CauseGroup<'_>], must_wait: bool) {
    let mut printed = BTreeSet::new();
    text.end_paragraph();
    for CauseGroup { requests, summary, advice } in groups {
        let share = format_share(compute_share(*requests, report.requests));
        text.add_labelled(&format!("{share:>6}  "), summary);
        let Some(CauseRow { remedy, advice, hint: Some(hint), .. }) = advice else { continue };
        // A site must not get the same setting twice.
        let is_new =
            printed.insert(if remedy.is_some() { format!("{remedy:?}") } else { hint.clone() });
        if !is_new || must_wait && remedy.is_some_and(|it| it.edits_site() && it != Remedy::Tune) {
            continue;
        }
        let place = if advice.is_some() { " Add to the end of the site file:" } else { "" };
        text.add_labelled(INDENT, &format!("{hint}{place}"));
        for line in advice.as_deref().unwrap_or_default().lines() {
            text.add_code(&format!("{INDENT}{line}"));
        }
    }
    text.end_paragraph();
}

fn add_remarks(text: &mut ReportText, report: &Report) {
    if report.errors > 0 {
        text.add_prose(&format!("{} had a 5xx status.", format_count(report.errors, "response")));
    }
    if report.uncompressed > 0 {
        let count = format_count(report.uncompressed, "large text response");
        text.add_verbatim(&format!("The origin sent {count} uncompressed.\n{COMPRESSION_REMEDY}"));
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::traffic::{Cause, Detail, EdgeTraffic, Totals};
    use meridian_report::traffic::merge;

    use super::*;

    fn format_report(report: &Report) -> String {
        let mut text = ReportText::new(false);
        add_headline(&mut text, report);
        add_causes(&mut text, report, &group_causes(report, false), false);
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
        for line in ["70 %", "cookie _ga and the cookie _gid"] {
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
        let causes = [(Cause::Query, 60)].into();
        let traffic = EdgeTraffic {
            totals: Totals { requests: 100, hits: 40, causes, ..Totals::default() },
            details: ["?fbclid", "?gclid", "?\u{1b}[2J"].map(detail).into(),
            query: Some(serde_json::json!({})),
            ..EdgeTraffic::default()
        };
        let text = format_report(&merge(vec![("fra-1".to_owned(), Ok(traffic))], Some("shop")));
        assert!(text.starts_with("40 % of 100 requests"), "{text}");
        assert_eq!(text.matches("drop = [\"fbclid\", \"gclid\"]").count(), 1, "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']) && text.contains(r"\u001b[2J"), "{text:?}");
    }
}
