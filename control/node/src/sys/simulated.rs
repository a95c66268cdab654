//! The network and the clocks of the simulation, with the same names as in `real.rs`.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

pub use turmoil::net::TcpStream;

use crate::sys::datagrams::DatagramSocket;

/// Seed of the last clock jump; 0 before the first.
static JUMP: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// Makes the clocks of all hosts jump, forwards or back, each by a different amount derived from
/// `seed`.
pub fn jump_clocks(seed: u64) {
    JUMP.store(seed.max(1), std::sync::atomic::Ordering::Relaxed);
}

/// Simulated skew of this host's clock: up to an hour, different after each start; up to 400 days
/// after a jump.
pub(super) fn skew() -> Duration {
    use std::hash::{DefaultHasher, Hash, Hasher};

    const HOUR: u64 = 3_600_000;

    let jump = JUMP.load(std::sync::atomic::Ordering::Relaxed);
    let mut hasher = DefaultHasher::new(); // deterministic across runs
    jump.hash(&mut hasher);
    if let Ok(host) = tokio::runtime::Handle::try_current() {
        host.id().hash(&mut hasher);
    }
    Duration::from_millis(hasher.finish() % if jump == 0 { HOUR } else { 400 * 24 * HOUR })
}

/// A listener at `address` on the simulated network.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    ReservedListener::bind(address)?.open().await
}

/// A simulated address, bound only when the listener is opened.
#[derive(Debug)]
pub struct ReservedListener(SocketAddr);

impl ReservedListener {
    /// Stores `address`.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(address))
    }

    /// The same address, for another core.
    pub fn share(&self) -> io::Result<Self> {
        Ok(Self(self.0))
    }

    /// The address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }

    /// Starts to accept.
    pub async fn open(self) -> io::Result<TcpListener> {
        turmoil::net::TcpListener::bind(self.0).await.map(TcpListener)
    }
}

/// A listener on the simulated network.
pub struct TcpListener(turmoil::net::TcpListener);

impl TcpListener {
    /// Accepts the next connection, and returns it with the peer address.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl std::fmt::Debug for TcpListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TcpListener").field(&self.0.local_addr()).finish()
    }
}

/// Binds a UDP socket on the simulated network.
pub async fn bind_datagrams(address: SocketAddr) -> io::Result<DatagramSocket> {
    turmoil::net::UdpSocket::bind(address).await.map(DatagramSocket)
}

/// Always fails: the simulated network has no OS sockets.
pub fn listener_from_fd(_: OwnedFd) -> io::Result<TcpListener> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Always fails: the simulated network has no OS sockets.
pub fn datagrams_from_fd(_: OwnedFd) -> io::Result<DatagramSocket> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Runs `work` inline: there is one thread, and simulated time does not pass.
#[expect(clippy::unused_async, reason = "the real one waits")]
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    Ok(work())
}

/// Never: the simulation tests what remains if a resolver does not tell.
pub fn find_move(_address: &str) -> Option<Instant> {
    None
}

/// Two hosts whose names lead to each other.
static SWAPPED: parking_lot::Mutex<Option<[&str; 2]>> = parking_lot::Mutex::new(None);

/// Gives new connections to each of `hosts` the address of the other, like an outdated resolver.
pub fn swap_addresses(hosts: Option<[&'static str; 2]>) {
    *SWAPPED.lock() = hosts;
}

/// Connects on the simulated network, where a name has one address.
pub async fn connect_checked(
    address: &str,
    _limit: Duration,
    check: &(dyn Fn(SocketAddr) -> io::Result<()> + Sync),
) -> io::Result<TcpStream> {
    let address = match (*SWAPPED.lock(), address.rsplit_once(':')) {
        (Some([one, other]), Some((host, port))) if host == one => format!("{other}:{port}"),
        (Some([one, other]), Some((host, port))) if host == other => format!("{one}:{port}"),
        _ => address.to_owned(),
    };
    let stream = TcpStream::connect(address).await?;
    check(stream.peer_addr()?)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Does nothing: simulated hosts never disappear silently.
pub fn set_keepalive(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing: the simulated network has no send buffer.
pub fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing: the simulated network has no receive buffer.
pub fn lock_receive_buffer(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// The simulated network has no receive buffer.
pub fn read_receive_buffer_size(_: &TcpStream) -> io::Result<usize> {
    Ok(0)
}

/// The simulated network does not distinguish RST from FIN.
pub fn set_reset_on_close(_: &TcpStream, _resets: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
