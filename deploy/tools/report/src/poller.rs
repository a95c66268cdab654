//! Polls the status of the nodes once a second.
//!
//! Control replicas receive heartbeats from all edges, so one response has the counters of a
//! hundred edges. Only edges without a recent heartbeat are polled directly.
//!
//! # Invariants
//! - All requests of a round run concurrently, and end within [`POLL_TIMEOUT`]. Which nodes are
//!   polled depends on the responses of the previous round.
//! - Connections go directly to the nodes, not through their links, so both sides of a partition
//!   are visible.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_node::tasks::Tasks;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::{EdgeState, EdgeView, Edges, Intent, Regions};
use meridian_links::view::Cuts;
use serde::Deserialize;

use crate::client::Client;
use crate::cluster::{Cluster, DescribeCluster, Node, Role};
use crate::request_rates::RequestCounts;

/// Timeout of all requests of a round.
const POLL_TIMEOUT: Duration = Duration::from_millis(900);

/// An edge whose last heartbeat is older is polled directly.
const MAX_HEARTBEAT_AGE_MS: u64 = 2_500;

/// Max edges polled directly per round; the others follow in the next round.
const MAX_DIRECT: usize = 64;

/// The latest reports of the nodes; some may be from an earlier round.
#[derive(Debug, Default)]
pub(crate) struct ClusterSnapshot {
    /// The topology, including the edges that only the control plane knows.
    pub(crate) cluster: Arc<Cluster>,
    /// The replicas that responded, by name.
    pub(crate) replicas: BTreeMap<String, ReplicaStatus>,
    /// The control plane's view of the edges, by name.
    pub(crate) edges: BTreeMap<String, EdgeView>,
    /// The regions that are drained as a whole. An edge has the same intent if it alone is drained.
    pub(crate) drained_regions: BTreeSet<String>,
    /// The edges that were polled directly.
    pub(crate) probed: BTreeMap<String, EdgeProbe>,
    pub(crate) cuts: Cuts,
    /// The origins that responded, with the number of their faults.
    pub(crate) faults: BTreeMap<String, usize>,
    /// Whether the front door accepts connections.
    pub(crate) is_front_up: bool,
}

/// The result of polling an edge directly.
#[derive(Debug)]
pub(crate) enum EdgeProbe {
    Status(Box<EdgeStatus>),
    /// The edge responds with an error, such as for a wrong token.
    Rejected,
    Unreachable,
}

/// The result of one request of a round.
enum PollResult {
    Replica(String, Option<Box<ReplicaStatus>>),
    /// The edges that a replica knows, and its drained regions.
    Registry(String, Option<(Edges, BTreeSet<String>)>),
    Edge(String, EdgeProbe),
    Origin(String, Option<usize>),
    Cuts(Option<Cuts>),
    Front(bool),
}

/// The faults of an origin.
#[derive(Deserialize)]
struct Faults {
    faults: Vec<serde::de::IgnoredAny>,
}

/// Polls the nodes.
pub(crate) struct ClusterPoller {
    describe: DescribeCluster,
    described: Cluster,
    /// The name and region that each replica has reported, by URL. `described` may have only the
    /// URL.
    names: BTreeMap<String, (String, String)>,
    pub(crate) snapshot: ClusterSnapshot,
    /// Edges to poll directly in the next round.
    direct: BTreeSet<String>,
}

impl ClusterPoller {
    pub(crate) fn new(describe: DescribeCluster) -> Self {
        Self {
            describe,
            described: Cluster::default(),
            names: BTreeMap::new(),
            snapshot: ClusterSnapshot::default(),
            direct: BTreeSet::new(),
        }
    }

