//! The store of a replica that uses etcd: changes go to the log in etcd, reads wait until this
//! replica has applied what they must see.
//!
//! # Invariants
//! - A linearizable read is served after a majority of etcd confirmed the head, or rejected. It
//!   never uses possibly outdated local data.
//! - An unknown cursor is checked again after such a read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_config::control::etcd::Etcd as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::lineage::Lineage;
use serde_json::Value;
use tokio::sync::watch;

use crate::command::{
    AcceptedPurge, Command, EdgeChange, Outcome, PurgeRequest, RegisterChange, Revision,
};
use crate::etcd::log::Log;
use crate::etcd::observer::Candidate;
use crate::etcd::queue::CommandQueue;
use crate::etcd::shared::Shared;
use crate::machine::Machine;
use crate::quorum_status::{PeerView, ReplicationView};
use crate::raft::store::{check_cursor_with_retry, unexpected_outcome};
use crate::store::{
    AP_LEVELS_ONLY, Barrier, ControlStore, CursorState, Entry, LeaderLocation, OperationError,
    ReadLevel, RecentFrames, Snapshot, StoreFuture, StoreState,
};

/// Pause before the observer is looked up again.
const PAUSE: Duration = Duration::from_millis(25);

/// The store that the rest of the replica uses.
#[derive(Debug)]
pub struct EtcdStore {
    pub(crate) name: NodeName,
    pub(crate) replicas: Vec<NodeName>,
    pub(crate) log: Arc<Log>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) queue: CommandQueue,
    pub(crate) limits: Limits,
}

impl EtcdStore {
    fn deadline(&self) -> Instant {
        sys::now() + self.limits.quorum_timeout.get()
    }

    /// Waits until everything in the log at the time of the call is applied here.
    async fn wait_until_current(&self) -> Result<(), OperationError> {
        let started_at = sys::now();
        let deadline = self.deadline();
        if self.shared.is_broken() {
            return Err(OperationError::NoQuorum);
        }
        let head = self.log.head(deadline).await.map_err(|fault| {
            tracing::debug!(%fault, "no majority for a read");
            OperationError::NoQuorum
        })?;
        self.shared.advance_head(head);
        let mut applied = self.shared.applied.subscribe();
        let left = deadline.saturating_duration_since(sys::now());
        match tokio::time::timeout(left, applied.wait_for(|applied| *applied >= head)).await {
            Ok(Ok(_applied)) => {}
            Ok(Err(_)) | Err(_) => return Err(OperationError::NoQuorum),
        }
        self.shared.record_confirmed_read(started_at);
        Ok(())
    }

    async fn read_barrier(&self, level: ReadLevel) -> Result<Barrier, OperationError> {
        let (basis, staleness) = match level {
            ReadLevel::Linearizable => {
                self.wait_until_current().await?;
                ("range", Some(Duration::ZERO))
            }
            ReadLevel::Lease | ReadLevel::Bounded(_) => {
                return Err(OperationError::Unsupported(
                    "this consistency level is not available with etcd",
                ));
            }
            ReadLevel::Local if !self.limits.allow_local_reads => {
                return Err(OperationError::Unsupported(
                    "Consistency: local requires etcd.allow_local_reads = true",
                ));
            }
            ReadLevel::Local if !self.has_caught_up() => return Err(OperationError::NoQuorum),
            ReadLevel::Local => ("this-replica", self.shared.staleness(sys::now())),
            ReadLevel::One | ReadLevel::Quorum => {
                return Err(OperationError::Unsupported(AP_LEVELS_ONLY));
            }
        };
        let seq = self.machine.state().last;
        Ok(Barrier { seq, basis, term: self.leader_term(), staleness })
    }

    fn has_caught_up(&self) -> bool {
        self.shared.caught_up.load(Ordering::Relaxed)
    }

    async fn check_cursor(&self, cursor: &Cursor) -> Result<CursorState, OperationError> {
        if !self.has_caught_up() {
            self.wait_until_current().await?;
        }
        check_cursor_with_retry(|| self.machine.cursor_state(cursor), || self.wait_until_current())
            .await
    }

