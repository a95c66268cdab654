//! What the memory of this process has room for, which sets the defaults of its limits.

use std::sync::atomic::{AtomicU64, Ordering};

/// Like the open file limit, it applies to the whole process.
static MEMORY_LIMIT: AtomicU64 = AtomicU64::new(0);

/// Call it before any default is derived. Without it, each has its lowest value.
pub fn set_memory_limit(bytes: u64) {
    MEMORY_LIMIT.store(bytes, Ordering::Relaxed);
}

/// How many things of `size` bytes fit into the memory limit.
pub fn count_fitting(size: u64) -> usize {
    usize::try_from(MEMORY_LIMIT.load(Ordering::Relaxed) / size).unwrap_or(usize::MAX)
}
