//! The Raft engine of this replica: start, stop, membership changes and status.
//!
//! # Invariants
//! - It contacts other replicas only when it is ready to handle their messages.
//! - When [`Replication::shutdown`] returns, all applied entries are on disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_config::control::raft::Raft as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::replica_names::record_name;
use meridian_control_node::sys::{self, millis};
use meridian_control_node::tasks::Tasks;
use meridian_control_wire::members::{Member, MemberChange};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::quorum_status::{PeerView, ReplicationView};
use crate::raft::leadership::RoleWatch;
use crate::raft::listener::RaftListener;
use crate::raft::log::{EntryReader, RaftLog};
use crate::raft::members::{self, MembershipError};
use crate::raft::network::PeerClient;
use crate::raft::proposer::Proposer;
use crate::raft::state::Raft;
use crate::raft::store::RaftStore;
use crate::raft::{log_limit, recovery};

/// Limit of entries in a message, in addition to the byte limit.
const MAX_PAYLOAD_ENTRIES: u64 = 16;

/// A learner becomes a voter once it lags by at most this many entries.
const MAX_LEARNER_LAG: u64 = 1_000;

/// The Raft engine of this replica.
#[derive(Debug)]
pub struct Replication {
    pub(crate) raft: Raft,
    pub client: Arc<PeerClient>,
    pub(crate) listener: Arc<RaftListener>,
    pub store: Arc<RaftStore>,
    /// Read access to the log, for enforcing its size limit.
    pub(crate) entries: EntryReader,
    /// The configured replicas.
    pub(crate) replicas: Vec<NodeName>,
    /// Tasks of membership changes, which continue after the client disconnects.
    pub(crate) tasks: TaskTracker,
}