    /// The observer, confirmed by a majority of etcd.
    async fn find_leader(&self) -> Result<LeaderLocation, OperationError> {
        let deadline = self.deadline();
        let max_age = Candidate::period(self.limits.lease.get()) * 2;
        loop {
            let now = sys::now();
            if self.leader_term().is_some() {
                return Ok(LeaderLocation::Local);
            }
            match self.shared.observer() {
                Some((name, at))
                    if name != self.name && now.saturating_duration_since(at) < max_age =>
                {
                    return Ok(LeaderLocation::Remote(name));
                }
                Some(_) | None => {}
            }
            if now >= deadline {
                return Err(OperationError::NoQuorum);
            }
            match self.log.observer(deadline).await {
                Ok(Some(observer)) if observer.name != self.name => {
                    return Ok(LeaderLocation::Remote(observer.name));
                }
                // There is no observer, or it is an earlier run of this replica: an election will
                // follow.
                Ok(_) => {}
                Err(fault) => {
                    tracing::debug!(%fault, "observer unknown");
                    return Err(OperationError::NoQuorum);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

impl ControlStore for EtcdStore {
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge> {
        Box::pin(async move {
            let command = Command::Purge { request, nonce: sys::random_u64() };
            match self.queue.submit(command).await? {
                Outcome::Purged(accepted) => Ok(accepted),
                other => Err(unexpected_outcome(&other)),
            }
        })
    }

    fn change_register(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        Box::pin(async move {
            match self.queue.submit(Command::Change(change)).await? {
                Outcome::Changed(revision) => Ok(revision),
                other => Err(unexpected_outcome(&other)),
            }
        })
    }

    fn change_edges(&self, change: EdgeChange) -> StoreFuture<'_, Outcome> {
        Box::pin(self.queue.submit(Command::Edge(change)))
    }

    fn register(&self, key: &str) -> StoreFuture<'_, Option<Arc<Revision>>> {
        Box::pin(std::future::ready(Ok(self.machine.register(key))))
    }

    fn barrier(&self, level: ReadLevel) -> StoreFuture<'_, Barrier> {
        Box::pin(self.read_barrier(level))
    }

    fn locate_leader(&self) -> StoreFuture<'_, LeaderLocation> {
        Box::pin(self.find_leader())
    }

    fn leader_term(&self) -> Option<u64> {
        self.shared.observer_term(sys::now())
    }

    fn durability_basis(&self) -> &'static str {
        "etcd"
    }

    fn entries(&self, after: u64, max: usize) -> StoreFuture<'_, Vec<Entry>> {
        Box::pin(self.machine.entries(after, max))
    }

    fn recent(&self, after: u64) -> RecentFrames {
        self.machine.recent(after)
    }

    fn snapshot(&self, after: u64) -> Snapshot {
        self.machine.snapshot(after)
    }

    fn sites(&self, upto: u64) -> Vec<(String, Option<Value>)> {
        self.machine.sites(upto)
    }

    fn registers(&self, prefix: &str) -> Vec<(String, Arc<Revision>)> {
        self.machine.registers(prefix)
    }

    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> StoreFuture<'s, CursorState> {
        Box::pin(self.check_cursor(cursor))
    }

    fn lineage(&self) -> Option<Lineage> {
        self.machine.lineage()
    }

    fn cursor(&self, seq: u64) -> Cursor {
        self.machine.cursor(seq)
    }

    fn state(&self) -> StoreState {
        let state = self.machine.state();
        let is_healthy =
            state.is_healthy && !self.shared.is_broken() && !self.shared.space.is_rejecting();
        StoreState { is_healthy, ..state }
    }

    fn check_disk_space(&self, now: Instant) {
        self.shared.space.is_full(now);
    }

    fn watch_last(&self) -> watch::Receiver<u64> {
        self.machine.watch_last()
    }

    fn replication_view(&self) -> Option<ReplicationView> {
        let observer = self.shared.observer().map(|(name, _)| name);
        let applied = *self.shared.applied.borrow();
        let committed = (*self.shared.known_head.borrow()).max(applied);
        let role =
            |name: &NodeName| if observer.as_ref() == Some(name) { "leader" } else { "follower" };
        let peer = |name: &NodeName| {
            let me = *name == self.name;
            PeerView {
                name: name.clone(),
                node: None,
                role: role(name),
                reachable: me.then_some(true),
                lag: me.then_some(committed - applied),
                staleness: None,
            }
        };
        let mut peers: Vec<PeerView> = self.replicas.iter().map(peer).collect();
        if peers.is_empty() {
            peers.push(peer(&self.name));
        }
        Some(ReplicationView {
            is_stalled: false,
            role: if self.leader_term().is_some() { "leader" } else { "follower" },
            term: self.leader_term().unwrap_or(0),
            leader: observer.clone(),
            peers,
            committed,
            applied,
            snapshot: self.shared.base.load(Ordering::Relaxed),
            is_healthy: !self.shared.is_broken(),
        })
    }
}
