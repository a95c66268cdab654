//! The store of a replica in a Raft cluster: changes go to the leader's log, reads wait until this
//! replica has applied what they must see.
//!
//! # Invariants
//! - A linearizable read is answered after a majority confirmed the leader, or refused. It never
//!   uses possibly outdated local data.
//! - An unknown cursor is checked again after such a read, so that a lagging replica does not
//!   reject a valid one.
//! - After a restart, nothing is answered before all earlier entries are applied again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control::raft::Raft as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_wire::cursor::Cursor;
use openraft::alias::LogIdOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use crate::replication::command::{
    Accepted, Change, Command, EdgeChange, Outcome, PurgeRequest, Revision,
};
use crate::replication::disk::room::Room;
use crate::replication::machine::Machine;
use crate::replication::raft::leadership::leadership;
use crate::replication::raft::listener::{Listener, option};
use crate::replication::raft::network::PeerClient;
use crate::replication::raft::proposer::Inbox;
use crate::replication::raft::rpc::{self, Freshness, ReadAnswer, ReadQuestion, Rpc};
use crate::replication::raft::state::Raft;
use crate::replication::raft::types::TypeConfig;
use crate::replication::store::{
    Barrier, ControlStore, CursorState, Denied, Entry, Lead, ONE_ORDER, Promise, ReadLevel, Recent,
    Snapshot, StoreState,
};

/// Pause before looking for the leader again.
const PAUSE: Duration = Duration::from_millis(15);

/// Waits at most `pause`. Once raft has stopped, `changed` fails at once, and a retry would spin.
async fn wait_for_change<E>(
    pause: Duration,
    changed: impl Future<Output = Result<(), E>>,
) -> Result<(), Denied> {
    match tokio::time::timeout(pause, changed).await {
        Ok(Err(_stopped)) => Err(Denied::Ending),
        Ok(Ok(())) | Err(_) => Ok(()),
    }
}

/// The store that the rest of the replica uses.
#[derive(Debug)]
pub(crate) struct RaftStore {
    pub(crate) raft: Raft,
    pub(crate) machine: Arc<Machine>,
    pub(crate) speaker: Arc<PeerClient>,
    pub(crate) listener: Arc<Listener>,
    pub(crate) inbox: Inbox,
    pub(crate) limits: Limits,
    pub(crate) room: Room,
    /// Start of the last confirmed read: everything before it is applied here.
    pub(crate) seen: Mutex<Option<Instant>>,
}

