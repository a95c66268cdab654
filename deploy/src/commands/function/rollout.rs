//! Polls the edges until they use a version of a function, and reports why any of them does not.

use std::time::Duration;

use meridian_config::units::{CodeName, Region};
use meridian_control_wire::function::FunctionView;
use meridian_control_wire::wait::PurgeWait;
use meridian_report::client::encode_query;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::function_names::format_version;
use meridian_support::output::print_notice;
use meridian_support::target::{EdgeAddress, Target};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cli::function::FunctionRolloutArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// A version that is being rolled out to the edges.
pub(super) struct Rollout<'r> {
    pub(super) target: &'r Target,
    pub(super) site: &'r str,
    pub(super) code: &'r CodeName,
    pub(super) args: &'r FunctionRolloutArgs,
}

/// The progress of a rollout.
#[derive(Debug, Serialize)]
pub(super) struct RolloutResult {
    site: String,
    version: String,
    /// Edges that use the version.
    edges: Vec<String>,
    /// Edges that do not use it, with the reason.
    missing: Vec<MissingEdge>,
    /// Number of edges that were waited for.
    wanted: usize,
}

#[derive(Debug, Serialize)]
struct MissingEdge {
    edge: String,
    why: String,
    /// Waiting longer does not help.
    #[serde(skip)]
    is_final: bool,
}

fn function_path(site: &str) -> String {
    format!("/v1/functions/{}", encode_query(site))
}

async fn fetch_view(
    target: &Target,
    edge: &EdgeAddress,
    site: &str,
) -> Result<FunctionView, CommandError> {
    let client = target.edge_operator(edge)?.with_timeout(EDGE_TIMEOUT);
    Ok(client.get(&function_path(site)).await?)
}

/// The function status from all edges that respond.
pub(super) async fn fetch_views(
    target: &Target,
    site: &str,
) -> Result<Vec<FunctionView>, CommandError> {
    let mut all = Vec::new();
    for edge in target.edges().await? {
        match fetch_view(target, &edge, site).await {
            Ok(view) => all.push(view),
            Err(error) => print_notice(&format!("{}: {}", edge.name, error_chain(&error))),
        }
    }
    Ok(all)
}

impl Rollout<'_> {
    /// Waits for the edges that `--wait` selects. If `regions` is not empty, only their edges get
    /// the version.
    pub(super) async fn wait(&self, regions: &[Region]) -> Result<RolloutResult, CommandError> {
        let mut edges = self.target.edges().await?;
        edges.retain(|edge| regions.is_empty() || regions.contains(&edge.region));
        if let PurgeWait::Region(region) = &self.args.wait {
            edges.retain(|edge| edge.region == *region);
        }
        let wanted = match self.args.wait {
            PurgeWait::None => 0,
            PurgeWait::Quorum => edges.len() / 2 + 1,
            PurgeWait::Region(_) | PurgeWait::Effective => edges.len(),
        };
        let deadline = Instant::now() + self.args.timeout.get();
        loop {
            let result = self.poll_edges(&edges, wanted).await;
            let pending = result.missing.iter().filter(|missing| !missing.is_final).count();
            let is_decided = result.edges.len() >= wanted || result.edges.len() + pending < wanted;
            if is_decided || Instant::now() >= deadline {
                return Ok(result);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_edges(&self, edges: &[EdgeAddress], wanted: usize) -> RolloutResult {
        let version = self.code.to_string();
        let mut using = Vec::new();
        let mut missing = Vec::new();
        for edge in edges.iter().filter(|_| wanted > 0) {
            let name = edge.name.to_string();
            match fetch_view(self.target, edge, self.site).await {
                Ok(view) => match missing_reason(&view, &version) {
                    None => using.push(name),
                    Some((why, is_final)) => {
                        missing.push(MissingEdge { edge: name, why, is_final })
                    }
                },
                Err(error) => missing.push(MissingEdge {
                    edge: name,
                    why: error_chain(&error),
                    is_final: false,
                }),
            }
        }
        RolloutResult { site: self.site.to_owned(), version, edges: using, missing, wanted }
    }
}

/// The reason why an edge does not use `version`, and whether that is final; `None` if it uses the
/// version.
fn missing_reason(view: &FunctionView, version: &str) -> Option<(String, bool)> {
    let is_version = |name: &String| name == version;
    if view.version.as_ref().is_some_and(is_version) || view.canaries.iter().any(is_version) {
        return None;
    }
    let rejected = view.refused.as_ref().filter(|rejected| rejected.version == version);
    Some(match rejected.and_then(|rejected| rejected.message.as_ref().map(|why| (rejected, why))) {
        Some((rejected, why)) => {
            let at = rejected.line.map(|line| format!("{line}:{}: ", rejected.column.unwrap_or(1)));
            (format!("cannot load it: {}{why}", at.unwrap_or_default()), true)
        }
        None => ("does not have it yet".to_owned(), false),
    })
}

pub(super) fn format_result(result: &RolloutResult) -> String {
    let version = format_version(&result.version);
    let mut lines = vec![match (result.wanted, result.edges.len()) {
        (0, _) => {
            format!("{}: {version} is stored, and edges switch to it within a second", result.site)
        }
        (_, 1) => format!("{}: {version} is live at one edge", result.site),
        (_, edges) => format!("{}: {version} is live at {edges} edges", result.site),
    }];
    lines.extend(
        result.missing.iter().map(|missing| format!("  {}: {}", missing.edge, missing.why)),
    );
    lines.join("\n")
}

/// Fails if too few edges use the version.
pub(super) fn check_result(result: &RolloutResult) -> Result<(), CommandError> {
    if result.edges.len() >= result.wanted {
        return Ok(());
    }
    let text = format!(
        "{} of {} edges use {}; the others keep the last good configuration of the site",
        result.edges.len(),
        result.wanted,
        format_version(&result.version)
    );
    Err(CommandError::Failed(text))
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::function::RejectedCode;

    use super::*;

    #[test]
    fn tells_why_an_edge_does_not_use_a_version() {
        let refused = |message: Option<&str>| RejectedCode {
            version: "b".to_owned(),
            message: message.map(str::to_owned),
            line: Some(3),
            column: None,
        };
        let view = |refused| FunctionView {
            version: Some("a".to_owned()),
            canaries: vec!["c".to_owned()],
            refused,
            ..FunctionView::default()
        };
        let rows = [
            ("a", view(None), None),
            ("c", view(None), None),
            ("b", view(None), Some(("does not have it yet", false))),
            ("b", view(Some(refused(None))), Some(("does not have it yet", false))),
            ("b", view(Some(refused(Some("x")))), Some(("cannot load it: 3:1: x", true))),
            ("d", view(Some(refused(Some("x")))), Some(("does not have it yet", false))),
        ];
        for (version, view, want) in rows {
            let want = want.map(|(why, is_final)| (why.to_owned(), is_final));
            assert_eq!(missing_reason(&view, version), want, "{version} {view:?}");
        }
    }
}
