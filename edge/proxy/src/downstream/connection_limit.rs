//! Limits the number of client connections: each needs a permit before it is accepted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::{TcpListener, TcpStream};
use meridian_edge_http::listener::slots::ConnectionSlots;
use tokio::sync::OwnedSemaphorePermit;
use tracing::warn;

/// Acquires a permit, then accepts a connection. Cancel-safe: the permit is returned, and the
/// connection stays in the backlog.
pub(super) async fn accept_with_permit(
    socket: &TcpListener,
    slots: &ConnectionSlots,
) -> io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = Arc::clone(&slots.permits).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, peer) = socket.accept().await?;
    stream.set_nodelay(true)?;
    slots.limit_unsent(&stream);
    Ok((stream, peer, permit))
}

/// Handles a failed accept. Only a lack of file descriptors needs a pause.
pub(super) async fn handle_accept_error(error: &io::Error) {
    let is_client_fault = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    );
    if !is_client_fault {
        warn!(%error, "cannot accept a connection");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
