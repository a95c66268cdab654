//! What the pages show of all edges together: their stores, and the origins as they see them.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::calls::State;
use crate::cluster::Role;
use crate::nodes::{Known, Nodes};

/// Edges that are asked for their view of the origins.
const MAX_EDGES: usize = 12;

/// Time limit for all of them.
const PATIENCE: Duration = Duration::from_millis(900);

/// The caches of the edges.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct StoresView {
    /// The memory that cached responses take, in bytes, by edge.
    stores: BTreeMap<String, u64>,
}

/// The origins as some edges see them.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct OriginsView {
    /// Those with an open breaker first.
    edges: Vec<EdgeOrigins>,
    /// Edges that are left out.
    more: usize,
}

/// The origins as one edge sees them.
#[derive(Debug, Serialize, JsonSchema)]
struct EdgeOrigins {
    edge: String,
    /// Counts grow since the edge has started.
    origins: Vec<OriginStatus>,
}

/// What each edge has stored, by its last heartbeat.
pub(crate) fn stores(nodes: &Nodes) -> StoresView {
    let Known { edges, .. } = nodes.known();
    StoresView {
        stores: edges.iter().map(|(name, edge)| (name.clone(), edge.store_bytes)).collect(),
    }
}

/// Asks edges for their view of the origins. Those that do not answer are absent.
pub(crate) async fn origins(nodes: &Nodes) -> OriginsView {
    let Known { cluster, edges, .. } = nodes.known();
    let is_open = |name: &str| {
        let open = edges.get(name).and_then(|edge| edge.breakers_open);
        open.is_some_and(|open| open > 0)
    };
    let mut asked: Vec<_> = cluster.nodes.iter().filter(|node| node.role == Role::Edge).collect();
    asked.sort_by_key(|node| !is_open(&node.name)); // else in their order
    let more = asked.len().saturating_sub(MAX_EDGES);
    let mut asking = JoinSet::new();
    for (at, node) in asked.into_iter().take(MAX_EDGES).enumerate() {
        let (calls, api) = (nodes.calls.clone(), node.api.clone().unwrap_or_default());
        asking.spawn(async move {
            let path = "/v1/status";
            let status = calls.get::<EdgeStatus>(Role::Edge, &api, path, State::Own, PATIENCE);
            (at, status.await.ok())
        });
    }
    let mut answers: Vec<_> = asking.join_all().await;
    answers.sort_by_key(|(at, _)| *at);
    let answers = answers.into_iter().filter_map(|(_, status)| status);
    let edges = answers.map(|EdgeStatus { name, origins, .. }| EdgeOrigins { edge: name, origins });
    OriginsView { edges: edges.collect(), more }
}
