//! `POST /v1/ask`: requests a page as a client of a region would.
//!
//! # Invariants
//! - These requests are in no figure of the edges: see [`Nodes::visit`].

use std::time::Duration;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{Request, Response};
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::steering::Steering;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::calls::State;
use crate::cluster::{Cluster, Node, Role};
use crate::nodes::{Nodes, Visited, unanswered};

/// The longest path.
const LONGEST_PATH: usize = 8 << 10;

/// The largest page.
const LARGEST: usize = 16 << 20;

/// Time limit for the page.
const PATIENCE: Duration = Duration::from_secs(35);

/// Time limit for the choice of the edge.
const STEERED_WITHIN: Duration = Duration::from_secs(1);

/// The body of the request.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    /// The region of the client.
    from: String,
    /// Path and query.
    path: String,
}

/// What the client got.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Asked {
    /// The status.
    status: u16,
    /// The edge that answered.
    edge: String,
    /// To the last byte, in milliseconds.
    took_ms: f64,
    /// The `Cache-Status` header.
    cache_status: String,
    /// The statistics of the edge include this request, because the edge runs an earlier version.
    counted: bool,
}

impl Question {
    fn check(&self) -> Result<(), Problem> {
        let is_visible = self.path.bytes().all(|byte| byte.is_ascii_graphic());
        if self.path.starts_with('/') && is_visible && self.path.len() <= LONGEST_PATH {
            return Ok(());
        }
        let rule = "path must begin with / and have no spaces: write them as %20";
        Err(Problem::new(Code::BadRequest, rule))
    }
}

/// Asks the edge that serves clients of the region.
pub(crate) async fn ask(nodes: &Nodes, order: &Question) -> Result<Asked, Problem> {
    order.check()?;
    let cluster = nodes.cluster();
    let edge = edge_for(nodes, &cluster, &order.from).await?;
    let request = Request::get(&order.path).header(ACCEPT, "*/*").body(Bytes::new());
    let request = request.map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
    let Visited { answer, took, is_counted: counted } =
        nodes.visit(&edge, request, LARGEST, PATIENCE).await;
    let answer = answer.map_err(|failure| unanswered(&edge.name, &failure))?;
    let took_ms = (took.as_secs_f64() * 10_000.0).round() / 10.0;
    let (status, cache_status) = (answer.status().as_u16(), cache_status(&answer));
    Ok(Asked { status, edge: edge.name, took_ms, cache_status, counted })
}

/// The edge that clients of `region` are sent to; without the control plane, one of the region.
async fn edge_for(nodes: &Nodes, cluster: &Cluster, region: &str) -> Result<Node, Problem> {
    let is_label =
        region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let of = |node: &&Node| node.role == Role::Edge && node.region.as_deref() == Some(region);
    let own = cluster.nodes.iter().find(of).filter(|_| is_label);
    let own = own.ok_or_else(|| Problem::new(Code::NotFound, format!("no edge in {region:?}")))?;
    let Some(control) = nodes.named("control") else { return Ok(own.clone()) };
    let url = control.api.as_deref().unwrap_or(&control.url);
    let target = format!("/v1/steer?from={region}");
    let steered =
        nodes.calls.get::<Steering>(Role::Control, url, &target, State::Own, STEERED_WITHIN);
    let chosen = steered.await.ok().and_then(|steered| steered.edge);
    let named = chosen.and_then(|chosen| nodes.named(chosen.name.as_str()));
    Ok(named.unwrap_or_else(|| own.clone()))
}

fn cache_status(answer: &Response<Bytes>) -> String {
    let lines = answer.headers().get_all("cache-status").iter();
    lines.filter_map(|line| line.to_str().ok()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::Question;

    #[test]
    fn asks_only_for_paths() {
        for (path, want) in
            [("/", true), ("/a?b=%20c", true), ("a", false), ("/a b", false), ("", false)]
        {
            let order = Question { from: "nrt".to_owned(), path: path.to_owned() };
            assert_eq!(order.check().is_ok(), want, "{path:?}");
        }
    }
}
