//! The report as text for a terminal, and as a self-contained page.
//!
//! # Invariants
//! - Text from the site never becomes markup. The terminal gets only percent-encoded URLs from it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::iter::once;
use std::path::Path;

use meridian_config::units::HumanDuration;
use meridian_load::document::{Document, Section};
use meridian_load::page::plot::Plot;
use meridian_support::numbers::format_now;
use meridian_support::outage_stages::{STAGES, plot_stages};
use meridian_support::table::Table;

use crate::own_site::report::{Kind, Report, Row};
use crate::results::format_share;
use crate::width::{truncate_lines, wrap_text};

/// Max rows of a table in the terminal, without `--details`.
const MAX_ROWS: usize = 3;

/// A table; the first row is its header.
type Cells = Vec<Vec<String>>;

/// `page` is the file with the HTML report, if it was written.
pub(super) fn format_text(report: &Report, page: Option<&Path>, has_details: bool) -> String {
    let mut summary = summarize_outcome(report);
    summary.extend(suggest_command(report));
    summary.extend(
        page.map(|page| format!("Next: see the result for each URL in {}", page.display())),
    );
    summary.extend(report.notes.iter().cloned());
    let mut lost = list_urls(report, Row::is_lost);
    for row in &mut lost {
        row.pop(); // drops the Cache-Control column
        row.drain(1..3); // and the statuses before and at the cut
        row.rotate_left(1); // URL last: a long one would push the other columns off the screen
    }
    let max_rows = if has_details { usize::MAX } else { MAX_ROWS };
    let mut parts = vec![wrap_text(&summary.join("\n")) + "\n"];
    for cells in [count_served(report), list_degraded_pages(report), lost] {
        parts.push(truncate_lines(&format_table(&cells, max_rows)));
    }
    if has_details {
        for cause in list_causes(report).iter().skip(1) {
            if let [reason, urls, fix] = cause.as_slice() {
                parts.push(wrap_text(&format!("URLs with {reason}: {urls}\n  fix: {fix}\n")));
            }
        }
    }
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn format_table(cells: &[Vec<String>], max_rows: usize) -> String {
    let Some((header, rows)) = cells.split_first().filter(|(_, rows)| !rows.is_empty()) else {
        return String::new();
    };
    let mut table = header.iter().fold(Table::default(), |table, title| table.text_col(title));
    rows.iter().take(max_rows).for_each(|row| table.add_row(row.clone()));
    match rows.len().saturating_sub(max_rows) {
        0 => table.to_string(),
        more => format!("{table}and {more} more (--details)\n"),
    }
}

pub(super) fn format_page(report: &Report) -> String {
    let mut advice = summarize_outcome(report);
    advice.extend(suggest_command(report).map(|command| format!("`{command}`")));
    let table = |title: &str, rows| Section { title: title.to_owned(), rows, ..Section::default() };
    let method = format!(
        "Each URL was requested through a local edge, without cookies. Then the edge's link to the site was cut, and each \
         URL was requested again: at once, and after the cache was made {} older. URLs that failed went through the same \
         steps at a second edge after `meridian seed --for-outage {}`. Other hosts, and URLs that scripts compute, were not requested. \
         The chart and the column \"lasts\" are the edge's forecast.",
        report.after, report.last_resort
    );
    let document = Document {
        title: format!("Outage of {}, {}", report.site, format_now()),
        answer: advice.remove(0),
        advice,
        figures: list_figures(report),
        plots: vec![plot_forecast(report)],
        sections: vec![
            table("URLs in each phase", count_served(report)),
            table("Why URLs fail", list_causes(report)),
            table("Pages that lose styles or scripts", list_degraded_pages(report)),
        ],
        doubts: report.notes.clone(),
        details: vec![
            table("URLs that fail", list_urls(report, Row::is_lost)),
            table("URLs that survive", list_urls(report, |row| row.survives)),
            table("URLs that failed before", list_urls(report, |row| row.kind == Kind::Broken)),
            Section::from_lines("What was done", vec![method]),
        ],
    };
    document.render_html()
}

fn is_complete(row: &Row) -> bool {
    row.survives && row.lost_assets.is_empty()
}

fn list_figures(report: &Report) -> Vec<(String, String)> {
    let pages = report.urls.iter().filter(|row| row.kind == Kind::Page);
    let count = |is_counted: fn(&Row) -> bool| {
        format_share(pages.clone().filter(|row| is_counted(row)).count(), pages.clone().count())
    };
    vec![
        (count(is_complete), format!("pages complete after {}", report.after)),
        (count(|row| row.survives), format!("answered after {}", report.after)),
        (count(|row| row.survives || row.is_saved()), "answered with copies".to_owned()),
    ]
}

fn plot_forecast(report: &Report) -> Plot<'static> {
    let lines = [(Kind::Page, "pages"), (Kind::Asset, "CSS and JS")].map(|(kind, name)| {
        let rows = Vec::from_iter(report.urls.iter().filter(|row| row.kind == kind));
        let shares = STAGES.map(|time| {
            let lasts =
                |row: &&&Row| row.seconds_left.is_none_or(|left| left > time.get().as_secs());
            (!rows.is_empty()).then(|| rows.iter().filter(lasts).count() as f64 / rows.len() as f64)
        });
        (name, shares)
    });
    plot_stages(lines)
}

