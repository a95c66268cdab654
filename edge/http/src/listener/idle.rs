//! Idle connections, which are closed to make room for new ones.
//!
//! # Invariants
//! - Only a connection without a request is closed for another, the one that has been idle longest.
//! - A client has [`FIRST_REQUEST_GRACE`] to send its first request. Otherwise, with many new clients,
//!   connections would be closed before their requests arrive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep_until;

/// How long a new connection may take for its first request while others wait for a permit.
pub(super) const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// How long an idle connection may take to close.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Key of an idle connection: the earliest time at which it may be closed, and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    closable_at: Instant,
    number: u64,
}

/// The idle connections of a listener, the longest idle first.
#[derive(Debug, Default)]
pub(super) struct IdleConnections {
    /// Each idle connection, with the `Notify` that asks it to close.
    entries: Mutex<BTreeMap<Entry, Arc<Notify>>>,
    added: Notify,
    next_number: AtomicU64,
}

/// The result of trying to close an idle connection: what to wait for, besides a permit.
enum Eviction {
    /// A connection was asked to close, with this deadline.
    Closing(Instant),
    /// No connection may be closed before this time.
    Waiting(Instant),
    /// No connection is idle.
    AllBusy,
}

impl IdleConnections {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Entry, Arc<Notify>>> {
        // Each change is a single insertion or removal, so a panic leaves the list consistent.
        self.entries.lock()
    }

    /// Adds a connection that may be closed from the given time on.
    pub(super) fn insert(&self, closable_at: Instant, drain: Arc<Notify>) -> Entry {
        let entry = Entry { closable_at, number: self.next_number.fetch_add(1, Ordering::Relaxed) };
        self.entries().insert(entry, drain);
        self.added.notify_one();
        entry
    }

    /// Removes a connection that is no longer idle.
    pub(super) fn remove(&self, entry: Entry) {
        self.entries().remove(&entry);
    }

    /// Asks the longest idle connection to close.
    fn close_longest_idle(&self) -> Eviction {
        let now = sys::now();
        let mut entries = self.entries();
        match entries.first_entry() {
            None => Eviction::AllBusy,
            Some(longest) if longest.key().closable_at > now => {
                Eviction::Waiting(longest.key().closable_at)
            }
            Some(longest) => {
                longest.remove().notify_one();
                Eviction::Closing(now + CLOSE_TIMEOUT)
            }
        }
    }

    /// Waits for a permit, and closes idle connections until there is one.
    pub(super) async fn acquire_permit(
        &self,
        permits: &Arc<Semaphore>,
    ) -> Option<OwnedSemaphorePermit> {
        loop {
            if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
                return Some(permit);
            }
            let next = async {
                match self.close_longest_idle() {
                    Eviction::Closing(until) => sleep_until(until.into()).await,
                    Eviction::Waiting(until) => tokio::select! {
                        () = sleep_until(until.into()) => {}
                        () = self.added.notified() => {}
                    },
                    Eviction::AllBusy => self.added.notified().await,
                }
            };
            tokio::select! {
                permit = Arc::clone(permits).acquire_owned() => return permit.ok(),
                () = next => {}
            }
        }
    }
}
