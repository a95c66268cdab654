//! What the control plane knows about the cluster: its nodes, edges and regions.
//!
//! # Invariants
//! - One replica that answers is enough. Without a quorum its local state is used, with a note.

use meridian_config::control::Control;
use meridian_config::load::load;
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_wire::join::{JoinRole, ScrapeTarget};
use meridian_control_wire::node_problem::STATUS_UNKNOWN;
use meridian_control_wire::{Edges, RegionView, Regions};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use serde::de::DeserializeOwned;

use crate::cli::target::TargetArgs;
use crate::commands::status::nodes::{NODE_TIMEOUT, NodeStatus, new_status};
use crate::commands::status::problems::Problem;
use crate::error::{CommandError, error_chain};
use crate::target::Target;

/// The state of the cluster at one replica.
#[derive(Debug, Default)]
pub(super) struct ControlView {
    /// `None` if the edges are not known.
    pub(super) edges: Option<Edges>,
    pub(super) regions: Vec<RegionView>,
    /// The nodes of `GET /v1/targets`, not queried yet.
    pub(super) discovered: Vec<NodeStatus>,
    pub(super) notes: Vec<String>,
    pub(super) problems: Vec<Problem>,
}

fn to_node(target: &ScrapeTarget) -> Option<NodeStatus> {
    let label = |name: &str| target.labels.get(name).map(String::as_str);
    let role =
        ["control", "edge", "front"].into_iter().find(|role| label("role") == Some(*role))?;
    let url = format!("{}://{}", label("__scheme__").unwrap_or("http"), target.targets.first()?);
    let admin = (role != "control").then(|| url.clone());
    let node = new_status(label("instance")?, role, label("region"), &url);
    Some(NodeStatus { admin, is_discovered: true, ..node })
}

/// The replicas that are known without a request, starting with the preferred one.
pub(super) fn list_replicas(
    target: &Target,
    args: &TargetArgs,
) -> Result<Vec<NodeStatus>, CommandError> {
    if let Some(cluster) = &target.cluster {
        let replicas = cluster.controls.iter().map(|control| NodeStatus {
            pid: control.pid,
            ..new_status(
                control.name.as_str(),
                "control",
                Some(control.region.as_str()),
                &control.url,
            )
        });
        return Ok(replicas.collect());
    }
    if args.control.is_some() {
        return Ok(vec![new_status("control", "control", None, &target.control_url)]);
    }
    let directory = NodeDirectory::new(&target.dir);
    let own: Control = load(&directory.config(JoinRole::Control))?;
    let peers =
        directory.read_replicas().map_err(|error| CommandError::Failed(error.to_string()))?;
    let others = peers.iter().filter(|(name, _)| **name != own.name).map(|(name, address)| {
        new_status(name.as_str(), "control", None, &format!("https://{address}"))
    });
    let first =
        new_status(own.name.as_str(), "control", Some(own.region.as_str()), &target.control_url);
    Ok(std::iter::once(first).chain(others).collect())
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
    target: &Target,
    replica: &NodeStatus,
    is_uncounted: bool,
) -> Result<ControlView, CommandError> {
    let client = Client::new(&replica.url, target.token.clone())?.with_timeout(NODE_TIMEOUT);
    let client = client.with_uncounted(is_uncounted);
    let discover = async {
        match target.cluster {
            Some(_) => Ok(Vec::new()),
            None => client.get::<Vec<ScrapeTarget>>("/v1/targets").await,
        }
    };
    let has_quorum = !lacks_quorum(replica);
    let (edges, regions, groups) = tokio::join!(
        read_state::<Edges>(&client, "/v1/edges", has_quorum),
        read_state::<Regions>(&client, "/v1/regions", has_quorum),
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
        .extend(error.map(|error| Problem::detected(name, STATUS_UNKNOWN, &error_chain(error))));
    view.edges = edges.ok().map(|edges| edges.value);
    view.regions = regions.map(|regions| regions.value.regions).unwrap_or_default();
    view.discovered = groups.iter().flatten().filter_map(to_node).collect();
    Ok(view)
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
    let (value, _level) = client.get_at_level(path, "local").await?;
    let value = serde_json::from_value(value).map_err(|error| ClientError::InvalidBody {
        url: path.to_owned(),
        reason: error.to_string(),
    })?;
    Ok(StateRead { value, is_local: true })
}
