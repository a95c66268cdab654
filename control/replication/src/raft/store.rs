//! The store of a replica in a Raft cluster: changes go to the leader's log, reads wait until this
//! replica has applied what they must see.
//!
//! # Invariants
//! - A linearizable read is served after a majority confirmed the leader, or rejected. It never
//!   uses possibly outdated local data.
//! - An unknown cursor is checked again after such a read, so that a lagging replica does not
//!   reject a valid one.
//! - After a restart, no read is served before all earlier entries are applied again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control::raft::Raft as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::sys::{self, millis};
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::lineage::Lineage;
use openraft::alias::LogIdOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use crate::command::{
    AcceptedPurge, Command, EdgeChange, Outcome, PurgeRequest, RegisterChange, Revision,
};
use crate::disk::space::DiskSpace;
use crate::machine::Machine;
use crate::net::links::Deadline;
use crate::raft::leadership::{RoleWatch, leadership};
use crate::raft::listener::{RaftListener, linearizer_option};
use crate::raft::network::PeerClient;
use crate::raft::proposer::CommandQueue;
use crate::raft::rpc::{self, Freshness, ReadIndexRequest, ReadIndexResponse, Rpc};
use crate::raft::state::Raft;
use crate::raft::types::TypeConfig;
use crate::store::{
    AP_LEVELS_ONLY, Barrier, ControlStore, CursorState, Entry, LeaderLocation, OperationError,
    ReadLevel, RecentFrames, Snapshot, StoreFuture, StoreState,
};

/// Pause before looking for the leader again.
const PAUSE: Duration = Duration::from_millis(15);

/// Waits for `changed`, at most for `pause`. Fails once Raft has stopped: `changed` then returns
/// immediately, so a retry loop would spin.
async fn wait_for_change<E>(
    pause: Duration,
    changed: impl Future<Output = Result<(), E>>,
) -> Result<(), OperationError> {
    match tokio::time::timeout(pause, changed).await {
        Ok(Err(_stopped)) => Err(OperationError::ShuttingDown),
        Ok(Ok(())) | Err(_) => Ok(()),
    }
}

/// The store that the rest of the replica uses.
#[derive(Debug)]
pub struct RaftStore {
    pub(crate) raft: Raft,
    pub(crate) machine: Arc<Machine>,
    pub(crate) client: Arc<PeerClient>,
    pub(crate) listener: Arc<RaftListener>,
    pub(crate) queue: CommandQueue,
    pub(crate) limits: Limits,
    pub(crate) space: DiskSpace,
    /// Start of the last confirmed read: everything before it is applied here.
    pub(crate) confirmed_at: Mutex<Option<Instant>>,
}

