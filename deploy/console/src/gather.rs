//! Asks the nodes how they are, once a second.
//!
//! Control replicas know all edges by their heartbeats, so one answer has the counters of a hundred. Only edges
//! that no replica hears, and those of an earlier version, are asked themselves.
//!
//! # Invariants
//! - All questions of a second are asked at the same time, and end within [`PATIENCE`]. Which ones depends on
//!   the answers of the second before.
//! - Connections go to the nodes themselves, not through their links: so both sides of a cut are seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::tasks::Tasks;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::{EdgeState, EdgeView, Edges};
use meridian_links::view::Cuts;
use serde::Deserialize;

use crate::calls::{Calls, Failure, State};
use crate::cluster::{Cluster, Describe, Node, Role};
use crate::figures::Counts;

/// Time limit for all answers of a second.
const PATIENCE: Duration = Duration::from_millis(900);

/// An edge whose last heartbeat is older is asked itself.
const FRESH_MS: u64 = 2_500;

/// Edges that are asked themselves in one second; the next ones follow in the next.
const MAX_DIRECT: usize = 64;

/// What the nodes said, some of it in an earlier second.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// With the edges that the control plane knows.
    pub(crate) cluster: Arc<Cluster>,
    /// The replicas that answered, by name.
    pub(crate) replicas: BTreeMap<String, ReplicaStatus>,
    /// What the control plane knows of the edges, by name.
    pub(crate) edges: BTreeMap<String, EdgeView>,
    /// The edges that were asked themselves.
    pub(crate) reached: BTreeMap<String, Reach>,
    pub(crate) cuts: Cuts,
    /// The origins that answered, with the number of their faults.
    pub(crate) faults: BTreeMap<String, usize>,
    /// Whether the front door accepts connections.
    pub(crate) front: bool,
}

/// What an edge said itself.
#[derive(Debug)]
pub(crate) enum Reach {
    Status(Box<EdgeStatus>),
    /// It answers, but has no such status: an earlier version.
    Older,
    Silent,
}

/// An answer.
enum Told {
    Replica(String, Option<Box<ReplicaStatus>>),
    Register(String, Option<Edges>),
    Edge(String, Reach),
    Origin(String, Option<usize>),
    Cuts(Option<Cuts>),
    Front(bool),
}

/// The faults of an origin.
#[derive(Deserialize)]
struct Faults {
    faults: Vec<serde::de::IgnoredAny>,
}

/// Asks the nodes.
pub(crate) struct Gatherer {
    calls: Arc<Calls>,
    describe: Describe,
    described: Cluster,
    /// The names that replicas have told, by URL: a program may know only that.
    names: BTreeMap<String, (String, String)>,
    /// What is known so far.
    pub(crate) seen: Seen,
    /// Edges to ask themselves next.
    direct: BTreeSet<String>,
    /// Edges of an earlier version, which have no status.
    older: BTreeSet<String>,
}

impl Gatherer {
    pub(crate) fn new(calls: Arc<Calls>, describe: Describe) -> Self {
        Self {
            calls,
            describe,
            described: Cluster::default(),
            names: BTreeMap::new(),
            seen: Seen::default(),
            direct: BTreeSet::new(),
            older: BTreeSet::new(),
        }
    }

    /// Asks all nodes, and updates [`Self::seen`].
    pub(crate) async fn look(&mut self) {
        if let Some(described) = (self.describe)() {
            self.calls.set_read_tokens(&described);
            self.described = described;
        }
        let mut asking = self.ask();
        let (mut replicas, mut registers) = (BTreeMap::new(), BTreeMap::new());
        (self.seen.reached, self.seen.faults) = (BTreeMap::new(), BTreeMap::new());
        while let Some(told) = asking.join_next().await {
            match told {
                Ok(Told::Replica(url, Some(status))) => {
                    let known = (status.name.to_string(), status.region.to_string());
                    replicas.insert(known.0.clone(), *status);
                    self.names.insert(url, known);
                }
                Ok(Told::Register(name, Some(edges))) => {
                    registers.insert(name, edges);
                }
                Ok(Told::Edge(name, reach)) => {
                    self.seen.reached.insert(name, reach);
                }
                Ok(Told::Origin(name, Some(faults))) => {
                    self.seen.faults.insert(name, faults);
                }
                Ok(Told::Cuts(Some(cuts))) => self.seen.cuts = cuts,
                Ok(Told::Front(is_open)) => self.seen.front = is_open,
                Ok(Told::Replica(_, None) | Told::Register(_, None) | Told::Origin(_, None)) => {}
                Ok(Told::Cuts(None)) => {}
                Err(error) => {
                    tracing::error!(%error, "internal error: a request to a node panicked")
                }
            }
        }
        self.seen.replicas = replicas;
        if !registers.is_empty() {
            let leader = self.seen.leader().map(|leader| leader.name.to_string());
            self.seen.edges = merged(leader.as_deref(), registers);
        }
        self.seen.cluster = Arc::new(self.completed());
        self.look_next();
    }

