//! Whether the edge may use responses that an earlier process stored on disk.
//!
//! Purges may have been issued while the edge was down. Until it has received them, old responses
//! are hidden, and not even revalidated: a hard purge forbids that, too. Only an edge that cannot
//! expect these purges lets the origin decide.
//!
//! | state | begins when | an old response is |
//! | --- | --- | --- |
//! | loading | the process starts and reads the disk index | used as in the next row, once it is found |
//! | behind | missed purges have not been received yet | hidden |
//! | current | a replica has responded, and the stream has reached the cursor that it reported | used |
//! | alone | `disk.purge_sync_timeout` is over, and no replica responds or may be starting | revalidated first: see [`crate::purge::control_lag::ControlLag::is_unconfirmed`] |
//! | off | there is no purge journal | discarded |
//!
//! # Invariants
//! - The state current is final: from then on, purges apply to old responses as to any other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

/// A replica is considered lost this long after its last response. Until then, its purges may still
/// arrive.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether responses stored by an earlier process may be used now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskUsability {
    /// Usable like any other stored response.
    Usable,
    /// Not yet: wait for the purges until this deadline.
    WaitUntil(Instant),
    /// Purges may be missing: it is read, but must be revalidated.
    Lagging,
    /// Send an unconditional request to an origin.
    Unusable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValidityState {
    Loading,
    Behind,
    Current,
    Alone,
    Off,
}

impl ValidityState {
    pub const ALL: [Self; 5] = [Self::Loading, Self::Behind, Self::Current, Self::Alone, Self::Off];

    /// The name in JSON, logs and metrics.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Behind => "behind",
            Self::Current => "current",
            Self::Alone => "alone",
            Self::Off => "off",
        }
    }
}

/// State of the purge sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct SyncState {
    is_current: bool,
    /// The purge journal cannot be written.
    is_off: bool,
}

#[derive(Debug)]
pub struct DiskValidity {
    sync: watch::Sender<SyncState>,
    is_loading: AtomicBool,
    started_at: Instant,
    /// `disk.purge_sync_timeout`.
    sync_timeout: Duration,
    /// Replicas may still be starting until this time: nanoseconds since `started_at`.
    replica_deadline: AtomicU64,
    /// When a replica last responded: nanoseconds since `started_at` plus one; 0 for never.
    last_contact: AtomicU64,
}

impl DiskValidity {
    /// For an edge without a control plane or without a disk, which cannot have missed purges.
    pub(crate) fn new_synced(started_at: Instant) -> Self {
        let validity = Self::new_unsynced(started_at, Duration::ZERO);
        validity.mark_synced();
        validity
    }

    /// For an edge that must first receive the purges that it missed before `started_at`.
    pub(crate) fn new_unsynced(started_at: Instant, sync_timeout: Duration) -> Self {
        let sync = watch::Sender::new(SyncState::default());
        let is_loading = AtomicBool::new(false);
        let last_contact = AtomicU64::new(0);
        let replica_deadline = AtomicU64::new(0);
        Self { sync, is_loading, started_at, sync_timeout, replica_deadline, last_contact }
    }

    /// Allows replicas `time` to start up as well. Until then, a missing response does not mean
    /// that the edge is isolated.
    pub(crate) fn expect_replicas(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.replica_deadline.store(time, Ordering::Relaxed);
    }

    /// Whether old responses may be used at `now`.
    pub fn usability(&self, now: Instant) -> DiskUsability {
        let SyncState { is_current, is_off } = *self.sync.borrow();
        let until = self.started_at + self.sync_timeout;
        if is_off {
            DiskUsability::Unusable
        } else if is_current {
            DiskUsability::Usable
        } else if now < until {
            DiskUsability::WaitUntil(until)
        } else if self.is_isolated(now) {
            DiskUsability::Lagging
        } else {
            DiskUsability::Unusable
        }
    }

    /// Waits until old responses may be used, but not longer than `until`.
    pub async fn wait_for_sync(&self, until: Instant) -> DiskUsability {
        let mut sync = self.sync.subscribe();
        let changed = sync.wait_for(|sync| *sync != SyncState::default());
        drop(timeout_at(until.into(), changed).await);
        self.usability(until)
    }

    /// The state for status output.
    pub fn state(&self, now: Instant) -> ValidityState {
        if self.sync.borrow().is_off {
            ValidityState::Off
        } else if self.is_loading.load(Ordering::Relaxed) {
            ValidityState::Loading
        } else {
            match self.usability(now) {
                DiskUsability::Usable => ValidityState::Current,
                DiskUsability::Lagging => ValidityState::Alone,
                DiskUsability::WaitUntil(_) | DiskUsability::Unusable => ValidityState::Behind,
            }
        }
    }

