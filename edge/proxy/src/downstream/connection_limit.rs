//! Limits the number of client connections: each needs a permit before it is accepted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::{TcpListener, TcpStream, limit_unsent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// The idle timeout while there are no file descriptors for new connections.
const IDLE_TIMEOUT_WHEN_FULL: Duration = Duration::from_secs(1);
/// Bounds on the unsent bytes that the kernel buffers for a connection. Linux allows the max by
/// default.
const MIN_UNSENT: u32 = 32 << 10;
const MAX_UNSENT: u32 = 4 << 20;

/// Connection permits, and the limits that tighten as they run out.
#[derive(Debug)]
pub struct ConnectionSlots {
    pub permits: Arc<Semaphore>,
    max: usize,
    /// The open file limit has lowered `max`.
    pub(crate) lacks_files: bool,
    memory_limit: u64,
}

impl ConnectionSlots {
    /// `max` permits, which the open file limit may have lowered from `configured`.
    pub fn new(max: usize, configured: usize, memory_limit: u64) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(max));
        Arc::new(Self { permits, max, lacks_files: max < configured, memory_limit })
    }

    /// The `configured` idle timeout, or a short one if idle connections keep new clients out.
    pub(super) fn idle_timeout(&self, configured: Duration) -> Duration {
        let is_full = self.lacks_files && self.permits.available_permits() == 0;
        if is_full { configured.min(IDLE_TIMEOUT_WHEN_FULL) } else { configured }
    }

    /// Max unsent bytes that the kernel may buffer for a new connection. A cgroup charges that to
    /// the edge, and slow clients fill it, so all connections share a part of the memory limit.
    fn max_unsent(&self) -> Option<u32> {
        let open = self.max.saturating_sub(self.permits.available_permits()).max(1);
        let share = u32::try_from(self.memory_limit / 32 / open as u64).ok()?;
        (share < MAX_UNSENT).then_some(share.max(MIN_UNSENT))
    }
}

/// Acquires a permit, then accepts a connection. Cancel-safe: the permit is returned, and the
/// connection stays in the backlog.
pub(super) async fn accept_with_permit(
    socket: &TcpListener,
    slots: &ConnectionSlots,
) -> io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = Arc::clone(&slots.permits).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, peer) = socket.accept().await?;
    stream.set_nodelay(true)?;
    if let Some(max) = slots.max_unsent() {
        drop(limit_unsent(&stream, max)); // best effort: the limit only saves memory
    }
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
