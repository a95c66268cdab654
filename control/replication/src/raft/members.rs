//! Membership: bootstraps the cluster once, and changes its members.
//!
//! # Invariants
//! - The first of `replicas` bootstraps the cluster, once, and only if all configured replicas
//!   confirm that they belong to none. A replica that lost its disk cannot create a second one.
//! - A member is identified by its disk ID. The same name with another ID is another member, and
//!   votes only after the log was copied to it.
//! - One change at a time.
//! - A replica that returns with an empty disk gets its membership back, but votes only after it
//!   has the complete log of the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_config::units::NodeName;
use meridian_control_node::replica_names::replace_node_ids;
use meridian_control_node::sys;
use meridian_control_wire::members::{Member, MemberChange};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::raft::network::PeerClient;
use crate::raft::rpc::{ReplicaInfo, Rpc};
use crate::raft::state::{Raft, is_initialized};
use crate::raft::types::{Replica, TypeConfig};

/// Delay between attempts to bootstrap the cluster.
const BOOTSTRAP_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How often the leader looks for members that lost their disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why the members did not change.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{0} has no address in the leader's [peers]")]
    NoAddress(NodeName),
    #[error("{0} does not answer")]
    Unreachable(NodeName),
    #[error("{0} is already a member")]
    AlreadyMember(NodeName),
    #[error("{0} is not a member")]
    NotMember(NodeName),
    #[error("{0} still has its disk and is still a member")]
    DiskIntact(NodeName),
    #[error("without {0}, no majority of the replicas would be reachable")]
    NoMajority(NodeName),
    #[error("without {0}, no majority would remain: it is the only replica")]
    LastVoter(NodeName),
    #[error("another membership change is in progress")]
    InProgress,
    #[error("{0} already belongs to a cluster: remove its folder `data` to let it join this one")]
    InOtherCluster(NodeName),
    #[error(
        "{0} runs an earlier Meridian, which cannot read the changes of this cluster: upgrade it"
    )]
    OlderVersion(NodeName),
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("membership change failed: {}", replace_node_ids(.0))]
    Failed(String),
}

/// A node ID as text.
pub(crate) fn format_node_id(node: u64) -> String {
    format!("{node:016x}")
}

