//! `GET /v1/traffic`, `/v1/traffic/tail` and `/v1/outage`: queries all edges and merges their responses.
//!
//! # Invariants
//! - An edge that fails is listed with its error, and delays the others by at most one timeout.
//! - The console keeps nothing between polls: the client holds the tail position of each edge.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::query::{Plus, parse_params};
use meridian_control_wire::traffic::{EdgeTraffic, TailLine, TailPage};
use meridian_report::outage::report::build_report;
use meridian_report::outage::{self, Options, QUERY_TIMEOUT, UrlList, WeightedUrl};
use meridian_report::traffic::{Report, SINCE_CHANGE, Unreachable, merge};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::edge_admin::{EdgeAdmin, Responses, call_edges, list_edges};
use crate::nodes::Nodes;

/// Timeout for one edge. Well below the five seconds after which an edge stops recording its tail.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Max lines in one response of the tail. Older lines are reported as lost.
const MAX_LINES: usize = 500;

const FILTERS: [&str; 6] = ["site", "outcome", "cause", "status", "path", "client"];

/// The requests that all edges have answered since the last poll.
#[derive(Debug, Default, Serialize, JsonSchema)]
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

/// One request, with the edge that answered it.
#[derive(Debug, Serialize, JsonSchema)]
struct EdgeLine {
    edge: String,
    #[serde(flatten)]
    line: TailLine,
}

/// Fetches the traffic report for the site in `query`. Defaults to the only site with traffic, or
/// else to all sites.
pub(crate) async fn fetch_report(nodes: &Nodes, query: &str) -> Result<Report, Problem> {
    let mut parameters = parse_query(query, &["site", "top", "minutes"])?;
    for (name, value) in parameters.iter().filter(|(name, _)| **name != "site") {
        value.parse::<u16>().map_err(|error| bad_query(format!("{name}={value}: {error}")))?;
    }
    let mut responses = query_traffic(nodes, &parameters).await;
    // Edges include the data that the advice is based on only if the query names a site.
    if !parameters.contains_key("site")
        && let Some(site) = find_only_site(&responses)
    {
        parameters.insert("site", site);
        responses = query_traffic(nodes, &parameters).await;
    }
    Ok(merge(responses, parameters.get("site").map(String::as_str)))
}

async fn query_traffic(
    nodes: &Nodes,
    parameters: &BTreeMap<&str, String>,
) -> Responses<EdgeTraffic> {
    let get = |_: &str, edge: EdgeAdmin| {
        let target = build_target("/v1/traffic", parameters);
        let separator = if parameters.is_empty() { '?' } else { '&' };
        async move { edge.get(&format!("{target}{separator}{SINCE_CHANGE}")).await }
    };
    call_edges(nodes, TIMEOUT, get).await
}

/// The lines since the positions in `from`. An edge without a position starts now.
pub(crate) async fn poll_tail(nodes: &Nodes, query: &str) -> Result<Tail, Problem> {
    let mut filters = parse_query(query, &[FILTERS.as_slice(), &["from"]].concat())?;
    let positions = parse_positions(&filters.remove("from").unwrap_or_default())?;
    let responses = query_edges(nodes, |edge| {
        let mut parameters = filters.clone();
        parameters.extend(positions.get(edge).map(|position| ("from", position.to_string())));
        build_target("/v1/traffic/tail", &parameters)
    });
    Ok(merge_tails(responses.await, &positions))
}

/// Reports which URLs in their top lists the edges would still serve during an origin outage.
pub(crate) async fn fetch_outage(nodes: &Nodes, query: &str) -> Result<outage::Report, Problem> {
    let mut parameters = parse_query(query, &["site", "after", "url"])?;
    let after = parameters.get("after").map(|text| humantime::parse_duration(text)).transpose();
    let after = after.map_err(|error| bad_query(format!("after: {error}")))?;
    let url =
        parameters.remove("url").map(|url| WeightedUrl { url, requests: 1, misses: 0, errors: 0 });
    let options = Options {
        lists_urls: url.is_some(),
        urls: url.map(|url| UrlList { urls: vec![url], requests: 1 }),
        site: parameters.remove("site"),
        after_seconds: after.unwrap_or_default().as_secs(),
        can_seed: true,
        registry: nodes.topology().edges.values().cloned().collect(),
        ..Options::default()
    };
    Ok(build_report(&list_edges(nodes, QUERY_TIMEOUT), options).await)
}

/// Parses a query string. Rejects unknown names, as a misspelt filter would silently match
/// everything.
pub(crate) fn parse_query<'n>(
    query: &str,
    names: &[&'n str],
) -> Result<BTreeMap<&'n str, String>, Problem> {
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

