//! The only clock, random numbers and sockets of this package.
//!
//! All other code takes time and random numbers as values, or calls this module. The feature
//! `simulation` replaces network, clock and random numbers for the whole process; the rest of the
//! code is the same as in production.

pub mod datagrams;
#[cfg(not(feature = "simulation"))]
mod dial;
pub mod dns_error;
pub mod handover;
pub mod platform;
#[cfg(not(feature = "simulation"))]
mod resolver;
pub mod socket_passing;
mod ticks;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rand::RngExt;

use crate::sys::datagrams::DatagramSocket;
#[cfg(not(feature = "simulation"))]
use crate::sys::handover::{SocketOffer, Step};

pub use self::ticks::align_period;
#[cfg(not(feature = "simulation"))]
pub use tokio::net::TcpStream;
#[cfg(feature = "simulation")]
pub use turmoil::net::TcpStream;

/// Length of the accept backlog, which the kernel lowers to `somaxconn`.
#[cfg(not(feature = "simulation"))]
const BACKLOG: i32 = 32_767;

#[cfg(not(feature = "simulation"))]
static RESOLVER: std::sync::LazyLock<std::sync::Arc<resolver::Resolver>> =
    std::sync::LazyLock::new(|| resolver::Resolver::new(resolver::query_system, now));

/// Monotonic time on tokio's clock, which tests can pause.
#[expect(clippy::disallowed_methods, reason = "the only caller")]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Time since 1970, for values that outlive the process; zero if the clock is earlier.
#[expect(clippy::disallowed_methods, reason = "the only caller")]
pub fn wall() -> Duration {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    #[cfg(feature = "simulation")]
    let wall = wall + skew();
    wall
}

/// Seed of the last clock jump; 0 before the first.
#[cfg(feature = "simulation")]
static JUMP: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// Makes the clocks of all hosts jump, forwards or back, each by a different amount derived from
/// `seed`.
#[cfg(feature = "simulation")]
pub fn jump_clocks(seed: u64) {
    JUMP.store(seed.max(1), std::sync::atomic::Ordering::Relaxed);
}

/// Simulated skew of this host's clock: up to an hour, different after each start; up to 400 days
/// after a jump.
#[cfg(feature = "simulation")]
fn skew() -> Duration {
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

/// 32 unpredictable bytes.
pub fn random_key() -> [u8; 32] {
    rand::rng().random()
}

/// An unpredictable number.
pub fn random_u64() -> u64 {
    rand::rng().random()
}

/// `span` changed randomly by up to a fifth, so that nodes do not act simultaneously.
pub fn jittered(span: Duration) -> Duration {
    span.mul_f64(rand::rng().random_range(0.8..=1.2))
}

/// A listener at `address`. Port 0 takes any free port.
#[cfg(not(feature = "simulation"))]
#[expect(clippy::unused_async, reason = "the simulated network takes its time")]
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::from_std(ReservedListener::bind(address)?.0)
}

/// A listener at `address` on the simulated network.
#[cfg(feature = "simulation")]
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    ReservedListener::bind(address)?.open().await
}

/// An address that is bound before it accepts connections.
#[cfg(not(feature = "simulation"))]
#[derive(Debug)]
pub struct ReservedListener(std::net::TcpListener);

/// A simulated address, bound only when the listener is opened.
#[cfg(feature = "simulation")]
#[derive(Debug)]
pub struct ReservedListener(SocketAddr);

#[cfg(not(feature = "simulation"))]
impl ReservedListener {
    /// Binds `address`, which other listeners may share, or inherits the old process's listener at
    /// that address. Port 0 takes any free port.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        handover::inherited_listener(address).unwrap_or_else(|| bind_listener(address)).map(Self)
    }

    /// A listener at the same address for another core, which gets a share of the connections.
    pub fn share(&self) -> io::Result<Self> {
        let address = self.address()?;
        if platform::BALANCES_LISTENERS {
            return Self::bind(address);
        }
        handover::inherited_listener(address).unwrap_or_else(|| self.0.try_clone()).map(Self)
    }

    /// The address with its actual port.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Registers the listener with the current runtime, once a graceful upgrade allows this process
    /// to accept.
    pub async fn open(self) -> io::Result<TcpListener> {
        handover::wait_for(Step::Accepting).await;
        TcpListener::from_std(self.0)
    }
}