impl RaftStore {
    /// Whether this replica believes that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        leadership(&self.raft).is_some()
    }

    /// The leader known to this replica.
    pub(crate) fn leader(&self) -> Option<(u64, NodeName)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&leader)?;
        Some((leader, member.name.clone()))
    }

    fn start_deadline(&self) -> Deadline {
        self.client.peers.links.start_deadline(self.limits.quorum_timeout.get())
    }

    /// The index that a read of this freshness must see.
    async fn read_index(
        &self,
        freshness: Freshness,
        deadline: &Deadline,
    ) -> Result<LogIdOf<TypeConfig>, OperationError> {
        loop {
            let timeout = deadline.remaining();
            if timeout.is_zero() {
                return Err(OperationError::NoQuorum);
            }
            let mut leadership = RoleWatch::new(&self.raft);
            leadership.mark_seen();
            let request = self.query_leader(freshness, timeout);
            // Abandons the query when the leader changes, or when openraft waits for the disk.
            let response = tokio::select! {
                response = request => response?,
                _changed = leadership.changed() => None,
                () = tokio::time::sleep(timeout) => None,
            };
            if let Some(log) = response {
                return Ok(log);
            }
            let pause = PAUSE.min(deadline.remaining());
            wait_for_change(pause, leadership.changed()).await?;
        }
    }

    /// Requests the read index. `None` if the queried replica is not the leader, or there is no
    /// leader.
    async fn query_leader(
        &self,
        freshness: Freshness,
        timeout: Duration,
    ) -> Result<Option<LogIdOf<TypeConfig>>, OperationError> {
        let Some((node, name)) = self.leader() else { return Ok(None) };
        if node == self.client.node {
            if !self.listener.has_recovered() {
                return Ok(None);
            }
            return match self.raft.get_read_linearizer(linearizer_option(freshness, timeout)).await
            {
                Ok(confirmed) => Ok(Some(*confirmed.read_log_id().log_id())),
                Err(RaftError::APIError(_)) => Ok(None),
                Err(RaftError::Fatal(_)) => Err(OperationError::ShuttingDown),
            };
        }
        let query = ReadIndexRequest { freshness, patience_ms: millis(timeout) };
        let query = rpc::encode_body(&query);
        let request = self.client.send_rpc(&name, Some(node), Rpc::ReadIndex, "", query, timeout);
        match request.await {
            Ok(ReadIndexResponse::At { log, .. }) => Ok(Some(log)),
            Ok(ReadIndexResponse::No) | Err(_) => Ok(None),
        }
    }

    /// Waits until everything up to `log` is applied here.
    async fn wait_for_applied(
        &self,
        log: LogIdOf<TypeConfig>,
        deadline: &Deadline,
    ) -> Result<(), OperationError> {
        let wait = self.raft.wait(None);
        match deadline.run(wait.applied_index_at_least(Some(log.index), "a read")).await {
            Some(Ok(_applied)) => Ok(()),
            Some(Err(_)) | None => Err(OperationError::NoQuorum),
        }
    }

    async fn wait_until_current(&self, freshness: Freshness) -> Result<(), OperationError> {
        let started_at = sys::now();
        let deadline = &self.start_deadline();
        let log = self.read_index(freshness, deadline).await?;
        self.wait_for_applied(log, deadline).await?;
        if freshness == Freshness::ReadIndex {
            let mut confirmed_at = self.confirmed_at.lock();
            *confirmed_at = (*confirmed_at).max(Some(started_at));
        }
        Ok(())
    }

    /// Upper bound for the age of changes that may be missing here.
    fn staleness(&self) -> Option<Duration> {
        let now = sys::now();
        let read_age = *self.confirmed_at.lock();
        let read_age = read_age.map(|at| now.saturating_duration_since(at));
        // A leader has all entries up to the last time when a majority followed it.
        let quorum_age = leadership(&self.raft).and_then(|leader| leader.last_quorum_acked());
        let quorum_age = quorum_age.map(|at| at.elapsed());
        match (read_age, quorum_age) {
            (Some(read_age), Some(quorum_age)) => Some(read_age.min(quorum_age)),
            (read_age, quorum_age) => read_age.or(quorum_age),
        }
    }

    fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// The role of this replica.
    pub(crate) fn role(&self) -> &'static str {
        match self.raft.metrics().borrow_watched().state {
            ServerState::Learner => "learner",
            ServerState::Follower => "follower",
            ServerState::Candidate => "candidate",
            ServerState::Leader => "leader",
            ServerState::Shutdown => "stopped",
        }
    }

    async fn check_cursor(&self, cursor: &Cursor) -> Result<CursorState, OperationError> {
        if !self.listener.has_recovered() {
            self.wait_until_current(Freshness::ReadIndex).await?;
        }
        check_cursor_with_retry(
            || self.machine.cursor_state(cursor),
            || self.wait_until_current(Freshness::ReadIndex),
        )
        .await
    }

    async fn read_barrier(&self, level: ReadLevel) -> Result<Barrier, OperationError> {
        let (basis, staleness) = match level {
            ReadLevel::Linearizable => {
                self.wait_until_current(Freshness::ReadIndex).await?;
                ("read-index", Some(Duration::ZERO))
            }
            ReadLevel::Lease => {
                self.wait_until_current(Freshness::Lease).await?;
                ("lease", Some(Duration::ZERO))
            }
            ReadLevel::Bounded(bound) => {
                self.wait_until_current(Freshness::Bounded(millis(bound))).await?;
                ("quorum-ack", Some(bound))
            }
            ReadLevel::Local if !self.limits.allow_local_reads => {
                return Err(OperationError::Unsupported(
                    "Consistency: local requires raft.allow_local_reads = true",
                ));
            }
            ReadLevel::Local if !self.listener.has_recovered() => {
                return Err(OperationError::NoQuorum);
            }
            ReadLevel::Local => ("this-replica", self.staleness()),
            ReadLevel::One | ReadLevel::Quorum => {
                return Err(OperationError::Unsupported(AP_LEVELS_ONLY));
            }
        };
        let seq = self.machine.state().last;
        Ok(Barrier { seq, basis, term: Some(self.term()), staleness })
    }

    async fn submit_purge(&self, request: PurgeRequest) -> Result<AcceptedPurge, OperationError> {
        let command = Command::Purge { request, nonce: sys::random_u64() };
        match self.queue.submit(command).await? {
            Outcome::Purged(accepted) => Ok(accepted),
            other => Err(unexpected_outcome(&other)),
        }
    }

    /// The leader, after it confirmed that it reaches this replica and a majority.
    async fn find_leader(&self) -> Result<LeaderLocation, OperationError> {
        let deadline = &self.start_deadline();
        // One watch for the whole wait: a new one would report the old value as a change.
        let mut leadership = RoleWatch::new(&self.raft);
        loop {
            match self.leader() {
                Some((node, _)) if node == self.client.node => return Ok(LeaderLocation::Local),
                Some((node, name)) => {
                    let is_distant = self.client.peers.links.is_distant(&name);
                    let max_age = self.client.find_max_silence(is_distant);
                    let contact_age = self.listener.leader_contact_age(node, sys::now());
                    if contact_age.is_some_and(|ago| ago < max_age) {
                        return Ok(LeaderLocation::Remote(name));
                    }
                    // Changes sent to an isolated leader would end with an unknown result.
                    self.read_index(Freshness::Bounded(millis(max_age)), deadline).await?;
                    if self.leader() == Some((node, name.clone())) {
                        return Ok(LeaderLocation::Remote(name));
                    }
                }
                None => {
                    let timeout = deadline.remaining();
                    if timeout.is_zero() {
                        let is_full = self.space.is_rejecting();
                        return Err(if is_full {
                            OperationError::DiskFull
                        } else {
                            OperationError::NoQuorum
                        });
                    }
                    wait_for_change(timeout.min(PAUSE), leadership.changed()).await?;
                }
            }
        }
    }
}

