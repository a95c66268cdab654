//! The state of [`crate::handover`] that all cores share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use meridian_config::edge::shield::Shield;
use meridian_edge_cache::store::key::CacheKey;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;

use crate::state::announcements::Announcements;

/// A search for one key at the siblings, which requests share. It holds the time of its end.
pub(crate) type Search = Arc<OnceCell<Instant>>;

#[derive(Debug, Default)]
pub struct HandoverState {
    /// Zero: handovers are off.
    pub(crate) timeout: Duration,
    /// Tells siblings that this edge has restarted.
    pub(crate) process: u64,
    /// This edge is drained and has handed its cache over.
    pub(crate) is_retired: AtomicBool,
    /// Set to request a ping, which updates the lists of peers. That ping resets it.
    pub needs_peers: watch::Sender<bool>,
    /// Set once this process has requested the notices that it missed before its start.
    pub(crate) has_notices: CancellationToken,
    pub(crate) has_left: CancellationToken,
    /// Running and recent searches, by key and by whether upstream had failed.
    pub(crate) searches: Mutex<HashMap<(CacheKey, bool), Search>>,
    /// The latest sibling that stopped before its handover was complete, and when.
    pub(crate) incomplete: Mutex<Option<(String, Instant)>>,
    pub(crate) announcements: Announcements,
    /// A child has polled this process.
    pub(crate) has_children: AtomicBool,
    pub counters: HandoverCounters,
}

/// Counts the responses that siblings have for this edge.
#[derive(Debug, Default)]
pub struct HandoverCounters {
    pub moved: AtomicU64,
    pub skipped: AtomicU64,
    pub failed: AtomicU64,
}

impl HandoverState {
    pub fn new(config: Option<&Shield>) -> Self {
        let timeout = config.map(|shield| shield.effective_handover_timeout().get());
        Self { timeout: timeout.unwrap_or_default(), process: rand::random(), ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        !self.timeout.is_zero()
    }
}
