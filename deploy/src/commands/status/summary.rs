//! Hands the status to the console's code, so that its first line and the banner say the same.

use meridian_console::problems::{CheckResult, summarize_problems};
use meridian_report::cluster::{Cluster, Node, Role};

use crate::commands::status::control_plane::lacks_quorum;
use crate::commands::status::nodes::NodeStatus;
use crate::commands::status::problems::Problem;

pub(super) fn to_check_result(nodes: &[NodeStatus], problems: &[Problem]) -> CheckResult {
    CheckResult {
        problems: problems.iter().map(|it| (it.node.clone(), it.problem.clone())).collect(),
        origins: nodes.iter().flat_map(|node| &node.upstreams).cloned().collect(),
        has_quorum: has_quorum(nodes),
    }
}

/// What the console's banner says about the worst problem; `None` if there is none.
pub(super) fn summarize_status(nodes: &[NodeStatus], problems: &[Problem]) -> Option<String> {
    let to_node = |node: &NodeStatus| {
        let roles = [Role::Front, Role::Control, Role::Origin, Role::Edge];
        Some(Node {
            name: node.name.clone(),
            role: roles.into_iter().find(|role| role.as_str() == node.role)?,
            region: node.region.clone(),
            url: node.url.clone(),
            api: None,
        })
    };
    let replica = nodes.iter().find_map(|node| node.replica.as_ref());
    let cluster = Cluster {
        consistency: replica.map(|replica| replica.consistency.to_string()).unwrap_or_default(),
        nodes: nodes.iter().filter_map(to_node).collect(),
        ..Cluster::default()
    };
    let series = nodes.iter().filter_map(|it| Some((it.name.clone(), it.series.clone()?)));
    summarize_problems(&cluster, &to_check_result(nodes, problems), series.collect())
}

/// A follower may still hear a leader that has lost its majority, so both must agree.
fn has_quorum(nodes: &[NodeStatus]) -> bool {
    let is_isolated = |name: &str| nodes.iter().any(|node| node.name == name && lacks_quorum(node));
    nodes.iter().filter_map(|node| node.replica.as_ref()).any(|replica| {
        !replica.leader.iter().chain([&replica.name]).any(|name| is_isolated(name.as_str()))
    })
}
