//! Queries edges about a site: whether they use it, and its trial.

use std::collections::BTreeMap;
use std::fmt::Display;

use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_control_node::problem::Problem;
use meridian_control_wire::trial::TrialReport;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_report::edges::{Unreachable, call_edges, split_responses};
use meridian_report::sites::{find_rejection, is_in_use, trial};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::edge_traffic::parse_query;
use crate::nodes::Nodes;

/// Whether an edge uses the current version of a site.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "state", content = "detail", rename_all = "snake_case")]
#[schemars(rename = "EdgeUse")]
pub(super) enum EdgeSiteState {
    /// It does, as far as that is visible without the secrets.
    Current,
    /// It has another version, or none.
    Different,
    /// It has rejected the site, and keeps its last good version.
    Rejected(String),
    /// It did not answer.
    Unknown(String),
}

/// A trial at all edges.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Trial {
    /// By edge.
    reports: BTreeMap<String, TrialReport>,
    /// The edges that do not run it.
    unreachable: Vec<Unreachable>,
}

pub(super) async fn compare_site(
    nodes: &Nodes,
    name: &SiteName,
    site: &Value,
) -> BTreeMap<String, EdgeSiteState> {
    let edges = nodes.connect_edges(Scope::Operate);
    let states = call_edges(&edges, |edge| compare_edge(&edge.api, name.as_str(), site)).await;
    let to_unknown = |error: ClientError| EdgeSiteState::Unknown(error.to_string());
    states.into_iter().map(|(edge, state)| (edge, state.unwrap_or_else(to_unknown))).collect()
}

async fn compare_edge(
    edge: &Client,
    name: &str,
    site: &Value,
) -> Result<EdgeSiteState, ClientError> {
    if let Some(reason) = find_rejection(edge, name).await? {
        return Ok(EdgeSiteState::Rejected(reason));
    }
    let is_current = is_in_use(edge, name, site).await?;
    Ok(if is_current { EdgeSiteState::Current } else { EdgeSiteState::Different })
}

/// Reads the trial with the `id` in `query`, and stops it if `stops` is set. Another caller's trial
/// is left alone.
pub(crate) async fn poll_trial(
    nodes: &Nodes,
    name: SiteName,
    query: &str,
    stops: bool,
) -> Result<Trial, Problem> {
    let id = parse_query(query, &["id"])?.remove("id").unwrap_or_default();
    let edges = nodes.connect_edges(Scope::Operate);
    Ok(collect_reports(trial::poll_trial(&edges, name.as_str(), &id, stops).await))
}

pub(super) fn collect_reports(
    responses: Vec<(String, Result<TrialReport, impl Display>)>,
) -> Trial {
    let (reports, unreachable) = split_responses(responses);
    Trial { reports: reports.into_iter().collect(), unreachable }
}
