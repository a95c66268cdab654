//! `POST /v1/cuts` cuts a region off, `DELETE /v1/cuts` heals all links: what `meridian net cut` and `heal` do.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_links::names::REST;
use meridian_links::order::{Action, LinkChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::{Node, Role};
use crate::nodes::Nodes;

/// Time limit for the links.
const PATIENCE: Duration = Duration::from_secs(5);

/// The body of `POST`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CutOrder {
    /// The region to cut off.
    region: String,
}

/// The response.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ChangedLinks {
    /// Links that were changed.
    links: usize,
}

/// What the links answer, as far as it counts here.
#[derive(Deserialize)]
struct Links {
    links: Vec<serde::de::IgnoredAny>,
}

/// Cuts the links between a region and all others.
pub(crate) async fn cut(nodes: &Nodes, order: &CutOrder) -> Result<ChangedLinks, Problem> {
    change(nodes, &LinkChange::between(Action::Cut, &order.region, REST)).await
}

/// Heals all links.
pub(crate) async fn heal(nodes: &Nodes) -> Result<ChangedLinks, Problem> {
    change(nodes, &LinkChange::heal_all()).await
}

/// Changes links.
pub(crate) async fn change(nodes: &Nodes, change: &LinkChange) -> Result<ChangedLinks, Problem> {
    let Some(net) = nodes.cluster().net.clone() else {
        let detail = "the nodes of this cluster are connected directly: their links cannot be cut";
        return Err(Problem::new(Code::Conflict, detail));
    };
    let bad = |error: &dyn std::fmt::Display| Problem::new(Code::BadRequest, error.to_string());
    let body = serde_json::to_vec(change).map_err(|error| bad(&error))?;
    let request =
        Request::post("/v1/links").body(Bytes::from(body)).map_err(|error| bad(&error))?;
    let (name, role) = ("the network".to_owned(), Role::Control);
    let node = Node { name, role, region: None, url: net.clone(), api: Some(net) };
    let answer = nodes.send(&node, request, PATIENCE).await?;
    if !answer.status().is_success() {
        #[derive(Deserialize)]
        struct Refusal {
            detail: String,
        }
        let refusal = serde_json::from_slice::<Refusal>(answer.body());
        let status = answer.status();
        let detail = refusal.map_or_else(|_| status.to_string(), |refusal| refusal.detail);
        return Err(Problem::new(Code::BadRequest, detail));
    }
    let links: Links = serde_json::from_slice(answer.body()).map_err(|error| bad(&error))?;
    Ok(ChangedLinks { links: links.links.len() })
}