/// The members known to this replica, by name.
pub(crate) fn list_members(raft: &Raft) -> Vec<Member> {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let view = |(node, replica): (&u64, &Replica)| Member {
        name: replica.name.clone(),
        node: format_node_id(*node),
        voter: voters.contains(node),
    };
    let mut members: Vec<Member> = membership.nodes().map(view).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Bootstraps the cluster of `replicas`, of which this one is the first, unless it exists.
pub(crate) async fn bootstrap(
    raft: Raft,
    client: Arc<PeerClient>,
    replicas: Vec<NodeName>,
    stop: CancellationToken,
) {
    let mut reported = false;
    let bootstrapping = async {
        loop {
            match is_initialized(&raft).await {
                Ok(true) | Err(_) => return,
                Ok(false) => {}
            }
            if try_bootstrap(&raft, &client, &replicas, &mut reported).await {
                return;
            }
            tokio::time::sleep(sys::jittered(BOOTSTRAP_RETRY_DELAY)).await;
        }
    };
    stop.run_until_cancelled(bootstrapping).await;
}

/// While this replica leads, re-adds members that lost their disk.
pub(crate) async fn readd_wiped_members(
    raft: Raft,
    client: Arc<PeerClient>,
    stop: CancellationToken,
) {
    let limit = client.limits.snapshot_timeout.get(); // long enough to transfer a snapshot
    let checking = async {
        loop {
            tokio::time::sleep(sys::jittered(CHECK_INTERVAL)).await;
            for name in find_wiped_members(&raft, &client).await {
                let replace = MemberChange::Replace(name.clone());
                let changed = timeout(limit, apply_change(&raft, &client, &replace)).await;
                match changed {
                    Ok(Ok(())) => tracing::info!(
                        target: "event", replica = %name, "replica re-added after losing its disk"
                    ),
                    Ok(Err(error)) => {
                        tracing::warn!(replica = %name, %error, "could not re-add a replica that lost its disk; retrying");
                    }
                    Err(_elapsed) => {
                        tracing::warn!(replica = %name, patience = ?limit, "replica that lost its disk is still receiving the log");
                    }
                }
            }
        }
    };
    stop.run_until_cancelled(checking).await;
}

/// Unresponsive members whose name is now used by a replica without a cluster.
async fn find_wiped_members(raft: &Raft, client: &PeerClient) -> Vec<NodeName> {
    let metrics = raft.metrics().borrow_watched().clone();
    let mut found = Vec::new();
    if metrics.current_leader != Some(client.node) {
        return found;
    }
    let membership = &metrics.membership_config;
    let max_silence = client.limits.election_max.get();
    for (node, replica) in membership.nodes().filter(|(node, _)| **node != client.node) {
        let beat = metrics.heartbeat.as_ref().and_then(|beats| beats.get(node)?.as_ref());
        if beat.is_some_and(|at| openraft::Instant::elapsed(&**at) < max_silence) {
            continue;
        }
        let identity = fetch_identity(client, &replica.name).await;
        let is_new = |other: ReplicaInfo| {
            other.node != *node && (other.pristine || membership.get_node(&other.node).is_some())
        };
        if identity.is_some_and(is_new) {
            found.push(replica.name.clone());
        }
    }
    found
}

/// Tries to bootstrap once. Returns whether no further attempt is needed.
async fn try_bootstrap(
    raft: &Raft,
    client: &PeerClient,
    replicas: &[NodeName],
    reported: &mut bool,
) -> bool {
    let Some((me, others)) = replicas.split_first() else { return true };
    let mut members = BTreeMap::from([(client.node, Replica { name: me.clone() })]);
    for name in others {
        let Some(identity) = fetch_identity(client, name).await else { return false };
        if !identity.pristine {
            if !std::mem::replace(reported, true) {
                tracing::warn!(
                    replica = %name,
                    "a cluster exists without this disk; waiting for the leader to add it"
                );
            }
            return false;
        }
        members.insert(identity.node, Replica { name: name.clone() });
    }
    if members.len() != replicas.len() {
        return false;
    }
    match raft.initialize(members).await {
        Ok(()) => {
            tracing::info!(members = replicas.len(), "cluster created");
            true
        }
        Err(error) => {
            tracing::warn!(%error, "could not create the cluster");
            matches!(error, RaftError::Fatal(_))
        }
    }
}

/// The identity of the replica at the address of `name`.
pub(super) async fn fetch_identity(client: &PeerClient, name: &NodeName) -> Option<ReplicaInfo> {
    let limit = client.limits.rpc_timeout.get();
    let body = Bytes::from_static(b"null");
    let identity: ReplicaInfo =
        client.send_rpc(name, None, Rpc::Identity, "", body, limit).await.ok()?;
    client.peer_versions.record(identity.node, identity.reads);
    (identity.name == *name).then_some(identity)
}

/// Applies `change` on the leader. If the future is dropped, a new member may remain a learner;
/// repeating the request completes the change.
pub(crate) async fn apply_change(
    raft: &Raft,
    client: &PeerClient,
    change: &MemberChange,
) -> Result<(), MembershipError> {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let ids_for = |name: &NodeName| -> Vec<u64> {
        let named = membership.nodes().filter(|(_, replica)| replica.name == *name);
        named.map(|(node, _)| *node).collect()
    };
    match change {
        MemberChange::Add(name) => {
            if ids_for(name).iter().any(|node| voters.contains(node)) {
                return Err(MembershipError::AlreadyMember(name.clone()));
            }
            let node = add_learner(raft, client, name).await?;
            map_result(
                raft.change_membership(ChangeMembers::AddVoterIds([node].into()), false).await,
            )
        }
        MemberChange::Remove(name) => {
            let nodes: BTreeSet<u64> = ids_for(name).into_iter().collect();
            if nodes.is_empty() {
                return Err(MembershipError::NotMember(name.clone()));
            }
            check_removal(raft, client, name).await?;
            remove_nodes(raft, nodes, &voters).await
        }
        MemberChange::Replace(name) => {
            let old: BTreeSet<u64> = ids_for(name).into_iter().collect();
            if old.is_empty() {
                return Err(MembershipError::NotMember(name.clone()));
            }
            let new = add_learner(raft, client, name).await?;
            let removed: BTreeSet<u64> = old.iter().copied().filter(|node| *node != new).collect();
            if removed.is_empty() && voters.contains(&new) {
                return Err(MembershipError::DiskIntact(name.clone()));
            }
            let remaining = voters.iter().copied().filter(|node| !removed.contains(node));
            let wanted: BTreeSet<u64> = remaining.chain([new]).collect();
            map_result(raft.change_membership(wanted, false).await)?;
            remove_nodes(raft, removed, &BTreeSet::new()).await
        }
    }
}

/// Checks that most of the voters other than `name` respond, and returns one of them. Heartbeats
/// would miss a replica that has just died.
pub(crate) async fn check_removal(
    raft: &Raft,
    client: &PeerClient,
    name: &NodeName,
) -> Result<NodeName, MembershipError> {
    let mut voters = list_members(raft);
    voters.retain(|member| member.voter && member.name != *name);
    if voters.is_empty() {
        return Err(MembershipError::LastVoter(name.clone()));
    }
    let probes: Vec<_> = voters.iter().map(|voter| probe_member(client, voter)).collect();
    let reachable: Vec<NodeName> = join_all(probes).await.into_iter().flatten().collect();
    match reachable.first() {
        Some(first) if reachable.len() * 2 > voters.len() => Ok(first.clone()),
        _ => Err(MembershipError::NoMajority(name.clone())),
    }
}

/// The name of `member`, if it responds and still has its disk.
async fn probe_member(client: &PeerClient, member: &Member) -> Option<NodeName> {
    let responds = member.node == format_node_id(client.node)
        || member.node == format_node_id(fetch_identity(client, &member.name).await?.node);
    responds.then(|| member.name.clone())
}

/// Adds `name` as a learner, waits until it has caught up, and returns its node ID.
async fn add_learner(
    raft: &Raft,
    client: &PeerClient,
    name: &NodeName,
) -> Result<u64, MembershipError> {
    if !client.peers.has_address(name) {
        return Err(MembershipError::NoAddress(name.clone()));
    }
    let identity = fetch_identity(client, name)
        .await
        .ok_or_else(|| MembershipError::Unreachable(name.clone()))?;
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let member = membership.get_node(&identity.node).is_some();
    if !member && !identity.pristine {
        return Err(MembershipError::InOtherCluster(name.clone()));
    }
    if identity.reads < client.machine.versions().1 {
        return Err(MembershipError::OlderVersion(name.clone()));
    }
    let replica = Replica { name: name.clone() };
    map_result(raft.add_learner(identity.node, replica, true).await)?;
    Ok(identity.node)
}

/// Removes `nodes` from the cluster, voters first.
async fn remove_nodes(
    raft: &Raft,
    nodes: BTreeSet<u64>,
    voters: &BTreeSet<u64>,
) -> Result<(), MembershipError> {
    let voting: BTreeSet<u64> = nodes.intersection(voters).copied().collect();
    if !voting.is_empty() {
        map_result(raft.change_membership(ChangeMembers::RemoveVoters(voting), false).await)?;
    }
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let present = nodes.into_iter().filter(|node| membership.get_node(node).is_some());
    let present: BTreeSet<u64> = present.collect();
    if present.is_empty() {
        return Ok(());
    }
    map_result(raft.change_membership(ChangeMembers::RemoveNodes(present), false).await)
}

type ChangeResult<T> = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

fn map_result<T>(result: ChangeResult<T>) -> Result<(), MembershipError> {
    use openraft::errors::ChangeMembershipError::InProgress;
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
            Err(MembershipError::NotLeader)
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(InProgress(_)))) => {
            Err(MembershipError::InProgress)
        }
        Err(error) => Err(MembershipError::Failed(error.to_string())),
    }
}
