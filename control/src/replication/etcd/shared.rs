//! State shared by the tasks of this engine.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::replication::disk::room::Room;

/// What they know.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The last entry applied here.
    pub(crate) applied: watch::Sender<u64>,
    /// The last entry known to exist.
    pub(crate) wanted: watch::Sender<u64>,
    /// The term in which this replica is the observer, and until when that is certain.
    hearing: watch::Sender<Option<(u64, Instant)>>,
    /// The last known observer, and when it was read.
    observer: Mutex<Option<(NodeName, Instant)>>,
    /// Start of the last confirmed read: everything before it is applied here.
    seen: Mutex<Option<Instant>>,
    /// The last entry covered by the snapshot in etcd.
    pub(crate) base: AtomicU64,
    /// All entries that existed at the start are applied.
    pub(crate) caught_up: AtomicBool,
    /// An error that needs an operator.
    pub(crate) broken: AtomicBool,
    pub(crate) room: Room,
}

impl Shared {
    pub(crate) fn new(applied: u64, room: Room) -> Self {
        Self {
            applied: watch::Sender::new(applied),
            wanted: watch::Sender::new(applied),
            hearing: watch::Sender::new(None),
            observer: Mutex::default(),
            seen: Mutex::default(),
            base: AtomicU64::new(0),
            caught_up: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            room,
        }
    }

    pub(crate) fn want(&self, index: u64) {
        self.wanted.send_if_modified(|wanted| {
            let more = index > *wanted;
            *wanted = index.max(*wanted);
            more
        });
    }

    /// The term in which this replica is certainly the observer at `now`.
    pub(crate) fn observer_term(&self, now: Instant) -> Option<u64> {
        let hearing = *self.hearing.borrow();
        hearing.filter(|(_, until)| now < *until).map(|(term, _)| term)
    }

    /// Changes whenever this replica becomes the observer or stops being it.
    pub(crate) fn turns(&self) -> watch::Receiver<Option<(u64, Instant)>> {
        self.hearing.subscribe()
    }

    /// Sets the term in which this replica is the observer, and until when.
    pub(crate) fn set_observing(&self, hearing: Option<(u64, Instant)>) {
        self.hearing.send_if_modified(|known| {
            let turned = known.map(|(term, _)| term) != hearing.map(|(term, _)| term);
            *known = hearing;
            turned
        });
    }

    pub(crate) fn note_observer(&self, name: NodeName, now: Instant) {
        *self.observer.lock() = Some((name, now));
    }

    /// The observer, and when it was read.
    pub(crate) fn observer(&self) -> Option<(NodeName, Instant)> {
        self.observer.lock().clone()
    }

    pub(crate) fn note_seen(&self, begun: Instant) {
        let mut seen = self.seen.lock();
        *seen = (*seen).max(Some(begun));
    }

    /// Upper bound for the age of changes that may be missing here.
    pub(crate) fn staleness(&self, now: Instant) -> Option<Duration> {
        let seen = *self.seen.lock();
        seen.map(|at| now.saturating_duration_since(at))
    }

    pub(crate) fn breaks(&self, why: &dyn std::fmt::Display) {
        if !self.broken.swap(true, Ordering::Relaxed) {
            tracing::error!(%why, "stopped following etcd");
        }
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }
}
