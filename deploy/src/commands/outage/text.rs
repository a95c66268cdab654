//! The outage report for a terminal.

use std::collections::BTreeSet;

use meridian_console::outage::{Failure, IncompletePage, PageSummary, RegionRow, Report};
use meridian_control_wire::outage::Fix;

use crate::cli::outage::OutageArgs;
use crate::commands::traffic::text::escape_text;
use crate::numbers::{format_count, format_percent};
use crate::table::Table;

/// Max failures, pages, and assets per page in the text output; `--json` has all.
const MAX_ROWS: usize = 10;

/// Formats a share as a percentage, rounded down so that 100.0 % means all.
pub(super) fn format_share(share: Option<f64>) -> String {
    let round_down = |share: f64| (share * 1_000.0 + 1e-9).floor() / 1_000.0;
    share.map_or("-".to_owned(), |share| format_percent(round_down(share)))
}

pub(super) fn format_report(report: &Report, args: &OutageArgs) -> String {
    if report.share.is_none() {
        return "the edges have had no requests yet: name URLs with --sitemap, --trace or --url"
            .to_owned();
    }
    let urls = format_count(report.checked_urls as u64, "URL");
    let mut checked = format!("Checked {urls} at {}", format_count(report.edges as u64, "edge"));
    let has_weights = args.sitemap.is_none() && args.urls.is_empty();
    if has_weights {
        let all = if args.trace.is_some() { "the log's successful GETs" } else { "all requests" };
        checked += &format!(", covering {} of {all}", format_share(Some(report.coverage)));
    }
    let mut lines = vec![format_headline(report, args)];
    if !report.sites_in_outage.is_empty() {
        let note =
            "Its last request failed. If it is back, request an uncached page, and check again.";
        lines.push(note.to_owned());
    }
    if let Some(first) = report.varies_by.first().filter(|_| args.headers.is_empty()) {
        let names = Vec::from_iter(report.varies_by.iter().cloned()).join(", ");
        lines.extend([
            format!(
                "Some responses vary by {names}, and fail for clients whose value is not cached."
            ),
            format!(
                "A seed sends no browser's value. To check one, add --header '{first}: VALUE'."
            ),
        ]);
    }
    if args.trace.is_some() {
        let note = "The log's redirects are not checked, so visits that begin with one may fail.";
        lines.push(note.to_owned());
    }
    if !report.drained_edges.is_empty() {
        let edges = report.drained_edges.join(", ");
        lines.push(format!(
            "Drained: {edges}. The figures show what their clients get at other edges."
        ));
    }
    let [pages, all] =
        if has_weights { ["page views", "all requests"] } else { ["pages", "all URLs"] };
    for (unit, regions) in [(pages, &report.pages.regions), (all, &report.regions)] {
        if regions.iter().any(|row| row.share.is_some()) {
            lines.push(String::new());
            lines
                .extend(format_regions(unit, regions, args).to_string().lines().map(str::to_owned));
        }
    }
    lines.extend([String::new(), format!("{checked}.")]);
    if has_weights && args.trace.is_none() {
        lines.push(
            "Shares are estimates if an edge had over 64 requests per second and core.".to_owned(),
        );
        lines.extend(describe_new_visitors(report).into_iter().flatten());
    }
    lines.extend(describe_old_urls(report).filter(|_| has_weights));
    if args.headers.is_empty() && (!has_weights || args.trace.is_some()) {
        let note =
            "The figures are for clients without cookies. For others, add --header 'Cookie: a=1'.";
        lines.push(note.to_owned());
    }
    if args.headers.is_empty() {
        let note = "Any cached encoding counts, so clients that cannot decode it may get less.";
        lines.push(note.to_owned());
    }
    if args.after.is_none() && report.regions.iter().any(|row| row.after_1d < row.now) {
        lines.push("To see what fails later, add --after 1d.".to_owned());
    }
    let time = args.after.map(|after| format!(" after {after}")).unwrap_or_default();
    let (unknown, failing) = report.failures.iter().partition(|failure| failure.is_unknown);
    let verb = if report.sites_in_outage.is_empty() { "Would fail" } else { "Failing" };
    let printed = &mut BTreeSet::new();
    lines.extend(format_failures(
        report,
        &format!("{verb}{time}:"),
        failing,
        [pages, all],
        printed,
    ));
    lines.extend(format_failures(
        report,
        "Unknown, and not counted as served:",
        unknown,
        [pages, all],
        printed,
    ));
    if !report.incomplete_pages.is_empty() {
        lines.extend([String::new(), "Pages with missing styles or scripts:".to_owned()]);
        lines.extend(report.incomplete_pages.iter().take(MAX_ROWS).flat_map(format_page));
        lines.extend(format_rest(report.incomplete_pages.len(), "  "));
        lines.push("  For advice on these files: meridian outage --url URL...".to_owned());
    }
    lines.iter().map(|line| escape_text(line)).collect::<Vec<_>>().join("\n")
}