#[cfg(feature = "simulation")]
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

/// A listener without a runtime. `SO_REUSEPORT` lets cores share a port, and keeps it bound during
/// a restart.
#[cfg(not(feature = "simulation"))]
pub fn bind_listener(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};

    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// A listener that is offered to the process that replaces this one.
#[cfg(not(feature = "simulation"))]
#[derive(Debug)]
pub struct TcpListener {
    _offer: SocketOffer,
    socket: tokio::net::TcpListener,
}

#[cfg(not(feature = "simulation"))]
impl TcpListener {
    fn from_std(socket: std::net::TcpListener) -> io::Result<Self> {
        let offer = SocketOffer::new(&socket)?;
        Ok(Self { _offer: offer, socket: tokio::net::TcpListener::from_std(socket)? })
    }

    /// Accepts the next connection, and returns it with the peer address.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.socket.accept().await
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

/// A listener on the simulated network.
#[cfg(feature = "simulation")]
pub struct TcpListener(turmoil::net::TcpListener);

#[cfg(feature = "simulation")]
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

#[cfg(feature = "simulation")]
impl std::fmt::Debug for TcpListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TcpListener").field(&self.0.local_addr()).finish()
    }
}

/// Binds a UDP socket.
#[cfg(not(feature = "simulation"))]
#[expect(clippy::unused_async, reason = "the simulated network takes its time")]
pub async fn bind_datagrams(address: SocketAddr) -> io::Result<DatagramSocket> {
    DatagramSocket::from_std(
        handover::inherited_datagrams(address).unwrap_or_else(|| datagram_socket(address))?,
    )
}

/// Binds a UDP socket on the simulated network.
#[cfg(feature = "simulation")]
pub async fn bind_datagrams(address: SocketAddr) -> io::Result<DatagramSocket> {
    turmoil::net::UdpSocket::bind(address).await.map(DatagramSocket)
}

/// Binds a non-blocking UDP socket. Needs no runtime.
#[cfg(not(feature = "simulation"))]
pub fn datagram_socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A UDP socket at `address`, which other sockets may share. Needs no runtime, and is never
/// simulated.
pub fn shared_datagram_socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    use socket2::{Domain, Protocol, Socket, Type};

    if let Some(inherited) = handover::inherited_datagrams(address) {
        return inherited;
    }
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Enlarges the buffers of a QUIC socket as far as the system allows. The default holds 2 ms of a
/// fast upload, and each dropped packet slows its sender for many round trips.
pub fn enlarge_datagram_buffers(socket: &std::net::UdpSocket) {
    const SIZE: usize = 4 << 20;
    let socket = socket2::SockRef::from(socket);
    if let Err(error) = socket.set_recv_buffer_size(SIZE).and(socket.set_send_buffer_size(SIZE)) {
        tracing::debug!(%error, "cannot enlarge the buffers of a UDP socket");
    }
}

/// A listener created by another process.
#[cfg(not(feature = "simulation"))]
pub fn listener_from_fd(socket: OwnedFd) -> io::Result<TcpListener> {
    TcpListener::from_std(socket.into())
}

/// A datagram socket created by another process.
#[cfg(not(feature = "simulation"))]
pub fn datagrams_from_fd(socket: OwnedFd) -> io::Result<DatagramSocket> {
    DatagramSocket::from_std(socket.into())
}

/// Always fails: the simulated network has no OS sockets.
#[cfg(feature = "simulation")]
pub fn listener_from_fd(_: OwnedFd) -> io::Result<TcpListener> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Always fails: the simulated network has no OS sockets.
#[cfg(feature = "simulation")]
pub fn datagrams_from_fd(_: OwnedFd) -> io::Result<DatagramSocket> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Runs blocking `work` on another thread.
#[cfg(not(feature = "simulation"))]
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    tokio::task::spawn_blocking(work).await
}

/// Runs `work` inline: there is one thread, and simulated time does not pass.
#[cfg(feature = "simulation")]
#[expect(clippy::unused_async, reason = "the real one waits")]
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    Ok(work())
}

/// [`connect_within`] with a default limit of 30 seconds.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_within(address, Duration::from_secs(30)).await
}

