//! The queue of what a replaced process learns while it finishes its requests. The new process has
//! the disk and the journal by then, and must drop the same responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::purge::epochs::PersistedEpochs;

/// With more queued changes, the new process purges everything.
const MAX_QUEUED: usize = 1 << 18;

/// A change for the new process, which may be another release: only add variants.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LateChange {
    Purge(PersistedEpochs),
    /// The origin has withdrawn the page with this cache key.
    Withdrawal(String),
    /// For the copies at other edges.
    Tombstone {
        name: String,
        age: Duration,
        spared: Option<u16>,
        was_cached: bool,
    },
    /// Changes were lost.
    Unknown,
}

enum Queued {
    Change(LateChange),
    Waiter(oneshot::Sender<()>),
}

#[derive(Debug, Clone)]
pub(crate) struct Relay {
    queue: mpsc::Sender<Queued>,
    has_overflowed: Arc<AtomicBool>,
}

pub(crate) struct RelayReceiver {
    queue: mpsc::Receiver<Queued>,
    has_overflowed: Arc<AtomicBool>,
}

/// Queued changes. Dropping it wakes the requests that wait for them.
#[derive(Default)]
pub(crate) struct RelayBatch {
    pub(crate) changes: Vec<LateChange>,
    waiters: Vec<oneshot::Sender<()>>,
}

impl Relay {
    pub(crate) fn open() -> (Self, RelayReceiver) {
        let (sender, queue) = mpsc::channel(MAX_QUEUED);
        let has_overflowed = Arc::<AtomicBool>::default();
        let relay = Self { queue: sender, has_overflowed: Arc::clone(&has_overflowed) };
        (relay, RelayReceiver { queue, has_overflowed })
    }

    pub(crate) fn send(&self, change: LateChange) {
        if self.queue.try_send(Queued::Change(change)).is_err() {
            self.has_overflowed.store(true, Ordering::Release);
        }
    }

    /// Waits until all changes so far are handled.
    pub(crate) async fn flush(&self) {
        let (waiter, handled) = oneshot::channel();
        drop(self.queue.send(Queued::Waiter(waiter)).await);
        let _dropped = handled.await;
    }
}

impl RelayReceiver {
    pub(crate) async fn next_batch(&mut self) -> RelayBatch {
        let mut all = Vec::new();
        self.queue.recv_many(&mut all, MAX_QUEUED).await;
        let mut batch = RelayBatch::default();
        for queued in all {
            match queued {
                Queued::Change(change) => batch.changes.push(change),
                Queued::Waiter(waiter) => batch.waiters.push(waiter),
            }
        }
        if self.has_overflowed.swap(false, Ordering::AcqRel) {
            batch.changes.push(LateChange::Unknown);
        }
        batch
    }
}
