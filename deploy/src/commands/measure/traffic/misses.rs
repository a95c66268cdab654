//! `meridian traffic misses`: the causes of misses, and the advice for them.

use std::cmp::Reverse;
use std::time::Duration;

use meridian_config::timestamp;
use meridian_config::units::SiteName;
use meridian_console::traffic::{CauseRow, Report, compute_share};

use crate::cli::traffic::TrafficSource;
use crate::commands::measure::traffic::edges::{fetch_report, find_edges, warn_of_edges};
use crate::commands::measure::traffic::text::{escape_text, write_escaped};
use crate::error::CommandError;
use crate::numbers::{format_count, format_percent};
use crate::output::Format;
use crate::table::Table;

/// Max causes in the text output. Further ones are combined into one row, unless they have advice.
const MAX_ROWS: usize = 15;

pub(super) async fn print_misses(args: &TrafficSource) -> Result<(), CommandError> {
    let edges = find_edges(&args.single, &args.target).await?;
    let mut report = fetch_report(&edges, args.site.as_ref().map(SiteName::as_str), 0).await?;
    // Advice needs a site.
    if let (None, [only]) = (&args.site, list_busy_sites(&report).as_slice()) {
        report = fetch_report(&edges, Some(only), 0).await?;
    }
    warn_of_edges(&report.unreachable);
    write_escaped(&report, Format::from_flag(args.target.json), format_report)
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
        text += &format!("\n{}", format_causes(report));
    }
    text + &format_advice(report)
}

fn format_causes(report: &Report) -> Table {
    let mut table =
        Table::default().num_col("share").num_col("requests").text_col("cause").text_col("");
    let mut add_row = |requests: u64, cause: &str, summary: &str, hint: Option<&str>| {
        let share = format_percent(compute_share(requests, report.requests));
        table.add_row([share, requests.to_string(), cause.to_owned(), escape_text(summary)]);
        if let Some(hint) = hint {
            table.add_row([String::new(), String::new(), String::new(), escape_text(hint)]);
        }
    };
    let mut hidden = 0;
    for (index, row) in report.causes.iter().enumerate() {
        if index < MAX_ROWS || row.advice.is_some() {
            add_row(row.requests, row.cause.name(), &row.summary, row.hint.as_deref());
        } else {
            hidden += row.requests;
        }
    }
    if hidden > 0 {
        add_row(hidden, "other", "Smaller causes, which --json lists.", None);
    }
    if report.local > 0 {
        add_row(report.local, "local", "The edge answered: redirects, refusals, functions.", None);
    }
    table
}

fn format_advice(report: &Report) -> String {
    let Some(site) = &report.site else {
        let sites: Vec<String> = list_busy_sites(report).into_iter().take(MAX_ROWS).collect();
        return format!("\nFor advice, name a site: {}\n", escape_text(&sites.join(", ")));
    };
    let blocks = list_advice(&report.causes);
    if blocks.is_empty() {
        return String::new();
    }
    let blocks = blocks.join("\n\n");
    let lines: Vec<String> = blocks.lines().map(escape_text).collect();
    let replaces = lines.iter().any(|line| line == "[query]");
    format!(
        "\nAdvice for the end of the site file{}:\n\n{}\n\n\
         Test it on live traffic first: meridian site try {} FILE\n",
        if replaces { " ([query] replaces any query setting of the site)" } else { "" },
        lines.join("\n"),
        escape_text(site),
    )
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