    /// The questions of this second.
    fn ask(&self) -> Tasks<Told> {
        let mut asking = Tasks::new();
        // One replica is enough while it hears all edges.
        let one = self.seen.leader().map(|leader| leader.name.as_str());
        let one = one.filter(|_| self.direct.is_empty());
        let cluster = self.completed();
        for node in &cluster.nodes {
            let (calls, role) = (Arc::clone(&self.calls), node.role);
            let (name, url) = (node.name.clone(), node.api.clone());
            match (role, url) {
                (Role::Control, Some(url)) => {
                    if one.is_none_or(|one| one == name) {
                        asking.spawn(register(Arc::clone(&calls), name, url.clone()));
                    }
                    asking.spawn(replica(calls, url));
                }
                (Role::Origin, Some(url)) => {
                    asking.spawn(faults(calls, name, url));
                }
                (Role::Edge, Some(url)) if self.direct.contains(&name) => {
                    asking.spawn(edge(calls, name, url));
                }
                (Role::Front, _) => {
                    let url = node.url.clone();
                    asking.spawn(
                        async move { Told::Front(calls.is_open(role, &url, PATIENCE).await) },
                    );
                }
                (Role::Control | Role::Origin | Role::Edge, _) => {}
            }
        }
        if let Some(url) = cluster.net {
            asking.spawn(cuts(Arc::clone(&self.calls), url));
        }
        asking
    }

    /// The cluster with the names that replicas have told, and the edges that only they know.
    fn completed(&self) -> Cluster {
        let mut cluster = self.described.clone();
        for node in cluster.nodes.iter_mut().filter(|node| node.role == Role::Control) {
            if let Some((name, region)) = self.names.get(&node.url) {
                (node.name, node.region) = (name.clone(), Some(region.clone()));
            }
        }
        let new = self
            .seen
            .edges
            .values()
            .filter(|edge| cluster.nodes.iter().all(|node| node.name != edge.name.as_str()));
        let new: Vec<Node> = new
            .map(|edge| Node {
                name: edge.name.to_string(),
                role: Role::Edge,
                region: Some(edge.region.to_string()),
                url: edge.url.to_string(),
                api: Some(edge.admin.to_string()),
            })
            .collect();
        cluster.nodes.extend(new);
        cluster
    }

    /// Chooses the edges to ask themselves in the next second.
    fn look_next(&mut self) {
        let asked = std::mem::take(&mut self.direct);
        let reached = self.seen.reached.iter();
        let older = reached.filter(|(_, reach)| matches!(reach, Reach::Older));
        self.older.extend(older.map(|(name, _)| name.clone()));
        let is_told = |name: &str| {
            let edge = self.seen.edges.get(name);
            edge.is_some_and(|edge| {
                let is_fresh = edge.heard_ms_ago.is_some_and(|ago| ago <= FRESH_MS);
                let is_complete = edge.hits_total.is_some() || self.older.contains(name);
                is_fresh && is_complete && edge.state == EdgeState::Healthy
            })
        };
        let edges = self.seen.cluster.nodes.iter().filter(|node| node.role == Role::Edge);
        let mut wanted: Vec<&str> =
            edges.map(|node| node.name.as_str()).filter(|name| !is_told(name)).collect();
        wanted.sort_by_key(|name| asked.contains(*name)); // those that waited come first
        self.direct = wanted.into_iter().take(MAX_DIRECT).map(str::to_owned).collect();
    }
}

