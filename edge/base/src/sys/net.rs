//! Sockets and threads.
//!
//! The feature `simulation` replaces the network and runs everything on the simulator's thread. All
//! other code of this package is the same as in production.

use std::io;
use std::ops::Range;
#[cfg(not(feature = "simulation"))]
use std::os::fd::AsFd as _;
use std::os::fd::BorrowedFd;
use std::task::{Context, Poll};
use std::time::Duration;

use meridian_control_node::sys::{self, TcpStream, platform};
use meridian_edge_http::http2::service::Transport;
use tokio::sync::oneshot;

use crate::sys::memory_file::MemoryFile;

/// Limit for sending a file in one call, so that other tasks on this core can run.
#[cfg(not(feature = "simulation"))]
const MAX_SENDFILE: usize = 1 << 20;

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
    if let Err(error) = platform::set_ack_timeout(stream, limit) {
        tracing::debug!(%error, "could not set the timeout for unresponsive peers");
    }
}

/// A no-op, since simulated peers never vanish silently.
#[cfg(feature = "simulation")]
pub fn set_ack_timeout(_: &TcpStream, _: Duration) {}

/// A client's socket.
pub trait Socket: Transport {
    /// Sends the serialized response heads in `heads`, and then this part of `file`. Returns
    /// the total number of bytes sent.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>>;

    /// Sends `heads`, and then this part of a file on disk, which must be in the page cache. Only
    /// supported with [`HAS_SENDFILE`].
    fn poll_send_disk(
        &mut self,
        _context: &mut Context<'_>,
        _heads: &[u8],
        _file: BorrowedFd<'_>,
        _part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
    }

    /// Takes the socket's pending error; `None`: this system does not report it.
    fn take_socket_error(&self) -> Option<io::Result<()>> {
        None
    }
}

/// Whether idle connections can be parked without a task. In a simulation each keeps its task.
pub const CAN_PARK_IDLE: bool = cfg!(not(feature = "simulation"));

/// Whether `sendfile` is available for cleartext connections.
pub const HAS_SENDFILE: bool = cfg!(not(feature = "simulation")) && platform::HAS_ZERO_COPY;

#[cfg(not(feature = "simulation"))]
fn take_socket_error(stream: &TcpStream) -> io::Result<()> {
    stream.take_error()?.map_or(Ok(()), Err)
}

/// The kernel sends the pages of the file directly.
#[cfg(not(feature = "simulation"))]
impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        poll_send_file(self, context, heads, file.file().as_fd(), part)
    }

    fn poll_send_disk(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: BorrowedFd<'_>,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        poll_send_file(self, context, heads, file, part)
    }

    fn take_socket_error(&self) -> Option<io::Result<()>> {
        Some(take_socket_error(self))
    }
}

/// Sends `heads`, and then this part of a file.
#[cfg(not(feature = "simulation"))]
fn poll_send_file(
    stream: &TcpStream,
    context: &mut Context<'_>,
    heads: &[u8],
    file: BorrowedFd<'_>,
    part: Range<u64>,
) -> Poll<io::Result<usize>> {
    let offset = part.start;
    let max = usize::try_from(part.end - offset).unwrap_or(usize::MAX).min(MAX_SENDFILE);
    loop {
        std::task::ready!(stream.poll_write_ready(context))?;
        let writable = tokio::io::Interest::WRITABLE;
        match stream.try_io(writable, || platform::send_file(stream, heads, file, offset, max)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent),
        }
    }
}

/// In a simulation, the file's bytes are copied through a buffer.
#[cfg(feature = "simulation")]
impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        let mut buffer = [0; 16 << 10];
        let bytes = if heads.is_empty() {
            let read = std::os::unix::fs::FileExt::read_at(file.file(), &mut buffer, part.start)?;
            let length = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
            buffer.get(..read.min(length)).unwrap_or_default()
        } else {
            heads
        };
        tokio::io::AsyncWrite::poll_write(std::pin::Pin::new(self), context, bytes)
    }
}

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
