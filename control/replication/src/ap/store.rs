//! The store of an AP replica, which accepts changes without a majority.
//!
//! # Invariants
//! - An acknowledged change is on this replica's disk, and on as many others as requested.
//! - A level that requires a total order is rejected, never replaced by a weaker one.
//! - The staleness of a read is measured from the request to the other replicas, on this clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_control_wire::cursor::{Cursor, CursorPosition};
use meridian_control_wire::frame::Mode;
use meridian_control_wire::lineage::Lineage;
use serde_json::Value;
use tokio::sync::watch;

use crate::ap::draft::{ChangeRejection, ChangeResult, LocalChange, WriteCondition};
use crate::ap::exchange::Exchange;
use crate::ap::log::Log;
use crate::ap::siblings::Register;
use crate::ap::vector::Vector;
use crate::command::{
    AcceptedPurge, CommandRejection, Condition, EdgeChange, Outcome, PurgeRequest, RegisterChange,
    Revision,
};
use crate::quorum_status::{PeerView, ReplicationView};
use crate::store::{
    Barrier, ControlStore, CursorState, Entry, LeaderLocation, LogPosition, OperationError,
    ReadLevel, RecentFrames, Snapshot, StoreFuture, StoreState,
};
use crate::version::BASE_VERSION;

/// An edge is removed for missing heartbeats only if this replica synced with all others within
/// this time.
const MAX_STALENESS_FOR_EXPIRY: Duration = Duration::from_secs(10);

/// On how many disks a change must be before it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteLevel {
    One,
    Quorum,
    All,
}

/// How many replicas have stored a change, and how many were required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteAcks {
    pub required: usize,
    pub acked: usize,
    pub total: usize,
}

#[derive(Debug)]
pub struct ApStore {
    pub log: Arc<Log>,
    pub exchange: Arc<Exchange>,
}

impl ApStore {
    async fn submit(&self, local: LocalChange) -> Result<ChangeResult, OperationError> {
        self.exchange.wait_for_first_contact().await;
        if local.required_version() > BASE_VERSION {
            self.exchange.member_versions().check(local.required_version())?;
        }
        let result = self.exchange.inbox.submit(local).await?;
        self.exchange.schedule_sync();
        match result {
            ChangeResult::Rejected(rejection) => {
                Err(OperationError::Rejected(map_rejection(rejection)))
            }
            result => Ok(result),
        }
    }

    /// Changes a register. `seen` is the client's causal context, if it sent one.
    pub async fn write(
        &self,
        key: &str,
        value: Option<Value>,
        seen: Option<Vector>,
        precondition: WriteCondition,
        by: String,
    ) -> Result<(Arc<Register>, u64), OperationError> {
        let key = key.to_owned();
        match self
            .submit(LocalChange::Write { key, value, seen, condition: precondition, by })
            .await?
        {
            ChangeResult::Written(register, seq) => Ok((register, seq)),
            other => Err(unexpected_result(&other)),
        }
    }

    /// Waits until the entry is on as many disks as `level` requires, or the timeout expires.
    pub async fn wait_for_replication(
        &self,
        position: LogPosition,
        level: WriteLevel,
    ) -> WriteAcks {
        let wanted = self.log.vector_at(position.seq);
        // If entries were renumbered, waits for all local operations, which include this entry.
        let is_valid = self.log.numbering() == position.numbering;
        let wanted = if is_valid { wanted } else { self.log.vector() };
        let total = self.exchange.peer_table().replica_count();
        let required = match level {
            WriteLevel::One => 1,
            WriteLevel::Quorum => total / 2 + 1,
            WriteLevel::All => total,
        };
        if required > 1 {
            self.exchange.sync_now();
            let timeout = self.exchange.limits.quorum_timeout.get();
            self.exchange
                .wait_until(|table| table.count_holders(&wanted) >= required, timeout)
                .await;
        }
        let acked = self.exchange.peer_table().count_holders(&wanted);
        WriteAcks { required, acked, total }
    }

    fn barrier_now(&self, basis: &'static str) -> Barrier {
        // Staleness is read before the position, so that the data is at least as fresh as reported.
        let staleness = self.staleness();
        let seq = self.log.state().last;
        Barrier { seq, basis, term: None, staleness }
    }

    async fn read_barrier(&self, level: ReadLevel) -> Result<Barrier, OperationError> {
        let now = sys::now();
        let total = self.exchange.peer_table().replica_count();
        let (since, count, basis) = match level {
            ReadLevel::One | ReadLevel::Local => return Ok(self.barrier_now("this-replica")),
            ReadLevel::Quorum => (now, total / 2 + 1, "quorum"),
            ReadLevel::Bounded(bound) => {
                let allowed = bound.mul_f64(0.999); // clocks drift
                (now.checked_sub(allowed).unwrap_or(now), total, "exchange")
            }
            ReadLevel::Linearizable | ReadLevel::Lease => {
                let rule = "this level is not available in ap mode: the levels are one, quorum, \
                            bounded=250ms";
                return Err(OperationError::Unsupported(rule));
            }
        };
        if self.exchange.wait_for_sync(since, count).await {
            Ok(self.barrier_now(basis))
        } else {
            Err(OperationError::NoQuorum)
        }
    }
}

