//! Divides the open file limit, so that clients cannot use up the descriptors needed for origins
//! and health checks.

use meridian_control_node::open_files::{clamp_to_limit, limit};

/// Descriptors reserved for logs, configuration, the disk, the control plane and the sockets of
/// functions.
const BASE: usize = 64;
/// Descriptors reserved for the listeners and pollers of one core.
const PER_CORE: usize = 12;

/// Max memory files for cached bodies.
pub(crate) fn for_memory_files() -> usize {
    limit() / 8
}

/// Max connections to an origin.
pub fn for_origins() -> usize {
    limit() / 4
}

/// Max connections to the admin listener.
fn for_admin() -> usize {
    limit() / 32
}

/// Lowers `admin_connections` to their share, with a warning.
pub fn clamp_admin_connections(configured: usize) -> usize {
    clamp_to_limit("admin_connections", configured, for_admin())
}

/// Max client connections: all descriptors that are not reserved for anything else.
pub fn for_clients(cores: usize) -> usize {
    let reserved = for_memory_files() + for_origins() + for_admin() + BASE + PER_CORE * cores;
    limit().saturating_sub(reserved)
}
