//! The check of `meridian status` and of the console's banner: the nodes, and their problems.
//!
//! Queries every node directly, in addition to the control plane: so most of the status is available
//! without the control plane.
//!
//! - [`nodes`] queries one node · [`origins`] as an edge sees them · `control_plane` what a replica
//!   knows · [`problems`] collects those of all nodes · `partitions` whose reports count
//! - [`visitors`] whether they reach the site · [`origin_health`] origins as all edges see them

mod control_plane;
pub mod nodes;
pub mod origin_health;
pub mod origins;
mod partitions;
pub mod problems;
pub mod visitors;

use futures_util::future::join_all;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::{EdgeView, Intent, RegionView};
use serde::Serialize;

use crate::client::Client;
use crate::cluster::{Cluster, Node, Role, Source};
use crate::status::control_plane::{ControlView, lacks_quorum, read_view, select_replica};
use crate::status::nodes::{NODE_TIMEOUT, NodeStatus, Probe, new_status, query_node};
use crate::status::origin_health::{OriginHealth, OriginState, judge_origins};
use crate::status::partitions::drop_isolated_reports;
use crate::status::problems::{Problem, collect_problems};
use crate::status::visitors::{Visitors, check_visitors};

/// What a check has found.
#[derive(Debug, Default, Serialize)]
pub struct Check {
    pub nodes: Vec<NodeStatus>,
    /// Empty if the control plane did not respond.
    pub regions: Vec<RegionView>,
    /// Missing information and disk caches that accept no writes, with the reasons.
    pub notes: Vec<String>,
    /// Everything that is wrong. `--check` fails unless it is empty.
    pub problems: Vec<Problem>,
    pub visitors: Visitors,
    /// The origins and shields, worst first.
    pub origins: Vec<OriginHealth>,
}

impl Check {
    /// Draws the conclusions from what the nodes have reported.
    fn conclude(mut self) -> Self {
        let has_quorum = self.has_quorum();
        drop_isolated_reports(&self.nodes, &mut self.problems, has_quorum);
        self.visitors = check_visitors(&self.nodes, &mut self.problems);
        self.origins = judge_origins(&self.nodes, &self.problems);
        let is_external =
            |node: &&mut NodeStatus| node.role == Role::Origin && node.admin.is_none();
        for node in self.nodes.iter_mut().filter(is_external) {
            if let Some(origin) = self.origins.iter().find(|origin| origin.name == node.name) {
                origin.state.describe().clone_into(&mut node.health);
            }
        }
        if let Some(region) = &self.visitors.sole_region {
            self.notes.push(format!(
                "all visitors go to {region}, because the front doors do not know their locations: \
                 set steering.database of each front door to a GeoIP file (.mmdb)"
            ));
        }
        self
    }

    /// Whether some origin in use was not checked, as by an edge that cannot be reached from here.
    pub fn has_unchecked_origin(&self) -> bool {
        self.nodes.iter().all(|node| node.traffic.is_none())
            || self.origins.iter().any(|origin| origin.state == OriginState::Unchecked)
    }

    /// A follower may still hear a leader that has lost its majority, so both must agree.
    pub(crate) fn has_quorum(&self) -> bool {
        let is_isolated =
            |name: &str| self.nodes.iter().any(|node| node.name == name && lacks_quorum(node));
        self.nodes.iter().filter_map(|node| node.replica.as_ref()).any(|replica| {
            !replica.leader.iter().chain([&replica.name]).any(|name| is_isolated(name.as_str()))
        })
    }
}

/// Who wants a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Command,
    /// Its frequent checks must not appear in the statistics that it shows.
    Console,
}

/// Checks an edge without its cluster. It has sent `status` to `client`.
pub async fn check_edge(edge: Node, client: &Client, status: EdgeStatus) -> Check {
    let mut node = new_status(edge);
    node.check_health(client, "/readyz").await;
    node.record_edge(status);
    let notes = Vec::from_iter(node.note.clone());
    let nodes = vec![node];
    Check { problems: collect_problems(&nodes, None), nodes, notes, ..Check::default() }.conclude()
}

