//! Builds the payload of the `cluster` event from the reports of the nodes. No I/O.
//!
//! # Invariants
//! - A node that does not respond stays listed, with its last reported values.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::places::find_place;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::{EdgeState, EdgeView, Intent};
use serde::Serialize;

use crate::cluster::{Node, Role};
use crate::poller::{ClusterSnapshot, EdgeProbe};

/// The state of the cluster, as the page shows it.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ClusterView {
    /// The links between nodes cannot be cut.
    pub direct: bool,
    /// The origin is an external server, so faults cannot be injected.
    pub foreign_origin: bool,
    /// The consistency mode: `cp`, `ap`, or a mode per class of data.
    pub consistency: String,
    /// The address that browsers open.
    pub site: Option<String>,
    /// All regions with an edge.
    pub regions: Vec<RegionView>,
    /// All nodes.
    pub nodes: Vec<NodeView>,
    /// The control replicas.
    pub replicas: Vec<ReplicaView>,
    /// The origins.
    pub origins: Vec<OriginView>,
    /// The injected faults.
    pub broken: Vec<ActiveFault>,
}

/// A geographic location.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct GeoLocation {
    /// The city; empty if it is not known.
    pub city: String,
    /// Latitude in degrees.
    pub latitude: Option<f64>,
    /// Longitude in degrees.
    pub longitude: Option<f64>,
}

/// A region.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RegionView {
    /// Its label.
    pub region: String,
    /// Its location.
    #[serde(flatten)]
    pub spot: GeoLocation,
    /// `healthy`, `degraded` or `down`, depending on how many of its edges are up.
    pub state: &'static str,
    /// `active` or `drained`. An active region may have drained edges.
    pub intent: &'static str,
    /// All links to other regions are cut.
    pub cut: bool,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeView {
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: &'static str,
    /// Its region; a front door has none.
    pub region: Option<String>,
    /// Its state.
    pub state: NodeState,
    /// It is an edge that is drained, alone or with its region.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// The URL for clients.
    pub url: String,
    /// The URL of its API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node works.
    Healthy,
    /// The node responds, but the control plane receives no heartbeats from it.
    Unhealthy,
    /// The node does not respond.
    Unreachable,
    /// The node works, but gets no new clients.
    Draining,
    /// The node responds, but is not ready yet.
    Starting,
    /// The node is not polled.
    Unknown,
}

impl NodeState {
    /// Its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Unreachable => "unreachable",
            Self::Draining => "draining",
            Self::Starting => "starting",
            Self::Unknown => "unknown",
        }
    }
}

/// A control replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaView {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: Option<String>,
    /// Its replication role, such as `leader`.
    pub role: String,
    /// Its Raft term, which increases with each election.
    pub term: u64,
    /// The last entry of the log that it has applied.
    pub applied: u64,
    /// Its replication lag in log entries; `null` if unknown.
    pub lag: Option<u64>,
    /// The replica responds, and the other replicas reach it.
    pub reachable: bool,
}

/// An origin.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OriginView {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: Option<String>,
    /// Its location.
    #[serde(flatten)]
    pub spot: GeoLocation,
    /// The breakers of all edges.
    pub breakers: Breakers,
}

/// The number of circuit breakers in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Breakers {
    /// Breakers that pass all requests.
    pub closed: u32,
    /// Breakers that block requests.
    pub open: u32,
    /// Breakers that pass single probe requests.
    pub half_open: u32,
}

/// An injected fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ActiveFault {
    /// `cut`, `links`, `faults`, or the name of an experiment.
    pub what: &'static str,
    /// A human-readable description.
    pub text: String,
}

