//! Converts configured limits.

use std::time::Duration;

use meridian_config::origin;
use meridian_control_node::open_files;
use meridian_edge_http::listener::limits::Limits;

/// Max headers per request: more than twice the default limit of edges, because they add headers.
const MAX_HEADERS: usize = 256;
/// RFC 9113 §6.5.2 advises no less than 100.
const MAX_STREAMS: u32 = 128;

/// Converts a configured count to `usize`.
pub(crate) fn to_usize(configured: u32) -> usize {
    usize::try_from(configured).unwrap_or(usize::MAX)
}

/// Limits of a listener's connections.
pub(crate) fn connection_limits(config: &origin::Limits) -> Limits {
    let configured = to_usize(config.max_connections.get());
    Limits {
        // Each connection may have a file open, and the admin listener needs descriptors too.
        connections: open_files::clamp_to_limit(
            "limits.max_connections",
            configured,
            open_files::limit() / 3,
        ),
        head_size: config.max_header_size.to_usize(),
        max_headers: MAX_HEADERS,
        streams: MAX_STREAMS,
        head_timeout: config.header_timeout.get(),
        idle_timeout: config.idle_timeout.get(),
        send_timeout: config.send_timeout.get(),
        lame_duck: Duration::ZERO,
        drain_timeout: config.drain_timeout.get(),
        tls: None,
    }
}
