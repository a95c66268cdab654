//! The cluster as the page shows it: the event `cluster`. Pure: made of what the nodes said.
//!
//! # Invariants
//! - A node that does not answer keeps its place and what it said last.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::places::find_place;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::{EdgeState, EdgeView, Intent};
use serde::Serialize;

use crate::cluster::{Node, Role};
use crate::gather::{Reach, Seen};

/// The cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct View {
    /// The links between nodes cannot be cut.
    pub direct: bool,
    /// The origin is no node: it takes no faults.
    pub foreign_origin: bool,
    /// `cp`, `ap`, or both by class of data.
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
    /// What is broken on purpose.
    pub broken: Vec<Broken>,
}

/// Where something is.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Spot {
    /// The city; empty if it is not known.
    pub city: String,
    /// In degrees.
    pub latitude: Option<f64>,
    /// In degrees.
    pub longitude: Option<f64>,
}

/// A region.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RegionView {
    /// Its label.
    pub region: String,
    /// Where it is.
    #[serde(flatten)]
    pub spot: Spot,
    /// `healthy`, `degraded` or `down`, by its edges.
    pub state: &'static str,
    /// `active` or `drained`.
    pub intent: &'static str,
    /// No link to other regions is whole.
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
    /// Where clients reach it.
    pub url: String,
    /// Where its API is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It works.
    Healthy,
    /// It answers, but the control plane does not hear it.
    Unhealthy,
    /// It does not answer.
    Unreachable,
    /// It works, and gets no new clients.
    Draining,
    /// It answers, and is not ready yet.
    Starting,
}

impl NodeState {
    /// The word in JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Unreachable => "unreachable",
            Self::Draining => "draining",
            Self::Starting => "starting",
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
    /// Such as `leader`.
    pub role: String,
    /// Grows with each election.
    pub term: u64,
    /// The last entry of the log that it has applied.
    pub applied: u64,
    /// Entries that it lacks; `null`: not known.
    pub lag: Option<u64>,
    /// It answers, and the other replicas reach it.
    pub reachable: bool,
}

/// An origin.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OriginView {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: Option<String>,
    /// Where it is.
    #[serde(flatten)]
    pub spot: Spot,
    /// The breakers of all edges.
    pub breakers: Breakers,
}

/// Breakers by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Breakers {
    /// They let requests through.
    pub closed: u32,
    /// They block requests.
    pub open: u32,
    /// They let single requests through.
    pub half_open: u32,
}

/// Something that is broken on purpose, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Broken {
    /// `cut`, `links`, `faults`, or the name of an experiment.
    pub what: &'static str,
    /// For people.
    pub text: String,
}

/// The cluster by what the nodes said just now, and by how it was `before`.
pub(crate) fn view(seen: &Seen, before: &View) -> View {
    let cluster = &seen.cluster;
    let of = |role| cluster.nodes.iter().filter(move |node| node.role == role);
    let cut: BTreeSet<&str> = seen.cuts.regions.iter().map(|region| region.as_str()).collect();
    let nodes: Vec<NodeView> = cluster.nodes.iter().map(|node| node_view(seen, node)).collect();
    let origins = of(Role::Origin).map(|origin| OriginView {
        name: origin.name.clone(),
        region: origin.region.clone(),
        spot: spot(origin.region.as_deref().unwrap_or_default(), None),
        breakers: breakers(&seen.edges),
    });
    View {
        direct: cluster.net.is_none(),
        foreign_origin: of(Role::Origin).any(|origin| origin.api.is_none()),
        consistency: consistency(seen),
        site: cluster.site.clone(),
        regions: regions(seen, &nodes, &cut),
        replicas: of(Role::Control).map(|node| replica(seen, node, before)).collect(),
        origins: origins.collect(),
        broken: broken(seen),
        nodes,
    }
}

fn consistency(seen: &Seen) -> String {
    let told = || seen.replicas.values().next().map(|status| status.consistency.to_string());
    match seen.cluster.consistency.as_str() {
        "" => told().unwrap_or_default(),
        known => known.to_owned(),
    }
}

fn node_view(seen: &Seen, node: &Node) -> NodeView {
    let state = match node.role {
        Role::Control if seen.replicas.contains_key(&node.name) => NodeState::Healthy,
        Role::Front if seen.front => NodeState::Healthy,
        Role::Origin if node.api.is_none() => foreign_origin(breakers(&seen.edges)),
        Role::Origin if seen.faults.contains_key(&node.name) => NodeState::Healthy,
        Role::Control | Role::Front | Role::Origin => NodeState::Unreachable,
        Role::Edge => edge(seen.edges.get(&node.name), seen.reached.get(&node.name)),
    };
    NodeView {
        name: node.name.clone(),
        role: node.role.word(),
        region: node.region.clone(),
        state,
        url: node.url.clone(),
        admin: node.api.clone(),
    }
}

