//! The registry of edges in memory, and the commands that change it.
//!
//! Reads are served from memory. Changes go through the replication engine, which reports them here
//! in order before the caller gets its result.
//!
//! # Invariants
//! - Memory shows only applied changes, except for heartbeats and the states derived from them.
//! - A change that has begun continues, even if its client disconnects.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use meridian_config::control::Control;
use meridian_config::places::find_place;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::sys::{self, millis};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_replication::command::{CommandRejection, EdgeChange, EdgeRecord, Outcome};
use meridian_control_replication::edge_observer::{EdgeEvent, EdgeRow, EdgeWatcher, EdgesSnapshot};
use meridian_control_replication::store::{ControlStore, OperationError};
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::join::DRAINED_PREFIX;
use meridian_control_wire::{Intent, RegionView, Registration};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::edges::edge_table::{EdgeTable, Member, StateChange};
use crate::edges::feed::Broadcaster;
use crate::edges::health::HealthRules;
use crate::edges::peer_directory::PeerDirectory;
use crate::edges::rejections::Rejections;

/// Max records per command.
const MAX_RECORDS: usize = 1_000;

/// How long the lists of peers are reused. Every ping needs them, and building them visits all edges.
const DIRECTORY_TTL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct CachedDirectory {
    directory: Arc<PeerDirectory>,
    /// The keys of the drains that it reflects. A stopping edge must see an undrain at once.
    drains: Vec<String>,
    until: Instant,
}

/// The state of the edges.
#[derive(Debug)]
pub(crate) struct EdgeRegistry {
    table: Mutex<EdgeTable>,
    directory: Mutex<Option<CachedDirectory>>,
    pub(crate) rejections: Mutex<Rejections>,
    /// The replicas that observe the edges.
    pub(crate) replicas: watch::Sender<Vec<NodeName>>,
    position: AtomicU64,
    /// Used to close the stream of an edge that registers again or is removed, at any replica.
    broadcaster: OnceLock<Weak<Broadcaster>>,
}

impl EdgeRegistry {
    /// Creates a registry that is empty until the engine reports the edges.
    pub(crate) fn new(config: &Control) -> Self {
        let rules = HealthRules {
            timeout: config.health.heartbeat_timeout.get(),
            recovery: config.health.edge_recovery.get(),
        };
        let max_edges = usize::try_from(config.limits.max_edges.get()).unwrap_or(usize::MAX);
        let observers = config.replicas.len().max(1);
        let table = EdgeTable::new(rules, config.health.edge_expiry.get(), max_edges, observers);
        Self {
            table: Mutex::new(table),
            directory: Mutex::default(),
            rejections: Mutex::default(),
            replicas: watch::Sender::new(config.replicas.clone()),
            position: AtomicU64::new(0),
            broadcaster: OnceLock::new(),
        }
    }

    /// Replaces the observers after a change of the members.
    pub(crate) fn set_replicas(&self, replicas: Vec<NodeName>) {
        if *self.replicas.borrow() != replicas {
            self.table().set_observers(&replicas);
            self.replicas.send_replace(replicas);
        }
    }

    /// Connects `broadcaster`, so that an edge's stream is closed when its registration ends.
    pub(crate) fn set_broadcaster(&self, broadcaster: &Arc<Broadcaster>) {
        drop(self.broadcaster.set(Arc::downgrade(broadcaster)));
    }

    fn close_stream(&self, edge: &NodeName, reason: ByeReason) {
        if let Some(broadcaster) = self.broadcaster.get().and_then(Weak::upgrade) {
            broadcaster.remove_edge(edge.as_str(), reason);
        }
    }