impl RaftStore {
    /// Whether this replica believes that it is the leader.
    pub(crate) fn leads_now(&self) -> bool {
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

    fn deadline(&self) -> Instant {
        sys::now() + self.limits.quorum_timeout.get()
    }

    /// The index that a read of this freshness must see.
    async fn read_index(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<LogIdOf<TypeConfig>, Denied> {
        loop {
            let timeout = deadline.saturating_duration_since(sys::now());
            if timeout.is_zero() {
                return Err(Denied::NoQuorum);
            }
            let mut leadership = self.raft.server_metrics();
            tokio::select! { // ignore the current value
                biased;
                _told = leadership.changed() => {}
                () = std::future::ready(()) => {}
            }
            let asked = self.ask_leader(freshness, timeout);
            // Gives up a question when the leader changes, or when openraft waits for the disk.
            let answer = tokio::select! {
                answer = asked => answer?,
                _changed = leadership.changed() => None,
                () = tokio::time::sleep(timeout) => None,
            };
            if let Some(log) = answer {
                return Ok(log);
            }
            let pause = PAUSE.min(deadline.saturating_duration_since(sys::now()));
            wait_for_change(pause, leadership.changed()).await?;
        }
    }

    /// `None` if the asked replica does not lead, or there is no leader.
    async fn ask_leader(
        &self,
        freshness: Freshness,
        timeout: Duration,
    ) -> Result<Option<LogIdOf<TypeConfig>>, Denied> {
        let Some((node, name)) = self.leader() else { return Ok(None) };
        if node == self.speaker.node {
            if !self.listener.has_recovered() {
                return Ok(None);
            }
            return match self.raft.get_read_linearizer(option(freshness, timeout)).await {
                Ok(confirmed) => Ok(Some(*confirmed.read_log_id().log_id())),
                Err(RaftError::APIError(_)) => Ok(None),
                Err(RaftError::Fatal(_)) => Err(Denied::Ending),
            };
        }
        let question = ReadQuestion { freshness, patience_ms: millis(timeout) };
        let question = rpc::body_of(&question);
        let asked = self.speaker.send_rpc(&name, Some(node), Rpc::ReadIndex, "", question, timeout);
        match asked.await {
            Ok(ReadAnswer::At { log, .. }) => Ok(Some(log)),
            Ok(ReadAnswer::No) | Err(_) => Ok(None),
        }
    }

    /// Waits until everything up to `log` is applied here.
    async fn applied(&self, log: LogIdOf<TypeConfig>, deadline: Instant) -> Result<(), Denied> {
        let timeout = deadline.saturating_duration_since(sys::now());
        let wait = self.raft.wait(Some(timeout));
        match wait.applied_index_at_least(Some(log.index), "a read").await {
            Ok(_applied) => Ok(()),
            Err(_late) => Err(Denied::NoQuorum),
        }
    }

    async fn fresh(&self, freshness: Freshness) -> Result<(), Denied> {
        let (begun, deadline) = (sys::now(), self.deadline());
        let log = self.read_index(freshness, deadline).await?;
        self.applied(log, deadline).await?;
        if freshness == Freshness::ReadIndex {
            let mut seen = self.seen.lock();
            *seen = (*seen).max(Some(begun));
        }
        Ok(())
    }

    /// Upper bound for the age of changes that may be missing here.
    fn staleness(&self) -> Option<Duration> {
        let now = sys::now();
        let seen = *self.seen.lock();
        let seen = seen.map(|at| now.saturating_duration_since(at));
        // A leader has all entries up to the last time when a majority followed it.
        let led = leadership(&self.raft).and_then(|leader| leader.last_quorum_acked());
        let led = led.map(|at| at.elapsed());
        match (seen, led) {
            (Some(seen), Some(led)) => Some(seen.min(led)),
            (seen, led) => seen.or(led),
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

    async fn judged(&self, cursor: &Cursor) -> Result<CursorState, Denied> {
        if !self.listener.has_recovered() {
            self.fresh(Freshness::ReadIndex).await?;
        }
        judge(|| self.machine.cursor_state(cursor), || self.fresh(Freshness::ReadIndex)).await
    }

    async fn barred(&self, level: ReadLevel) -> Result<Barrier, Denied> {
        let (basis, staleness) = match level {
            ReadLevel::Linearizable => {
                self.fresh(Freshness::ReadIndex).await?;
                ("read-index", Some(Duration::ZERO))
            }
            ReadLevel::Lease => {
                self.fresh(Freshness::Lease).await?;
                ("lease", Some(Duration::ZERO))
            }
            ReadLevel::Bounded(bound) => {
                self.fresh(Freshness::Bounded(millis(bound))).await?;
                ("quorum-ack", Some(bound))
            }
            ReadLevel::Local if !self.limits.allow_local_reads => {
                return Err(Denied::NotOffered(
                    "Consistency: local requires raft.allow_local_reads = true",
                ));
            }
            ReadLevel::Local if !self.listener.has_recovered() => {
                return Err(Denied::NoQuorum);
            }
            ReadLevel::Local => ("this-replica", self.staleness()),
            ReadLevel::One | ReadLevel::Quorum => return Err(Denied::NotOffered(ONE_ORDER)),
        };
        let seq = self.machine.state().last;
        Ok(Barrier { seq, basis, term: Some(self.term()), staleness })
    }

    async fn purged(&self, request: PurgeRequest) -> Result<Accepted, Denied> {
        let order = Command::Purge { request, nonce: sys::random_u64() };
        match self.inbox.order(order).await? {
            Outcome::Purged(accepted) => Ok(accepted),
            other => Err(unexpected(&other)),
        }
    }

    /// The leader, after it confirmed that it reaches this replica and a majority.
    async fn led(&self) -> Result<Lead, Denied> {
        let deadline = self.deadline();
        // One receiver for the whole wait: a new one would report the old value as a change.
        let mut leadership = self.raft.server_metrics();
        loop {
            let fresh = self.limits.heartbeat.get() / 4;
            match self.leader() {
                Some((node, _)) if node == self.speaker.node => return Ok(Lead::Here),
                Some((node, name)) => {
                    let received = self.listener.heard_ago(node, sys::now());
                    if received.is_some_and(|ago| ago < fresh) {
                        return Ok(Lead::There(name));
                    }
                    // Changes sent to an isolated leader would end with an unknown result.
                    self.read_index(Freshness::Bounded(millis(fresh)), deadline).await?;
                    if self.leader() == Some((node, name.clone())) {
                        return Ok(Lead::There(name));
                    }
                }
                None => {
                    let timeout = deadline.saturating_duration_since(sys::now());
                    if timeout.is_zero() {
                        let is_full = self.room.is_refusing();
                        return Err(if is_full { Denied::DiskFull } else { Denied::NoQuorum });
                    }
                    wait_for_change(timeout.min(PAUSE), leadership.changed()).await?;
                }
            }
        }
    }
}

impl ControlStore for RaftStore {
    #[cfg(not(feature = "simulation"))]
    fn purge(&self, request: PurgeRequest) -> Promise<'_, Accepted> {
        Box::pin(self.purged(request))
    }

    #[cfg(feature = "simulation")]
    fn purge(&self, request: PurgeRequest) -> Promise<'_, Accepted> {
        let order = async |request| self.purged(request).await;
        Box::pin(crate::replication::fault_injection::with_keys_beside(
            self.speaker.node,
            request,
            order,
        ))
    }

    fn change(&self, change: Change) -> Promise<'_, Arc<Revision>> {
        Box::pin(async move {
            match self.inbox.order(Command::Change(change)).await? {
                Outcome::Changed(revision) => Ok(revision),
                other => Err(unexpected(&other)),
            }
        })
    }

    fn edge(&self, change: EdgeChange) -> Promise<'_, Outcome> {
        Box::pin(self.inbox.order(Command::Edge(change)))
    }

