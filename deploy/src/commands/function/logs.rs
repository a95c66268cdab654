//! `meridian function logs`: prints a function's log from all edges, sorted by time.

use std::time::Duration;

use meridian_config::timestamp;
use meridian_control_wire::function::{FunctionLog, FunctionLogLine};
use meridian_report::client::{Client, encode_query};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, escape_line, print_notice, write_result, write_text};
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use serde::Serialize;
use tokio::time::sleep;

use crate::cli::function::FunctionLogsArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// An edge whose log is read.
struct Source {
    edge: String,
    client: Client,
    /// The number of its next line.
    next: u64,
    is_failing: bool,
}

#[derive(Debug, Serialize)]
struct EdgeLine {
    edge: String,
    #[serde(flatten)]
    line: FunctionLogLine,
}

pub(super) fn print_logs(args: &FunctionLogsArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    runtime(1)?.block_on(async {
        let mut sources = Vec::new();
        for edge in target.edges().await? {
            let client = target.edge_operator(&edge)?.with_timeout(EDGE_TIMEOUT);
            sources.push(Source {
                edge: edge.name.to_string(),
                client,
                next: 0,
                is_failing: false,
            });
        }
        let format = Format::from_flag(args.target.json);
        let lines = fetch_new_lines(&mut sources, &args.site).await;
        if sources.iter().all(|source| source.is_failing) {
            return Err(CommandError::Failed("no edge has answered".to_owned()));
        }
        if !args.follow {
            return write_result(&lines, format, |lines| lines.iter().map(format_line).collect());
        }
        let mut lines = lines;
        loop {
            for line in &lines {
                match format {
                    Format::Text => write_text(&format_line(line))?,
                    Format::Json => write_text(&serde_json::json!(line).to_string())?,
                }
            }
            sleep(POLL_INTERVAL).await;
            lines = fetch_new_lines(&mut sources, &args.site).await;
        }
    })
}

/// Fetches the lines since the last call, sorted by time.
async fn fetch_new_lines(sources: &mut [Source], site: &str) -> Vec<EdgeLine> {
    let mut lines = Vec::new();
    for source in sources {
        let path = format!("/v1/functions/{}/log?from={}", encode_query(site), source.next);
        match source.client.get::<FunctionLog>(&path).await {
            Ok(log) => {
                let has_restarted = log.next < source.next; // line numbers start over after a restart
                let missed =
                    log.next.saturating_sub(source.next).saturating_sub(log.lines.len() as u64);
                if missed > 0 {
                    print_notice(&format!(
                        "{}: {missed} earlier lines are no longer in its log",
                        source.edge
                    ));
                }
                source.next = if has_restarted { 0 } else { log.next };
                source.is_failing = false;
                let edge = &source.edge;
                lines.extend(
                    log.lines.into_iter().map(|line| EdgeLine { edge: edge.clone(), line }),
                );
            }
            Err(error) => {
                if !source.is_failing {
                    print_notice(&format!("{}: {}", source.edge, error_chain(&error)));
                }
                source.is_failing = true;
            }
        }
    }
    lines.sort_by_key(|line| line.line.at_unix_ms); // stable: lines of one edge keep their order
    lines
}

/// Formats one entry as one line, escaping any control characters that the script has logged.
fn format_line(line: &EdgeLine) -> String {
    let at = timestamp::format_millis(Duration::from_millis(line.line.at_unix_ms));
    let message = escape_line(&line.line.text);
    format!("{at}  {}  {}  {message}\n", line.edge, line.line.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stays_one_line() {
        let line = FunctionLogLine {
            at_unix_ms: 1_500,
            version: "ab".to_owned(),
            text: "a\nb\u{1b}[2J".to_owned(),
        };
        let text = format_line(&EdgeLine { edge: "fra-1".to_owned(), line });
        assert_eq!(text, "1970-01-01T00:00:01.500Z  fra-1  ab  a b\\u001b[2J\n");
    }
}
