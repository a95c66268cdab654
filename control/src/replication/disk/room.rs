//! Whether a disk takes changes.
//!
//! While it is full, changes are refused before they begin. Writes that have begun and must not
//! fail, as other replicas rely on them, are repeated until there is room.
//!
//! # Invariants
//! - A refused change has no effect.
//! - Only errors that pass by themselves are waited for: a broken disk is reported at once.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use parking_lot::MutexGuard;

use crate::error::StoreError;
use crate::replication::disk::Disk;

/// Pause before a write that found no room is repeated.
pub(crate) const AGAIN: Duration = Duration::from_millis(250);

/// For this time after such a write, changes are refused without a try. Longer than the pause before
/// any repetition.
const REFUSED: Duration = Duration::from_secs(2);

/// See the module. Clones share the disk.
#[derive(Debug, Clone)]
pub(crate) struct Room(Arc<dyn Disk>);

impl Room {
    pub(crate) fn of(disk: &dyn Disk) -> Self {
        Self(disk.share())
    }

    fn full(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.trouble().full.lock()
    }

    /// Whether changes are refused at `now`. Logs when that changes.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        let full = refuses(self.0.is_short(), *self.full(), now);
        if self.0.trouble().refusing.swap(full, Ordering::Relaxed) != full {
            let folder = self.0.folder().display();
            if full {
                tracing::error!(%folder, "disk full: changes are refused until space is freed");
            } else {
                tracing::info!(%folder, "the disk has free space again: changes are accepted");
            }
        }
        full
    }

    /// Whether changes were refused at the last look.
    pub(crate) fn is_refusing(&self) -> bool {
        self.0.trouble().refusing.load(Ordering::Relaxed)
    }

    /// Whether a write has just found no room, and none has succeeded since.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        refuses(false, *self.full(), now)
    }

    /// Whether to repeat a write that failed at `now` with `error`.
    pub(crate) fn repeats(&self, error: &(dyn Error + 'static), now: Instant) -> bool {
        if !is_passing(error) {
            return false;
        }
        if self.full().replace(now).is_none() {
            tracing::warn!(folder = %self.0.folder().display(), %error, "a write failed: no space left");
        }
        !self.0.trouble().ending.load(Ordering::Relaxed)
    }

    /// Waits until changes are accepted again, or this replica ends.
    pub(crate) async fn wait(&self) {
        tokio::time::sleep(AGAIN).await;
        while self.is_full(sys::now()) && !self.0.trouble().ending.load(Ordering::Relaxed) {
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// A write is on disk.
    pub(crate) fn found(&self) {
        *self.full() = None;
    }

    /// This replica ends: waiting writes fail.
    pub(crate) fn end(&self) {
        self.0.trouble().ending.store(true, Ordering::Relaxed);
    }
}

/// Whether changes are refused on a disk that is short of room, or where a write found none at
/// `full`.
fn refuses(is_short: bool, full: Option<Instant>, now: Instant) -> bool {
    is_short || full.is_some_and(|at| now.saturating_duration_since(at) < REFUSED)
}

/// Whether `error` passes by itself when the disk has room, and the file was opened anew.
pub(crate) fn is_passing(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            || error.get_ref().is_some_and(|inner| is_passing(inner));
    }
    if let Some(error) = error.downcast_ref::<redb::Error>() {
        return match error {
            redb::Error::Io(error) => is_passing(error),
            // Its cause was reported to an earlier caller.
            redb::Error::PreviousIo | redb::Error::DatabaseClosed => true,
            _ => false,
        };
    }
    match error.downcast_ref::<StoreError>() {
        Some(StoreError::Database { source, .. }) => is_passing(&**source),
        Some(StoreError::File { source, .. } | StoreError::Folder { source, .. }) => {
            is_passing(source)
        }
        Some(_) => false,
        None => error.source().is_some_and(is_passing),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use meridian_control_node::sys;

    use super::{REFUSED, Room, is_passing, refuses};
    use crate::error::StoreError;
    use crate::replication::disk::lying::{LyingDisk, Power};

    #[test]
    fn only_full_disks_are_waited_for() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let database = |source: redb::Error| StoreError::Database {
            file: "a".into(),
            source: Box::new(source),
        };
        assert!(is_passing(&full()));
        assert!(is_passing(&io::Error::from(io::ErrorKind::QuotaExceeded)));
        assert!(is_passing(&io::Error::other(redb::Error::Io(full()))));
        assert!(is_passing(&io::Error::other(database(redb::Error::PreviousIo))));
        assert!(is_passing(&StoreError::File { file: "a".into(), source: full() }));
        assert!(!is_passing(&database(redb::Error::Io(io::Error::other("the power goes")))));
        assert!(!is_passing(&database(redb::Error::Corrupted("a page".to_owned()))));
        assert!(!is_passing(&StoreError::Engine { file: "a".into() }));
    }

    #[test]
    fn refuses_changes_while_the_disk_is_full() {
        let now = sys::now();
        assert!(!refuses(false, None, now));
        assert!(refuses(true, None, now), "less than min_free");
        assert!(refuses(false, Some(now), now + REFUSED / 2));
        assert!(!refuses(false, Some(now), now + REFUSED), "it is tried again");

        let disk = LyingDisk::with(Power { full: true, ..Power::default() });
        let (room, full) = (Room::of(&disk), io::Error::from(io::ErrorKind::StorageFull));
        assert!(!room.is_full(now), "nothing has failed yet");
        assert!(room.repeats(&full, now) && room.is_stuck(now));
        assert!(!room.is_stuck(now + REFUSED), "nothing may be left that is repeated");
        assert!(room.is_full(now) && room.is_refusing());
        assert!(!room.repeats(&io::Error::other("broken"), now));
        room.found();
        assert!(!room.is_full(now + Duration::from_nanos(1)) && !room.is_refusing());
        room.end();
        assert!(!room.repeats(&full, now), "a replica that ends does not wait");
    }
}
