//! System calls on a client's socket that a simulation does not have.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::task::{Context, Poll};

use meridian_control_node::sys::{self, platform};

use crate::http2::service::Transport;

/// Whether `sendfile` is available for plaintext connections.
pub const HAS_SENDFILE: bool = cfg!(not(feature = "simulation")) && platform::HAS_ZERO_COPY;

/// Whether [`poll_send_file`] works on this kind of socket.
pub const fn can_send_files<S: Transport>() -> bool {
    HAS_SENDFILE && !S::IS_TLS
}

/// Sends `head`, and then this part of a file, which should be in the page cache. Returns the number
/// of bytes sent of both.
#[cfg(not(feature = "simulation"))]
pub fn poll_send_file<S: Transport>(
    socket: &S,
    context: &mut Context<'_>,
    head: &[u8],
    file: BorrowedFd<'_>,
    part: Range<u64>,
) -> Poll<io::Result<usize>> {
    /// Limit for one call, so that other tasks on this core can run.
    const MAX_SENDFILE: usize = 1 << 20;
    let stream = socket.tcp().filter(|_| !S::IS_TLS).ok_or(io::ErrorKind::Unsupported)?;
    let offset = part.start;
    let max = usize::try_from(part.end - offset).unwrap_or(usize::MAX).min(MAX_SENDFILE);
    loop {
        std::task::ready!(stream.poll_write_ready(context))?;
        let writable = tokio::io::Interest::WRITABLE;
        match stream.try_io(writable, || platform::send_file(stream, head, file, offset, max)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent),
        }
    }
}

#[cfg(feature = "simulation")]
pub fn poll_send_file<S: Transport>(
    _socket: &S,
    _context: &mut Context<'_>,
    _head: &[u8],
    _file: BorrowedFd<'_>,
    _part: Range<u64>,
) -> Poll<io::Result<usize>> {
    Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
}

/// Fails if the client has reset the connection.
#[cfg(not(feature = "simulation"))]
pub(super) fn check_connected(socket: &impl Transport) -> io::Result<()> {
    socket.tcp().ok_or(io::ErrorKind::NotConnected)?.take_error()?.map_or(Ok(()), Err)
}

/// A simulated client that has closed its side has left.
#[cfg(feature = "simulation")]
pub(super) fn check_connected(_socket: &impl Transport) -> io::Result<()> {
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// Makes the socket send RST when it is dropped, and returns the error that ends its connection.
pub(super) fn prepare_reset(socket: &impl Transport) -> io::Error {
    match socket.tcp().map(|stream| sys::set_reset_on_close(stream, true)) {
        Some(Err(error)) => error,
        _ => io::ErrorKind::ConnectionReset.into(),
    }
}
