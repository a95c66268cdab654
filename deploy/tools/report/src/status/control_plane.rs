//! What the control plane knows about the cluster: its nodes, edges and regions.
//!
//! # Invariants
//! - One replica that answers is enough. Without a quorum its local state is used, with a note.

use meridian_control_wire::join::ScrapeTarget;
use meridian_control_wire::node_problem::STATUS_UNKNOWN;
use meridian_control_wire::{Edges, RegionView, Regions};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::cluster::{Node, Role, Source};
use crate::status::nodes::NodeStatus;
use crate::status::problems::Problem;

/// The state of the cluster at one replica.
#[derive(Debug, Default)]
pub(super) struct ControlView {
    /// `None` if the edges are not known.
    pub(super) edges: Option<Edges>,
    pub(super) regions: Vec<RegionView>,
    /// The nodes of `GET /v1/targets`, not queried yet.
    pub(super) discovered: Vec<Node>,
    pub(super) notes: Vec<String>,
    pub(super) problems: Vec<Problem>,
}

fn to_node(target: &ScrapeTarget) -> Option<Node> {
    let label = |name: &str| target.labels.get(name).map(String::as_str);
    let role = label("role")?.parse().ok().filter(|role| *role != Role::Origin)?;
    let url = format!("{}://{}", label("__scheme__").unwrap_or("http"), target.targets.first()?);
    Some(Node::new(label("instance")?, role, label("region"), &url).with_api(&url))
}

/// The first replica that has answered, preferably one with a quorum.
pub(super) fn select_replica(nodes: &[NodeStatus]) -> Option<&NodeStatus> {
    nodes.iter().filter(|node| node.replica.is_some()).min_by_key(|node| lacks_quorum(node))
}

pub(super) fn lacks_quorum(replica: &NodeStatus) -> bool {
    replica.problems.iter().flatten().any(|problem| problem.code == "no_quorum")
}

/// Reads the state of the cluster from `replica`.
pub(super) async fn read_view(
    client: &Client,
    replica: &NodeStatus,
    source: Source,
) -> ControlView {
    let discover = async {
        match source {
            Source::Up | Source::File => Ok(Vec::new()),
            Source::Replica | Source::Urls => client.get::<Vec<ScrapeTarget>>("/v1/targets").await,
        }
    };
    let has_quorum = !lacks_quorum(replica);
    let (edges, regions, groups) = tokio::join!(
        read_state::<Edges>(client, "/v1/edges", has_quorum),
        read_state::<Regions>(client, "/v1/regions", has_quorum),
        discover,
    );
    let mut view = ControlView::default();
    let name = &replica.name;
    if edges.as_ref().is_ok_and(|edges| edges.is_local) {
        view.notes.push(format!("no quorum: edges and regions are as {name} last knew them"));
    }
    let errors = [edges.as_ref().err(), regions.as_ref().err(), groups.as_ref().err()];
    let error = errors.into_iter().flatten().next();
    view.problems
        .extend(error.map(|error| Problem::detected(name, STATUS_UNKNOWN, &error.to_string())));
    view.edges = edges.ok().map(|edges| edges.value);
    view.regions = regions.map(|regions| regions.value.regions).unwrap_or_default();
    view.discovered = groups.iter().flatten().filter_map(to_node).collect();
    view
}

struct StateRead<T> {
    value: T,
    /// No majority has confirmed it.
    is_local: bool,
}

/// Reads `path` with a quorum if possible, and else from the replica's own state. A replica that is
/// losing its quorum may time out before it reports that.
async fn read_state<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    has_quorum: bool,
) -> Result<StateRead<T>, ClientError> {
    if has_quorum {
        match client.get(path).await {
            Err(error) if error.is_retryable() => {}
            result => return result.map(|value| StateRead { value, is_local: false }),
        }
    }
    Ok(StateRead { value: client.get_local(path).await?, is_local: true })
}