/// After a deployment, pages may link to other files.
fn describe_old_urls(report: &Report) -> Option<String> {
    let purged = report.failures.iter().filter(|failure| failure.reason == "purged");
    let share: f64 = purged.map(|failure| failure.share).sum();
    (share > 0.0).then(|| {
        let share = format_percent(share);
        format!(
            "If purged URLs are no longer in use, up to {share} of all requests more may be served."
        )
    })
}

/// The report cannot know which visitors got their cookies only during the visit.
fn describe_new_visitors(report: &Report) -> Option<[String; 2]> {
    let by_cookie = report
        .failures
        .iter()
        .filter(|failure| ["variant", "bypass", "cookie-rule"].contains(&&*failure.reason));
    let share: f64 = by_cookie.map(|failure| failure.page_share).sum();
    (share > 0.0).then(|| {
        [
            "The figures assume that visitors have their cookies already. A failed origin sets none,".to_owned(),
            format!("so with new visitors, up to {} of page views more may be served.", format_percent(share)),
        ]
    })
}

fn format_headline(report: &Report, args: &OutageArgs) -> String {
    let PageSummary { checked, surviving, regions, .. } = &report.pages;
    let sites: Vec<&str> = report.sites_in_outage.iter().map(String::as_str).collect();
    let start = match sites[..] {
        [] => "If the origin fails now".to_owned(),
        ["default"] => "The origin is down".to_owned(),
        _ => format!("The origin of {} is down", sites.join(", ")),
    };
    let time = args.after.map(|after| format!(" after {after}")).unwrap_or_default();
    if *checked == 0 {
        return format!(
            "{start}: {} still served{time}. No checked URL is a page.",
            format_share(report.share)
        );
    }
    let pages = format_count(*checked as u64, "page");
    let has_several = regions.iter().filter(|row| row.share.is_some()).count() > 1;
    let place = if has_several { " in all their regions" } else { "" };
    let incomplete = match report.incomplete_pages.len() {
        0 => String::new(),
        count => format!("; {count} with missing styles or scripts"),
    };
    format!("{start}: {surviving} of {pages} still served{time}{place}{incomplete}.")
}

fn format_regions(unit: &str, regions: &[RegionRow], args: &OutageArgs) -> Table {
    let table = Table::default().text_col(&format!("{unit:<12}")).num_col("now");
    let table = match args.after {
        Some(after) => table.num_col(&format!("after {after}")),
        None => table.num_col("after 1h").num_col("after 1d"),
    };
    let has_unknown = regions.iter().any(|row| row.unknown > Some(0.0));
    let mut table = if has_unknown { table.num_col("unknown") } else { table }.text_col("");
    for row in regions {
        let mut cells = vec![row.region.clone(), format_share(row.now)];
        match args.after {
            Some(_) => cells.push(format_share(row.share)),
            None => cells.extend([row.after_1h, row.after_1d].map(format_share)),
        }
        cells.extend(has_unknown.then(|| row.unknown.map_or("-".to_owned(), format_percent)));
        cells.extend(row.share.is_none().then(|| "no requests".to_owned()));
        table.add_row(cells);
    }
    table
}

