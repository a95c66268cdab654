//! Removes what nodes that are cut off report about the others: to them, everyone else is gone.

use std::collections::BTreeSet;

use crate::cluster::Role;
use crate::status::nodes::NodeStatus;
use crate::status::problems::Problem;

/// Keeps the problems of the nodes that are cut off, which say so, and the reports about them.
pub(super) fn drop_isolated_reports(
    nodes: &[NodeStatus],
    problems: &mut Vec<Problem>,
    has_quorum: bool,
) {
    let peers = nodes.iter().filter(|node| matches!(node.role, Role::Control | Role::Edge));
    let peers = BTreeSet::from_iter(peers.map(|node| node.name.as_str()));
    let replicas = find_isolated_replicas(nodes, problems, has_quorum);
    problems.retain(|it| !replicas.contains(&it.node) || !peers.contains(&*it.problem.subject));
    let lost = problems.iter().filter(|it| it.problem.code == "edge_down");
    let edges = BTreeSet::from_iter(lost.map(|it| it.problem.subject.clone()));
    problems.retain(|Problem { node, problem }| {
        let is_about_other = peers.contains(&*problem.subject) && !edges.contains(&problem.subject);
        !edges.contains(node) || !is_about_other
    });
}

/// The replicas that miss a majority of the others, unless all that have answered do.
fn find_isolated_replicas(
    nodes: &[NodeStatus],
    problems: &[Problem],
    has_quorum: bool,
) -> BTreeSet<String> {
    let replicas = Vec::from_iter(nodes.iter().filter(|node| node.role == Role::Control));
    let count_problems = |name: &str, code: &str| {
        problems.iter().filter(|it| it.node == name && it.problem.code == code).count()
    };
    let mut isolated = BTreeSet::new();
    let mut has_connected = false;
    for replica in &replicas {
        // In `ap` mode there is no quorum to lose.
        if count_problems(&replica.name, "replica_unreachable") * 2 > replicas.len()
            || (has_quorum && count_problems(&replica.name, "no_quorum") > 0)
        {
            isolated.insert(replica.name.clone());
        } else {
            has_connected |= replica.problems.is_some();
        }
    }
    if has_connected { isolated } else { BTreeSet::new() }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::node_problem::NodeProblem;

    use super::*;
    use crate::cluster::Node;
    use crate::status::nodes::new_status;

    #[test]
    fn a_region_that_is_cut_off_accuses_no_other() {
        let nodes = ["c-1", "c-2", "c-3", "fra-1", "iad-1"].map(|name| {
            let role = if name.starts_with('c') { Role::Control } else { Role::Edge };
            NodeStatus { problems: Some(Vec::new()), ..new_status(Node::new(name, role, None, "")) }
        });
        let rows = [
            ("c-1", "edge_down", "fra-1", true),
            ("c-1", "replica_unreachable", "c-2", true),
            ("c-2", "replica_unreachable", "c-1", false),
            ("c-2", "replica_unreachable", "c-3", false),
            ("c-2", "edge_unreachable", "iad-1", false),
            ("fra-1", "shield_unhealthy", "iad-1", false),
            ("fra-1", "origin_unhealthy", "origin-1", true),
            ("iad-1", "peer_unhealthy", "fra-1", true),
        ];
        let mut problems = Vec::from_iter(rows.map(|(node, code, subject, _)| Problem {
            node: node.to_owned(),
            problem: NodeProblem::new(code, subject, ""),
        }));
        drop_isolated_reports(&nodes, &mut problems, true);
        let got = Vec::from_iter(problems.iter().map(|it| (&*it.node, &*it.problem.subject)));
        let want = Vec::from_iter(rows.iter().filter(|row| row.3).map(|row| (row.0, row.2)));
        assert_eq!(got, want);
    }
}
