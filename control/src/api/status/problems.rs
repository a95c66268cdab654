//! The problems that this replica reports, derived from its current state.

use std::collections::BTreeMap;

use meridian_config::control::consistency::DataClass;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::quorum_status::ReplicationView;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::node_problem::{NodeProblem, Problems};
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use meridian_control_wire::{EdgeState, Intent};

use crate::context::Context;
use crate::disk_histories::PREFIX as DISKS;

/// Max log entries that a replica may lag behind under load.
const MAX_LAG: u64 = 1_000;
/// Max nodes whose problems are listed in the status.
const MAX_REPORTING_NODES: usize = 200;
const FRONT_NOT_JOINED: &str = "front_not_joined";
const EDGE_NOT_JOINED: &str = "edge_not_joined";

/// The problems that only this replica can detect. Cheap enough to compute for every
/// `/v1/observations` request.
pub(crate) fn list_local(context: &Context) -> Problems {
    let mut problems = Problems::default();
    if !context.stores.is_healthy() {
        let message = "it cannot store changes: check the disk of `data`, and its log";
        problems.add("storage_failed", "", message);
    }
    if let Some(view) = context.replication_view() {
        check_replication(&view, &find_silent_replicas(context), &mut problems);
    }
    for (code, message) in context.reloads.get().into_iter().flat_map(|reloads| reloads.problems())
    {
        problems.add(code, "", message);
    }
    problems.check_node_certificate(context.identity.expires_at(), sys::wall());
    for edge in context.registry.table().list_unreachable(sys::now()) {
        let message = "its heartbeats do not reach this replica, but it is not marked unhealthy";
        problems.add("edge_unreachable", edge.as_str(), message);
    }
    for edge in context.registry.rejections.lock().list(sys::now()) {
        let message = "its registration is refused, so it gets no purges: check its token";
        problems.add("edge_refused", edge.as_str(), message);
    }
    for (name, role) in context.joins.iter().flat_map(|joins| joins.unlisted_nodes.lock().clone()) {
        let message = "it is not in the list of joined nodes, so it may be down unnoticed: \
                       remove it, and let it join again";
        let code = if role == NodeRole::Edge { EDGE_NOT_JOINED } else { FRONT_NOT_JOINED };
        problems.add(code, name.as_str(), message);
    }
    problems
}

/// Whether any replica reports `name` as a node that the roster lacks.
pub(crate) fn is_unlisted_node(context: &Context, name: &NodeName) -> bool {
    let (own, reported) = list_all(context, &[]);
    let mut all = own.iter().chain(reported.values().flatten());
    all.any(|problem| {
        [EDGE_NOT_JOINED, FRONT_NOT_JOINED].contains(&problem.code.as_str())
            && problem.subject == name.as_str()
    })
}

/// All problems of this replica, and those that other nodes have reported to it.
pub(crate) fn list_all(
    context: &Context,
    certificates: &[CertificateStatus],
) -> (Vec<NodeProblem>, BTreeMap<NodeName, Vec<NodeProblem>>) {
    let mut problems = list_local(context);
    let now = sys::now();
    let (edges, mut reported) = {
        let mut table = context.registry.table();
        (table.edges(now), table.reported_problems(now))
    };
    for edge in edges.iter().filter(|edge| edge.state == EdgeState::Unhealthy) {
        if let Some(origin) = &edge.unreachable_origin {
            let message = format!(
                "it gets no clients: other edges reach {origin}, but it does not, or not reliably"
            );
            problems.add("edge_without_origin", edge.name.as_str(), message);
            continue;
        }
        let message = "it gets no clients: heartbeats are missing, or it is still starting";
        problems.add("edge_down", edge.name.as_str(), message);
    }
    if edges.is_empty() {
        problems.add("no_edge", "", "no edge is registered");
    } else if edges.iter().all(|edge| edge.intent == Intent::Drained) {
        problems.add("no_edge", "", "every region is drained");
    }
    check_certificates(certificates, &mut problems);
    let conflicts = context.ap_store(DataClass::Config).map(|store| store.log.conflicts());
    for (key, _) in conflicts
        .iter()
        .flatten()
        .filter(|(key, _)| !key.starts_with(DISKS) && !key.starts_with(HISTORY_PREFIX))
    {
        problems.add("config_conflict", key, "has concurrent values: meridian config conflicts");
    }
    for (node, _) in reported.drain(MAX_REPORTING_NODES.min(reported.len())..) {
        problems.add("problems_omitted", node.as_str(), "it has problems too: query it directly");
    }
    (problems.into_list(), reported.into_iter().collect())
}

/// Whether this replica has run long enough to have received reports from the others.
pub(crate) fn is_past_startup(context: &Context) -> bool {
    let uptime = sys::now().saturating_duration_since(context.started);
    uptime > context.config.health.heartbeat_timeout.get()
}

