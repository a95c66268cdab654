//! `GET /v1/traffic`, `/v1/traffic/tail`, `/v1/series` and `/v1/outage`: reads the queries for reports
//! about all edges.
//!
//! # Invariants
//! - An edge that fails is listed with its error, and delays the others by at most one timeout.
//! - The console keeps nothing between polls: the client holds the tail position of each edge.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::query::{Plus, parse_params};
use meridian_control_wire::series::SeriesRange;
use meridian_report::edges::{Parameters, Unreachable};
use meridian_report::outage::report::build_report;
use meridian_report::outage::{self, Options, UrlList, WeightedUrl};
use meridian_report::series::{SeriesSource, SeriesView};
use meridian_report::traffic::tail::{self, EdgeLine, Poll};
use meridian_report::traffic::{self, Report};
use schemars::JsonSchema;
use serde::Serialize;

use crate::nodes::Nodes;
use crate::site_host::complete_url;

/// Timeout for the long top lists of an outage report.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Rows of each top list, unless the query has `top`.
const DEFAULT_ROWS: usize = 20;

/// Max lines in one response of the tail. Older lines are reported as lost.
const MAX_LINES: usize = 500;

const FILTERS: [&str; 6] = ["site", "outcome", "cause", "status", "path", "client"];

/// The requests that all edges have answered since the last poll.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Tail {
    /// The matching lines, oldest first; at most 500.
    lines: Vec<EdgeLine>,
    /// The position of each edge. Send it as `from` within five seconds.
    next: String,
    /// Matching lines that are left out because there were too many.
    lost: u64,
    /// The edges that did not answer.
    unreachable: Vec<Unreachable>,
}

/// Fetches the traffic report for the site in `query`. Defaults to the only site with traffic, or
/// else to all sites.
pub(crate) async fn fetch_report(nodes: &Nodes, query: &str) -> Result<Report, Problem> {
    let mut parameters = parse_query(query, &["site", "top", "minutes"])?;
    for (name, value) in parameters.iter().filter(|(name, _)| **name != "site") {
        value.parse::<u16>().map_err(|error| bad_query(format!("{name}={value}: {error}")))?;
    }
    let rows = parameters.get("top").and_then(|rows| rows.parse().ok()).unwrap_or(DEFAULT_ROWS);
    parameters.insert("since", "change".to_owned());
    let edges = nodes.connect_edges(Scope::Operate);
    let report = traffic::fetch_report(&edges, &parameters, rows).await;
    // Edges include the data that the advice is based on only if the query names a site.
    let Some(site) = report.find_only_site().filter(|_| report.site.is_none()) else {
        return Ok(report);
    };
    parameters.insert("site", site);
    Ok(traffic::fetch_report(&edges, &parameters, rows).await)
}

pub(crate) async fn fetch_series(
    nodes: &Nodes,
    series: &SeriesSource,
    query: &str,
) -> Result<SeriesView, Problem> {
    let mut parameters = parse_query(query, &["range", "site", "region"])?;
    let range = parse_range(parameters.get("range"))?;
    series
        .fetch_view(&nodes.cluster(), range, parameters.remove("site"), parameters.remove("region"))
        .await
}

pub(crate) fn parse_range(range: Option<&String>) -> Result<SeriesRange, Problem> {
    range.map_or(Ok(SeriesRange::default()), |range| range.parse().map_err(bad_query))
}

/// The lines since the positions in `from`. An edge without a position starts now.
pub(crate) async fn poll_tail(nodes: &Nodes, query: &str) -> Result<Tail, Problem> {
    let mut filters = parse_query(query, &[FILTERS.as_slice(), &["from"]].concat())?;
    let mut positions = parse_positions(&filters.remove("from").unwrap_or_default())?;
    let edges = nodes.connect_edges(Scope::Operate);
    positions.retain(|name, _| edges.iter().any(|edge| edge.name == *name));
    let poll = tail::poll_tail(&edges, &filters, &mut positions).await;
    Ok(limit_tail(poll, &positions))
}

