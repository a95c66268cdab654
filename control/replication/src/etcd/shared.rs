//! State shared by the tasks of this engine.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::disk::space::DiskSpace;

#[derive(Debug)]
pub(crate) struct Shared {
    /// The last entry applied here.
    pub(crate) applied: watch::Sender<u64>,
    /// The last entry known to exist.
    pub(crate) known_head: watch::Sender<u64>,
    /// The term in which this replica is the observer, and until when that is certain.
    observing: watch::Sender<Option<(u64, Instant)>>,
    /// The last known observer, and when it was read.
    observer: Mutex<Option<(NodeName, Instant)>>,
    /// Start of the last confirmed read: everything before it is applied here.
    confirmed_at: Mutex<Option<Instant>>,
    /// The last entry covered by the snapshot in etcd.
    pub(crate) base: AtomicU64,
    /// Whether all entries that existed at startup have been applied.
    pub(crate) caught_up: AtomicBool,
    /// Set after an error that needs an operator.
    pub(crate) broken: AtomicBool,
    pub(crate) space: DiskSpace,
}

impl Shared {
    pub(crate) fn new(applied: u64, space: DiskSpace) -> Self {
        Self {
            applied: watch::Sender::new(applied),
            known_head: watch::Sender::new(applied),
            observing: watch::Sender::new(None),
            observer: Mutex::default(),
            confirmed_at: Mutex::default(),
            base: AtomicU64::new(0),
            caught_up: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            space,
        }
    }

    pub(crate) fn advance_head(&self, index: u64) {
        self.known_head.send_if_modified(|known_head| {
            let is_newer = index > *known_head;
            *known_head = index.max(*known_head);
            is_newer
        });
    }

    /// The term in which this replica is certainly the observer at `now`.
    pub(crate) fn observer_term(&self, now: Instant) -> Option<u64> {
        let observing = *self.observing.borrow();
        observing.filter(|(_, until)| now < *until).map(|(term, _)| term)
    }

    /// Changes whenever this replica becomes the observer or stops being it.
    pub(crate) fn watch_term(&self) -> watch::Receiver<Option<(u64, Instant)>> {
        self.observing.subscribe()
    }

    /// Sets the term in which this replica is the observer, and until when.
    pub(crate) fn set_observing(&self, observing: Option<(u64, Instant)>) {
        self.observing.send_if_modified(|current| {
            let has_changed = current.map(|(term, _)| term) != observing.map(|(term, _)| term);
            *current = observing;
            has_changed
        });
    }

    pub(crate) fn record_observer(&self, name: NodeName, now: Instant) {
        *self.observer.lock() = Some((name, now));
    }

    /// The observer, and when it was read.
    pub(crate) fn observer(&self) -> Option<(NodeName, Instant)> {
        self.observer.lock().clone()
    }

    pub(crate) fn record_confirmed_read(&self, started_at: Instant) {
        let mut confirmed_at = self.confirmed_at.lock();
        *confirmed_at = (*confirmed_at).max(Some(started_at));
    }

    /// Upper bound for the age of changes that may be missing here.
    pub(crate) fn staleness(&self, now: Instant) -> Option<Duration> {
        let confirmed_at = *self.confirmed_at.lock();
        confirmed_at.map(|at| now.saturating_duration_since(at))
    }

    pub(crate) fn set_broken(&self, why: &dyn std::fmt::Display) {
        if !self.broken.swap(true, Ordering::Relaxed) {
            tracing::error!(%why, "stopped following etcd");
        }
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }
}