fn map_rejection(rejection: ChangeRejection) -> CommandRejection {
    match rejection {
        ChangeRejection::Mismatch => CommandRejection::Mismatch,
        ChangeRejection::Missing => CommandRejection::Conflict { found: None },
        ChangeRejection::AlreadyExists => CommandRejection::There,
        ChangeRejection::Absent => CommandRejection::Absent,
        ChangeRejection::Full => CommandRejection::Full,
        ChangeRejection::EdgesFull => CommandRejection::EdgesFull,
        ChangeRejection::UnknownRegion => CommandRejection::UnknownRegion,
    }
}

/// The log returned a result of the wrong type.
fn unexpected_result(came: &ChangeResult) -> OperationError {
    tracing::error!(?came, "internal error: change returned a result of the wrong type");
    OperationError::Unknown
}

impl ControlStore for ApStore {
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge> {
        Box::pin(async move {
            match self.submit(LocalChange::Purge(request)).await? {
                ChangeResult::Purged(accepted) => Ok(accepted),
                other => Err(unexpected_result(&other)),
            }
        })
    }

    /// Changes a register, superseding all siblings known here. For internal callers: the API
    /// handles siblings itself.
    fn change_register(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        Box::pin(async move {
            let RegisterChange { key, value, condition, by } = change;
            let register = self.log.register(&key).unwrap_or_default();
            let precondition = match condition {
                Condition::Any => WriteCondition::Any,
                Condition::Exists => WriteCondition::Exists,
                Condition::Absent => WriteCondition::Absent,
                Condition::Revisions(wanted) => {
                    let found = self.log.revision(&register);
                    if !wanted.contains(&found) {
                        return Err(CommandRejection::Conflict { found: Some(found) }.into());
                    }
                    WriteCondition::Unchanged
                }
            };
            let seen = register.exists().then(|| register.seen().clone());
            let (register, seq) = self.write(&key, value, seen, precondition, by).await?;
            Ok(Arc::new(Revision { value: self.log.effective_value(&key, &register), seq }))
        })
    }

