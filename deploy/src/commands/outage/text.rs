//! The outage report for a terminal: the answer, then the largest causes, each with its fix.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::{Fix, Reason};
use meridian_report::outage::{Failure, RegionRow, Report};
use meridian_report::traffic::format_share;
use meridian_support::numbers::format_count;
use meridian_support::outage_stages::LONG_OUTAGE;
use meridian_support::report_text::{MAX_ROWS, ReportText};
use meridian_support::table::Table;

use crate::cli::outage::OutageArgs;
use crate::commands::outage::forecast::{Forecast, SelectRegions, select_regions};

/// Below this share of all requests, the checked URLs may not be typical.
const MIN_COVERAGE: f64 = 0.9;

pub(super) const NO_REQUESTS: &str =
    "the edges have had no requests yet: name URLs with --sitemap, --trace or --url";

/// `steps` say how to change the site.
pub(super) fn format_report(
    report: &Report,
    forecast: &Forecast,
    steps: &str,
    args: &OutageArgs,
) -> String {
    if report.share.is_none() {
        return NO_REQUESTS.to_owned();
    }
    let mut text = ReportText::new(args.details);
    text.add_prose(&format_headline(report, forecast, args));
    report.unvisited_hosts.iter().for_each(|sentence| text.add_prose(sentence));
    if let Some(outlook) = describe_outlook(report, forecast, args) {
        text.add_prose(&outlook);
    }
    text.end_paragraph();
    add_failures(&mut text, report, args);
    add_missing_assets(&mut text, report, args);
    text.end_paragraph();
    text.add_verbatim(steps);
    let [pages, all] = name_units(args);
    let has_pages = report.pages.checked > 0;
    let unit = if has_pages { pages } else { all };
    let regions = select_regions(report);
    let shares: BTreeSet<_> =
        regions.iter().filter_map(|row| row.share.map(format_share)).collect();
    if args.details {
        add_regions(&mut text, unit, report, select_regions, forecast, args);
        if has_pages {
            add_regions(&mut text, all, report, |report| &report.regions, forecast, args);
        }
    } else if let Some((share, row)) = rank_regions(regions).first().filter(|_| shares.len() > 1) {
        let share = format_share(*share);
        text.add_prose(&format!(
            "The worst region is {}, which serves {share} of {unit}.",
            row.region
        ));
    }
    if args.details {
        text.end_paragraph();
    }
    list_caveats(report, args).iter().for_each(|caveat| text.add_prose(caveat));
    text.finish()
}

/// What the shares of pages, and of all URLs, count.
pub(super) fn name_units(args: &OutageArgs) -> [&'static str; 2] {
    let has_weights = args.sitemap.is_none() && args.urls.is_empty();
    if has_weights { ["page views", "all requests"] } else { ["pages", "all URLs"] }
}

/// What a longer outage adds to the failures, or that there are none at all.
pub(super) fn describe_outlook(
    report: &Report,
    forecast: &Forecast,
    args: &OutageArgs,
) -> Option<String> {
    if let Some(loss) = forecast.describe_first_loss().filter(|_| args.after.is_none()) {
        return Some(format!("{loss} For advice on a long outage, add --after {LONG_OUTAGE}."));
    }
    let is_complete = report.failures.is_empty()
        && report.incomplete_pages.is_empty()
        && report.unvisited_hosts.is_empty();
    is_complete.then(|| "Nothing to fix.".to_owned())
}

/// What is served, and for how long.
pub(super) fn format_headline(report: &Report, forecast: &Forecast, args: &OutageArgs) -> String {
    let serves_any = report.pages.share.or(report.share).is_some_and(|share| share > 0.0);
    let duration = forecast.describe_duration().filter(|_| serves_any && args.after.is_none());
    Vec::from_iter([format_served(report, args)].into_iter().chain(duration)).join(" ")
}

