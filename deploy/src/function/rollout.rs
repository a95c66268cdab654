//! What edges say of a function: whether they use a version, and why not.

use std::time::Duration;

use meridian_config::units::{CodeName, Region};
use meridian_control_wire::function::FunctionView;
use meridian_control_wire::wait::PurgeWait;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cli::function::FunctionRolloutArgs;
use crate::client::{Client, query_value};
use crate::error::{CommandError, chain};
use crate::function::names::in_words;
use crate::output::notice;
use crate::target::{EdgeAddress, Target};

/// Pause between two questions to the edges.
const LOOK: Duration = Duration::from_millis(50);
/// Time limit for the answer of an edge.
const ASK: Duration = Duration::from_secs(2);

/// A version on its way to the edges.
pub(super) struct Rollout<'r> {
    pub(super) target: &'r Target,
    pub(super) site: &'r str,
    pub(super) code: &'r CodeName,
    pub(super) args: &'r FunctionRolloutArgs,
}

/// How far it came.
#[derive(Debug, Serialize)]
pub(super) struct Rolled {
    site: String,
    version: String,
    /// Edges that use it.
    edges: Vec<String>,
    /// Edges that do not, with the reason.
    missing: Vec<Missing>,
    /// Number of edges that were waited for.
    wanted: usize,
}

#[derive(Debug, Serialize)]
struct Missing {
    edge: String,
    why: String,
    /// Waiting longer does not help.
    #[serde(skip)]
    is_final: bool,
}

fn path(site: &str) -> String {
    format!("/v1/functions/{}", query_value(site))
}

async fn view(
    target: &Target,
    edge: &EdgeAddress,
    site: &str,
) -> Result<FunctionView, CommandError> {
    let client = Client::of_edge(&edge.admin, target.edge_token())?.within(ASK);
    Ok(client.get(&path(site)).await?)
}

/// What all edges say that answer.
pub(super) async fn views(target: &Target, site: &str) -> Result<Vec<FunctionView>, CommandError> {
    let mut all = Vec::new();
    for edge in target.edges().await? {
        match view(target, &edge, site).await {
            Ok(view) => all.push(view),
            Err(error) => notice(&format!("{}: {}", edge.name, chain(&error))),
        }
    }
    Ok(all)
}

impl Rollout<'_> {
    /// Waits for the edges, as far as the command wants it. `regions`: only their edges get the version.
    pub(super) async fn wait(&self, regions: &[Region]) -> Result<Rolled, CommandError> {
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
            let rolled = self.state(&edges, wanted).await;
            let left = rolled.missing.iter().filter(|missing| !missing.is_final).count();
            let is_decided = rolled.edges.len() >= wanted || rolled.edges.len() + left < wanted;
            if is_decided || Instant::now() >= deadline {
                return Ok(rolled);
            }
            sleep(LOOK).await;
        }
    }

    async fn state(&self, edges: &[EdgeAddress], wanted: usize) -> Rolled {
        let version = self.code.to_string();
        let (mut using, mut missing) = (Vec::new(), Vec::new());
        for edge in edges.iter().filter(|_| wanted > 0) {
            let name = edge.name.to_string();
            match view(self.target, edge, self.site).await {
                Ok(view) => match reason(&view, &version) {
                    None => using.push(name),
                    Some((why, is_final)) => missing.push(Missing { edge: name, why, is_final }),
                },
                Err(error) => {
                    missing.push(Missing { edge: name, why: chain(&error), is_final: false })
                }
            }
        }
        Rolled { site: self.site.to_owned(), version, edges: using, missing, wanted }
    }
}

/// Why an edge does not use a version, and whether that is final. `None`: it does.
fn reason(view: &FunctionView, version: &str) -> Option<(String, bool)> {
    let is_there = |name: &String| name == version;
    if view.version.as_ref().is_some_and(is_there) || view.canaries.iter().any(is_there) {
        return None;
    }
    let refused = view.refused.as_ref().filter(|refused| refused.version == version);
    Some(match refused.and_then(|refused| refused.message.as_ref().map(|why| (refused, why))) {
        Some((refused, why)) => {
            let at = refused.line.map(|line| format!("{line}:{}: ", refused.column.unwrap_or(1)));
            (format!("cannot load it: {}{why}", at.unwrap_or_default()), true)
        }
        None => ("does not have it yet".to_owned(), false),
    })
}

pub(super) fn text(rolled: &Rolled) -> String {
    let version = in_words(&rolled.version);
    let mut lines = vec![match (rolled.wanted, rolled.edges.len()) {
        (0, _) => {
            format!("{}: {version} is stored, and edges switch to it within a second", rolled.site)
        }
        (_, 1) => format!("{}: {version} is live at one edge", rolled.site),
        (_, edges) => format!("{}: {version} is live at {edges} edges", rolled.site),
    }];
    lines.extend(
        rolled.missing.iter().map(|missing| format!("  {}: {}", missing.edge, missing.why)),
    );
    lines.join("\n")
}

/// Fails if too few edges use the version.
pub(super) fn judge(rolled: &Rolled) -> Result<(), CommandError> {
    if rolled.edges.len() >= rolled.wanted {
        return Ok(());
    }
    let text = format!(
        "{} of {} edges use {}; the others keep the last good configuration of the site",
        rolled.edges.len(),
        rolled.wanted,
        in_words(&rolled.version)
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
            assert_eq!(reason(&view, version), want, "{version} {view:?}");
        }
    }
}
