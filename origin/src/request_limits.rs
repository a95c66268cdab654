//! Converts configured limits.

use meridian_config::origin;
use meridian_control_node::open_files;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service_listener::ListenerConfig;

/// Max headers per request: more than twice the default limit of edges, because they add headers.
const MAX_HEADERS: usize = 256;
/// RFC 9113 §6.5.2 advises no less than 100.
const MAX_STREAMS: u32 = 128;

/// Converts a configured count to `usize`.
pub(crate) fn to_usize(configured: u32) -> usize {
    usize::try_from(configured).unwrap_or(usize::MAX)
}

/// The settings of a plaintext listener.
pub(crate) fn configure_listener(config: &origin::Limits) -> ListenerConfig {
    let configured = to_usize(config.max_connections.get());
    // Each connection may have a file open, and the admin listener needs descriptors too.
    let connections =
        open_files::clamp_to_limit("limits.max_connections", configured, open_files::limit() / 3);
    let limits = Limits {
        head_size: config.max_header_size.to_usize(),
        max_headers: MAX_HEADERS,
        streams: MAX_STREAMS,
        head_timeout: config.header_timeout.get(),
        idle_timeout: config.idle_timeout.get(),
        send_timeout: config.send_timeout.get(),
        drain_timeout: config.drain_timeout.get(),
        ..Limits::default()
    };
    ListenerConfig { connections, tls: None, limits }
}