fn format_served(report: &Report, args: &OutageArgs) -> String {
    let sites: Vec<&str> = report.sites_in_outage.iter().map(String::as_str).collect();
    let start = match sites[..] {
        [] => "If the origin fails now".to_owned(),
        ["default"] => "The origin is down".to_owned(),
        _ => format!("The origin of {} is down", sites.join(", ")),
    };
    let time = args.after.map(|after| format!(" after {after}")).unwrap_or_default();
    if report.pages.checked == 0 {
        let share = format_share(report.share.unwrap_or_default());
        let [_, all] = name_units(args);
        return format!("{start}: {share} of {all} still served{time}. No checked URL is a page.");
    }
    let pages = format_count(report.pages.checked as u64, "page");
    let has_several = report.pages.regions.iter().filter(|row| row.share.is_some()).count() > 1;
    let has_top_lists = args.sitemap.is_none()
        && args.trace.is_none()
        && args.urls.is_empty()
        && args.visit.visits.is_empty();
    let place = match (has_several, has_top_lists) {
        (false, _) => "",
        (true, false) => " by every region",
        (true, true) => " where they are requested",
    };
    let incomplete = match report.incomplete_pages.len() {
        0 => String::new(),
        count => format!(", {count} of them without style or script"),
    };
    format!("{start}: {} of {pages} still served{time}{place}{incomplete}.", report.pages.surviving)
}

/// The sites of the first rule that the report advises for now, and of the first that needs `meridian tune`.
pub(super) fn find_changed_sites<'r>(
    report: &'r Report,
    args: &OutageArgs,
) -> [Option<&'r str>; 2] {
    let mut shown = rank_failures(report);
    shown.truncate(if args.details { usize::MAX } else { MAX_ROWS });
    let is_urgent = |it: &&&Failure| {
        it.fix == Some(Fix::LastResort) && !it.needs_origin && is_in_outage(report, it)
    };
    let found = [shown.iter().find(is_urgent), shown.iter().find(|it| it.needs_tune)];
    found.map(|failure| failure?.site.as_deref())
}

/// In an outage, what a rule can still save comes first. Otherwise, what costs the most pages.
pub(super) fn rank_failures(report: &Report) -> Vec<&Failure> {
    let mut failures = Vec::from_iter(&report.failures);
    failures.sort_by(|one, other| other.page_share.total_cmp(&one.page_share));
    if !report.sites_in_outage.is_empty() {
        failures.sort_by_key(|failure| failure.fix.is_none() || must_wait(report, failure));
    }
    failures
}

/// The cause, and what to do about it.
fn split_summary(failure: &Failure) -> (&str, &str) {
    let summary = &failure.summary;
    summary.split_at(summary.find(". ").map_or(summary.len(), |end| end + 2))
}

/// Whether its fix needs an origin that is down.
pub(super) fn must_wait(report: &Report, failure: &Failure) -> bool {
    failure.needs_origin && is_in_outage(report, failure)
}

fn is_in_outage(report: &Report, failure: &Failure) -> bool {
    failure.site.as_ref().is_some_and(|site| report.sites_in_outage.contains(site))
}

fn add_fix(text: &mut ReportText, report: &Report, failure: &Failure) {
    let (Some(advice), Some(site)) = (&failure.advice, &failure.site) else { return };
    let goal = if must_wait(report, failure) { "Once the origin is back" } else { "To serve more" };
    let step = match failure.fix {
        Some(Fix::Seed) => "run this and check again".to_owned(),
        _ if site == "default" => "add to the end of the site file, and check again".to_owned(),
        _ => format!("add to the end of the site file ({site}), and check again"),
    };
    text.add_prose(&format!("  {goal}, {step}:"));
    text.add_code(advice);
}

fn add_failures(text: &mut ReportText, report: &Report, args: &OutageArgs) {
    let [pages, all] = name_units(args);
    let mut printed = BTreeSet::new();
    for failure in text.limit_rows(rank_failures(report)) {
        let Failure { reason, summary, examples, url_count, .. } = failure;
        let mut shares = Vec::new();
        if failure.page_share > 0.0 {
            shares.push(format!("{} of {pages}", format_share(failure.page_share)));
        }
        if shares.is_empty() || args.details {
            shares.push(format!("{} of {all}", format_share(failure.share)));
        }
        let result = if failure.is_unknown { "are unknown" } else { "fail" };
        let first = examples.first().map_or("", String::as_str);
        let more = if *url_count > 1 { &format!(" and {} more", url_count - 1) } else { "" };
        text.add_prose(&format!("{reason}: {} {result} ({first}{more})", shares.join(" and ")));
        let is_brief = (failure.advice.is_some() || failure.needs_tune) && !args.details;
        text.add_prose(&format!("  {}", if is_brief { split_summary(failure).0 } else { summary }));
        // A site must not have the same rule twice.
        if printed.insert((&failure.site, &failure.advice)) {
            add_fix(text, report, failure);
        }
        if args.details {
            text.add_prose(&format!("  In {}:", failure.regions.join(", ")));
            examples.iter().for_each(|url| text.add_prose(&format!("    {url}")));
        }
    }
}

