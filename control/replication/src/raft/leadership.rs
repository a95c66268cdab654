//! Whether this replica leads, and when that changes.

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::{RecvError, WatchReceiver};
use openraft::metrics::RaftServerMetrics;
use openraft::raft::Leader;

use crate::raft::state::{Raft, StateMachine};
use crate::raft::types::TypeConfig;

/// The leader handle, if this replica currently leads.
pub(super) fn leadership(raft: &Raft) -> Option<Leader<TypeConfig, StateMachine>> {
    raft.as_leader().ok()
}

type Roles = RaftServerMetrics<TypeConfig>;

/// Watches the vote, the leader and the members. openraft's own watch also fires for each heartbeat.
pub(super) struct RoleWatch {
    receiver: WatchReceiverOf<TypeConfig, Roles>,
    seen: Option<Roles>,
}

impl RoleWatch {
    /// The current roles count as a change until they are marked as seen.
    pub(super) fn new(raft: &Raft) -> Self {
        Self { receiver: raft.server_metrics(), seen: None }
    }

    /// Returns whether the roles have changed since they were last seen.
    pub(super) fn mark_seen(&mut self) -> bool {
        let mut roles = self.receiver.borrow_watched().clone();
        roles.last_leader_contact = None;
        self.seen.replace(roles) != self.seen
    }

    /// Cancel safe. Fails once Raft has stopped.
    pub(super) async fn changed(&mut self) -> Result<(), RecvError> {
        while !self.mark_seen() {
            self.receiver.changed().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;
    use std::time::Duration;

    use meridian_config::control::raft::Raft as Limits;
    use openraft::alias::{EntryOf, SnapshotOf, VoteOf};
    use openraft::entry::RaftEntry;
    use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
    use openraft::network::RPCOption;
    use openraft::raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
    };
    use openraft::storage::RaftLogStorage;
    use openraft::{Membership, OptionalSend, RaftNetworkFactory, RaftNetworkV2};

    use super::*;
    use crate::disk::MemoryDisk;
    use crate::raft::engine::raft_config;
    use crate::raft::snapshot::SnapshotFile;
    use crate::raft::tests::{append, id, log_on, state_in};
    use crate::raft::types::Replica;

    /// Other replicas that never answer.
    struct Mute;

    impl RaftNetworkFactory<TypeConfig> for Mute {
        type Network = Self;

        async fn new_client(&mut self, _target: u64, _node: &Replica) -> Self {
            Self
        }
    }

    impl RaftNetworkV2<TypeConfig> for Mute {
        type SnapshotData = SnapshotFile;

        async fn append_entries(
            &mut self,
            _request: AppendEntriesRequest<TypeConfig>,
            _option: RPCOption,
        ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
            std::future::pending().await
        }

        async fn vote(
            &mut self,
            _request: VoteRequest<TypeConfig>,
            _option: RPCOption,
        ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
            std::future::pending().await
        }

        async fn full_snapshot(
            &mut self,
            _vote: VoteOf<TypeConfig>,
            _snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
            _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
            _option: RPCOption,
        ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn a_restarted_leader_does_not_lead() {
        let (mut log, _writer) = log_on(&MemoryDisk::default()).unwrap();
        let (node, folder) = (log.node(), tempfile::tempdir().unwrap());
        let nodes = BTreeMap::from([1, 2, node].map(|one| (one, Replica::default())));
        let members = Membership::new(vec![BTreeSet::from([1, 2, node])], nodes).unwrap();
        let vote = VoteOf::<TypeConfig>::new_committed(2, node);
        log.save_vote(&vote).await.unwrap();
        append(&mut log, vec![EntryOf::<TypeConfig>::new_membership(id(1, 0), members)]).await;

        let settings = Arc::new(raft_config(&Limits::default(), 3).validate().unwrap());
        let raft = Raft::build(node, settings, Mute, log, state_in(folder.path())).await.unwrap();
        raft.run();
        raft.wait(Some(Duration::from_secs(20))).vote(vote, "it has started").await.unwrap();
        assert!(leadership(&raft).is_none(), "although the vote on its disk still names it");
    }
}
