//! What the loss of a node means, which depends on the rest of the cluster.

use meridian_config::control::consistency::{Consistency, Engine};

use crate::cluster::Role;
use crate::problems::wording::{EDGE_LOST, EDGE_NOT_REPLACED, FRONT_LOST, ORIGIN_LOST};
use crate::status::Check;
use crate::status::nodes::Probe;

impl Check {
    /// The effect of losing a node of this kind.
    pub(super) fn describe_loss(&self, kind: &str) -> String {
        match kind {
            "edge" if !self.visitors.has_front_doors => EDGE_NOT_REPLACED.to_owned(),
            "edge" => EDGE_LOST.to_owned(),
            "replica" => self.describe_replica_loss(),
            "origin" => ORIGIN_LOST.to_owned(),
            _ => FRONT_LOST.to_owned(),
        }
    }

    /// What fails while the replicas have no majority.
    pub(super) fn describe_refusals(&self) -> String {
        format_refusals(self.find_consistency())
    }

    /// `cp` if no replica has answered: then nothing works.
    fn find_consistency(&self) -> Consistency {
        let mut replicas = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        replicas.next().map(|replica| replica.consistency).unwrap_or_default()
    }

    fn describe_replica_loss(&self) -> String {
        let replicas = self.nodes.iter().filter(|node| node.role == Role::Control).count();
        let failed = self.problems.iter().filter(|it| it.problem.code == "storage_failed").count();
        if failed >= replicas {
            return format_refusals(Consistency::default());
        }
        let consistency = self.find_consistency();
        let has_majority = self.has_quorum() && replicas > failed + replicas / 2;
        if consistency.uses(Engine::Cp) && !has_majority {
            return format_refusals(consistency);
        }
        let changes = match (consistency.purges, consistency.config) {
            (Engine::Cp, Engine::Cp) => "Purges and site changes need a majority of the replicas.",
            (Engine::Cp, Engine::Ap) => "Purges need a majority of the replicas.",
            (Engine::Ap, Engine::Cp) => "Site changes need a majority of the replicas.",
            (Engine::Ap, Engine::Ap) => "The other replicas accept purges and site changes.",
        };
        // Promise nothing about visitors if an edge is down too: the replica's whole host may be
        // gone.
        let mut edges = self.nodes.iter().filter(|node| node.role == Role::Edge);
        if !self.visitors.has_front_doors && edges.any(|edge| edge.probe == Probe::Failed) {
            return changes.to_owned();
        }
        format!("Visitors are not affected. {changes}")
    }
}

fn format_refusals(consistency: Consistency) -> String {
    let (working, refused) = match (consistency.purges, consistency.config) {
        (Engine::Cp, Engine::Cp) => ("", "purges and site changes are refused"),
        (Engine::Cp, Engine::Ap) => (" and site changes work", "purges are refused"),
        (Engine::Ap, Engine::Cp) => (" and purges work", "site changes are refused"),
        (Engine::Ap, Engine::Ap) => (" and changes work", "no edge can register"),
    };
    format!("Edges keep serving visitors{working}, but {refused}.")
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::node_problem::NodeProblem;

    use super::*;
    use crate::cluster::Node;
    use crate::problems::onsets::Onset;
    use crate::status::nodes::{NodeStatus, new_status};
    use crate::status::problems::Problem;

    /// The worst problem after the host of `c-2` and `fra-1` has died, if `c-1` reports these.
    fn describe_dead_host(reports: &[(&str, &str)]) -> String {
        let nodes = [("c-1", Role::Control), ("iad-1", Role::Edge), ("fra-1", Role::Edge)];
        let nodes = nodes.map(|(name, role)| NodeStatus {
            probe: if name == "fra-1" { Probe::Failed } else { Probe::Ready },
            ..new_status(Node::new(name, role, None, ""))
        });
        let problems = reports.iter().map(|(code, subject)| Problem {
            node: "c-1".to_owned(),
            problem: NodeProblem::new(code, subject, ""),
        });
        let check = Check { nodes: nodes.into(), problems: problems.collect(), ..Check::default() };
        let worst = check.rank_problems(|_| Onset { since: 0, is_exact: false }).remove(0);
        format!("{}. {}", worst.title, worst.effect)
    }

    #[test]
    fn the_visitors_of_a_dead_host_come_first() {
        let want = format!("Edge fra-1 is down. {EDGE_NOT_REPLACED}");
        for code in ["edge_down", "edge_unreachable"] {
            let reports = [("no_quorum", ""), ("node_down", ""), (code, "fra-1")];
            assert_eq!(describe_dead_host(&reports), want);
        }
    }
}
