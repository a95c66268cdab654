//! Binds the listeners of replicas and front doors, and derives their settings from `[limits]`.

use std::net::SocketAddr;

use meridian_config::control as config;
use meridian_control_node::capacity::count_fitting;
use meridian_control_node::error::NodeError;
use meridian_control_node::open_files;
use meridian_control_node::sys::{self, TcpListener};

use crate::server::limits::Limits;
use crate::server::service_listener::ListenerConfig;

/// Binds `address`; `key` is its name in the configuration.
pub async fn listen(
    key: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), NodeError> {
    let to_error = |source| NodeError::Listen { key, address, source };
    let listener = sys::listen(address).await.map_err(to_error)?;
    let bound = listener.local_addr().map_err(to_error)?;
    Ok((listener, bound))
}

/// `limits.max_connections`, or its default. That may still exceed a low open file limit.
pub fn find_max_connections(config: &config::Limits) -> usize {
    match config.max_connections {
        Some(configured) => usize::try_from(configured.get()).unwrap_or(usize::MAX),
        None => count_fitting(128 << 10).min(open_files::limit() / 5).max(4_096),
    }
}

/// The settings of a plaintext listener.
pub fn configure_listener(config: &config::Limits) -> ListenerConfig {
    let timeout = config.header_timeout.get();
    let configured = find_max_connections(config);
    // Use at most a fifth of the open file limit: a front door has several listeners, and a connection
    // to an edge for each client.
    let connections =
        open_files::clamp_to_limit("limits.max_connections", configured, open_files::limit() / 5);
    let limits = Limits {
        head_size: config.max_header_size.to_usize(),
        max_headers: usize::from(config.max_headers.get()),
        streams: config.max_streams.get(),
        head_timeout: timeout,
        idle_timeout: timeout,
        send_timeout: timeout,
        lame_duck: config.lame_duck.get(),
        drain_timeout: config.drain_timeout.get(),
        ..Limits::default()
    };
    ListenerConfig { connections, tls: None, limits }
}
