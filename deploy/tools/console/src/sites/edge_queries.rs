//! Queries edges about a site: whether they would accept it, and whether they use it.

use std::collections::BTreeMap;

use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_report::edges::call_edges;
use meridian_report::sites::check::{CheckPurpose, Preview, Refusal, check_site};
use meridian_report::sites::{find_rejection, is_in_use};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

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

pub(super) async fn check_at_edges(
    nodes: &Nodes,
    name: &SiteName,
    site: &Value,
    purpose: CheckPurpose,
) -> Result<Preview, Refusal> {
    let readers = nodes.connect_edges(Scope::Read);
    let operators = nodes.connect_edges(Scope::Operate);
    check_site(&readers, &operators, name.as_str(), site, purpose).await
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
