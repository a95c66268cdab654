//! The registry of edges in memory, and the commands that change it.
//!
//! Reads come from memory at once. Changes go through the replication engine, which reports them
//! here in order before the caller gets its answer.
//!
//! # Invariants
//! - Memory shows only applied changes, except for heartbeats and the states derived from them.
//! - A change that has begun continues, even if its client leaves.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use meridian_config::control::Control;
use meridian_config::places::find_place;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::{Intent, RegionView, Registration};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::edges::feed::Hub;
use crate::edges::health::Rules;
use crate::edges::refusals::Refusals;
use crate::edges::registry::{Member, Register, Turn};
use crate::replication::command::{EdgeChange, EdgeRecord, Outcome, Refused};
use crate::replication::edge_observer::{EdgeEvent, EdgeRow, EdgeWatcher, EdgesSaved};
use crate::replication::store::{ControlStore, Denied};

/// Limit of records in one command.
const RECORDS: usize = 1_000;

/// The state of the edges.
#[derive(Debug)]
pub(crate) struct Ledger {
    register: Mutex<Register>,
    pub(crate) refusals: Mutex<Refusals>,
    /// The replicas that observe the edges.
    pub(crate) replicas: watch::Sender<Vec<NodeName>>,
    position: AtomicU64,
    /// Closes the stream of an edge that registers again or is removed, on any replica.
    hub: OnceLock<Weak<Hub>>,
}

impl Ledger {
    /// Empty until the engine reports the edges.
    pub(crate) fn new(config: &Control) -> Self {
        let rules = Rules {
            lapse: config.health.heartbeat_timeout.get(),
            recovery: config.health.edge_recovery.get(),
        };
        let most = usize::try_from(config.limits.max_edges.get()).unwrap_or(usize::MAX);
        let observers = config.replicas.len().max(1);
        let register = Register::new(rules, config.health.edge_expiry.get(), most, observers);
        Self {
            register: Mutex::new(register),
            refusals: Mutex::default(),
            replicas: watch::Sender::new(config.replicas.clone()),
            position: AtomicU64::new(0),
            hub: OnceLock::new(),
        }
    }

    /// Replaces the observers after a change of the members.
    pub(crate) fn set_replicas(&self, replicas: Vec<NodeName>) {
        if *self.replicas.borrow() != replicas {
            self.register().set_observers(&replicas);
            self.replicas.send_replace(replicas);
        }
    }

    /// Connects the streams of `hub`, so that each ends with its registration.
    pub(crate) fn govern(&self, hub: &Arc<Hub>) {
        drop(self.hub.set(Arc::downgrade(hub)));
    }

    fn forget(&self, edge: &NodeName, reason: ByeReason) {
        if let Some(hub) = self.hub.get().and_then(Weak::upgrade) {
            hub.forget(edge.as_str(), reason);
        }
    }

    /// Locks the register. Never held across an await.
    pub(crate) fn register(&self) -> MutexGuard<'_, Register> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.register.lock()
    }

    /// Number of durable changes so far.
    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Relaxed)
    }

    /// Registers an edge with the fingerprint of its new secret. Returns whether its name was
    /// known.
    ///
    /// Dropping the future does not cancel a change that has begun.
    pub(crate) async fn enrol(
        &self,
        store: &dyn ControlStore,
        registration: Registration,
        secret: Fingerprint,
    ) -> Result<bool, Denied> {
        if !self.register().has_room_for(&registration.name) {
            return Err(Refused::EdgesFull.into()); // refused without a disk access
        }
        let enrol = EdgeChange::Enrol { registration: Box::new(registration), secret };
        Ok(matches!(store.edge(enrol).await?, Outcome::Enrolled { known: true }))
    }

    /// Removes an edge; `None` if it did not exist.
    pub(crate) async fn strike(
        &self,
        store: &dyn ControlStore,
        name: NodeName,
    ) -> Result<Option<Registration>, Denied> {
        match store.edge(EdgeChange::Remove(name)).await? {
            Outcome::Removed(registration) => Ok(registration.map(|registration| *registration)),
            _ => Err(Denied::Unknown),
        }
    }

    /// Sets the operator's intent for a region.
    pub(crate) async fn intend(
        &self,
        store: &dyn ControlStore,
        region: Region,
        intent: Intent,
    ) -> Result<RegionView, Denied> {
        // A region can thus be drained before its first edge gets clients.
        let ahead = find_place(region.as_str()).is_some();
        store.edge(EdgeChange::Intend { region: region.clone(), intent, ahead }).await?;
        let mut register = self.register();
        register.advance_to(sys::now());
        Ok(register.region(&region))
    }

    /// Stores the states of edges, and removes those that were silent for too long. Returns the
    /// changed and the removed ones.
    pub(crate) async fn keep(
        &self,
        store: &dyn ControlStore,
    ) -> Result<(Vec<Turn>, Vec<NodeName>), Denied> {
        let (now, wall) = (sys::now(), sys::wall());
        let (turns, expired) = {
            let mut register = self.register();
            let mut turns = register.unrecorded(now);
            turns.truncate(RECORDS);
            let secret = |name: NodeName| {
                let secret = register.member(name.as_str())?.secret;
                Some((name, secret))
            };
            let expired = register.expired(now).into_iter().filter_map(secret).take(RECORDS);
            (turns, expired.collect::<Vec<_>>())
        };
        if turns.is_empty() && expired.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
        let record = |turn: &Turn| EdgeRecord {
            name: turn.edge.clone(),
            state: turn.state,
            heard_at_ms: millis(wall.saturating_sub(turn.unheard)),
        };
        let states = turns.iter().map(record).collect();
        match store.edge(EdgeChange::Keep { states, expired }).await? {
            Outcome::Kept(gone) => Ok((turns, gone)),
            _ => Err(Denied::Unknown),
        }
    }
}

impl EdgeWatcher for Ledger {
    fn renumbered(&self) {
        if let Some(hub) = self.hub.get().and_then(Weak::upgrade) {
            hub.renumbered();
        }
    }

    fn restored(&self, saved: EdgesSaved) {
        let (now, wall) = (sys::now(), sys::wall());
        let mut register = self.register();
        register.restore(saved.edges.into_iter().map(|row| {
            let unheard = row.silent_for(wall);
            let EdgeRow { registration, secret, state, .. } = row;
            Member::restored(registration, secret, state, unheard, now)
        }));
        for (region, intent) in saved.intents {
            register.intend(region, intent);
        }
        self.position.store(saved.position, Ordering::Relaxed);
    }

    fn happened(&self, events: Vec<EdgeEvent>, position: u64) {
        let now = sys::now();
        let mut register = self.register();
        for event in events {
            match event {
                EdgeEvent::Enrolled { registration, secret } => {
                    self.forget(&registration.name, ByeReason::Replaced); // its store is empty
                    let (member, _known) = register.enrolled(*registration, secret, now);
                    register.insert(member);
                }
                EdgeEvent::Removed(name) => {
                    self.forget(&name, ByeReason::Unregistered);
                    drop(register.remove(&name));
                }
                EdgeEvent::Intended { region, intent } => register.intend(region, intent),
                EdgeEvent::Recorded { name, state } => register.recorded(&name, state),
            }
        }
        self.position.store(position, Ordering::Relaxed);
    }
}
