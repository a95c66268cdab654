//! What the handles of a disk share about its latest writes. `room.rs` reads and changes it.

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use parking_lot::Mutex;

/// How the latest writes ended. All handles of a disk share it.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    /// When the last write found no room; `None` after one that is on disk.
    pub(super) full: Mutex<Option<Instant>>,
    /// Whether changes were refused at the last look.
    pub(super) refusing: AtomicBool,
    /// This replica ends, so that nothing is repeated.
    pub(super) ending: AtomicBool,
}