/// `units` name what the two shares of a failure count. `printed` has the advice so far.
fn format_failures(
    report: &Report,
    title: &str,
    mut failures: Vec<&Failure>,
    units: [&str; 2],
    printed: &mut BTreeSet<String>,
) -> Vec<String> {
    if failures.is_empty() {
        return Vec::new();
    }
    // What can be fixed now comes first, then what costs the most pages.
    failures.sort_by(|one, other| other.page_share.total_cmp(&one.page_share));
    failures.sort_by_key(|failure| lacks_origin(report, failure));
    let rest = format_rest(failures.len(), "");
    let mut lines = vec![String::new(), title.to_owned()];
    lines.extend(
        failures
            .into_iter()
            .take(MAX_ROWS)
            .flat_map(|failure| format_failure(report, failure, units, printed))
            .chain(rest),
    );
    lines
}

/// Whether its advice needs an origin that is down.
pub(super) fn must_wait(report: &Report, failure: &Failure) -> bool {
    // One rule can cover several failures, and must not wait if it saves any of them now.
    let helps_now = |other: &Failure| {
        !other.needs_origin
            && other.advice.is_some()
            && (&other.site, &other.advice) == (&failure.site, &failure.advice)
    };
    lacks_origin(report, failure) && !report.failures.iter().any(helps_now)
}

fn lacks_origin(report: &Report, failure: &Failure) -> bool {
    failure.needs_origin
        && failure.site.as_ref().is_some_and(|site| report.sites_in_outage.contains(site))
}

fn format_failure(
    report: &Report,
    failure: &Failure,
    [pages, all]: [&str; 2],
    printed: &mut BTreeSet<String>,
) -> Vec<String> {
    let Failure { reason, summary, examples, url_count, .. } = failure;
    let mut share = format!("{} of {all}", format_percent(failure.share));
    if failure.page_share > 0.0 {
        share = format!("{} of {pages}, {share}", format_percent(failure.page_share));
    }
    let urls = format_count(*url_count as u64, "URL");
    let mut lines = vec![
        String::new(),
        format!("{reason}: {share} ({urls} in {})", failure.regions.join(", ")),
    ];
    lines
        .extend(summary.split_inclusive(". ").map(|sentence| format!("  {}", sentence.trim_end())));
    lines.extend(examples.iter().map(|url| format!("    {url}")));
    lines.extend((*url_count > examples.len()).then(|| "    ...".to_owned()));
    if let (Some(advice), Some(site)) = (&failure.advice, &failure.site) {
        if !printed.insert(format!("{site} {advice}")) {
            let time = if lacks_origin(report, failure) { ", once the origin is back" } else { "" };
            lines.push(format!("  The advice above covers these too{time}."));
            return lines;
        }
        lines.push(match (failure.fix, must_wait(report, failure)) {
            (Some(Fix::Seed), false) => "  Run:".to_owned(),
            (Some(Fix::Seed), true) => "  Once the origin is back, run:".to_owned(),
            (_, false) => format!("  Add to the end of the site file ({site}):"),
            (_, true) => {
                format!("  For the next outage, add to the end of the site file ({site}) when this one is over:")
            }
        });
        lines.extend(advice.lines().map(|line| format!("    {line}")));
    }
    lines
}

fn format_page(page: &IncompletePage) -> Vec<String> {
    let regions: Vec<&str> = page.regions.iter().map(String::as_str).collect();
    let mut lines = vec![format!("  {} in {}", page.url, regions.join(", "))];
    lines.extend(
        page.missing.iter().take(MAX_ROWS).map(|(url, reason)| format!("    {url} ({reason})")),
    );
    lines.extend(format_rest(page.missing.len(), "    "));
    lines
}

fn format_rest(count: usize, indent: &str) -> Option<String> {
    (count > MAX_ROWS).then(|| format!("{indent}and {} more, which --json lists", count - MAX_ROWS))
}