    /// Sets whether the disk index is being loaded.
    pub fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Ordering::Relaxed);
    }

    fn is_isolated(&self, now: Instant) -> bool {
        let Some(last_contact) = self.last_contact.load(Ordering::Relaxed).checked_sub(1) else {
            let replica_deadline =
                Duration::from_nanos(self.replica_deadline.load(Ordering::Relaxed));
            return now.saturating_duration_since(self.started_at) >= replica_deadline;
        };
        let elapsed =
            now.saturating_duration_since(self.started_at + Duration::from_nanos(last_contact));
        elapsed > self.sync_timeout.max(REPLICA_TIMEOUT)
    }

    /// Records that a replica responded at `now`, so its purges are expected.
    pub fn record_contact(&self, now: Instant) {
        let since = now.saturating_duration_since(self.started_at).as_nanos();
        let since = u64::try_from(since).unwrap_or(u64::MAX - 1);
        self.last_contact.fetch_max(since + 1, Ordering::Relaxed);
    }

    /// Records that all purges acknowledged before this process started are applied. Returns
    /// whether the state changed.
    pub fn mark_synced(&self) -> bool {
        self.sync.send_if_modified(|sync| !std::mem::replace(&mut sync.is_current, true))
    }

    /// Sets whether the purge journal is unwritable. If so, no old response is used.
    pub(crate) fn set_off(&self, is_off: bool) {
        self.sync.send_modify(|sync| sync.is_off = is_off);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn old_responses_wait_for_missed_purges() {
        let (zero, second) = (start(), Duration::from_secs(1));
        let validity = DiskValidity::new_unsynced(zero, second);
        let at = |seconds| zero + second * seconds;
        assert_eq!(validity.usability(zero), DiskUsability::WaitUntil(at(1)));
        assert_eq!(
            (validity.usability(at(1)), validity.state(at(1))),
            (DiskUsability::Lagging, ValidityState::Alone)
        );
        validity.record_contact(at(2)); // its purges are on their way
        assert_eq!(
            (validity.usability(at(3)), validity.state(at(3))),
            (DiskUsability::Unusable, ValidityState::Behind)
        );
        assert_eq!(validity.usability(at(13)), DiskUsability::Lagging, "the replica is lost");
        validity.set_loading(true);
        assert_eq!(validity.state(at(3)), ValidityState::Loading);
        validity.set_loading(false);
        assert!(validity.mark_synced() && !validity.mark_synced());
        assert_eq!(
            (validity.usability(zero), validity.state(zero)),
            (DiskUsability::Usable, ValidityState::Current)
        );
        validity.set_off(true);
        assert_eq!(
            (validity.usability(at(3)), validity.state(at(3))),
            (DiskUsability::Unusable, ValidityState::Off)
        );
        validity.set_off(false);
        assert_eq!(validity.usability(at(3)), DiskUsability::Usable);
        assert_eq!(DiskValidity::new_synced(zero).usability(zero), DiskUsability::Usable);
    }

    #[test]
    fn an_edge_is_not_alone_while_replicas_may_be_starting() {
        let (zero, second) = (start(), Duration::from_secs(1));
        let validity = DiskValidity::new_unsynced(zero, second);
        validity.expect_replicas(second * 30);
        let at = |seconds| validity.usability(zero + second * seconds);
        assert_eq!(
            (at(0), at(1)),
            (DiskUsability::WaitUntil(zero + second), DiskUsability::Unusable),
            "no request waits longer"
        );
        assert_eq!((at(29), at(30)), (DiskUsability::Unusable, DiskUsability::Lagging));
        validity.mark_synced();
        assert_eq!(validity.usability(zero), DiskUsability::Usable);
    }

    #[tokio::test]
    async fn waiting_requests_go_on_as_soon_as_purges_are_known() {
        let (zero, long) = (start(), Duration::from_secs(60));
        let validity = DiskValidity::new_unsynced(zero, long);
        let (found, _) =
            tokio::join!(validity.wait_for_sync(zero + long), async { validity.mark_synced() });
        assert_eq!(found, DiskUsability::Usable);
        let validity = DiskValidity::new_unsynced(zero, Duration::ZERO);
        assert_eq!(validity.wait_for_sync(zero).await, DiskUsability::Lagging);
    }
}
