//! Membership: founds the cluster once, and changes its members.
//!
//! # Invariants
//! - The first of `replicas` founds the cluster, once, and only if all configured replicas confirm
//!   that they belong to none. A replica that lost its disk cannot found a second one.
//! - A member is identified by the number of its disk. The same name with another number is another
//!   member, and votes only after the log was copied to it.
//! - One change at a time.
//! - A replica that returns with an empty disk gets its membership back, but votes only after it
//!   has the complete log of the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::members::{Member, MemberChange};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::replication::raft::network::PeerClient;
use crate::replication::raft::rpc::{Identity, Rpc};
use crate::replication::raft::state::{Raft, is_initialized};
use crate::replication::raft::types::{Replica, TypeConfig};

/// Pause between attempts to found the cluster.
const ROUND: Duration = Duration::from_millis(100);

/// How often the leader looks for members that lost their disk.
const LOOK: Duration = Duration::from_secs(1);

/// Why the members did not change.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unchanged {
    #[error("{0} has no address in the leader's [peers]")]
    Unnamed(NodeName),
    #[error("{0} does not answer")]
    Silent(NodeName),
    #[error("{0} is already a member")]
    Member(NodeName),
    #[error("{0} is not a member")]
    Stranger(NodeName),
    #[error("{0} still has its disk and is still a member")]
    Whole(NodeName),
    #[error("another membership change is in progress")]
    InProgress,
    #[error("{0} already belongs to a cluster: remove its folder `data` to let it join this one")]
    Taken(NodeName),
    #[error(
        "{0} runs an earlier Meridian, which cannot read the changes of this cluster: upgrade it"
    )]
    Older(NodeName),
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("membership change failed: {0}")]
    Failed(String),
}

/// A node's number as text.
pub(crate) fn shown(node: u64) -> String {
    format!("{node:016x}")
}