/// A foreign web server is not asked: the edges say whether it answers.
fn foreign_origin(Breakers { closed, open, .. }: Breakers) -> NodeState {
    if open > 0 && closed == 0 { NodeState::Unhealthy } else { NodeState::Healthy }
}

/// The state of an edge, by what the control plane says of it and by what it said itself, if it was asked.
fn edge(view: Option<&EdgeView>, reached: Option<&Reach>) -> NodeState {
    let is_drained = view.is_some_and(|view| view.intent == Intent::Drained);
    match (view.map(|view| view.state), reached) {
        (_, Some(Reach::Silent)) => NodeState::Unreachable,
        (Some(EdgeState::Healthy), _) if is_drained => NodeState::Draining,
        (Some(EdgeState::Healthy), _) => NodeState::Healthy,
        (Some(EdgeState::Unhealthy), _) => NodeState::Unhealthy,
        (None, Some(Reach::Status(status))) if status.ready => NodeState::Healthy, // no replica answers
        (None, Some(_) | None) => NodeState::Starting,
    }
}

/// Regions with their edges, in the order of the nodes.
fn regions(seen: &Seen, nodes: &[NodeView], cut: &BTreeSet<&str>) -> Vec<RegionView> {
    let mut regions: Vec<RegionView> = Vec::new();
    for node in nodes.iter().filter(|node| node.role == Role::Edge.word()) {
        let Some(region) = &node.region else { continue };
        if regions.iter().any(|known| known.region == *region) {
            continue;
        }
        let edges = nodes.iter().filter(|other| other.role == node.role);
        let edges: Vec<&NodeView> =
            edges.filter(|other| other.region.as_ref() == Some(region)).collect();
        let works =
            |node: &&&NodeView| matches!(node.state, NodeState::Healthy | NodeState::Draining);
        let view = seen.edges.get(&node.name);
        regions.push(RegionView {
            region: region.clone(),
            spot: spot(region, view),
            state: match edges.iter().filter(works).count() {
                0 => "down",
                some if some < edges.len() => "degraded",
                _ => "healthy",
            },
            intent: view.map(|view| view.intent).unwrap_or_default().as_str(),
            cut: cut.contains(region.as_str()),
        });
    }
    regions
}

/// Where a region is: as one of its edges says, or by the table of places.
fn spot(region: &str, edge: Option<&EdgeView>) -> Spot {
    let known = edge.map(|edge| (edge.city.clone(), edge.location));
    let known =
        known.or_else(|| find_place(region).map(|place| (place.city.to_owned(), place.location)));
    let Some((city, location)) = known else { return Spot::default() };
    Spot { city, latitude: Some(location.0), longitude: Some(location.1) }
}

fn breakers(edges: &BTreeMap<String, EdgeView>) -> Breakers {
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

/// A replica by its own status, and by what the leader says of it.
fn replica(seen: &Seen, node: &Node, before: &View) -> ReplicaView {
    let Some(status) = seen.replicas.get(&node.name) else {
        let known = before.replicas.iter().find(|replica| replica.name == node.name).cloned();
        let unknown = || ReplicaView {
            name: node.name.clone(),
            region: node.region.clone(),
            role: "unknown".to_owned(),
            term: 0,
            applied: 0,
            lag: None,
            reachable: false,
        };
        return ReplicaView { reachable: false, ..known.unwrap_or_else(unknown) };
    };
    let peer =
        |of: &ReplicaStatus| of.peers.iter().find(|peer| peer.name.as_str() == node.name).cloned();
    let by_leader = seen.leader().and_then(peer);
    let others = seen.replicas.values().filter(|other| other.name != status.name);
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

/// What is broken on purpose, as far as the nodes tell it.
fn broken(seen: &Seen) -> Vec<Broken> {
    let cut = seen.cuts.regions.iter();
    let mut broken: Vec<Broken> = cut
        .map(|region| Broken { what: "cut", text: format!("{region} is cut off from the others") })
        .collect();
    if broken.is_empty() && seen.cuts.links > 0 {
        let links = seen.cuts.links;
        let text =
            if links == 1 { "a link is cut".to_owned() } else { format!("{links} links are cut") };
        broken.push(Broken { what: "links", text });
    }
    for (origin, faults) in seen.faults.iter().filter(|(_, faults)| **faults > 0) {
        let many = if *faults == 1 { "a fault" } else { "faults" };
        broken.push(Broken { what: "faults", text: format!("{origin} has {many} on purpose") });
    }
    broken
}
