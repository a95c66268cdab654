//! The outage report for a terminal.

use meridian_console::outage::{Failure, IncompletePage, Report};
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
        checked += &format!(", covering {} of all requests", format_share(Some(report.coverage)));
    }
    let unit = if has_weights { "Requests" } else { "URLs" };
    let mut lines =
        vec![format!("{unit} served from the cache if the origin fails now:"), String::new()];
    lines.extend(format_regions(report, args).to_string().lines().map(str::to_owned));
    lines.extend([String::new(), format!("{checked}.")]);
    if args.after.is_none() && report.regions.iter().any(|row| row.after_1d < row.now) {
        lines.push("To see what fails later, add --after 1d.".to_owned());
    }
    let time = args.after.map(|after| format!(" after {after}")).unwrap_or_default();
    let (unknown, failing) = report.failures.iter().partition(|failure| failure.is_unknown);
    lines.extend(format_failures(&format!("Would fail{time}:"), failing));
    lines.extend(format_failures("Unknown, and not counted as served:", unknown));
    if !report.incomplete_pages.is_empty() {
        lines.extend([String::new(), "Pages with missing styles or scripts:".to_owned()]);
        lines.extend(report.incomplete_pages.iter().take(MAX_ROWS).flat_map(format_page));
        lines.extend(format_rest(report.incomplete_pages.len(), "  "));
    }
    lines.iter().map(|line| escape_text(line)).collect::<Vec<_>>().join("\n")
}

fn format_regions(report: &Report, args: &OutageArgs) -> Table {
    let table = Table::default().text_col("region").num_col("now");
    let table = match args.after {
        Some(after) => table.num_col(&format!("after {after}")),
        None => table.num_col("after 1h").num_col("after 1d"),
    };
    let has_unknown = report.unknown > 0.0;
    let mut table = if has_unknown { table.num_col("unknown") } else { table }.text_col("");
    for row in &report.regions {
        let mut cells = vec![row.region.clone(), format_share(row.now)];
        match args.after {
            Some(_) => cells.push(format_share(row.share)),
            None => cells.extend([row.after_1h, row.after_1d].map(format_share)),
        }
        cells.extend(has_unknown.then(|| format_share(row.unknown)));
        cells.extend(row.share.is_none().then(|| "no requests".to_owned()));
        table.add_row(cells);
    }
    table
}

fn format_failures(title: &str, failures: Vec<&Failure>) -> Vec<String> {
    if failures.is_empty() {
        return Vec::new();
    }
    let rest = format_rest(failures.len(), "");
    let mut lines = vec![String::new(), title.to_owned()];
    lines.extend(failures.into_iter().take(MAX_ROWS).flat_map(format_failure).chain(rest));
    lines
}

fn format_failure(failure: &Failure) -> Vec<String> {
    let Failure { reason, summary, examples, url_count, .. } = failure;
    let share = format_percent(failure.share);
    let urls = format_count(*url_count as u64, "URL");
    let mut lines = vec![
        String::new(),
        format!("{share}  {reason}: {urls} in {}", failure.regions.join(", ")),
        format!("  {summary}"),
    ];
    lines.extend(examples.iter().map(|url| format!("    {url}")));
    lines.extend((*url_count > examples.len()).then(|| "    ...".to_owned()));
    if let (Some(advice), Some(site)) = (&failure.advice, &failure.site) {
        lines.push(match failure.fix {
            Some(Fix::Seed) => "  Run:".to_owned(),
            _ => format!("  Add to the end of the site file ({site}):"),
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