/// Connects to `address` (`host:port`). The caller enforces `limit`; here it only paces the
/// attempts on a name's addresses, and fails a slow lookup with a [`dns_error::DnsError`].
pub async fn connect_within(address: &str, limit: Duration) -> io::Result<TcpStream> {
    connect_checked(address, limit, &|_| Ok(())).await
}

/// Like [`connect_within`], but only to addresses that pass `check`.
#[cfg(not(feature = "simulation"))]
pub async fn connect_checked(
    address: &str,
    limit: Duration,
    check: &(dyn Fn(SocketAddr) -> io::Result<()> + Sync),
) -> io::Result<TcpStream> {
    let stream = match address.parse::<SocketAddr>() {
        Ok(address) => {
            check(address)?;
            TcpStream::connect(address).await?
        }
        // Boxed, to keep the futures of all callers small.
        Err(_name) => Box::pin(dial::dial(&RESOLVER, address, limit, check)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// When the name in `address` (`host:port`) last lost a private address. Older connections must get
/// no further requests: they may lead to another server.
#[cfg(not(feature = "simulation"))]
pub fn find_move(address: &str) -> Option<Instant> {
    RESOLVER.find_move(address.rsplit_once(':')?.0)
}

/// Never: the simulation tests what remains if a resolver does not tell.
#[cfg(feature = "simulation")]
pub fn find_move(_address: &str) -> Option<Instant> {
    None
}

/// Two hosts whose names lead to each other.
#[cfg(feature = "simulation")]
static SWAPPED: parking_lot::Mutex<Option<[&str; 2]>> = parking_lot::Mutex::new(None);

/// Gives new connections to each of `hosts` the address of the other, like an outdated resolver.
#[cfg(feature = "simulation")]
pub fn swap_addresses(hosts: Option<[&'static str; 2]>) {
    *SWAPPED.lock() = hosts;
}

/// Connects on the simulated network, where a name has one address.
#[cfg(feature = "simulation")]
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

/// Enables TCP keepalive, with probes after `stream` has been idle for `interval`.
#[cfg(not(feature = "simulation"))]
pub fn set_keepalive(stream: &TcpStream, interval: Duration) -> io::Result<()> {
    let keepalive = socket2::TcpKeepalive::new().with_time(interval);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Does nothing: simulated hosts never disappear silently.
#[cfg(feature = "simulation")]
pub fn set_keepalive(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Limits the unsent bytes in the kernel, so that an urgent response does not wait behind megabytes of others.
#[cfg(not(feature = "simulation"))]
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    platform::limit_unsent(stream, bytes)
}

/// Does nothing: the simulated network has no send buffer.
#[cfg(feature = "simulation")]
pub fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}

/// Keeps the kernel's receive buffer from growing, unless it is large already. This also limits the rate.
///
/// It is never made smaller: the kernel would drop data in transit, and the sender would back off for seconds.
#[cfg(not(feature = "simulation"))]
pub fn lock_receive_buffer(stream: &TcpStream) -> io::Result<()> {
    const MAX: usize = 256 << 10; // below what `net.core.rmem_max` allows by default
    let socket = socket2::SockRef::from(stream);
    let size = socket.recv_buffer_size()?;
    // Setting the size explicitly turns off the kernel's autotuning.
    if size > MAX { Ok(()) } else { socket.set_recv_buffer_size(size / platform::BUFFER_FACTOR) }
}

/// Does nothing: the simulated network has no receive buffer.
#[cfg(feature = "simulation")]
pub fn lock_receive_buffer(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// The memory that the kernel may use for unread bytes of `stream`.
#[cfg(not(feature = "simulation"))]
pub fn read_receive_buffer_size(stream: &TcpStream) -> io::Result<usize> {
    socket2::SockRef::from(stream).recv_buffer_size()
}

/// The simulated network has no receive buffer.
#[cfg(feature = "simulation")]
pub fn read_receive_buffer_size(_: &TcpStream) -> io::Result<usize> {
    Ok(0)
}

/// Sets whether `stream` closes with RST instead of FIN.
#[cfg(not(feature = "simulation"))]
pub fn set_reset_on_close(stream: &TcpStream, resets: bool) -> io::Result<()> {
    socket2::SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO))
}

/// The simulated network does not distinguish RST from FIN.
#[cfg(feature = "simulation")]
pub fn set_reset_on_close(_: &TcpStream, _resets: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A duration in milliseconds, as in JSON.
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