    /// Polls all nodes, and updates [`Self::snapshot`].
    pub(crate) async fn poll_nodes(&mut self) {
        if let Some(described) = (self.describe)() {
            self.described = described;
        }
        let mut tasks = self.spawn_requests();
        let mut replicas = BTreeMap::new();
        let mut registries = BTreeMap::new();
        let mut drains = BTreeMap::new();
        (self.snapshot.probed, self.snapshot.faults) = (BTreeMap::new(), BTreeMap::new());
        while let Some(result) = tasks.join_next().await {
            match result {
                Ok(PollResult::Replica(url, Some(status))) => {
                    let identity = (status.name.to_string(), status.region.to_string());
                    replicas.insert(identity.0.clone(), *status);
                    self.names.insert(url, identity);
                }
                Ok(PollResult::Registry(name, Some((edges, drained)))) => {
                    drains.insert(name.clone(), drained);
                    registries.insert(name, edges);
                }
                Ok(PollResult::Edge(name, probe)) => {
                    self.snapshot.probed.insert(name, probe);
                }
                Ok(PollResult::Origin(name, Some(faults))) => {
                    self.snapshot.faults.insert(name, faults);
                }
                Ok(PollResult::Cuts(Some(cuts))) => self.snapshot.cuts = cuts,
                Ok(PollResult::Front(is_open)) => self.snapshot.is_front_up = is_open,
                Ok(
                    PollResult::Replica(_, None)
                    | PollResult::Registry(_, None)
                    | PollResult::Origin(_, None),
                ) => {}
                Ok(PollResult::Cuts(None)) => {}
                Err(error) => {
                    tracing::error!(%error, "internal error: a request to a node panicked")
                }
            }
        }
        self.snapshot.replicas = replicas;
        if !registries.is_empty() {
            let leader = self.snapshot.leader().map(|leader| leader.name.to_string());
            // From the same replica as the intents of the edges.
            let drained = leader.as_ref().and_then(|leader| drains.remove(leader));
            let drained = drained.or_else(|| drains.into_values().next());
            self.snapshot.drained_regions = drained.unwrap_or_default();
            self.snapshot.edges = merge_registries(leader.as_deref(), registries);
        }
        self.snapshot.cluster = Arc::new(self.resolve_cluster());
        self.select_direct_edges();
    }

    /// Starts the requests of this round.
    fn spawn_requests(&self) -> Tasks<PollResult> {
        let mut tasks = Tasks::new();
        // The leader's registry is enough while it receives heartbeats from all edges.
        let leader = self.snapshot.leader().map(|leader| leader.name.as_str());
        let leader = leader.filter(|_| self.direct.is_empty());
        let cluster = self.resolve_cluster();
        for node in &cluster.nodes {
            let name = node.name.clone();
            // A front door is checked where clients connect.
            let listener =
                if node.role == Role::Front { &node.clone().with_api(&node.url) } else { node };
            let Ok(client) = cluster.connect(listener, Scope::Read, POLL_TIMEOUT) else { continue };
            match node.role {
                Role::Control => {
                    if leader.is_none_or(|leader| leader == name) {
                        tasks.spawn(poll_registry(client.clone(), name));
                    }
                    tasks.spawn(poll_replica(client, node.url.clone()));
                }
                Role::Origin => {
                    tasks.spawn(poll_faults(client, name));
                }
                Role::Edge if self.direct.contains(&name) => {
                    tasks.spawn(poll_edge(client, name));
                }
                Role::Edge => {}
                Role::Front => {
                    tasks.spawn(async move { PollResult::Front(client.is_reachable().await) });
                }
            }
        }
        let links = cluster.find_links();
        if let Some(Ok(client)) =
            links.map(|node| cluster.connect(&node, Scope::Read, POLL_TIMEOUT))
        {
            tasks.spawn(async move { PollResult::Cuts(client.get("/v1/cuts").await.ok()) });
        }
        tasks
    }

    /// The cluster from `describe`, completed with the names that replicas have reported and the
    /// edges that are only in their registries.
    fn resolve_cluster(&self) -> Cluster {
        let mut cluster = self.described.clone();
        for node in cluster.nodes.iter_mut().filter(|node| node.role == Role::Control) {
            if let Some((name, region)) = self.names.get(&node.url) {
                (node.name, node.region) = (name.clone(), Some(region.clone()));
            }
        }
        let new = self
            .snapshot
            .edges
            .values()
            .filter(|edge| cluster.nodes.iter().all(|node| node.name != edge.name.as_str()));
        let new: Vec<Node> = new.map(Node::from_view).collect();
        cluster.nodes.extend(new);
        cluster
    }

    /// Chooses the edges to poll directly in the next round.
    fn select_direct_edges(&mut self) {
        let polled = std::mem::take(&mut self.direct);
        let is_reported = |name: &str| {
            let edge = self.snapshot.edges.get(name);
            edge.is_some_and(|edge| {
                let is_fresh = edge.heard_ms_ago.is_some_and(|ago| ago <= MAX_HEARTBEAT_AGE_MS);
                is_fresh && edge.hits_total.is_some() && edge.state == EdgeState::Healthy
            })
        };
        let edges = self.snapshot.cluster.list_nodes(Role::Edge);
        let mut pending: Vec<&str> =
            edges.map(|node| node.name.as_str()).filter(|name| !is_reported(name)).collect();
        pending.sort_by_key(|name| polled.contains(*name)); // edges that were skipped come first
        self.direct = pending.into_iter().take(MAX_DIRECT).map(str::to_owned).collect();
    }
}

async fn poll_replica(client: Client, url: String) -> PollResult {
    PollResult::Replica(url, client.get_local("/v1/status").await.ok())
}

async fn poll_registry(client: Client, name: String) -> PollResult {
    PollResult::Registry(name, fetch_registry(&client).await)
}