/// The members known to this replica, by name.
pub(crate) fn members(raft: &Raft) -> Vec<Member> {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let view = |(node, replica): (&u64, &Replica)| Member {
        name: replica.name.clone(),
        node: shown(*node),
        voter: voters.contains(node),
    };
    let mut members: Vec<Member> = membership.nodes().map(view).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Founds the cluster of `replicas`, of which this one is the first, unless it exists.
pub(crate) async fn found(
    raft: Raft,
    speaker: Arc<PeerClient>,
    replicas: Vec<NodeName>,
    stop: CancellationToken,
) {
    let mut reported = false;
    let founding = async {
        loop {
            match is_initialized(&raft).await {
                Ok(true) | Err(_) => return,
                Ok(false) => {}
            }
            if try_found(&raft, &speaker, &replicas, &mut reported).await {
                return;
            }
            tokio::time::sleep(sys::jittered(ROUND)).await;
        }
    };
    stop.run_until_cancelled(founding).await;
}

/// While this replica leads, restores members that lost their disk.
pub(crate) async fn renew(raft: Raft, speaker: Arc<PeerClient>, stop: CancellationToken) {
    let patience = speaker.limits.snapshot_timeout.get(); // the time in which it gets a snapshot
    let looking = async {
        loop {
            tokio::time::sleep(sys::jittered(LOOK)).await;
            for name in emptied(&raft, &speaker).await {
                let replace = MemberChange::Replace(name.clone());
                let changed = timeout(patience, change(&raft, &speaker, &replace)).await;
                match changed {
                    Ok(Ok(())) => tracing::info!(
                        target: "event", replica = %name, "replica re-added after losing its disk"
                    ),
                    Ok(Err(error)) => {
                        tracing::warn!(replica = %name, %error, "could not re-add a replica that lost its disk; retrying");
                    }
                    Err(_elapsed) => {
                        tracing::warn!(replica = %name, ?patience, "replica that lost its disk is still receiving the log");
                    }
                }
            }
        }
    };
    stop.run_until_cancelled(looking).await;
}

/// Silent members whose name is now used by a replica without a cluster.
async fn emptied(raft: &Raft, speaker: &PeerClient) -> Vec<NodeName> {
    let metrics = raft.metrics().borrow_watched().clone();
    let mut found = Vec::new();
    if metrics.current_leader != Some(speaker.node) {
        return found;
    }
    let (membership, patience) = (&metrics.membership_config, speaker.limits.election_max.get());
    for (node, replica) in membership.nodes().filter(|(node, _)| **node != speaker.node) {
        let beat = metrics.heartbeat.as_ref().and_then(|beats| beats.get(node)?.as_ref());
        if beat.is_some_and(|at| openraft::Instant::elapsed(&**at) < patience) {
            continue;
        }
        let identity = identity_of(speaker, &replica.name).await;
        let is_new = |other: Identity| {
            other.node != *node && (other.pristine || membership.get_node(&other.node).is_some())
        };
        if identity.is_some_and(is_new) {
            found.push(replica.name.clone());
        }
    }
    found
}

/// Whether the cluster exists, or founding it is not this replica's task.
async fn try_found(
    raft: &Raft,
    speaker: &PeerClient,
    replicas: &[NodeName],
    reported: &mut bool,
) -> bool {
    let Some((me, others)) = replicas.split_first() else { return true };
    let mut members = BTreeMap::from([(speaker.node, Replica { name: me.clone() })]);
    for name in others {
        let Some(identity) = identity_of(speaker, name).await else { return false };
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

/// The identity of the replica that answers as `name`.
pub(super) async fn identity_of(speaker: &PeerClient, name: &NodeName) -> Option<Identity> {
    let limit = speaker.limits.rpc_timeout.get();
    let nothing = Bytes::from_static(b"null");
    let identity: Identity =
        speaker.send_rpc(name, None, Rpc::Identity, "", nothing, limit).await.ok()?;
    speaker.stated.record(identity.node, identity.reads);
    (identity.name == *name).then_some(identity)
}

/// Makes `change` on the leader. If the future is dropped, a new member may remain without a vote;
/// repeating the request completes the change.
pub(crate) async fn change(
    raft: &Raft,
    speaker: &PeerClient,
    change: &MemberChange,
) -> Result<(), Unchanged> {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let number = |name: &NodeName| -> Vec<u64> {
        let named = membership.nodes().filter(|(_, replica)| replica.name == *name);
        named.map(|(node, _)| *node).collect()
    };
    match change {
        MemberChange::Add(name) => {
            if number(name).iter().any(|node| voters.contains(node)) {
                return Err(Unchanged::Member(name.clone()));
            }
            let node = joined(raft, speaker, name).await?;
            made(raft.change_membership(ChangeMembers::AddVoterIds([node].into()), false).await)
        }
        MemberChange::Remove(name) => {
            let nodes: BTreeSet<u64> = number(name).into_iter().collect();
            if nodes.is_empty() {
                return Err(Unchanged::Stranger(name.clone()));
            }
            left(raft, nodes, &voters).await
        }
        MemberChange::Replace(name) => {
            let old: BTreeSet<u64> = number(name).into_iter().collect();
            if old.is_empty() {
                return Err(Unchanged::Stranger(name.clone()));
            }
            let new = joined(raft, speaker, name).await?;
            let gone: BTreeSet<u64> = old.iter().copied().filter(|node| *node != new).collect();
            if gone.is_empty() && voters.contains(&new) {
                return Err(Unchanged::Whole(name.clone()));
            }
            let kept = voters.iter().copied().filter(|node| !gone.contains(node));
            let wanted: BTreeSet<u64> = kept.chain([new]).collect();
            made(raft.change_membership(wanted, false).await)?;
            left(raft, gone, &BTreeSet::new()).await
        }
    }
}

/// Adds `name` without a vote, waits until it has the log, and returns its number.
async fn joined(raft: &Raft, speaker: &PeerClient, name: &NodeName) -> Result<u64, Unchanged> {
    if !speaker.peers.knows(name) {
        return Err(Unchanged::Unnamed(name.clone()));
    }
    let identity =
        identity_of(speaker, name).await.ok_or_else(|| Unchanged::Silent(name.clone()))?;
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let member = membership.get_node(&identity.node).is_some();
    if !member && !identity.pristine {
        return Err(Unchanged::Taken(name.clone()));
    }
    if identity.reads < speaker.machine.versions().1 {
        return Err(Unchanged::Older(name.clone()));
    }
    let replica = Replica { name: name.clone() };
    made(raft.add_learner(identity.node, replica, true).await)?;
    Ok(identity.node)
}

/// Removes `nodes`, and their votes if they are among `voters`.
async fn left(raft: &Raft, nodes: BTreeSet<u64>, voters: &BTreeSet<u64>) -> Result<(), Unchanged> {
    let voting: BTreeSet<u64> = nodes.intersection(voters).copied().collect();
    if !voting.is_empty() {
        made(raft.change_membership(ChangeMembers::RemoveVoters(voting), false).await)?;
    }
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let there = nodes.into_iter().filter(|node| membership.get_node(node).is_some());
    let there: BTreeSet<u64> = there.collect();
    if there.is_empty() {
        return Ok(());
    }
    made(raft.change_membership(ChangeMembers::RemoveNodes(there), false).await)
}

type Made<T> = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

fn made<T>(made: Made<T>) -> Result<(), Unchanged> {
    use openraft::errors::ChangeMembershipError::InProgress;
    match made {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Unchanged::NotLeader),
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(InProgress(_)))) => {
            Err(Unchanged::InProgress)
        }
        Err(error) => Err(Unchanged::Failed(error.to_string())),
    }
}
