//! Sockets and threads.
//!
//! The feature `simulation` replaces the network and runs everything on the simulator's thread. All
//! other code of this package is the same as in production.

use std::io;
use std::time::Duration;

use meridian_control_node::sys::{self, TcpStream};
use tokio::sync::oneshot;

/// Unsent bytes that the kernel buffers for an origin.
const MAX_UNSENT: u32 = 128 << 10;

/// Keeps unsent data for an origin in the edge rather than in the kernel. Otherwise a slow origin that
/// is still reading would look stalled for many seconds.
pub fn limit_unsent(stream: &TcpStream) {
    if let Err(error) = sys::limit_unsent(stream, MAX_UNSENT) {
        tracing::debug!(%error, "could not limit the kernel's send buffer");
    }
}

/// Has the kernel close `stream` when sent data stays unacknowledged for `limit`. Otherwise it
/// would retransmit for a quarter of an hour, which a `limit` of zero restores.
#[cfg(not(feature = "simulation"))]
pub fn set_ack_timeout(stream: &TcpStream, limit: Duration) {
    if let Err(error) = sys::platform::set_ack_timeout(stream, limit) {
        tracing::debug!(%error, "could not set the timeout for unresponsive peers");
    }
}

/// A no-op, since simulated peers never vanish silently.
#[cfg(feature = "simulation")]
pub fn set_ack_timeout(_: &TcpStream, _: Duration) {}

/// Runs `work` on a new thread with its own runtime. Tasks that are still running when `work` ends
/// are dropped.
#[cfg(not(feature = "simulation"))]
pub fn spawn_runtime<F>(name: String, work: F) -> io::Result<oneshot::Receiver<io::Result<()>>>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(work)?;
        runtime.shutdown_background();
        Ok(())
    };
    std::thread::Builder::new().name(name).spawn(move || {
        // Fails only if the edge is gone.
        drop(sender.send(run()));
    })?;
    Ok(receiver)
}

/// Runs `work` on the simulator's only thread.
#[cfg(feature = "simulation")]
#[expect(clippy::disallowed_methods, reason = "like a thread, it reports its end on the channel")]
pub fn spawn_runtime<F>(_name: String, work: F) -> io::Result<oneshot::Receiver<io::Result<()>>>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    drop(tokio::spawn(async move { drop(sender.send(work.await)) }));
    Ok(receiver)
}