async fn fetch_registry(client: &Client) -> Option<(Edges, BTreeSet<String>)> {
    let edges: Edges = client.get_local("/v1/edges").await.ok()?;
    if edges.edges.iter().all(|edge| edge.intent == Intent::Active) {
        return Some((edges, BTreeSet::new()));
    }
    let Regions { regions } = client.get_local("/v1/regions").await.ok()?;
    let drained = regions.iter().filter(|view| view.intent == Intent::Drained);
    Some((edges, drained.map(|view| view.region.to_string()).collect()))
}

async fn poll_edge(client: Client, name: String) -> PollResult {
    let probe = match client.get("/v1/status").await {
        Ok(status) => EdgeProbe::Status(status),
        Err(error) if error.status().is_some() => EdgeProbe::Rejected,
        Err(_) => EdgeProbe::Unreachable,
    };
    PollResult::Edge(name, probe)
}

async fn poll_faults(client: Client, name: String) -> PollResult {
    let list = client.get::<Faults>("/v1/faults").await;
    PollResult::Origin(name, list.ok().map(|list| list.faults.len()))
}

impl ClusterSnapshot {
    /// The leader; if several replicas claim to lead, the one with the highest term.
    pub(crate) fn leader(&self) -> Option<&ReplicaStatus> {
        let is_leader =
            |status: &&ReplicaStatus| matches!(status.role.as_str(), "leader" | "single");
        self.replicas.values().filter(is_leader).max_by_key(|status| status.term)
    }

    /// The most recent counters of all edges.
    pub(crate) fn counters(&self) -> Vec<(String, RequestCounts)> {
        let by_replicas = self.edges.iter().map(|(name, edge)| {
            let counts = RequestCounts {
                requests: edge.requests_total,
                hits: edge.hits_total,
                stale: edge.stale_total,
                errors: edge.errors_total,
                attempts: edge.attempts_total,
            };
            (name.clone(), counts)
        });
        let mut all: BTreeMap<String, RequestCounts> = by_replicas.collect();
        for (name, probe) in &self.probed {
            let EdgeProbe::Status(status) = probe else { continue };
            let origins = status.origins.iter().filter(|origin| !origin.shield);
            let counts = RequestCounts {
                requests: status.clients.requests,
                hits: Some(status.clients.hits),
                stale: Some(status.clients.stale),
                errors: Some(status.clients.errors),
                attempts: Some(origins.map(|origin| origin.attempts).sum()),
            };
            let existing = all.entry(name.clone()).or_insert(counts);
            if existing.requests <= counts.requests {
                *existing = counts;
            }
        }
        all.into_iter().collect()
    }
}

/// One view of each edge: the leader's state, with the newest counters that any replica has.
fn merge_registries(
    leader: Option<&str>,
    registries: BTreeMap<String, Edges>,
) -> BTreeMap<String, EdgeView> {
    let mut registries: Vec<(String, Edges)> = registries.into_iter().collect();
    registries.sort_by_key(|(replica, _)| leader != Some(replica.as_str()));
    let mut all: BTreeMap<String, EdgeView> = BTreeMap::new();
    for edge in registries.into_iter().flat_map(|(_, edges)| edges.edges) {
        let Some(existing) = all.get_mut(edge.name.as_str()) else {
            all.insert(edge.name.to_string(), edge);
            continue;
        };
        let age = |edge: &EdgeView| edge.heard_ms_ago.unwrap_or(u64::MAX);
        if age(&edge) < age(existing) {
            let state = existing.state;
            let intent = existing.intent;
            *existing = EdgeView { state, intent, ..edge };
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_wire::{EdgeState, Edges};

    use super::merge_registries;

    fn register(state: &str, heard: &str, requests: u64) -> Edges {
        let text = format!(
            r#"{{"edges":[{{"id":"a","name":"a","region":"r","city":"","location":[0.0,0.0],
                "url":"http://a","admin":"http://a:1","state":"{state}","heard_ms_ago":{heard},
                "intent":"active","active_requests":0,"requests_total":{requests},"store_bytes":0,
                "store_entries":0}}]}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn the_leader_judges_and_the_nearest_replica_counts() {
        let registers = [
            ("control-1", register("healthy", "null", 1)),
            ("control-2", register("unhealthy", "9000", 5)),
            ("control-3", register("healthy", "40", 9)),
        ];
        let registers: BTreeMap<_, _> =
            registers.into_iter().map(|(name, edges)| (name.to_owned(), edges)).collect();
        let all = merge_registries(Some("control-2"), registers);
        let edge = &all["a"];
        assert_eq!((edge.state, edge.requests_total), (EdgeState::Unhealthy, 9));
    }
}
