//! Network partitions: `POST /v1/cuts` isolates a region, and `DELETE /v1/cuts` heals all links,
//! like `meridian net cut` and `meridian net heal`.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_links::change::{Action, LinkChange};
use meridian_links::selector::REST;
use meridian_report::cluster::{Node, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::nodes::Nodes;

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
    let Some(net) = nodes.cluster().net.clone() else {
        let detail = "the nodes of this cluster are connected directly: their links cannot be cut";
        return Err(Problem::new(Code::Conflict, detail));
    };
    let bad_request =
        |error: &dyn std::fmt::Display| Problem::new(Code::BadRequest, error.to_string());
    let body = serde_json::to_vec(change).map_err(|error| bad_request(&error))?;
    let request =
        Request::post("/v1/links").body(Bytes::from(body)).map_err(|error| bad_request(&error))?;
    let name = "the network".to_owned();
    let role = Role::Control;
    let node = Node { name, role, region: None, url: net.clone(), api: Some(net) };
    let response = nodes.send(&node, request, TIMEOUT).await?;
    if !response.status().is_success() {
        #[derive(Deserialize)]
        struct ErrorBody {
            detail: String,
        }
        let problem = serde_json::from_slice::<ErrorBody>(response.body());
        let status = response.status();
        let detail = problem.map_or_else(|_| status.to_string(), |problem| problem.detail);
        return Err(Problem::new(Code::BadRequest, detail));
    }
    let links: LinksResponse =
        serde_json::from_slice(response.body()).map_err(|error| bad_request(&error))?;
    Ok(ChangedLinks { links: links.links.len() })
}
