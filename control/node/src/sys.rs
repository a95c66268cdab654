//! The only clock, random numbers and sockets of this package.
//!
//! All other code takes time and random numbers as values, or calls this module. The feature
//! `simulation` replaces network, clock and random numbers for the whole process: `simulated.rs`
//! then takes the place of `real.rs`. The rest of the code is the same as in production.

pub mod datagrams;
#[cfg(not(feature = "simulation"))]
mod dial;
pub mod dns_error;
pub mod handover;
pub mod platform;
#[cfg(not(feature = "simulation"))]
mod real;
#[cfg(not(feature = "simulation"))]
mod resolver;
#[cfg(feature = "simulation")]
mod simulated;
pub mod socket_passing;
mod ticks;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::RngExt;

#[cfg(not(feature = "simulation"))]
pub use self::real::*;
#[cfg(feature = "simulation")]
pub use self::simulated::*;
pub use self::ticks::{align_period, now};

/// Time since 1970, for values that outlive the process; zero if the clock is earlier.
#[expect(clippy::disallowed_methods, reason = "the only caller")]
pub fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + skew()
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

/// [`connect_within`] with a default limit of 30 seconds.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_within(address, Duration::from_secs(30)).await
}

/// Connects to `address` (`host:port`). The caller enforces `limit`; here it only paces the
/// attempts on a name's addresses, and fails a slow lookup with a [`dns_error::DnsError`].
pub async fn connect_within(address: &str, limit: Duration) -> io::Result<TcpStream> {
    connect_checked(address, limit, &|_| Ok(())).await
}

/// A duration in milliseconds, as in JSON.
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
