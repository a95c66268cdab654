//! Collects the problems of all nodes in one list. Nodes detect their own problems; the check
//! adds only those that no node can report.

use std::collections::BTreeMap;

use meridian_control_wire::EdgeView;
use meridian_control_wire::node_problem::{NodeProblem, STATUS_UNKNOWN};
use meridian_control_wire::replica_status::ReplicaStatus;
use serde::Serialize;

use crate::cluster::Role;
use crate::status::nodes::{NodeStatus, Probe};

/// A problem, and the node that has or reports it.
#[derive(Debug, Serialize)]
pub struct Problem {
    pub node: String,
    #[serde(flatten)]
    pub problem: NodeProblem,
}

impl Problem {
    fn new(node: &str, problem: NodeProblem) -> Self {
        Self { node: node.to_owned(), problem }
    }

    /// A problem that the check itself has detected.
    pub fn detected(node: &str, code: &str, message: &str) -> Self {
        Self::new(node, NodeProblem::new(code, "", message))
    }
}

/// Lists the problems of `nodes`. `registered` is `None` if the control plane did not list its edges.
pub(crate) fn collect_problems(
    nodes: &[NodeStatus],
    registered: Option<&[EdgeView]>,
) -> Vec<Problem> {
    let replicas: Vec<_> = nodes.iter().filter_map(|node| node.replica.as_ref()).collect();
    let mut relayed = BTreeMap::new();
    for (node, problems) in replicas.iter().flat_map(|replica| &replica.reported_problems) {
        relayed.entry(node.as_str()).or_insert(problems);
    }
    let mut all = Vec::new();
    for node in nodes {
        let name = node.name.as_str();
        // Replicas report on edges and on each other, but not on front doors.
        let is_relayed = node.is_discovered && node.role != Role::Front && node.problems.is_none();
        match node.probe {
            Probe::Failed if !is_relayed => {
                all.push(Problem::detected(name, "node_down", &node.health))
            }
            Probe::NotReady => all.push(Problem::detected(name, "not_ready", &node.health)),
            Probe::Ready | Probe::Failed | Probe::None => {}
        }
        if let Some(problems) = &node.problems {
            relayed.remove(name); // the node's own list is newer and more complete
            all.extend(problems.iter().map(|problem| Problem::new(name, problem.clone())));
        } else if let Some(error) = node.status_error.as_ref().filter(|_| !is_relayed) {
            all.push(Problem::detected(name, STATUS_UNKNOWN, error));
        }
        let is_registered =
            |edges: &[EdgeView]| edges.iter().any(|edge| edge.name.as_str() == name);
        if node.role == Role::Edge && registered.is_some_and(|edges| !is_registered(edges)) {
            let message = "the control plane does not know it, so it gets no clients or purges";
            all.push(Problem::detected(name, "edge_not_registered", message));
        }
    }
    for (node, problems) in relayed {
        all.extend(problems.iter().map(|problem| Problem::new(node, problem.clone())));
    }
    all.extend(compare_replicas(&replicas));
    all
}

/// Reports settings that differ between replicas although they must be identical.
fn compare_replicas(replicas: &[&ReplicaStatus]) -> Vec<Problem> {
    let [first, others @ ..] = replicas else { return Vec::new() };
    let differences = others.iter().flat_map(|other| {
        let keys = [
            ("consistency", other.consistency != first.consistency),
            ("acme.directory", other.acme_directory != first.acme_directory),
        ];
        keys.into_iter().filter(|(_, differs)| *differs).map(move |(key, _)| {
            let message = format!("differs from that of {}", first.name);
            Problem::new(other.name.as_str(), NodeProblem::new("replicas_differ", key, message))
        })
    });
    differences.collect()
}

#[cfg(test)]
mod tests {
    use super::collect_problems;
    use crate::cluster::{Node, Role};
    use crate::status::nodes::{NodeStatus, Probe, new_status};

    #[test]
    fn unreachable_admin_listeners_are_a_problem_only_in_a_local_cluster() {
        let codes = |is_discovered| {
            let edge = new_status(Node::new("fra-1", Role::Edge, None, ""));
            let all = collect_problems(
                &[NodeStatus { probe: Probe::Failed, is_discovered, ..edge }],
                None,
            );
            all.into_iter().map(|one| one.problem.code).collect::<Vec<_>>()
        };
        assert_eq!((codes(false), codes(true)), (vec!["node_down".to_owned()], vec![]));
    }
}