/// Settings for openraft.
pub(crate) fn raft_config(limits: &Limits, replicas: usize) -> Config {
    let lease = millis(limits.election_max.get());
    Config {
        cluster_name: "meridian".to_owned(),
        heartbeat_interval: millis(limits.heartbeat.get()),
        election_timeout_min: millis(limits.election_min.get()),
        election_timeout_max: lease,
        enable_pre_vote: Some(true),
        // A leader sends entries before they are on its own disk. If it restarted and led again in
        // the same term, it could reuse the index of a lost entry.
        enable_leader_restore: Some(false),
        // With five or more replicas, a leader without a majority could keep a majority from
        // electing another.
        quorum_loss_probe_interval: (replicas >= 5).then(|| lease.saturating_mul(2) + 100),
        install_snapshot_timeout: millis(limits.snapshot_timeout.get()),
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        replication_lag_threshold: MAX_LEARNER_LAG,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(limits.snapshot_every.get().into()),
        max_in_snapshot_log_to_keep: limits.keep_entries.get().into(),
        // A replica that was restored from an older copy receives its missing entries again.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
}

impl Replication {
    pub fn listener(&self) -> &RaftListener {
        &self.listener
    }

    /// Runs all tasks besides openraft, until `stop`.
    pub async fn run(self: Arc<Self>, proposer: Proposer, log: RaftLog, stop: CancellationToken) {
        self.raft.run();
        let mut tasks = Tasks::new();
        tasks.spawn(proposer.run(stop.clone()));
        let raft = self.raft.clone();
        let client = Arc::clone(&self.client);
        let stopped = stop.clone();
        tasks.spawn(async move {
            stopped.run_until_cancelled(recovery::recover(raft, &client, log)).await;
        });
        let raft = self.raft.clone();
        let client = Arc::clone(&self.client);
        tasks.spawn(members::readd_wiped_members(raft, client, stop.clone()));
        let raft = self.raft.clone();
        let client = Arc::clone(&self.client);
        let stopped = stop.clone();
        tasks.spawn(async move {
            stopped.run_until_cancelled(client.stalls.run(&raft)).await;
        });
        if self.replicas.first() == Some(&self.listener.name) {
            let raft = self.raft.clone();
            let client = Arc::clone(&self.client);
            tasks.spawn(members::bootstrap(raft, client, self.replicas.clone(), stop.clone()));
        }
        let raft = self.raft.clone();
        let entries = self.entries.clone();
        let limit = self.client.limits.log_size.get();
        let stopped = stop.clone();
        tasks.spawn(async move {
            stopped.run_until_cancelled(log_limit::enforce_limit(&raft, &entries, limit)).await;
        });
        let replication = Arc::clone(&self);
        let stopped = stop.clone();
        tasks.spawn(async move {
            let recovery = replication.raft.wait_for_recovery(None);
            if let Some(Ok(_)) = stopped.run_until_cancelled(recovery).await {
                replication.listener.set_recovered();
                tracing::info!("caught up with the log from before the restart");
            }
        });
        let replication = Arc::clone(&self);
        let stopped = stop.clone();
        tasks.spawn(async move {
            stopped.run_until_cancelled(replication.log_leader_changes()).await;
        });
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "raft engine task failed");
            }
        }
    }

    /// Logs every change of the leader, and keeps the names of the members current for the log.
    async fn log_leader_changes(&self) {
        let mut changes = RoleWatch::new(&self.raft);
        let mut term = 0;
        let mut leader = None;
        let mut was_leaderless = false;
        loop {
            let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
            membership.nodes().for_each(|(node, replica)| record_name(*node, &replica.name));
            let view = self.view();
            if view.term > term {
                self.client.metrics.elections.inc();
                term = view.term;
            }
            if view.leader != leader {
                match &view.leader {
                    Some(name) if was_leaderless => {
                        tracing::info!(target: "event", leader = %name, term, "leader elected");
                    }
                    Some(name) => tracing::info!(leader = %name, term, "leader elected"),
                    None => tracing::warn!(term, "no leader known"),
                }
                was_leaderless = view.leader.is_none();
                leader = view.leader;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stops the engine, after transferring leadership to another replica.
    pub async fn shutdown(&self) {
        self.listener.shutdown.cancel();
        self.store.space.shutdown(); // writes that wait for disk space would keep the engine from stopping
        self.tasks.close();
        self.tasks.wait().await;
        self.hand_over().await;
        self.listener.is_stopped.store(true, Ordering::Relaxed);
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "raft shutdown failed");
        }
        let machine = Arc::clone(&self.client.machine);
        match sys::blocking(move || machine.sync()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "final sync failed"),
            Err(error) => tracing::error!(%error, "final sync failed"),
        }
    }

    async fn hand_over(&self) {
        let successor = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
            let replicated = metrics.replication.iter().flatten();
            let others =
                replicated.filter(|(node, _)| **node != self.client.node && voters.contains(node));
            // Prefers the voter with the most complete log.
            others.max_by_key(|(_, log)| log.map(|log| log.index)).map(|(node, _)| *node)
        };
        let Some(successor) = successor else { return };
        if self.raft.trigger().transfer_leader(successor).await.is_err() {
            return;
        }
        let timeout = self.client.limits.election_min.get();
        let transferred = async {
            let mut changes = RoleWatch::new(&self.raft);
            while self.store.is_leader() && changes.changed().await.is_ok() {}
        };
        drop(tokio::time::timeout(timeout, transferred).await);
    }

    /// The members by name.
    pub fn members(&self) -> Vec<Member> {
        members::list_members(&self.raft)
    }

    /// Like [`Self::change_members`], but does not log the result, and dropping the future stops
    /// the change.
    ///
    /// # Errors
    /// If this replica is not the leader, or the change is not possible now.
    pub async fn try_change_members(&self, change: &MemberChange) -> Result<(), MembershipError> {
        members::apply_change(&self.raft, &self.client, change).await
    }

    /// Changes the members. `None` if it takes longer than `timeout`; it then continues in the
    /// background.
    pub async fn change_members(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> Option<Result<(), MembershipError>> {
        let raft = self.raft.clone();
        let client = Arc::clone(&self.client);
        let shutdown = self.listener.shutdown.clone();
        let task = self.tasks.spawn(async move {
            let changing = members::apply_change(&raft, &client, &change);
            let changed = shutdown.run_until_cancelled(changing).await;
            let changed = changed.unwrap_or(Err(MembershipError::NotLeader));
            match &changed {
                Ok(()) => tracing::info!(?change, "membership changed"),
                Err(error) => tracing::warn!(?change, %error, "membership change failed"),
            }
            changed
        });
        match tokio::time::timeout(timeout, task).await {
            Ok(changed) => Some(
                changed.unwrap_or_else(|error| Err(MembershipError::Failed(error.to_string()))),
            ),
            Err(_elapsed) => None,
        }
    }

    /// Checks that a majority would remain without `name`, and returns one of its replicas.
    pub async fn check_removal(&self, name: &NodeName) -> Result<NodeName, MembershipError> {
        members::check_removal(&self.raft, &self.client, name).await
    }

    /// Transfers leadership to `to`.
    pub async fn transfer_leadership(&self, to: &NodeName) -> Result<(), MembershipError> {
        let node = {
            let metrics = self.raft.metrics();
            let membership = metrics.borrow_watched().membership_config.clone();
            let voters: BTreeSet<u64> = membership.voter_ids().collect();
            let mut named =
                membership.nodes().filter(|(node, one)| one.name == *to && voters.contains(node));
            named.next().map(|(node, _)| *node)
        };
        let node = node.ok_or_else(|| MembershipError::NotMember(to.clone()))?;
        let triggered = self.raft.trigger().transfer_leader(node).await;
        triggered.map_err(|error| MembershipError::Failed(error.to_string()))
    }

    /// Starts a snapshot.
    pub async fn trigger_snapshot(&self) -> Result<(), MembershipError> {
        let triggered = self.raft.trigger().snapshot().await;
        triggered.map_err(|error| MembershipError::Failed(error.to_string()))
    }

    /// The current status.
    pub fn view(&self) -> ReplicationView {
        let role = self.store.role();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched().clone();
        let membership = &metrics.membership_config;
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let index = |log: &Option<_>| -> u64 { openraft::LogIdOptionExt::index(log).unwrap_or(0) };
        let last = metrics.last_log_index.unwrap_or(0);
        let now = sys::now();
        let timeout = self.client.limits.election_min.get();
        let peer = |(node, replica): (&u64, &crate::raft::types::Replica)| {
            let me = *node == self.client.node;
            let is_leader = metrics.current_leader == Some(*node);
            let role = match (is_leader, voters.contains(node)) {
                (true, _) => "leader",
                (false, true) => "follower",
                (false, false) => "learner",
            };
            let heartbeat = metrics.heartbeat.as_ref().and_then(|beats| beats.get(node));
            let reachable = match (me, role == "leader", heartbeat) {
                (true, _, _) => Some(true),
                (_, _, Some(beat)) => {
                    Some(beat.is_some_and(|at| openraft::Instant::elapsed(&*at) < timeout))
                }
                (_, true, None) => Some(
                    self.listener.leader_contact_age(*node, now).is_some_and(|ago| ago < timeout),
                ),
                (_, false, None) => None,
            };
            let replicated =
                metrics.replication.as_ref().and_then(|replicated| replicated.get(node));
            let lag = match (me, replicated) {
                (true, _) => Some(last.saturating_sub(index(&metrics.last_applied))),
                (false, Some(log)) => Some(last.saturating_sub(index(log))),
                (false, None) => None,
            };
            PeerView {
                name: replica.name.clone(),
                node: Some(members::format_node_id(*node)),
                role,
                reachable,
                lag,
                staleness: None,
            }
        };
        let mut peers: Vec<PeerView> = membership.nodes().map(peer).collect();
        peers.sort_by(|a, b| a.name.cmp(&b.name));
        let leader = metrics.current_leader.and_then(|leader| membership.get_node(&leader));
        let committed = index(&metrics.cluster_committed);
        let overdue = self.client.overdue_index.load(Ordering::Relaxed);
        ReplicationView {
            role,
            term: metrics.current_term,
            leader: leader.map(|replica| replica.name.clone()),
            peers,
            committed,
            applied: index(&metrics.last_applied),
            snapshot: index(&metrics.snapshot),
            is_healthy: metrics.running_state.is_ok(),
            is_stalled: role == "leader" && (committed + 1..=last).contains(&overdue),
        }
    }
}