    fn change_edges(&self, change: EdgeChange) -> StoreFuture<'_, Outcome> {
        Box::pin(async move {
            let local = match change {
                EdgeChange::Enrol { registration, secret } => {
                    LocalChange::Enrol(registration, secret)
                }
                EdgeChange::Remove(edge) => LocalChange::Remove { edge, secret: None },
                EdgeChange::Intend { region, intent, ahead } => {
                    self.submit(LocalChange::Drain { region, intent, ahead }).await?;
                    return Ok(Outcome::Intended);
                }
                EdgeChange::Keep { states, expired } => {
                    self.log.record_edge_states(states);
                    if self.staleness().is_none_or(|staleness| staleness > MAX_STALENESS_FOR_EXPIRY)
                    {
                        return Ok(Outcome::Kept(Vec::new())); // other replicas may receive their heartbeats
                    }
                    let mut evicted = Vec::new();
                    for (edge, secret) in expired {
                        let change = LocalChange::Remove { edge, secret: Some(secret) };
                        if let ChangeResult::Removed(Some(removed)) = self.submit(change).await? {
                            evicted.push(removed.name);
                        }
                    }
                    return Ok(Outcome::Kept(evicted));
                }
            };
            match self.submit(local).await? {
                ChangeResult::Existed(known) => Ok(Outcome::Enrolled { known }),
                ChangeResult::Removed(removed) => Ok(Outcome::Removed(removed)),
                other => Err(unexpected_result(&other)),
            }
        })
    }

    fn register(&self, key: &str) -> StoreFuture<'_, Option<Arc<Revision>>> {
        let found = self.log.register(key).and_then(|register| {
            let value = self.log.effective_value(key, &register)?;
            Some(Arc::new(Revision { value: Some(value), seq: self.log.revision(&register) }))
        });
        Box::pin(std::future::ready(Ok(found)))
    }

    fn barrier(&self, level: ReadLevel) -> StoreFuture<'_, Barrier> {
        Box::pin(self.read_barrier(level))
    }

    fn locate_leader(&self) -> StoreFuture<'_, LeaderLocation> {
        Box::pin(std::future::ready(Ok(LeaderLocation::Local)))
    }

    /// There is no leader, so no lease to wait for.
    fn leader_term(&self) -> Option<u64> {
        None
    }

    fn observer_term(&self) -> Option<u64> {
        Some(0)
    }

    fn default_read_level(&self) -> ReadLevel {
        ReadLevel::One
    }

    fn catch_up(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            // Without a reachable majority it continues with local data.
            drop(self.read_barrier(ReadLevel::Quorum).await);
            Ok(())
        })
    }

    fn purge_position<'s>(&'s self, id: &'s str) -> StoreFuture<'s, Option<u64>> {
        Box::pin(self.log.purge_position(id))
    }

    fn staleness(&self) -> Option<Duration> {
        self.exchange.peer_table().staleness(sys::now())
    }

    fn mode(&self) -> Mode {
        Mode::Ap
    }

    fn numbering(&self) -> u64 {
        self.log.numbering()
    }

    fn durability_basis(&self) -> &'static str {
        "fsync"
    }

    fn entries(&self, after: u64, most: usize) -> StoreFuture<'_, Vec<Entry>> {
        Box::pin(self.log.entries(after, most))
    }

    fn recent(&self, after: u64) -> RecentFrames {
        self.log.recent(after)
    }

    fn snapshot(&self, after: u64) -> Snapshot {
        self.log.snapshot(after)
    }

    /// Ignores `upto` and returns the current values: edges do not need earlier ones.
    fn sites(&self, _upto: u64) -> Vec<(String, Option<Value>)> {
        self.log.sites()
    }

    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> StoreFuture<'s, CursorState> {
        Box::pin(async {
            if let known @ CursorState::Known(_) = self.log.cursor_state(cursor) {
                return Ok(known);
            }
            self.catch_up().await?; // with a new disk, this replica may not yet know the replicas in the cursor
            Ok(self.log.cursor_state(cursor))
        })
    }

    fn has_lost_operations(&self, cursor: &Cursor, since: Instant) -> Option<bool> {
        let table = self.exchange.peer_table();
        if table.count_synced_since(since) < table.replica_count() {
            return None;
        }
        drop(table);
        let CursorPosition::Vv(vector) = cursor.decode()?.at else { return Some(false) };
        Some(!self.log.vector().covers(&Vector(vector)))
    }

    fn cursor(&self, seq: u64) -> Cursor {
        self.log.cursor(seq)
    }

    fn lineage(&self) -> Option<Lineage> {
        self.log.lineage()
    }

    fn state(&self) -> StoreState {
        self.log.state()
    }

    fn watch_last(&self) -> watch::Receiver<u64> {
        self.log.watch_last()
    }

    fn check_disk_space(&self, now: Instant) {
        self.log.space.is_full(now);
    }

    fn replication_view(&self) -> Option<ReplicationView> {
        let local = self.log.vector();
        let state = self.log.state();
        let now = sys::now();
        let table = self.exchange.peer_table();
        if table.replica_count() == 1 {
            return None;
        }
        let bound =
            |synced_at| crate::ap::peer_table::add_drift(now.saturating_duration_since(synced_at));
        let mut peers: Vec<PeerView> = table
            .peers()
            .map(|(name, peer)| PeerView {
                name: name.clone(),
                node: None,
                role: "peer",
                reachable: peer.reachable,
                lag: Some(local.count_ahead_of(&peer.vector)),
                staleness: peer.synced_at.map(bound),
            })
            .collect();
        peers.push(PeerView {
            name: self.exchange.name.clone(),
            node: Some(self.log.id()),
            role: "peer",
            reachable: Some(true),
            lag: Some(0),
            staleness: Some(Duration::ZERO),
        });
        peers.sort_by(|one, other| one.name.cmp(&other.name));
        Some(ReplicationView {
            role: "peer",
            term: 0,
            leader: None,
            peers,
            committed: state.last,
            applied: state.last,
            snapshot: state.low_water,
            is_healthy: state.is_healthy,
            is_stalled: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_config::control::Control;
    use meridian_config::load::parse;
    use meridian_config::units::NodeName;
    use meridian_control_node::identity::Identity;
    use meridian_control_node::tokens::Fingerprint;
    use serde_json::json;

    use super::*;
    use crate::ap::open::open;
    use crate::edge_observer::Unwatched;
    use crate::machine::tests::BOUNDS;
    use crate::net::replica_client::ReplicaClient;

    #[tokio::test]
    async fn an_edge_that_has_registered_again_does_not_expire() {
        let folder = tempfile::tempdir().unwrap();
        let text = format!(
            "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n\
             consistency.health = 'ap'\n",
            folder.path().display()
        );
        let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
        let peers =
            ReplicaClient::new(config.peers.clone(), Identity::default(), Duration::from_secs(1));
        let (store, writer) =
            open(&config, Arc::new(Unwatched), Arc::new(peers), None, BOUNDS).await.unwrap();
        let name: NodeName = "fra-1".parse().unwrap();
        let edge = json!({
            "name": name, "region": "fra", "city": "Frankfurt", "location": [50.0, 8.6],
            "url": "http://127.0.0.1:1", "admin": "http://127.0.0.1:2",
        });
        let [old, new] = ["old", "new"].map(Fingerprint::from_secret);
        let check = async {
            for secret in [old, new] {
                let registration = serde_json::from_value(edge.clone()).unwrap();
                store.change_edges(EdgeChange::Enrol { registration, secret }).await.unwrap();
            }
            for (secret, removed) in [(old, vec![]), (new, vec![name.clone()]), (new, vec![])] {
                let change =
                    EdgeChange::Keep { states: Vec::new(), expired: vec![(name.clone(), secret)] };
                assert_eq!(store.change_edges(change).await, Ok(Outcome::Kept(removed)));
            }
            store.exchange.inbox.shutdown().await;
        };
        tokio::join!(writer.run(), check);
    }
}