    /// Locks the table of edges. Never held across an await.
    pub(crate) fn table(&self) -> MutexGuard<'_, EdgeTable> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.table.lock()
    }

    /// The current lists of peers. `config` is the store that records drained edges.
    ///
    /// An edge that is drained by name is about to stop, so it is left out. The drain of a region
    /// only steers clients away: those that still come need its cache, and others its shields.
    pub(crate) fn load_directory(&self, config: &dyn ControlStore) -> Arc<PeerDirectory> {
        let now = sys::now();
        let drains =
            Vec::from_iter(config.registers(DRAINED_PREFIX).into_iter().map(|(key, _)| key));
        if let Some(cached) = &*self.directory.lock()
            && now < cached.until
            && cached.drains == drains
        {
            return Arc::clone(&cached.directory);
        }
        let drained: BTreeSet<&str> =
            drains.iter().filter_map(|key| key.strip_prefix(DRAINED_PREFIX)).collect();
        let directory = Arc::new(PeerDirectory::new(self.table().list_serving(now), &drained));
        *self.directory.lock() = Some(CachedDirectory {
            directory: Arc::clone(&directory),
            drains,
            until: now + DIRECTORY_TTL,
        });
        directory
    }

    /// Number of durable changes so far.
    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Relaxed)
    }

    /// Registers an edge with the fingerprint of its new secret. Returns whether its name was
    /// known.
    ///
    /// Dropping the future does not cancel a change that has begun.
    pub(crate) async fn register_edge(
        &self,
        store: &dyn ControlStore,
        registration: Registration,
        secret: Fingerprint,
    ) -> Result<bool, OperationError> {
        if !self.table().has_capacity_for(&registration.name) {
            return Err(CommandRejection::EdgesFull.into()); // rejected without a disk access
        }
        let change = EdgeChange::Enrol { registration: Box::new(registration), secret };
        Ok(matches!(store.change_edges(change).await?, Outcome::Enrolled { known: true }))
    }

    /// Removes an edge; `None` if it did not exist.
    pub(crate) async fn remove_edge(
        &self,
        store: &dyn ControlStore,
        name: NodeName,
    ) -> Result<Option<Registration>, OperationError> {
        match store.change_edges(EdgeChange::Remove(name)).await? {
            Outcome::Removed(registration) => Ok(registration.map(|registration| *registration)),
            _ => Err(OperationError::Unknown),
        }
    }

    /// Sets the operator's intent for a region.
    pub(crate) async fn set_intent(
        &self,
        store: &dyn ControlStore,
        region: Region,
        intent: Intent,
    ) -> Result<RegionView, OperationError> {
        // Accept a known place without edges, so that a region can be drained before its first edge
        // gets clients.
        let ahead = find_place(region.as_str()).is_some();
        store.change_edges(EdgeChange::Intend { region: region.clone(), intent, ahead }).await?;
        let mut table = self.table();
        table.advance_to(sys::now());
        Ok(table.region(&region))
    }

    /// Persists changed edge states, and removes edges that were silent for too long. Returns the
    /// state changes and the names of the removed edges.
    pub(crate) async fn persist_states(
        &self,
        store: &dyn ControlStore,
    ) -> Result<(Vec<StateChange>, Vec<NodeName>), OperationError> {
        let now = sys::now();
        let wall = sys::wall();
        let (changes, expired) = {
            let mut table = self.table();
            let mut changes = table.unpersisted_changes(now);
            changes.truncate(MAX_RECORDS);
            let secret = |name: NodeName| {
                let secret = table.member(name.as_str())?.secret;
                Some((name, secret))
            };
            let expired = table.expired_edges(now).into_iter().filter_map(secret).take(MAX_RECORDS);
            (changes, expired.collect::<Vec<_>>())
        };
        if changes.is_empty() && expired.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
        let record = |change: &StateChange| EdgeRecord {
            name: change.edge.clone(),
            state: change.state,
            heard_at_ms: millis(wall.saturating_sub(change.silent_for)),
        };
        let states = changes.iter().map(record).collect();
        match store.change_edges(EdgeChange::Keep { states, expired }).await? {
            Outcome::Kept(removed) => Ok((changes, removed)),
            _ => Err(OperationError::Unknown),
        }
    }
}

impl EdgeWatcher for EdgeRegistry {
    fn on_renumber(&self) {
        if let Some(broadcaster) = self.broadcaster.get().and_then(Weak::upgrade) {
            broadcaster.reset_positions();
        }
    }

    fn on_restore(&self, saved: EdgesSnapshot) {
        let now = sys::now();
        let wall = sys::wall();
        let mut table = self.table();
        table.restore(saved.edges.into_iter().map(|row| {
            let silent_for = row.heartbeat_age(wall);
            let EdgeRow { registration, secret, state, .. } = row;
            Member::from_stored(registration, secret, state, silent_for, now)
        }));
        for (region, intent) in saved.intents {
            table.set_intent(region, intent);
        }
        self.position.store(saved.position, Ordering::Relaxed);
    }

    fn on_events(&self, events: Vec<EdgeEvent>, position: u64) {
        let now = sys::now();
        let mut table = self.table();
        for event in events {
            match event {
                EdgeEvent::Enrolled { registration, secret } => {
                    self.close_stream(&registration.name, ByeReason::Replaced); // the restarted edge has an empty cache
                    let (member, _existed) = table.build_member(*registration, secret, now);
                    table.insert(member);
                }
                EdgeEvent::Removed(name) => {
                    self.close_stream(&name, ByeReason::Unregistered);
                    drop(table.remove(&name));
                }
                EdgeEvent::IntentChanged { region, intent } => table.set_intent(region, intent),
                EdgeEvent::StateChanged { name, state } => table.mark_persisted(&name, state),
            }
        }
        self.position.store(position, Ordering::Relaxed);
    }
}
