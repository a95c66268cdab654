//! Network partitions: `POST /v1/cuts` isolates a region, and `DELETE /v1/cuts` heals all links,
//! like `meridian net cut` and `meridian net heal`.

use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_links::change::{Action, LinkChange};
use meridian_links::selector::REST;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::nodes::{Nodes, to_problem};

/// Timeout of a request to the links API.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The body of `POST`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CutOrder")]
pub(crate) struct CutRequest {
    /// The region to cut off.
    region: String,
}

/// The response.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ChangedLinks {
    /// Links that were changed.
    links: usize,
}

/// The part of the links API's response that is used here.
#[derive(Deserialize)]
struct LinksResponse {
    links: Vec<serde::de::IgnoredAny>,
}

/// Cuts the links between a region and all others.
pub(crate) async fn cut_region(
    nodes: &Nodes,
    request: &CutRequest,
) -> Result<ChangedLinks, Problem> {
    change_links(nodes, &LinkChange::between(Action::Cut, &request.region, REST)).await
}

/// Heals all links.
pub(crate) async fn heal_links(nodes: &Nodes) -> Result<ChangedLinks, Problem> {
    change_links(nodes, &LinkChange::heal_all()).await
}

/// Sends a change to the links API.
pub(crate) async fn change_links(
    nodes: &Nodes,
    change: &LinkChange,
) -> Result<ChangedLinks, Problem> {
    let cluster = nodes.cluster();
    let Some(node) = cluster.find_links() else {
        let detail = "the nodes of this cluster are connected directly: their links cannot be cut";
        return Err(Problem::new(Code::Conflict, detail));
    };
    let client = cluster.connect(&node, Scope::Operate, TIMEOUT).map_err(to_problem)?;
    let links: LinksResponse = client.post("/v1/links", change).await.map_err(to_problem)?;
    Ok(ChangedLinks { links: links.links.len() })
}