/// The other replicas whose observations are missing. Unlike Raft, this also tests the links between followers.
fn find_silent_replicas(context: &Context) -> Vec<NodeName> {
    if !is_past_startup(context) {
        return Vec::new();
    }
    let replicas = context.registry.replicas.borrow().clone();
    let table = context.registry.table();
    let now = sys::now();
    let others = replicas.iter().filter(|name| **name != context.config.name);
    others.filter(|name| !table.has_report_from(name, now)).cloned().collect()
}

fn check_replication(view: &ReplicationView, silent: &[NodeName], problems: &mut Problems) {
    if !view.is_healthy && !problems.has("storage_failed") {
        problems.add("storage_failed", "", "an error has stopped its replication: see its log");
    }
    let voters = || view.peers.iter().filter(|peer| peer.role != "learner");
    let unreachable = || voters().filter(|peer| peer.reachable == Some(false));
    let lacks_quorum = match view.role {
        "peer" => false, // `ap` mode needs no quorum
        "leader" => unreachable().count() * 2 >= voters().count().max(1),
        _ => {
            view.leader.as_ref().is_none_or(|leader| unreachable().any(|peer| peer.name == *leader))
        }
    };
    if lacks_quorum {
        let message = "it reaches no leader with a majority, and refuses changes";
        problems.add("no_quorum", "", message);
    } else if view.is_stalled {
        let message = "a majority answers, but does not store its changes: check the disks and \
                       the bandwidth of the other replicas";
        problems.add("commit_stalled", "", message);
    }
    for peer in &view.peers {
        let name = peer.name.as_str();
        if peer.reachable == Some(false) || silent.contains(&peer.name) {
            problems.add("replica_unreachable", name, "this replica does not answer");
        } else if let Some(lag) = peer.lag.filter(|lag| *lag > MAX_LAG) {
            problems.add("replica_behind", name, format_args!("it lacks {lag} log entries"));
        }
    }
}

fn check_certificates(certificates: &[CertificateStatus], problems: &mut Problems) {
    for CertificateStatus { site, failure, left_out, .. } in certificates {
        if let Some(failure) = failure {
            problems.add("certificate_order_failed", site, failure);
        }
        if !left_out.is_empty() {
            let message = format!("the CA cannot validate {}", left_out.join(", "));
            problems.add("certificate_incomplete", site, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_replication::quorum_status::{PeerView, ReplicationView};
    use meridian_control_wire::node_problem::Problems;
    use meridian_control_wire::replica_status::CertificateStatus;

    use super::{check_certificates, check_replication};

    fn list_codes(problems: Problems) -> String {
        let list = problems.into_list().into_iter();
        list.map(|one| format!("{}:{}", one.code, one.subject)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reports_lost_quorums_and_replicas() {
        let (up, down) = (Some(true), Some(false));
        let both = "replica_unreachable:b replica_unreachable:c";
        let rows = [
            ("leader", Some("a"), [up, up, up], 0, String::new()),
            ("leader", Some("a"), [up, up, down], 0, "replica_unreachable:c".to_owned()),
            ("leader", Some("a"), [up, down, down], 0, format!("no_quorum: {both}")),
            ("leader", Some("a"), [up, up, up], 5_000, "replica_behind:c".to_owned()),
            ("leader", Some("a"), [up, up, up], 1, "commit_stalled:".to_owned()),
            ("follower", Some("b"), [up, up, None], 0, String::new()),
            ("follower", Some("b"), [up, down, None], 0, "no_quorum: replica_unreachable:b".into()),
            ("candidate", None, [up, None, None], 0, "no_quorum:".to_owned()),
            ("peer", None, [up, down, down], 0, both.to_owned()),
        ];
        for (role, leader, reachable, lag, want) in rows {
            let peers =
                ["a", "b", "c"].into_iter().zip(reachable).map(|(name, reachable)| PeerView {
                    name: name.parse().unwrap(),
                    node: None,
                    role: "follower",
                    reachable,
                    lag: (name == "c").then_some(lag),
                    staleness: None,
                });
            let view = ReplicationView {
                role,
                term: 1,
                leader: leader.map(|name| name.parse().unwrap()),
                peers: peers.collect(),
                committed: 0,
                applied: 0,
                snapshot: 0,
                is_healthy: true,
                is_stalled: lag == 1,
            };
            let mut problems = Problems::default();
            check_replication(&view, &[], &mut problems);
            assert_eq!(list_codes(problems), want, "{view:?}");
        }
    }

    #[test]
    fn reports_failed_orders_and_hosts_without_a_certificate() {
        let site = |name: &str| CertificateStatus { site: name.to_owned(), ..Default::default() };
        let failed = CertificateStatus { failure: Some("no DNS".to_owned()), ..site("b") };
        let partial = CertificateStatus { left_out: vec!["localhost".to_owned()], ..site("c") };
        let mut problems = Problems::default();
        check_certificates(&[site("a"), failed, partial], &mut problems);
        assert_eq!(list_codes(problems), "certificate_order_failed:b certificate_incomplete:c");
    }
}
