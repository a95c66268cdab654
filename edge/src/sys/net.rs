//! Sockets and threads.
//!
//! The feature `simulation` replaces the network and runs everything on the simulator's thread. All
//! other code of this package is the same as in production.

use std::io;
#[cfg(not(feature = "simulation"))]
use std::net::SocketAddr;
use std::ops::Range;
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
use std::os::fd::{AsFd as _, BorrowedFd};
use std::task::{Context, Poll};
use std::time::Duration;

use meridian_control_node::http2::service::Transport;
#[cfg(feature = "simulation")]
use meridian_control_node::sys;
use meridian_control_node::sys::TcpStream;
use meridian_edge_disk::FileRange;
use tokio::sync::oneshot;
#[cfg(not(feature = "simulation"))]
use tokio::task::JoinSet;
#[cfg(not(feature = "simulation"))]
use tokio::time::timeout;

use crate::sys::memory_file::MemoryFile;

/// Limit for sending a file in one call, so that other tasks on this core can run.
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
const MAX_SENT: usize = 1 << 20;

/// Unsent bytes that the kernel buffers for an origin.
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
const UNSENT: u32 = 128 << 10;

/// Limit of the addresses of a name that are tried.
#[cfg(not(feature = "simulation"))]
const MAX_ADDRESSES: usize = 8;

/// After this time without an answer, the next address is tried as well (RFC 8305 §5).
#[cfg(not(feature = "simulation"))]
const HEAD_START: Duration = Duration::from_millis(250);

/// Connects to an origin, `host:port`. Each address of its name gets a share of `limit`.
///
/// Unsent data stays in the edge rather than in the kernel. Otherwise a slow origin that is still
/// reading would look stalled for many seconds.
pub(crate) async fn connect(address: &str, limit: Duration) -> io::Result<TcpStream> {
    #[cfg(feature = "simulation")]
    let (stream, _) = (sys::connect(address).await?, limit);
    #[cfg(not(feature = "simulation"))]
    let stream = {
        let addresses: Vec<_> =
            tokio::net::lookup_host(address).await?.take(MAX_ADDRESSES).collect();
        first(&addresses, limit).await?
    };
    #[cfg(all(not(feature = "simulation"), target_os = "linux"))]
    if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT) {
        tracing::debug!(%error, "could not limit the kernel's send buffer");
    }
    Ok(stream)
}

/// Has the system end `stream` when the other machine has confirmed nothing of what it was sent for `limit`.
/// Otherwise it would send that again for a quarter of an hour.
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
pub(crate) fn end_unconfirmed(stream: &TcpStream, limit: Duration) {
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(limit)) {
        tracing::debug!(%error, "could not set the timeout for unresponsive peers");
    }
}

/// Simulated machines do not vanish, and other systems have no such limit.
#[cfg(any(feature = "simulation", not(target_os = "linux")))]
pub(crate) fn end_unconfirmed(_: &TcpStream, _: Duration) {}

/// The first connection to one of `addresses`. Each is tried when the one before has failed or has used up
/// its share; that attempt goes on meanwhile.
#[cfg(not(feature = "simulation"))]
async fn first(addresses: &[SocketAddr], limit: Duration) -> io::Result<TcpStream> {
    let shares = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let head_start = HEAD_START.min(limit / shares);
    let (mut trying, mut waiting) = (JoinSet::new(), addresses.iter().copied());
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        let next = waiting.next();
        if let Some(address) = next {
            if addresses.len() == 1 {
                return connect_to(address).await;
            }
            trying.spawn(connect_to(address));
        }
        let most = if next.is_some() { head_start } else { limit };
        match timeout(most, trying.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            Ok(Some(Ok(Err(error)))) => failed = error,
            Ok(Some(Err(ended))) => failed = io::Error::other(ended),
            Ok(None) => return Err(failed),
            Err(_elapsed) => {}
        }
    }
}

#[cfg(not(feature = "simulation"))]
async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A client's socket.
pub(crate) trait Socket: Transport {
    /// Sends `heads`, and then `file` without its first `from` bytes. Returns the number of bytes
    /// sent in total.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        from: u64,
    ) -> Poll<io::Result<usize>>;

    /// Sends `heads`, and then this part of a body on disk, which is in memory now. Only where the kernel
    /// does that ([`SENDS_FILES`]).
    fn poll_send_disk(
        &mut self,
        _context: &mut Context<'_>,
        _heads: &[u8],
        _file: &FileRange,
        _part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
    }

    /// An error of the socket since the last call; `None`: this system does not say.
    fn news(&self) -> Option<io::Result<()>> {
        None
    }
}

/// Whether connections can wait without a task. In a simulation each keeps its own.
pub(crate) const WAITS_ALONE: bool = cfg!(not(feature = "simulation"));

/// Whether the kernel sends files over connections in clear text.
pub(crate) const SENDS_FILES: bool = cfg!(all(not(feature = "simulation"), target_os = "linux"));

#[cfg(not(feature = "simulation"))]
fn news(stream: &TcpStream) -> io::Result<()> {
    stream.take_error()?.map_or(Ok(()), Err)
}