/// Builds the view from the latest reports; `before` supplies values for nodes that did not
/// respond.
pub(crate) fn build_view(snapshot: &ClusterSnapshot, before: &ClusterView) -> ClusterView {
    let cluster = &snapshot.cluster;
    let cut: BTreeSet<&str> = snapshot.cuts.regions.iter().map(|region| region.as_str()).collect();
    let nodes: Vec<NodeView> = cluster.nodes.iter().map(|node| node_view(snapshot, node)).collect();
    let origins = cluster.list_nodes(Role::Origin).map(|origin| OriginView {
        name: origin.name.clone(),
        region: origin.region.clone(),
        spot: locate_region(origin.region.as_deref().unwrap_or_default(), None),
        breakers: count_breakers(&snapshot.edges),
    });
    ClusterView {
        direct: cluster.net.is_none(),
        foreign_origin: cluster.list_nodes(Role::Origin).any(|origin| origin.api.is_none()),
        consistency: describe_consistency(snapshot),
        site: cluster.site.clone(),
        regions: region_views(snapshot, &nodes, &cut),
        replicas: cluster
            .list_nodes(Role::Control)
            .map(|node| replica_view(snapshot, node, before))
            .collect(),
        origins: origins.collect(),
        broken: list_faults(snapshot),
        nodes,
    }
}

fn describe_consistency(snapshot: &ClusterSnapshot) -> String {
    let reported =
        || snapshot.replicas.values().next().map(|status| status.consistency.to_string());
    match snapshot.cluster.consistency.as_str() {
        "" => reported().unwrap_or_default(),
        configured => configured.to_owned(),
    }
}

fn node_view(snapshot: &ClusterSnapshot, node: &Node) -> NodeView {
    let state = match node.role {
        Role::Control if snapshot.replicas.contains_key(&node.name) => NodeState::Healthy,
        Role::Front if snapshot.is_front_up => NodeState::Healthy,
        Role::Origin if node.api.is_none() => {
            external_origin_state(count_breakers(&snapshot.edges))
        }
        Role::Origin if snapshot.faults.contains_key(&node.name) => NodeState::Healthy,
        Role::Control | Role::Front | Role::Origin => NodeState::Unreachable,
        Role::Edge => edge_state(snapshot.edges.get(&node.name), snapshot.probed.get(&node.name)),
    };
    NodeView {
        name: node.name.clone(),
        role: node.role.as_str(),
        region: node.region.clone(),
        state,
        drained: node.role == Role::Edge
            && snapshot.edges.get(&node.name).is_some_and(|view| view.intent == Intent::Drained),
        url: node.url.clone(),
        admin: node.api.clone().filter(|_| node.role != Role::Front),
    }
}

/// An external web server is not polled: the breakers of the edges can only show a failure.
fn external_origin_state(Breakers { closed, open, .. }: Breakers) -> NodeState {
    if open > 0 && closed == 0 { NodeState::Unhealthy } else { NodeState::Unknown }
}

/// The state of an edge, from the control plane's view and from the direct poll, if there was one.
fn edge_state(view: Option<&EdgeView>, probe: Option<&EdgeProbe>) -> NodeState {
    let is_drained = view.is_some_and(|view| view.intent == Intent::Drained);
    match (view.map(|view| view.state), probe) {
        (_, Some(EdgeProbe::Unreachable)) => NodeState::Unreachable,
        (Some(EdgeState::Healthy), _) if is_drained => NodeState::Draining,
        (Some(EdgeState::Healthy), _) => NodeState::Healthy,
        (Some(EdgeState::Unhealthy), _) => NodeState::Unhealthy,
        (None, Some(EdgeProbe::Status(status))) if status.ready => NodeState::Healthy, // no replica responds
        (None, Some(_) | None) => NodeState::Starting,
    }
}

