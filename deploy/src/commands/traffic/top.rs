//! `meridian traffic top`: one top list, summed over all edges.

use meridian_config::units::SiteName;
use meridian_control_wire::traffic::{TopList, TopRow};
use meridian_support::edges::{fetch_report, find_edges, warn_of_edges};
use meridian_support::error::CommandError;
use meridian_support::numbers::{format_micros, format_size};
use meridian_support::output::{Format, write_result};
use meridian_support::report_text::escape_text;
use meridian_support::table::Table;
use serde_json::json;

use crate::cli::traffic::TopArgs;

pub(super) async fn print_top(args: &TopArgs) -> Result<(), CommandError> {
    let source = &args.source;
    let list = TopList::from(args.by);
    let count = args.rows.get().into();
    let edges = find_edges(&source.single, &source.target).await?;
    let site = source.site.as_ref().map(SiteName::as_str);
    let mut report = fetch_report(&edges, site, count).await?;
    warn_of_edges(&report.unreachable);
    let rows = report.top.remove(&list).unwrap_or_default();
    let result = json!({
        "site": site, "by": list, "since": report.since, "edges": report.edges,
        "unreachable": report.unreachable, "rows": rows,
    });
    write_result(&result, Format::from_flag(source.target.json), |_| format_rows(list, &rows))
}

fn format_rows(list: TopList, rows: &[TopRow]) -> String {
    let (amount, subject, is_sampled) = match list {
        TopList::Requests => ("requests", "url", true),
        TopList::Bytes => ("bytes", "url", true),
        TopList::Misses => ("misses", "url", false),
        TopList::OriginTime => ("origin time", "url", false),
        TopList::Errors => ("errors", "url", false),
        TopList::Clients => ("requests", "client", true),
        TopList::UserAgents => ("requests", "user agent", true),
    };
    if rows.is_empty() {
        return "no matching requests yet".to_owned();
    }
    let format_value = |value: u64| match list {
        TopList::Bytes => format_size(value),
        TopList::OriginTime => format_micros(value),
        _ => value.to_string(),
    };
    let mut table = Table::default().num_col(amount).num_col("max overcount").text_col(subject);
    for row in rows {
        table.add_row([format_value(row.value), format_value(row.error), escape_text(&row.name)]);
    }
    let note = if is_sampled {
        "\nA busy edge samples requests, so these may be estimates.\n"
    } else {
        ""
    };
    format!("{table}{note}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_units_and_the_error_bound() {
        let rows = [TopRow { name: "a/\u{1b}[2J".to_owned(), value: 2_500_000, error: 1_500 }];
        let want = "origin time  max overcount  url\n      2.5 s         1.5 ms  a/\\u001b[2J\n";
        assert_eq!(format_rows(TopList::OriginTime, &rows), want);
    }
}
