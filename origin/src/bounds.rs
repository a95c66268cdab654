//! Converts configured limits.

use std::time::Duration;

use meridian_config::origin;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::open_files;

/// Header fields per request: twice the limit of edges, because they add fields.
const HEAD_FIELDS: usize = 256;

/// Converts a configured count to `usize`.
pub(crate) fn count(configured: u32) -> usize {
    usize::try_from(configured).unwrap_or(usize::MAX)
}

/// Limits of a listener's connections.
pub(crate) fn limits_of(config: &origin::Limits) -> Limits {
    let wanted = count(config.max_connections.get());
    Limits {
        // Each may read a file, and the admin listener needs some, too.
        connections: open_files::clamp_to_limit("limits.max_connections", wanted, open_files::limit() / 3),
        head_size: config.max_header_size.to_usize(),
        max_headers: HEAD_FIELDS,
        streams: config.max_streams.get(),
        head_timeout: config.header_timeout.get(),
        idle_timeout: config.idle_timeout.get(),
        send_timeout: config.send_timeout.get(),
        lame_duck: Duration::ZERO,
        drain_timeout: config.drain_timeout.get(),
        tls: None,
    }
}