fn add_missing_assets(text: &mut ReportText, report: &Report, args: &OutageArgs) {
    let mut assets = BTreeMap::<_, (&Reason, u64)>::new();
    for (url, reason) in report.incomplete_pages.iter().flat_map(|page| &page.missing) {
        assets.entry(url).or_insert((reason, 0)).1 += 1;
    }
    for (url, (reason, count)) in assets.into_iter().take(if args.details { usize::MAX } else { 1 })
    {
        text.add_prose(&format!("Missing from {}: {url} ({reason})", format_count(count, "page")));
    }
    if let Some(command) = &report.asset_command {
        text.add_prose("  For the missing styles and scripts, run:");
        text.add_code(command);
    }
}

/// The regions with requests, the worst first.
fn rank_regions(regions: &[RegionRow]) -> Vec<(f64, &RegionRow)> {
    let mut rows = Vec::from_iter(regions.iter().filter_map(|row| Some((row.share?, row))));
    rows.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    rows
}

fn add_regions(
    text: &mut ReportText,
    unit: &str,
    report: &Report,
    select: SelectRegions,
    forecast: &Forecast,
    args: &OutageArgs,
) {
    let regions = select(report);
    let table = Table::default().text_col(&format!("{unit} served")).num_col("now");
    let mut table = match args.after {
        Some(after) => table.num_col(&format!("after {after}")),
        None => table.num_col("after 1h").num_col(&format!("after {LONG_OUTAGE}")),
    };
    for (_, row) in rank_regions(regions) {
        let shares = match args.after {
            Some(_) => vec![row.now, row.share],
            None => {
                vec![row.now, row.after_1h, forecast.find_share(LONG_OUTAGE, select, &row.region)]
            }
        };
        let cells = shares.into_iter().flatten().map(format_share);
        table.add_row([row.region.clone()].into_iter().chain(cells));
    }
    text.end_paragraph();
    text.add_verbatim(&table.to_string());
}

pub(super) fn list_caveats(report: &Report, args: &OutageArgs) -> Vec<String> {
    let mut lines = Vec::new();
    if !report.sites_in_outage.is_empty() {
        lines.push("If the origin is back, request an uncached page, and check again.".to_owned());
    }
    for name in report
        .varies_by
        .iter()
        .filter(|_| args.visit.headers.is_empty() && args.visit.visits.is_empty())
    {
        lines.push(format!(
            "Some responses vary by {name}, and fail for other values: try --header '{name}: VALUE'."
        ));
    }
    if !report.drained_edges.is_empty() {
        let edges = report.drained_edges.join(", ");
        lines.push(format!("Drained: {edges}. Their clients count at other edges."));
    }
    let [pages, all] = name_units(args);
    if args.details || report.coverage < MIN_COVERAGE {
        let urls = format_count(report.checked_urls as u64, "URL");
        let edges = format_count(report.edges as u64, "edge");
        let share = format_share(report.coverage);
        lines.push(format!("Checked {urls} at {edges}, covering {share} of {all}."));
    }
    if !args.details || args.sitemap.is_some() || !args.urls.is_empty() {
        return lines;
    }
    let select = |reasons: &'static [Reason]| {
        report.failures.iter().filter(move |failure| reasons.contains(&failure.reason))
    };
    let by_cookie: f64 = select(&[Reason::Variant, Reason::Bypass, Reason::CookieRule])
        .map(|it| it.page_share)
        .sum();
    let purged: f64 = select(&[Reason::Purged]).map(|it| it.share).sum();
    for (condition, share, unit) in [
        ("With new visitors, who have no cookies", by_cookie, pages),
        ("If purged URLs are no longer in use", purged, all),
    ] {
        if share > 0.0 {
            let share = format_share(share);
            lines.push(format!("{condition}, up to {share} of {unit} more may be served."));
        }
    }
    lines
}