/// Summarizes the result in at least one sentence.
fn summarize_outcome(report: &Report) -> Vec<String> {
    let count =
        |is_counted: fn(&Row) -> bool| report.urls.iter().filter(|row| is_counted(row)).count();
    let mut lines = vec![format!(
        "After {} without the origin, {} of {} pages still load with their styles and scripts.",
        report.after,
        count(|row| row.kind == Kind::Page && is_complete(row)),
        count(|row| row.kind == Kind::Page),
    )];
    let saved = count(Row::is_saved);
    let lost = count(Row::is_lost);
    if saved > 0 {
        lines.push(format!("This command saves {saved} of {lost} failing URLs:"));
    }
    lines
}

fn suggest_command(report: &Report) -> Option<String> {
    let command = format!("  meridian seed --crawl --for-outage {}", report.last_resort);
    report.urls.iter().any(Row::is_saved).then_some(command)
}

fn build_cells<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Cells {
    once(header.map(str::to_owned)).chain(rows).map(Vec::from).collect()
}

fn count_served(report: &Report) -> Cells {
    let kinds =
        [(Kind::Page, "pages"), (Kind::Asset, "styles and scripts"), (Kind::Other, "other URLs")];
    let rows = kinds.into_iter().map(|(kind, name)| {
        let count = |is_served: fn(&Row) -> bool| {
            report.urls.iter().filter(|row| row.kind == kind && is_served(row)).count().to_string()
        };
        [
            name.to_owned(),
            count(|_| true),
            count(|row| row.at_once == row.before),
            count(|row| row.survives),
            count(|row| row.survives || row.is_saved()),
        ]
    });
    build_cells(
        ["answered", "before", "at once", &format!("after {}", report.after), "with copies"],
        rows,
    )
}

fn list_urls(report: &Report, is_listed: fn(&Row) -> bool) -> Cells {
    let rows = report.urls.iter().filter(|row| is_listed(row)).map(|row| {
        [
            row.url.clone(),
            row.before.to_string(),
            row.at_once.to_string(),
            row.after.to_string(),
            row.with_last_resort.map(|status| status.to_string()).unwrap_or_default(),
            row.seconds_left.map_or_else(|| "always".to_owned(), format_seconds),
            row.reason.clone(),
            row.cache_control.clone(),
        ]
    });
    let after = format!("after {}", report.after);
    build_cells(
        ["URL", "before", "at once", &after, "with copies", "lasts", "reason", "Cache-Control"],
        rows,
    )
}

/// Formats a duration, rounded to days, hours or minutes if it is long enough.
fn format_seconds(seconds: u64) -> String {
    let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= 3 * unit).unwrap_or(1);
    HumanDuration::secs(seconds.saturating_add(unit / 2) / unit * unit).to_string()
}

fn list_causes(report: &Report) -> Cells {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for row in report.urls.iter().filter(|row| row.is_lost()) {
        *counts.entry((&row.reason, describe_fix(report, row))).or_default() += 1;
    }
    let mut causes: Vec<_> = counts.into_iter().collect();
    causes.sort_by_key(|(_, count)| Reverse(*count));
    let rows = causes
        .into_iter()
        .map(|((reason, fix), count)| [describe_reason(reason), count.to_string(), fix]);
    build_cells(["reason", "URLs", "fix"], rows)
}

fn describe_reason(reason: &str) -> String {
    let meaning = match reason {
        "no-lifetime" => "no caching headers",
        "no-validator" => "never fresh, and no ETag",
        "must-revalidate" => "s-maxage implies it",
        "expired" => "stale for too long",
        "vary-any" => "Vary: *",
        _ => return reason.to_owned(),
    };
    format!("{reason} ({meaning})")
}

fn describe_fix(report: &Report, row: &Row) -> String {
    match (&row.seed_failure, row.with_last_resort) {
        _ if row.is_saved() => format!("meridian seed --for-outage {}", report.last_resort),
        (Some(cause), _) => format!("none: {cause}"),
        (None, Some(_)) => "none: it was not seeded".to_owned(),
        (None, None) => "not measured".to_owned(),
    }
}

fn list_degraded_pages(report: &Report) -> Cells {
    let degraded = report.urls.iter().filter(|row| !row.lost_assets.is_empty());
    build_cells(
        ["page", "loads without"],
        degraded.map(|row| [row.url.clone(), row.lost_assets.join(" ")]),
    )
}