async fn replica(calls: Arc<Calls>, url: String) -> Told {
    let status = calls.get(Role::Control, &url, "/v1/status", State::Own, PATIENCE).await;
    Told::Replica(url, status.ok().map(Box::new))
}

async fn register(calls: Arc<Calls>, name: String, url: String) -> Told {
    let edges = calls.get(Role::Control, &url, "/v1/edges", State::Own, PATIENCE).await;
    Told::Register(name, edges.ok())
}

async fn edge(calls: Arc<Calls>, name: String, url: String) -> Told {
    let reach = match calls.get(Role::Edge, &url, "/v1/status", State::Own, PATIENCE).await {
        Ok(status) => Reach::Status(Box::new(status)),
        Err(Failure::Status(_)) => Reach::Older,
        Err(_) => Reach::Silent,
    };
    Told::Edge(name, reach)
}

async fn faults(calls: Arc<Calls>, name: String, url: String) -> Told {
    let list = calls.get::<Faults>(Role::Origin, &url, "/v1/faults", State::Own, PATIENCE).await;
    Told::Origin(name, list.ok().map(|list| list.faults.len()))
}

async fn cuts(calls: Arc<Calls>, url: String) -> Told {
    Told::Cuts(calls.get(Role::Control, &url, "/v1/cuts", State::Own, PATIENCE).await.ok())
}

impl Seen {
    /// The replica that leads: of the newest term, if several say it of themselves.
    pub(crate) fn leader(&self) -> Option<&ReplicaStatus> {
        let leads = |status: &&ReplicaStatus| matches!(status.role.as_str(), "leader" | "single");
        self.replicas.values().filter(leads).max_by_key(|status| status.term)
    }

    /// The counters of all edges, by what is known last.
    pub(crate) fn counters(&self) -> Vec<(String, Counts)> {
        let by_replicas = self.edges.iter().map(|(name, edge)| {
            let counts = Counts {
                requests: edge.requests_total,
                hits: edge.hits_total,
                stale: edge.stale_total,
                errors: edge.errors_total,
                attempts: edge.attempts_total,
            };
            (name.clone(), counts)
        });
        let mut all: BTreeMap<String, Counts> = by_replicas.collect();
        for (name, reach) in &self.reached {
            let Reach::Status(status) = reach else { continue };
            let requests = &status.requests;
            let outcome = |name: &str| requests.by_outcome.get(name).copied();
            let origins = status.origins.iter().filter(|origin| !origin.shield);
            let counts = Counts {
                requests: requests.total,
                hits: Some(requests.hits),
                stale: outcome("hit-stale"),
                errors: Some(requests.server_errors),
                attempts: Some(origins.map(|origin| origin.attempts).sum()),
            };
            let known = all.entry(name.clone()).or_insert(counts);
            if known.requests <= counts.requests {
                *known = counts;
            }
        }
        all.into_iter().collect()
    }
}

/// One view of each edge: the leader's opinion, with the newest counters that any replica has.
fn merged(leader: Option<&str>, registers: BTreeMap<String, Edges>) -> BTreeMap<String, EdgeView> {
    let mut registers: Vec<(String, Edges)> = registers.into_iter().collect();
    registers.sort_by_key(|(replica, _)| leader != Some(replica.as_str()));
    let mut all: BTreeMap<String, EdgeView> = BTreeMap::new();
    for edge in registers.into_iter().flat_map(|(_, edges)| edges.edges) {
        let Some(known) = all.get_mut(edge.name.as_str()) else {
            all.insert(edge.name.to_string(), edge);
            continue;
        };
        let age = |edge: &EdgeView| edge.heard_ms_ago.unwrap_or(u64::MAX);
        if age(&edge) < age(known) {
            let (state, intent) = (known.state, known.intent);
            *known = EdgeView { state, intent, ..edge };
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_wire::{EdgeState, Edges};

    use super::merged;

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
        let all = merged(Some("control-2"), registers);
        let edge = &all["a"];
        assert_eq!((edge.state, edge.requests_total), (EdgeState::Unhealthy, 9));
    }
}