/// Checks the nodes of `cluster`, and those that its control plane knows.
pub async fn check_cluster(cluster: &Cluster, caller: Caller) -> Check {
    let mut known =
        Vec::from_iter(cluster.nodes.iter().chain(&cluster.fronts).cloned().map(new_status));
    known.sort_by_key(rank_role);
    if caller == Caller::Console {
        // Checks the admin listener, and requests no page.
        for front in known.iter_mut().filter(|node| node.role == Role::Front) {
            front.url = front.admin.as_ref().unwrap_or(&front.url).clone();
        }
    }
    let mut nodes = query_nodes(cluster, known).await;
    if cluster.source == Source::Urls && select_replica(&nodes).is_some() {
        // The others are discovered again, with their names.
        nodes.retain(|node| node.role != Role::Control || node.replica.is_some());
    }
    let replica = select_replica(&nodes);
    let client = replica.and_then(|replica| Client::new(&replica.url, cluster.token.clone()).ok());
    let mut view = match replica.zip(client) {
        Some((replica, client)) => {
            let client =
                client.with_timeout(NODE_TIMEOUT).with_uncounted(caller == Caller::Console);
            read_view(&client, replica, cluster.source).await
        }
        None => describe_outage(&nodes, cluster.source),
    };
    if cluster.source != Source::Up {
        add_discovered(cluster, &mut nodes, &mut view).await;
    }
    let registry = view.edges.as_ref().map(|edges| edges.edges.as_slice());
    let mut problems = collect_problems(&nodes, registry);
    problems.append(&mut view.problems);
    let notes = list_notes(&nodes, &view);
    let edges = registry.unwrap_or_default();
    let nodes = nodes.into_iter().map(|node| with_control_state(node, edges)).collect();
    Check { nodes, regions: view.regions, notes, problems, ..Check::default() }.conclude()
}

fn rank_role(node: &NodeStatus) -> usize {
    [Role::Front, Role::Control, Role::Origin].iter().take_while(|role| **role != node.role).count()
}

/// What can be said if no replica has sent its status. With only some URLs, others may be running.
fn describe_outage(nodes: &[NodeStatus], source: Source) -> ControlView {
    let mut replicas = nodes.iter().filter(|node| node.role == Role::Control);
    let is_down = source != Source::Urls && replicas.all(|node| node.probe == Probe::Failed);
    let message = "no replica answers: running edges keep serving, but get no purges or changes";
    let problem = is_down.then(|| Problem::detected("control", "control_plane_down", message));
    let note = "no information from the control plane; for one edge, use --edge ADDRESS";
    ControlView {
        notes: vec![note.to_owned()],
        problems: problem.into_iter().collect(),
        ..ControlView::default()
    }
}

/// Queries the nodes that only the control plane knows, and sorts all by role and name.
async fn add_discovered(cluster: &Cluster, nodes: &mut Vec<NodeStatus>, view: &mut ControlView) {
    // Registered edges come first: only their registration has the URL for clients.
    let mut found = Vec::from_iter(view.edges.iter().flat_map(|it| &it.edges).map(Node::from_view));
    found.append(&mut view.discovered);
    let mut added = Vec::new();
    for new in found {
        let is_same = |node: &&mut NodeStatus| {
            node.role == new.role
                && (node.name == new.name || (node.url == new.url && node.role != Role::Edge))
        };
        match nodes.iter_mut().chain(&mut added).find(is_same) {
            Some(node) => node.region = node.region.take().or(new.region),
            None => added.push(NodeStatus { is_discovered: true, ..new_status(new) }),
        }
    }
    let added = query_nodes(cluster, added).await;
    nodes.extend(added);
    nodes.sort_by_key(|node| (rank_role(node), node.name.clone()));
}

/// Queries all nodes concurrently. Keeps their order.
async fn query_nodes(cluster: &Cluster, nodes: Vec<NodeStatus>) -> Vec<NodeStatus> {
    let mut queries = Vec::new();
    for node in nodes {
        let token = match node.role {
            // The operator's token goes to a discovered address only if TLS proves it a replica.
            Role::Control if node.url.starts_with("https:") => cluster.token.clone(),
            role if role == Role::Edge || node.is_discovered => cluster.read_token.clone(),
            Role::Front => cluster.read_token.clone().or_else(|| cluster.token.clone()),
            _ => cluster.token.clone(),
        };
        queries.push(query_node(node, token));
    }
    join_all(queries).await
}

fn list_notes(nodes: &[NodeStatus], view: &ControlView) -> Vec<String> {
    let mut notes = view.notes.clone();
    notes.extend(view.edges.iter().flat_map(|edges| &edges.refused).map(|edge| {
        format!(
            "the control plane refuses {edge}, which gets no purges: check its control.token_file"
        )
    }));
    let edges = view.edges.iter().flat_map(|edges| &edges.edges);
    for edge in edges.filter(|edge| edge.intent == Intent::Drained) {
        if view
            .regions
            .iter()
            .any(|view| view.region == edge.region && view.intent == Intent::Active)
        {
            notes.push(format!("{0} is drained: meridian node undrain {0}", edge.name));
        }
    }
    notes.extend(nodes.iter().filter_map(|node| node.note.clone()));
    notes.dedup();
    // These nodes have no problem that would show the error.
    let hidden = nodes.iter().filter(|node| node.is_discovered && node.probe == Probe::Failed);
    let hidden = hidden.filter(|node| node.role != Role::Front);
    notes.extend(
        hidden.map(|node| format!("only replicas report on {}: {}", node.name, node.health)),
    );
    notes
}

/// Adds the control plane's state of the node.
fn with_control_state(node: NodeStatus, edges: &[EdgeView]) -> NodeStatus {
    let view = edges.iter().find(|edge| edge.name.as_str() == node.name);
    NodeStatus { state: view.map(|view| view.state.as_str()), ..node }
}
