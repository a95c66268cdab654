//! The defaults of an edge's limits, from its memory and its open files.
//!
//! Each size is several times the usual cost, so that a full limit leaves most memory to the cache.
//! The upper bounds divide the local ports: Linux has 28,232 for one address of an origin.

use meridian_control_node::capacity::count_fitting;

use crate::sys::open_files;

/// The lowest default of `origin.max_requests`.
pub const MIN_REQUESTS: u32 = 256;
const MAX_REQUESTS: u32 = 8_192;

/// `accept.max_connections`. It may still exceed the open file limit, if that is low.
pub fn derive_max_connections(cores: usize) -> usize {
    count_fitting(64 << 10).min(open_files::for_clients(cores)).clamp(16_384, 1_000_000)
}

/// `accept.max_tunnels`.
pub fn derive_max_tunnels(max_connections: usize) -> u32 {
    let fitting = count_fitting(128 << 10).min(open_files::for_origins()).min(max_connections / 2);
    u32::try_from(fitting).unwrap_or(u32::MAX).clamp(1_024, 16_384)
}

/// `origin.max_requests`.
pub fn derive_max_requests() -> u32 {
    let fitting = count_fitting(512 << 10).min(open_files::for_origins() / 2);
    u32::try_from(fitting).unwrap_or(u32::MAX).clamp(MIN_REQUESTS, MAX_REQUESTS)
}