pub(crate) fn build_target(path: &str, parameters: &BTreeMap<&str, String>) -> String {
    let pairs = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    let query = pairs.collect::<Vec<_>>().join("&");
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

async fn query_edges<T>(nodes: &Nodes, target_for: impl Fn(&str) -> String) -> Responses<T>
where
    T: DeserializeOwned + Send + 'static,
{
    let get = |name: &str, edge: EdgeAdmin| {
        let target = target_for(name);
        async move { edge.get(&target).await }
    };
    call_edges(nodes, TIMEOUT, get).await
}

fn find_only_site(responses: &Responses<EdgeTraffic>) -> Option<String> {
    let edges = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    let mut sites = edges.flat_map(|edge| &edge.sites).filter(|(_, requests)| **requests > 0);
    let (first, _) = sites.next()?;
    sites.all(|(site, _)| site == first).then(|| first.clone())
}

fn merge_tails(responses: Responses<TailPage>, positions: &BTreeMap<String, u64>) -> Tail {
    let mut tail = Tail::default();
    let mut next = Vec::new();
    for (edge, response) in responses {
        match response {
            Ok(page) => {
                next.push(format!("{edge}:{}", page.next));
                tail.lost = tail.lost.saturating_add(page.lost);
                let lines = page.lines.into_iter();
                tail.lines.extend(lines.map(|line| EdgeLine { edge: edge.clone(), line }));
            }
            Err(error) => {
                // Keep the edge's old position, so that a single timeout loses no lines.
                next.extend(positions.get(&edge).map(|position| format!("{edge}:{position}")));
                tail.unreachable.push(Unreachable { edge, error });
            }
        }
    }
    tail.lines.sort_by_key(|entry| entry.line.at_ms);
    let excess = tail.lines.len().saturating_sub(MAX_LINES);
    tail.lines.drain(..excess);
    tail.lost = tail.lost.saturating_add(excess as u64);
    tail.next = next.join(",");
    tail
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn build_page(times: Range<u64>, next: u64, lost: u64) -> TailPage {
        let lines = times.map(|at_ms| TailLine { at_ms, ..TailLine::default() }).collect();
        TailPage { lines, next, lost }
    }

    #[test]
    fn merges_lines_by_time_and_keeps_the_position_of_a_silent_edge() {
        let responses = vec![
            ("fra-1".to_owned(), Ok(build_page(5..7, 12, 1))),
            ("iad-1".to_owned(), Ok(build_page(4..5, 3, 2))),
            ("nrt-1".to_owned(), Err("timeout".to_owned())),
        ];
        let tail = merge_tails(responses, &parse_positions("fra-1:9,gone-1:1,nrt-1:8").unwrap());
        let lines: Vec<_> = tail.lines.iter().map(|one| (&*one.edge, one.line.at_ms)).collect();
        assert_eq!(lines, [("iad-1", 4), ("fra-1", 5), ("fra-1", 6)]);
        assert_eq!((&*tail.next, tail.lost), ("fra-1:12,iad-1:3,nrt-1:8", 3));
        assert_eq!(tail.unreachable.iter().map(|one| &*one.edge).collect::<Vec<_>>(), ["nrt-1"]);
    }

    #[test]
    fn keeps_the_newest_lines_and_counts_the_rest() {
        let responses = vec![("fra-1".to_owned(), Ok(build_page(0..600, 600, 0)))];
        let tail = merge_tails(responses, &BTreeMap::new());
        let oldest = tail.lines.first().map(|one| one.line.at_ms);
        assert_eq!((tail.lines.len(), oldest, tail.lost), (MAX_LINES, Some(100), 100));
    }

    #[test]
    fn picks_a_site_only_if_no_other_has_traffic() {
        let build_edge = |shop, blog| {
            let sites = [("shop".to_owned(), shop), ("blog".to_owned(), blog)].into();
            (String::new(), Ok(EdgeTraffic { sites, ..EdgeTraffic::default() }))
        };
        let rows =
            [([(3, 0), (1, 0)], Some("shop")), ([(3, 0), (0, 1)], None), ([(0, 0); 2], None)];
        for (edges, want) in rows {
            let responses = edges.map(|(shop, blog)| build_edge(shop, blog)).to_vec();
            assert_eq!(find_only_site(&responses).as_deref(), want, "{edges:?}");
        }
    }

    #[test]
    fn a_filter_cannot_add_parameters() {
        let filters = parse_query("path=%2Fa+b%26from%3D0&status=", &FILTERS).unwrap();
        assert_eq!(build_target("/tail", &filters), "/tail?path=%2Fa%20b%26from%3D0");
    }

    #[test]
    fn refuses_unknown_parameters_and_positions() {
        assert!(parse_query("staus=500", &FILTERS).unwrap_err().detail.contains("\"staus\""));
        for from in ["12", "fra-1:x", "fra-1:1,,"] {
            assert_eq!(parse_positions(from).unwrap_err().code, Code::BadRequest, "{from}");
        }
    }
}
