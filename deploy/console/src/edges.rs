//! Views that combine all edges: their cache usage, and the state of the origins as they see it.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};
use meridian_report::cluster::Role;
use meridian_report::node_client::ReadConsistency;
use meridian_report::watch::Topology;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::nodes::Nodes;

/// Max edges that are queried for their view of the origins.
const MAX_EDGES: usize = 12;

/// Timeout of these queries, which run concurrently.
const TIMEOUT: Duration = Duration::from_millis(900);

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

/// The cache usage of each edge, from its last heartbeat.
pub(crate) fn cache_usage(nodes: &Nodes) -> StoresView {
    let Topology { edges, .. } = nodes.topology();
    StoresView {
        stores: edges.iter().map(|(name, edge)| (name.clone(), edge.store_bytes)).collect(),
    }
}

/// Queries edges for their view of the origins. Edges that do not respond are omitted.
pub(crate) async fn fetch_origins(nodes: &Nodes) -> OriginsView {
    let Topology { cluster, edges, .. } = nodes.topology();
    let is_open = |name: &str| {
        let open = edges.get(name).and_then(|edge| edge.breakers_open);
        open.is_some_and(|open| open > 0)
    };
    let mut targets: Vec<_> = cluster.nodes.iter().filter(|node| node.role == Role::Edge).collect();
    targets.sort_by_key(|node| !is_open(&node.name)); // open breakers first, otherwise in order
    let more = targets.len().saturating_sub(MAX_EDGES);
    let mut tasks = JoinSet::new();
    for (index, node) in targets.into_iter().take(MAX_EDGES).enumerate() {
        let client = nodes.client.clone();
        let api = node.api.clone().unwrap_or_default();
        tasks.spawn(async move {
            let path = "/v1/status";
            let status = client.get_json::<EdgeStatus>(
                Role::Edge,
                &api,
                path,
                ReadConsistency::Local,
                TIMEOUT,
            );
            (index, status.await.ok())
        });
    }
    let mut responses: Vec<_> = tasks.join_all().await;
    responses.sort_by_key(|(index, _)| *index);
    let responses = responses.into_iter().filter_map(|(_, status)| status);
    let edges =
        responses.map(|EdgeStatus { name, origins, .. }| EdgeOrigins { edge: name, origins });
    OriginsView { edges: edges.collect(), more }
}
