//! The status of a disk's latest writes. `space.rs` reads and updates it.

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use parking_lot::Mutex;

/// Shared by all handles of a disk.
#[derive(Debug, Default)]
pub(crate) struct WriteStatus {
    /// When the last write failed for lack of space; `None` after a successful write.
    pub(super) full_at: Mutex<Option<Instant>>,
    /// Whether changes were rejected at the last check.
    pub(super) is_rejecting: AtomicBool,
    /// This replica is shutting down, so nothing is retried.
    pub(super) is_shutting_down: AtomicBool,
}