    fn register(&self, key: &str) -> Promise<'_, Option<Arc<Revision>>> {
        Box::pin(std::future::ready(Ok(self.machine.register(key))))
    }

    fn barrier(&self, level: ReadLevel) -> Promise<'_, Barrier> {
        Box::pin(self.barred(level))
    }

    fn lead(&self) -> Promise<'_, Lead> {
        Box::pin(self.led())
    }

    fn has_recovered(&self) -> bool {
        self.listener.has_recovered()
    }

    fn basis(&self) -> &'static str {
        "quorum"
    }

    fn leads(&self) -> Option<u64> {
        let leader = leadership(&self.raft)?;
        Some(leader.to_committed_leader_id().term)
    }

    fn entries(&self, after: u64, most: usize) -> Promise<'_, Vec<Entry>> {
        let machine = Arc::clone(&self.machine);
        Box::pin(async move { machine.entries(after, most).await })
    }

    fn recent(&self, after: u64) -> Recent {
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

    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> Promise<'s, CursorState> {
        Box::pin(self.judged(cursor))
    }

    fn cursor(&self, seq: u64) -> Cursor {
        self.machine.cursor(seq)
    }

    fn state(&self) -> StoreState {
        let state = self.machine.state();
        StoreState { sound: state.sound && !self.room.is_refusing(), ..state }
    }

    fn look_at_disk(&self, now: Instant) {
        self.room.is_full(now);
    }

    fn last(&self) -> watch::Receiver<u64> {
        self.machine.last()
    }
}

/// Judges a cursor with `look`, and repeats an unknown one after `catch_up`.
pub(crate) async fn judge(
    look: impl Fn() -> CursorState,
    catch_up: impl AsyncFnOnce() -> Result<(), Denied>,
) -> Result<CursorState, Denied> {
    match look() {
        known @ CursorState::Known(_) => Ok(known),
        CursorState::Foreign => {
            catch_up().await?;
            Ok(look())
        }
    }
}

/// The state machine returned a result of the wrong type.
pub(crate) fn unexpected(outcome: &Outcome) -> Denied {
    tracing::error!(?outcome, "internal error: command returned a result of the wrong type");
    Denied::Unknown
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::judge;
    use crate::replication::incarnations::Incarnations;
    use crate::replication::store::{CursorState, Denied};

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
        let hasty = judge(|| look(&mine), async || Ok(())).await;
        assert_eq!(hasty, Ok(CursorState::Foreign));
        let alone = judge(|| look(&mine), async || Err(Denied::NoQuorum)).await;
        assert_eq!(alone, Err(Denied::NoQuorum));
        let caught_up = async || {
            last.set(9);
            Ok(())
        };
        assert_eq!(judge(|| look(&mine), caught_up).await, Ok(CursorState::Known(9)));
        assert_eq!(judge(|| look(&other), caught_up).await, Ok(CursorState::Foreign));
    }
}
