//! Tracks whether a disk has space for changes.
//!
//! While it is full, changes are rejected before they start. Writes that have started and must not
//! fail, as other replicas rely on them, are retried until there is space.
//!
//! # Invariants
//! - A rejected change has no effect.
//! - Only transient errors are retried: a broken disk is reported immediately.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use parking_lot::MutexGuard;

use crate::disk::Disk;
use crate::error::StoreError;

/// Delay before a write that failed for lack of space is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// After a write fails for lack of space, changes are rejected without an attempt for this long.
/// Longer than any retry delay.
const REJECT_PERIOD: Duration = Duration::from_secs(2);

/// Tracks whether a disk is full. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct DiskSpace(Arc<dyn Disk>);

impl DiskSpace {
    pub(crate) fn new(disk: &dyn Disk) -> Self {
        Self(disk.clone_handle())
    }

    fn full_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.write_status().full_at.lock()
    }

    /// Whether changes are rejected at `now`. Logs when that changes.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        let full = should_reject(self.0.is_low_on_space(), *self.full_at(), now);
        if self.0.write_status().is_rejecting.swap(full, Ordering::Relaxed) != full {
            let folder = self.0.dir().display();
            if full {
                tracing::error!(%folder, "disk full: changes are refused until space is freed");
            } else {
                tracing::info!(%folder, "the disk has free space again: changes are accepted");
            }
        }
        full
    }

    /// Whether changes were rejected at the last check.
    pub(crate) fn is_rejecting(&self) -> bool {
        self.0.write_status().is_rejecting.load(Ordering::Relaxed)
    }

    /// Whether a write has just failed for lack of space, and none has succeeded since.
    pub(crate) fn is_write_blocked(&self, now: Instant) -> bool {
        should_reject(false, *self.full_at(), now)
    }

    /// Whether to retry a write that failed at `now` with `error`.
    pub(crate) fn should_retry(&self, error: &(dyn Error + 'static), now: Instant) -> bool {
        if !is_transient(error) {
            return false;
        }
        if self.full_at().replace(now).is_none() {
            tracing::warn!(folder = %self.0.dir().display(), %error, "a write failed: no space left");
        }
        !self.0.write_status().is_shutting_down.load(Ordering::Relaxed)
    }

    /// Waits until changes are accepted again, or this replica shuts down.
    pub(crate) async fn wait_for_space(&self) {
        tokio::time::sleep(RETRY_DELAY).await;
        while self.is_full(sys::now())
            && !self.0.write_status().is_shutting_down.load(Ordering::Relaxed)
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Records that a write reached the disk.
    pub(crate) fn record_success(&self) {
        *self.full_at() = None;
    }

    /// Makes waiting writes fail, because this replica shuts down.
    pub(crate) fn shutdown(&self) {
        self.0.write_status().is_shutting_down.store(true, Ordering::Relaxed);
    }
}

/// Whether changes are rejected: the disk is low on space, or a write recently failed for lack of
/// space.
fn should_reject(is_low: bool, full_at: Option<Instant>, now: Instant) -> bool {
    is_low || full_at.is_some_and(|at| now.saturating_duration_since(at) < REJECT_PERIOD)
}

/// Whether `error` goes away once the disk has space and the file is reopened.
pub(crate) fn is_transient(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            || error.get_ref().is_some_and(|inner| is_transient(inner));
    }
    if let Some(error) = error.downcast_ref::<redb::Error>() {
        return match error {
            redb::Error::Io(error) => is_transient(error),
            // The original error was reported to an earlier caller.
            redb::Error::PreviousIo | redb::Error::DatabaseClosed => true,
            _ => false,
        };
    }
    match error.downcast_ref::<StoreError>() {
        Some(StoreError::Database { source, .. }) => is_transient(&**source),
        Some(StoreError::File { source, .. } | StoreError::CreateDir { source, .. }) => {
            is_transient(source)
        }
        Some(_) => false,
        None => error.source().is_some_and(is_transient),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use meridian_control_node::sys;

    use super::{DiskSpace, REJECT_PERIOD, is_transient, should_reject};
    use crate::disk::faulty::{FaultState, FaultyDisk};
    use crate::error::StoreError;

    #[test]
    fn only_full_disks_are_waited_for() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let database = |source: redb::Error| StoreError::Database {
            file: "a".into(),
            source: Box::new(source),
        };
        assert!(is_transient(&full()));
        assert!(is_transient(&io::Error::from(io::ErrorKind::QuotaExceeded)));
        assert!(is_transient(&io::Error::other(redb::Error::Io(full()))));
        assert!(is_transient(&io::Error::other(database(redb::Error::PreviousIo))));
        assert!(is_transient(&StoreError::File { file: "a".into(), source: full() }));
        assert!(!is_transient(&database(redb::Error::Io(io::Error::other("the power goes")))));
        assert!(!is_transient(&database(redb::Error::Corrupted("a page".to_owned()))));
        assert!(!is_transient(&StoreError::EngineMismatch { file: "a".into() }));
    }

    #[test]
    fn refuses_changes_while_the_disk_is_full() {
        let now = sys::now();
        assert!(!should_reject(false, None, now));
        assert!(should_reject(true, None, now), "less than min_free");
        assert!(should_reject(false, Some(now), now + REJECT_PERIOD / 2));
        assert!(!should_reject(false, Some(now), now + REJECT_PERIOD), "it is tried again");

        let disk = FaultyDisk::with(FaultState { full: true, ..FaultState::default() });
        let (room, full) = (DiskSpace::new(&disk), io::Error::from(io::ErrorKind::StorageFull));
        assert!(!room.is_full(now), "nothing has failed yet");
        assert!(room.should_retry(&full, now) && room.is_write_blocked(now));
        assert!(
            !room.is_write_blocked(now + REJECT_PERIOD),
            "nothing may be left that is repeated"
        );
        assert!(room.is_full(now) && room.is_rejecting());
        assert!(!room.should_retry(&io::Error::other("broken"), now));
        room.record_success();
        assert!(!room.is_full(now + Duration::from_nanos(1)) && !room.is_rejecting());
        room.shutdown();
        assert!(!room.should_retry(&full, now), "a replica that ends does not wait");
    }
}