/// The kernel sends the pages of the file directly.
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        from: u64,
    ) -> Poll<io::Result<usize>> {
        poll_send_file(self, context, heads, file.file().as_fd(), (from, MAX_SENT))
    }

    fn poll_send_disk(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &FileRange,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        let length = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
        let place = (file.offset() + part.start, length.min(MAX_SENT));
        poll_send_file(self, context, heads, file.as_fd(), place)
    }

    fn news(&self) -> Option<io::Result<()>> {
        Some(news(self))
    }
}

/// Sends `heads`, and then the bytes of a file from this position on, up to this many.
#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
fn poll_send_file(
    stream: &TcpStream,
    context: &mut Context<'_>,
    heads: &[u8],
    file: BorrowedFd<'_>,
    place: (u64, usize),
) -> Poll<io::Result<usize>> {
    loop {
        std::task::ready!(stream.poll_write_ready(context))?;
        let writable = tokio::io::Interest::WRITABLE;
        match stream.try_io(writable, || send(stream, heads, file, place)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent),
        }
    }
}

#[cfg(all(not(feature = "simulation"), target_os = "linux"))]
fn send(
    stream: &TcpStream,
    heads: &[u8],
    file: BorrowedFd<'_>,
    place: (u64, usize),
) -> io::Result<usize> {
    use rustix::net::SendFlags;

    let mut sent = 0;
    if !heads.is_empty() {
        // More data follows, so it needs no packet of its own.
        sent = rustix::net::send(stream, heads, SendFlags::MORE | SendFlags::NOSIGNAL)?;
        if sent < heads.len() {
            return Ok(sent);
        }
    }
    let (mut from, most) = place;
    match rustix::fs::sendfile(stream, file, Some(&mut from), most) {
        Ok(of_file) => Ok(sent + of_file),
        Err(_) if sent > 0 => Ok(sent), // the next call returns the error again
        Err(error) => Err(error.into()),
    }
}

/// Copies the bytes.
#[cfg(any(feature = "simulation", not(target_os = "linux")))]
impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        from: u64,
    ) -> Poll<io::Result<usize>> {
        let mut room = [0; 16 << 10];
        let bytes = if heads.is_empty() {
            let read = std::os::unix::fs::FileExt::read_at(file.file(), &mut room, from)?;
            room.get(..read).unwrap_or_default()
        } else {
            heads
        };
        tokio::io::AsyncWrite::poll_write(std::pin::Pin::new(self), context, bytes)
    }

    #[cfg(not(feature = "simulation"))]
    fn news(&self) -> Option<io::Result<()>> {
        Some(news(self))
    }
}

/// Runs `work` on a new thread with its own runtime. Tasks that are left end with it.
#[cfg(not(feature = "simulation"))]
pub(crate) fn start<F>(name: String, work: F) -> io::Result<oneshot::Receiver<io::Result<()>>>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (tell, ended) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(work)?;
        runtime.shutdown_background();
        Ok(())
    };
    std::thread::Builder::new().name(name).spawn(move || {
        // Fails only if the edge is gone.
        drop(tell.send(run()));
    })?;
    Ok(ended)
}

/// Runs `work` on the simulator's only thread.
#[cfg(feature = "simulation")]
#[expect(clippy::disallowed_methods, reason = "like a thread, it reports its end on the channel")]
pub(crate) fn start<F>(_name: String, work: F) -> io::Result<oneshot::Receiver<io::Result<()>>>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (tell, ended) = oneshot::channel();
    drop(tokio::spawn(async move { drop(tell.send(work.await)) }));
    Ok(ended)
}

#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use socket2::{Domain, Socket, Type};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    /// An address that refuses connections. The socket keeps other processes from its port.
    fn reserve_address() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    /// An address that does not answer: its listener is full.
    fn silent() -> (Socket, Vec<std::net::TcpStream>, SocketAddr) {
        let (socket, address) = reserve_address();
        socket.listen(0).unwrap();
        let moment = Duration::from_millis(100);
        let connect = || std::net::TcpStream::connect_timeout(&address, moment).ok();
        let taken = std::iter::from_fn(connect).collect();
        (socket, taken, address)
    }

    #[tokio::test]
    async fn every_address_has_its_share_of_the_time() {
        let there = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let good = there.local_addr().unwrap();
        let (_reserved, refused) = reserve_address();
        let (_socket, _taken, silent) = silent();
        let rows: [(&[SocketAddr], bool); 7] = [
            (&[good], true),
            (&[refused, good], true),
            (&[silent, good], true),
            (&[silent, silent, refused, silent, good], true),
            (&[silent, refused], false),
            (&[refused], false),
            (&[], false),
        ];
        for (addresses, want) in rows {
            // A limit that must not be reached is long enough for any stall.
            let limit = if want { 30 * LIMIT } else { LIMIT };
            let connected = timeout(limit, first(addresses, limit)).await;
            let peer =
                connected.ok().and_then(Result::ok).map(|stream| stream.peer_addr().unwrap());
            assert_eq!(peer, want.then_some(good), "{addresses:?}");
        }
    }
}
