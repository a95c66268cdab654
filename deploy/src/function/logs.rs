//! `meridian function logs`: what a function has logged, at all edges, in order of time.

use std::time::Duration;

use meridian_config::timestamp;
use meridian_control_wire::function::{FunctionLogLine, FunctionLog};
use serde::Serialize;
use tokio::time::sleep;

use crate::cli::function::FunctionLogsArgs;
use crate::client::{Client, query_value};
use crate::error::{CommandError, chain};
use crate::output::{Format, notice, write_result, write_text};
use crate::run::runtime;
use crate::target::Target;

/// Pause between two looks for new lines.
const LOOK: Duration = Duration::from_millis(250);
/// Time limit for the answer of an edge.
const ASK: Duration = Duration::from_secs(2);

/// An edge whose log is read.
struct Source {
    edge: String,
    client: Client,
    /// The number of its next line.
    next: u64,
    is_silent: bool,
}

#[derive(Debug, Serialize)]
struct Line {
    edge: String,
    #[serde(flatten)]
    line: FunctionLogLine,
}

pub(super) fn logs(args: &FunctionLogsArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    runtime(1)?.block_on(async {
        let mut sources = Vec::new();
        for edge in target.edges().await? {
            let client = Client::of_edge(&edge.admin, target.edge_token())?.within(ASK);
            sources.push(Source { edge: edge.name.to_string(), client, next: 0, is_silent: false });
        }
        let format = Format::of(args.target.json);
        let lines = new_lines(&mut sources, &args.site).await;
        if sources.iter().all(|source| source.is_silent) {
            return Err(CommandError::Failed("no edge has answered".to_owned()));
        }
        if !args.follow {
            return write_result(&lines, format, |lines| lines.iter().map(text).collect());
        }
        let mut lines = lines;
        loop {
            for line in &lines {
                match format {
                    Format::Text => write_text(&text(line))?,
                    Format::Json => write_text(&serde_json::json!(line).to_string())?,
                }
            }
            sleep(LOOK).await;
            lines = new_lines(&mut sources, &args.site).await;
        }
    })
}

/// The lines since the last call, by time.
async fn new_lines(sources: &mut [Source], site: &str) -> Vec<Line> {
    let mut lines = Vec::new();
    for source in sources {
        let path = format!("/v1/functions/{}/log?from={}", query_value(site), source.next);
        match source.client.get::<FunctionLog>(&path).await {
            Ok(log) => {
                let is_new = log.next < source.next; // the edge has started again: its lines begin anew
                let missed =
                    log.next.saturating_sub(source.next).saturating_sub(log.lines.len() as u64);
                if missed > 0 {
                    notice(&format!(
                        "{}: {missed} earlier lines are no longer in its log",
                        source.edge
                    ));
                }
                source.next = if is_new { 0 } else { log.next };
                source.is_silent = false;
                let edge = &source.edge;
                lines.extend(log.lines.into_iter().map(|line| Line { edge: edge.clone(), line }));
            }
            Err(error) => {
                if !source.is_silent {
                    notice(&format!("{}: {}", source.edge, chain(&error)));
                }
                source.is_silent = true;
            }
        }
    }
    lines.sort_by_key(|line| line.line.at_unix_ms); // stable: lines of one edge keep their order
    lines
}

/// One line of output for each: a script may log control characters.
fn text(line: &Line) -> String {
    let at = timestamp::format_millis(Duration::from_millis(line.line.at_unix_ms));
    let said: String =
        line.line.text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("{at}  {}  {}  {said}\n", line.edge, line.line.version)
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
        let text = text(&Line { edge: "fra-1".to_owned(), line });
        assert_eq!(text, "1970-01-01T00:00:01.500Z  fra-1  ab  a b [2J\n");
    }
}
