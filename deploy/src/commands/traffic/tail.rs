//! `meridian traffic tail`: prints the requests of all edges as they complete.

use std::num::NonZeroU64;
use std::time::Duration;

use meridian_config::timestamp;
use meridian_control_wire::traffic::{Cause, TailLine, TailPage};
use meridian_report::client::encode_query;
use meridian_report::traffic::Unreachable;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::traffic::TailArgs;
use crate::commands::traffic::edges::{
    Edge, fetch_report, find_edges, no_response_error, run_calls, warn_of_edges,
};
use crate::commands::traffic::text::escape_text;
use crate::error::{CommandError, error_chain};
use crate::numbers::{format_count, format_micros, format_size};
use crate::output::{print_notice, write_text};

/// Pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of one poll. Short, because edges stop recording if a hung edge delays their next poll
/// for too long.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// An edge whose requests are read.
struct Source {
    edge: Edge,
    /// The position of its next line.
    next: Option<u64>,
    /// Its last poll failed, which has been reported.
    is_failing: bool,
}

#[derive(Debug, Serialize)]
struct EdgeLine {
    edge: String,
    #[serde(flatten)]
    request: TailLine,
}

/// The result of one poll of all edges.
#[derive(Debug, Default)]
struct PollResult {
    lines: Vec<EdgeLine>,
    /// Edges that have begun to fail or have lost lines.
    problems: Vec<Unreachable>,
}

pub(super) async fn follow_requests(args: &TailArgs) -> Result<(), CommandError> {
    let edges = find_edges(&args.source.single, &args.source.target).await?;
    if let Some(site) = &args.source.site {
        fetch_report(&edges, Some(site.as_str()), 0).await?; // a typo would just print nothing
    }
    let mut sources: Vec<Source> =
        edges.into_iter().map(|edge| Source { edge, next: None, is_failing: false }).collect();
    let filters = list_filters(args);
    let mut poll = poll_edges(&mut sources, &filters).await;
    let responding = sources.iter().filter(|source| !source.is_failing).count();
    if responding == 0 {
        return Err(no_response_error(&poll.problems));
    }
    print_notice(&format!("following the requests of {}", format_count(responding as u64, "edge")));
    let mut remaining = args.lines.map_or(u64::MAX, NonZeroU64::get);
    loop {
        warn_of_edges(&poll.problems);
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
        poll = poll_edges(&mut sources, &filters).await;
    }
}

/// The parameters of `TailFilter`, except `from`.
fn list_filters(args: &TailArgs) -> Vec<String> {
    let filters = [
        ("site", args.source.site.as_ref().map(ToString::to_string)),
        ("outcome", args.outcome.clone()),
        ("cause", args.cause.clone()),
        ("status", args.status.clone()),
        ("path", args.path.clone()),
        ("client", args.client.map(|client| client.to_canonical().to_string())),
    ];
    let given = filters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    given.map(|(name, value)| format!("{name}={}", encode_query(&value))).collect()
}

/// Fetches the lines since the last call, sorted by time.
async fn poll_edges(sources: &mut [Source], filters: &[String]) -> PollResult {
    let calls = sources.iter().map(|source| {
        let mut query = filters.to_vec();
        query.extend(source.next.map(|next| format!("from={next}")));
        let path = format!("/v1/traffic/tail?{}", query.join("&"));
        let client = source.edge.api.clone().with_timeout(POLL_TIMEOUT);
        async move { client.get::<TailPage>(path.trim_end_matches('?')).await }
    });
    let pages = run_calls(calls).await;
    let mut poll = PollResult::default();
    for (source, page) in sources.iter_mut().zip(pages) {
        let edge = &source.edge.name;
        let was_failing = std::mem::replace(&mut source.is_failing, page.is_err());
        let problem = match page {
            Ok(page) => {
                source.next = Some(page.next);
                let lines = page.lines.into_iter();
                poll.lines.extend(lines.map(|request| EdgeLine { edge: edge.clone(), request }));
                let lost = format_count(page.lost, "line");
                (page.lost > 0).then(|| format!("{lost} lost; narrow the filters"))
            }
            Err(error) => (!was_failing).then(|| error_chain(&error)),
        };
        poll.problems.extend(problem.map(|error| Unreachable { edge: edge.clone(), error }));
    }
    poll.lines.sort_by_key(|line| line.request.at_ms);
    poll
}

fn format_line(EdgeLine { edge, request }: &EdgeLine) -> String {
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
    use meridian_report::client::Client;

    use super::*;
    use crate::scripted::{Reaction, Scripted, ok};

    #[tokio::test]
    async fn continues_at_the_next_line_and_reports_each_problem_once() {
        let line = TailLine { url: "a/\u{1b}[2J\n".to_owned(), ..TailLine::default() };
        let page = TailPage { lines: vec![line], next: 7, lost: 3 };
        let listener = Scripted::start([ok(json!(page)), Reaction::Lost]).await;
        let client = Client::for_edge(listener.url(), None).unwrap();
        let edge = Edge { name: "fra-1".to_owned(), region: "fra".to_owned(), api: client };
        let mut sources = [Source { edge, next: None, is_failing: false }];
        let filters = ["status=5xx".to_owned()];

        let poll = poll_edges(&mut sources, &filters).await;
        assert!(format_line(&poll.lines[0]).ends_with(r"a/\u001b[2J\u000a"), "{poll:?}");
        assert_eq!(poll.problems[0].error, "3 lines lost; narrow the filters");
        assert_eq!(poll_edges(&mut sources, &filters).await.problems.len(), 1);
        assert!(poll_edges(&mut sources, &filters).await.problems.is_empty());
        assert!(listener.requests()[1].starts_with("GET /v1/traffic/tail?status=5xx&from=7 "));
    }
}
