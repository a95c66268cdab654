//! `meridian traffic tail`: prints the requests of all edges as they complete.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use meridian_config::timestamp;
use meridian_control_wire::traffic::{Cause, TailLine};
use meridian_report::edges::{Parameters, Unreachable};
use meridian_report::traffic::tail::{EdgeLine, Poll, poll_tail};
use meridian_support::edges::{fetch_report, find_edges, no_response_error, warn_of_edges};
use meridian_support::error::CommandError;
use meridian_support::numbers::{format_count, format_micros, format_size};
use meridian_support::output::{print_notice, write_text};
use meridian_support::report_text::escape_text;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::traffic::TailArgs;

/// Pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn follow_requests(args: &TailArgs) -> Result<(), CommandError> {
    let edges = find_edges(&args.source.single, &args.source.target).await?;
    if let Some(site) = &args.source.site {
        fetch_report(&edges, Some(site.as_str()), 0).await?; // a typo would just print nothing
    }
    let filters = list_filters(args);
    let mut positions = BTreeMap::new();
    let mut failing = BTreeSet::new();
    let mut poll = poll_tail(&edges, &filters, &mut positions).await;
    let responding = positions.len();
    if responding == 0 {
        return Err(no_response_error(&poll.unreachable));
    }
    print_notice(&format!("following the requests of {}", format_count(responding as u64, "edge")));
    let mut remaining = args.lines.map_or(u64::MAX, NonZeroU64::get);
    loop {
        warn_of_edges(&list_problems(&poll, &mut failing));
        for line in &poll.lines {
            if args.source.target.json {
                write_text(&json!(line).to_string())?;
            } else {
                write_text(&format_line(line))?;
            }
            remaining -= 1;
            if remaining == 0 {
                return Ok(());
            }
        }
        sleep(POLL_INTERVAL).await;
        poll = poll_tail(&edges, &filters, &mut positions).await;
    }
}

/// The parameters of `TailFilter`, except `from`.
fn list_filters(args: &TailArgs) -> Parameters<'static> {
    let filters = [
        ("site", args.source.site.as_ref().map(ToString::to_string)),
        ("outcome", args.outcome.clone()),
        ("cause", args.cause.clone()),
        ("status", args.status.clone()),
        ("path", args.path.clone()),
        ("client", args.client.map(|client| client.to_canonical().to_string())),
    ];
    filters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The edges that have begun to fail or have lost lines. `failing` are those of the previous poll.
fn list_problems(poll: &Poll, failing: &mut BTreeSet<String>) -> Vec<Unreachable> {
    let mut problems = poll.unreachable.clone();
    problems.retain(|problem| !failing.contains(&problem.edge));
    *failing = poll.unreachable.iter().map(|problem| problem.edge.clone()).collect();
    for (edge, count) in &poll.lost {
        let error = format!("{} lost; narrow the filters", format_count(*count, "line"));
        problems.push(Unreachable { edge: edge.clone(), error });
    }
    problems
}

fn format_line(EdgeLine { edge, line: request }: &EdgeLine) -> String {
    let TailLine { client, method, url, status, outcome, .. } = request;
    escape_text(&format!(
        "{}  {edge}  {client}  {status}  {outcome:<9}  {:<10}  {:>9}  {:>9}  {method} {url}",
        timestamp::format_millis(Duration::from_millis(request.at_ms)),
        request.cause.map_or("-", Cause::name),
        format_size(request.bytes),
        format_micros(request.micros),
    ))
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::traffic::TailPage;
    use meridian_report::client::Client;
    use meridian_report::edges::Edge;

    use super::*;
    use crate::scripted::{Reaction, Scripted, ok};

    #[tokio::test]
    async fn continues_at_the_next_line_and_reports_each_problem_once() {
        let line = TailLine { url: "a/\u{1b}[2J\n".to_owned(), ..TailLine::default() };
        let page = TailPage { lines: vec![line], next: 7, lost: 3 };
        let listener = Scripted::start([ok(json!(page)), Reaction::Lost]).await;
        let client = Client::for_edge(listener.url(), None).unwrap();
        let edges = [Edge { name: "fra-1".to_owned(), region: "fra".to_owned(), api: client }];
        let filters = Parameters::from([("status", "5xx".to_owned())]);
        let mut positions = BTreeMap::new();
        let mut failing = BTreeSet::new();

        let poll = poll_tail(&edges, &filters, &mut positions).await;
        assert!(format_line(&poll.lines[0]).ends_with(r"a/\u001b[2J\u000a"), "{poll:?}");
        assert_eq!(list_problems(&poll, &mut failing)[0].error, "3 lines lost; narrow the filters");
        for problems in [1, 0] {
            let poll = poll_tail(&edges, &filters, &mut positions).await;
            assert_eq!(list_problems(&poll, &mut failing).len(), problems);
        }
        assert!(listener.requests()[2].starts_with("GET /v1/traffic/tail?from=7&status=5xx "));
    }
}