/// Reports which URLs in their top lists the edges would still serve during an origin outage.
pub(crate) async fn fetch_outage(nodes: &Nodes, query: &str) -> Result<outage::Report, Problem> {
    let mut parameters = parse_query(query, &["site", "after", "url"])?;
    let after = parameters.get("after").map(|text| humantime::parse_duration(text)).transpose();
    let after = after.map_err(|error| bad_query(format!("after: {error}")))?;
    let url = match parameters.remove("url") {
        Some(text) if !parameters.contains_key("site") => Some(complete_url(nodes, &text).await?),
        url => url,
    };
    let url = url.map(|url| WeightedUrl { url, requests: 1, misses: 0, errors: 0 });
    let options = Options {
        lists_urls: url.is_some(),
        urls: url.map(|url| UrlList { urls: vec![url], requests: 1 }),
        site: parameters.remove("site"),
        after_seconds: after.unwrap_or_default().as_secs(),
        registry: nodes.topology().edges.values().cloned().collect(),
        ..Options::default()
    };
    Ok(build_report(&nodes.cluster().connect_edges(Scope::Operate, OUTAGE_TIMEOUT), options).await)
}

/// Parses a query string. Rejects unknown names, as a misspelt filter would silently match
/// everything.
pub(crate) fn parse_query<'n>(query: &str, names: &[&'n str]) -> Result<Parameters<'n>, Problem> {
    let mut parameters = BTreeMap::new();
    for param in parse_params(query) {
        let name = param.name;
        let name = names.iter().find(|known| **known == name).ok_or_else(|| {
            bad_query(format!("unknown parameter {name:?}: use {}", names.join(", ")))
        })?;
        let value = param.decode_value_lossy(Plus::Space);
        if !value.is_empty() {
            parameters.insert(*name, value);
        }
    }
    Ok(parameters)
}

/// Parses the tail position of each edge, such as `fra-1:12,iad-1:40`.
fn parse_positions(from: &str) -> Result<BTreeMap<String, u64>, Problem> {
    let parse = |pair: &str| {
        let (edge, position) = pair.rsplit_once(':')?;
        Some((edge.to_owned(), position.parse().ok()?))
    };
    let positions: Option<_> = from.split_terminator(',').map(parse).collect();
    positions.ok_or_else(|| bad_query("from must be the `next` of the last response".to_owned()))
}

pub(crate) fn bad_query(detail: String) -> Problem {
    Problem::new(Code::BadRequest, detail)
}

fn limit_tail(poll: Poll, positions: &BTreeMap<String, u64>) -> Tail {
    let Poll { mut lines, lost, unreachable } = poll;
    let excess = lines.len().saturating_sub(MAX_LINES);
    lines.drain(..excess);
    let lost = lost.into_values().fold(excess as u64, u64::saturating_add);
    let next = Vec::from_iter(positions.iter().map(|(edge, next)| format!("{edge}:{next}")));
    Tail { lines, next: next.join(","), lost, unreachable }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::traffic::TailLine;
    use meridian_report::edges::build_target;

    use super::*;

    #[test]
    fn keeps_the_newest_lines_and_counts_the_rest() {
        let to_line = |at_ms| EdgeLine {
            edge: String::new(),
            line: TailLine { at_ms, ..TailLine::default() },
        };
        let lost = [("fra-1".to_owned(), 3)].into();
        let poll = Poll { lines: (0..600).map(to_line).collect(), lost, ..Poll::default() };
        let tail = limit_tail(poll, &parse_positions("fra-1:9,nrt-1:8").unwrap());
        assert_eq!(tail.next, "fra-1:9,nrt-1:8");
        let oldest = tail.lines.first().map(|one| one.line.at_ms);
        assert_eq!((tail.lines.len(), oldest, tail.lost), (MAX_LINES, Some(100), 103));
    }

    #[test]
    fn a_filter_cannot_add_parameters() {
        let filters = parse_query("path=%2Fa+b%26from%3D0&status=", &FILTERS).unwrap();
        assert_eq!(build_target("/tail", &filters), "/tail?path=/a%20b%26from%3D0");
    }

    #[test]
    fn refuses_unknown_parameters_and_positions() {
        assert!(parse_query("staus=500", &FILTERS).unwrap_err().detail.contains("\"staus\""));
        for from in ["12", "fra-1:x", "fra-1:1,,"] {
            assert_eq!(parse_positions(from).unwrap_err().code, Code::BadRequest, "{from}");
        }
    }
}
