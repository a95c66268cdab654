//! Reports changes of registered edges to the registry in memory.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::{EdgeState, Intent, Registration};
use serde::{Deserialize, Serialize};

/// An edge as stored on disk.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EdgeRow {
    pub registration: Registration,
    pub secret: Fingerprint,
    /// The edge's state when this row was written.
    pub state: EdgeState,
    /// The edge's last heartbeat when this row was written, in milliseconds since 1970.
    pub(crate) heard_at_ms: u64,
}

impl EdgeRow {
    /// Time since the last heartbeat at `wall`; zero if the clock was set back.
    pub fn heartbeat_age(&self, wall: Duration) -> Duration {
        wall.saturating_sub(Duration::from_millis(self.heard_at_ms))
    }
}

/// A change of the edges.
#[derive(Debug, Clone, PartialEq)]
pub enum EdgeEvent {
    Enrolled { registration: Box<Registration>, secret: Fingerprint },
    Removed(NodeName),
    IntentChanged { region: Region, intent: Intent },
    StateChanged { name: NodeName, state: EdgeState },
}

/// The complete state of the edges.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EdgesSnapshot {
    pub edges: Vec<EdgeRow>,
    pub intents: Vec<(Region, Intent)>,
    /// Number of changes so far.
    pub position: u64,
}

/// Receives changes of the edges, and maintains them in memory.
pub trait EdgeWatcher: Debug + Send + Sync {
    /// Replaces the complete state.
    fn on_restore(&self, snapshot: EdgesSnapshot);
    /// Called when the log entries are renumbered.
    fn on_renumber(&self) {}
    /// Called with changes of the edges, before any reader can see them.
    fn on_events(&self, events: Vec<EdgeEvent>, position: u64);
}

/// Forwards only the events of the data classes that a store holds.
#[derive(Debug)]
pub struct FilteredWatcher {
    pub inner: Arc<dyn EdgeWatcher>,
    /// The store holds the registered edges.
    pub has_edges: bool,
    /// The store holds the purges, whose numbers edges acknowledge.
    pub has_purges: bool,
}

impl EdgeWatcher for FilteredWatcher {
    fn on_restore(&self, snapshot: EdgesSnapshot) {
        if self.has_edges {
            self.inner.on_restore(snapshot);
        }
    }

    fn on_renumber(&self) {
        if self.has_purges {
            self.inner.on_renumber();
        }
    }

    fn on_events(&self, events: Vec<EdgeEvent>, position: u64) {
        if self.has_edges {
            self.inner.on_events(events, position);
        }
    }
}

/// Ignores all events. For tests.
#[derive(Debug)]
pub struct Unwatched;

impl EdgeWatcher for Unwatched {
    fn on_restore(&self, _saved: EdgesSnapshot) {}
    fn on_events(&self, _events: Vec<EdgeEvent>, _position: u64) {}
}