impl ControlStore for RaftStore {
    #[cfg(not(feature = "simulation"))]
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge> {
        Box::pin(self.submit_purge(request))
    }

    #[cfg(feature = "simulation")]
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge> {
        let command = async |request| self.submit_purge(request).await;
        Box::pin(crate::fault_injection::purge_with_local_keys(self.client.node, request, command))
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

    fn has_recovered(&self) -> bool {
        self.listener.has_recovered()
    }

    fn durability_basis(&self) -> &'static str {
        "quorum"
    }

    fn leader_term(&self) -> Option<u64> {
        let leader = leadership(&self.raft)?;
        Some(leader.to_committed_leader_id().term)
    }

    fn entries(&self, after: u64, max: usize) -> StoreFuture<'_, Vec<Entry>> {
        let machine = Arc::clone(&self.machine);
        Box::pin(async move { machine.entries(after, max).await })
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
        StoreState { is_healthy: state.is_healthy && !self.space.is_rejecting(), ..state }
    }

    fn check_disk_space(&self, now: Instant) {
        self.space.is_full(now);
    }

    fn watch_last(&self) -> watch::Receiver<u64> {
        self.machine.watch_last()
    }
}

/// Checks a cursor, and checks a foreign one again after `catch_up`.
pub(crate) async fn check_cursor_with_retry(
    check: impl Fn() -> CursorState,
    catch_up: impl AsyncFnOnce() -> Result<(), OperationError>,
) -> Result<CursorState, OperationError> {
    match check() {
        known @ CursorState::Known(_) => Ok(known),
        CursorState::Foreign => {
            catch_up().await?;
            Ok(check())
        }
    }
}

/// The state machine returned a result of the wrong type.
pub(crate) fn unexpected_outcome(outcome: &Outcome) -> OperationError {
    tracing::error!(?outcome, "internal error: command returned a result of the wrong type");
    OperationError::Unknown
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::check_cursor_with_retry;
    use crate::incarnations::Incarnations;
    use crate::store::{CursorState, OperationError};

    #[tokio::test]
    async fn cursors_are_foreign_only_after_catching_up() {
        let (mut lives, mut others) = (Incarnations::default(), Incarnations::default());
        lives.begin([1; 16], 0, 10);
        others.begin([2; 16], 0, 10);
        let (mine, other) = (lives.cursor(9), others.cursor(1));
        let last = Cell::new(5); // it lags: other replicas are at 9
        let look = |cursor: &_| lives.cursor_state(cursor, last.get());
        // Negative control: without catching up, a valid cursor counts as foreign, and its edge
        // drops all stored responses.
        let hasty = check_cursor_with_retry(|| look(&mine), async || Ok(())).await;
        assert_eq!(hasty, Ok(CursorState::Foreign));
        let alone =
            check_cursor_with_retry(|| look(&mine), async || Err(OperationError::NoQuorum)).await;
        assert_eq!(alone, Err(OperationError::NoQuorum));
        let caught_up = async || {
            last.set(9);
            Ok(())
        };
        assert_eq!(
            check_cursor_with_retry(|| look(&mine), caught_up).await,
            Ok(CursorState::Known(9))
        );
        assert_eq!(
            check_cursor_with_retry(|| look(&other), caught_up).await,
            Ok(CursorState::Foreign)
        );
    }
}
