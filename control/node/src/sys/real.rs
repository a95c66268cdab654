//! The sockets, resolver and threads of the operating system.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

pub use tokio::net::TcpStream;

use crate::sys::datagrams::DatagramSocket;
use crate::sys::handover::{self, SocketOffer, Step};
use crate::sys::ticks::now;
use crate::sys::{dial, platform, resolver};

/// Length of the accept backlog, which the kernel lowers to `somaxconn`.
const BACKLOG: i32 = 32_767;

static RESOLVER: LazyLock<Arc<resolver::Resolver>> =
    LazyLock::new(|| resolver::Resolver::new(resolver::query_system, now));

/// The real clock is not changed.
pub(super) const fn skew() -> Duration {
    Duration::ZERO
}

/// A listener at `address`. Port 0 takes any free port.
#[expect(clippy::unused_async, reason = "the simulated network takes its time")]
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::from_std(ReservedListener::bind(address)?.0)
}

/// An address that is bound before it accepts connections.
#[derive(Debug)]
pub struct ReservedListener(std::net::TcpListener);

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

/// A listener without a runtime. `SO_REUSEPORT` lets cores share a port, and keeps it bound during
/// a restart.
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
#[derive(Debug)]
pub struct TcpListener {
    _offer: SocketOffer,
    socket: tokio::net::TcpListener,
}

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

/// Binds a UDP socket.
#[expect(clippy::unused_async, reason = "the simulated network takes its time")]
pub async fn bind_datagrams(address: SocketAddr) -> io::Result<DatagramSocket> {
    DatagramSocket::from_std(
        handover::inherited_datagrams(address).unwrap_or_else(|| datagram_socket(address))?,
    )
}

/// Binds a non-blocking UDP socket. Needs no runtime.
pub fn datagram_socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A listener created by another process.
pub fn listener_from_fd(socket: OwnedFd) -> io::Result<TcpListener> {
    TcpListener::from_std(socket.into())
}

/// A datagram socket created by another process.
pub fn datagrams_from_fd(socket: OwnedFd) -> io::Result<DatagramSocket> {
    DatagramSocket::from_std(socket.into())
}

/// Runs blocking `work` on another thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    tokio::task::spawn_blocking(work).await
}

/// Like [`super::connect_within`], but only to addresses that pass `check`.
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
pub fn find_move(address: &str) -> Option<Instant> {
    RESOLVER.find_move(address.rsplit_once(':')?.0)
}

/// Enables TCP keepalive, with probes after `stream` has been idle for `interval`.
pub fn set_keepalive(stream: &TcpStream, interval: Duration) -> io::Result<()> {
    let keepalive = socket2::TcpKeepalive::new().with_time(interval);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Limits the unsent bytes in the kernel, so that an urgent response does not wait behind megabytes of others.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    platform::limit_unsent(stream, bytes)
}

/// Keeps the kernel's receive buffer from growing, unless it is large already. This also limits the rate.
///
/// It is never made smaller: the kernel would drop data in transit, and the sender would back off for seconds.
pub fn lock_receive_buffer(stream: &TcpStream) -> io::Result<()> {
    const MAX: usize = 256 << 10; // below what `net.core.rmem_max` allows by default
    let socket = socket2::SockRef::from(stream);
    let size = socket.recv_buffer_size()?;
    // Setting the size explicitly turns off the kernel's autotuning.
    if size > MAX { Ok(()) } else { socket.set_recv_buffer_size(size / platform::BUFFER_FACTOR) }
}

/// The memory that the kernel may use for unread bytes of `stream`.
pub fn read_receive_buffer_size(stream: &TcpStream) -> io::Result<usize> {
    socket2::SockRef::from(stream).recv_buffer_size()
}

/// Sets whether `stream` closes with RST instead of FIN.
pub fn set_reset_on_close(stream: &TcpStream, resets: bool) -> io::Result<()> {
    socket2::SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO))
}