/// Regions with their edges, in the order of the nodes.
fn region_views(
    snapshot: &ClusterSnapshot,
    nodes: &[NodeView],
    cut: &BTreeSet<&str>,
) -> Vec<RegionView> {
    let mut regions: Vec<RegionView> = Vec::new();
    for node in nodes.iter().filter(|node| node.role == Role::Edge.as_str()) {
        let Some(region) = &node.region else { continue };
        if regions.iter().any(|known| known.region == *region) {
            continue;
        }
        let edges = nodes.iter().filter(|other| other.role == node.role);
        let edges: Vec<&NodeView> =
            edges.filter(|other| other.region.as_ref() == Some(region)).collect();
        let is_up =
            |node: &&&NodeView| matches!(node.state, NodeState::Healthy | NodeState::Draining);
        let view = snapshot.edges.get(&node.name);
        let is_drained = snapshot.drained_regions.contains(region);
        regions.push(RegionView {
            region: region.clone(),
            spot: locate_region(region, view),
            state: match edges.iter().filter(is_up).count() {
                0 => "down",
                some if some < edges.len() => "degraded",
                _ => "healthy",
            },
            intent: if is_drained { Intent::Drained } else { Intent::Active }.as_str(),
            cut: cut.contains(region.as_str()),
        });
    }
    regions
}

/// The location of a region: as one of its edges reports it, or from the built-in table.
fn locate_region(region: &str, edge: Option<&EdgeView>) -> GeoLocation {
    let known = edge.map(|edge| (edge.city.clone(), edge.location));
    let known =
        known.or_else(|| find_place(region).map(|place| (place.city.to_owned(), place.location)));
    let Some((city, location)) = known else { return GeoLocation::default() };
    GeoLocation { city, latitude: Some(location.0), longitude: Some(location.1) }
}

fn count_breakers(edges: &BTreeMap<String, EdgeView>) -> Breakers {
    let mut all = Breakers::default();
    for edge in edges.values() {
        let (Some(open), Some(half_open)) = (edge.breakers_open, edge.breakers_half_open) else {
            continue;
        };
        all.open += open.min(1);
        all.half_open += half_open.min(1 - open.min(1));
        all.closed += u32::from(open == 0 && half_open == 0);
    }
    all
}

/// The view of a replica, from its own status and from the leader's.
fn replica_view(snapshot: &ClusterSnapshot, node: &Node, before: &ClusterView) -> ReplicaView {
    let Some(status) = snapshot.replicas.get(&node.name) else {
        let previous = before.replicas.iter().find(|replica| replica.name == node.name).cloned();
        let unknown = || ReplicaView {
            name: node.name.clone(),
            region: node.region.clone(),
            role: "unknown".to_owned(),
            term: 0,
            applied: 0,
            lag: None,
            reachable: false,
        };
        return ReplicaView { reachable: false, ..previous.unwrap_or_else(unknown) };
    };
    let peer = |source: &ReplicaStatus| {
        source.peers.iter().find(|peer| peer.name.as_str() == node.name).cloned()
    };
    let by_leader = snapshot.leader().and_then(peer);
    let others = snapshot.replicas.values().filter(|other| other.name != status.name);
    let reachable = match &by_leader {
        Some(peer) => peer.reachable != Some(false),
        None => others.filter_map(peer).any(|peer| peer.reachable == Some(true)),
    };
    ReplicaView {
        name: node.name.clone(),
        region: node.region.clone(),
        role: status.role.clone(),
        term: status.term,
        applied: status.positions.applied,
        lag: by_leader.and_then(|peer| peer.lag),
        reachable,
    }
}

/// The injected faults that the nodes report.
fn list_faults(snapshot: &ClusterSnapshot) -> Vec<ActiveFault> {
    let cut = snapshot.cuts.regions.iter();
    let mut broken: Vec<ActiveFault> = cut
        .map(|region| ActiveFault {
            what: "cut",
            text: format!("{region} is cut off from the others"),
        })
        .collect();
    if broken.is_empty() && snapshot.cuts.links > 0 {
        let links = snapshot.cuts.links;
        let text =
            if links == 1 { "a link is cut".to_owned() } else { format!("{links} links are cut") };
        broken.push(ActiveFault { what: "links", text });
    }
    for (origin, faults) in snapshot.faults.iter().filter(|(_, faults)| **faults > 0) {
        let noun = if *faults == 1 { "a fault" } else { "faults" };
        broken
            .push(ActiveFault { what: "faults", text: format!("{origin} has {noun} on purpose") });
    }
    broken
}
