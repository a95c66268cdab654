//! Reserves ports for as long as `up` runs, even while the node that uses one restarts.
//!
//! A socket with `SO_REUSEPORT` that never listens reserves each port. The child binds the same
//! port with that option and gets all connections. No process without the option, and no other
//! user, can take the port while the child restarts. macOS cannot reserve a port on all addresses.
//!
//! # Invariants
//! - A port is reserved only after a socket *without* `SO_REUSEPORT` listened on it. This detects
//!   foreign listeners, even if they share their port. That socket is closed only after the
//!   reservation, so two `up` processes never reserve the same port.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use meridian_control_node::sys::platform;
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::UpError;

/// Backlog of our own listeners.
const BACKLOG: i32 = 1_024;

/// The port of the front door for HTTPS; those of the edges follow.
const FIRST_HTTPS_PORT: u16 = 8_443;

/// The address of all listeners, except those that `--listen` and `--console` expose.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Allocates ports in sequence, and holds their reservations until it is dropped.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The next port; `None`: any free port.
    next: Option<u16>,
    /// Like `next`, for HTTPS.
    next_https: Option<u16>,
    /// Ports of web servers that may start later; no node gets them.
    excluded: Vec<u16>,
    /// Why UDP, and therefore HTTP/3, is unavailable.
    udp_error: Option<io::Error>,
    reserved: Vec<Socket>,
}

impl Ports {
    /// Reserves `first` for the front door, and continues the sequence after it. With 0, all ports
    /// are arbitrary free ones. Fails if `first` is in use.
    pub(crate) fn starting_at(first: u16) -> Result<(Self, SocketAddr), UpError> {
        let (address, socket) =
            reserve_port(LOOPBACK, first).map_err(|source| match source.kind() {
                ErrorKind::AddrInUse if first > 0 => UpError::PortTaken { port: first },
                _ => UpError::Port { port: first, source },
            })?;
        let next = if first == 0 { None } else { first.checked_add(1) };
        let next_https = (first > 0).then_some(FIRST_HTTPS_PORT);
        let reserved = Vec::from_iter(socket);
        Ok((Self { next, next_https, excluded: Vec::new(), udp_error: None, reserved }, address))
    }

    /// Leaves `port` to another program, even if it is free now.
    pub(crate) fn exclude(&mut self, port: Option<u16>) {
        self.excluded.extend(port);
    }

    /// The next port, or a free one if that is in use.
    pub(crate) fn reserve_next(&mut self) -> Result<SocketAddr, UpError> {
        self.reserve_next_at(LOOPBACK, "--port")
    }

    /// Like [`Self::reserve_next`], on `ip`. `option` is the flag to name in errors.
    pub(crate) fn reserve_next_at(
        &mut self,
        ip: IpAddr,
        option: &str,
    ) -> Result<SocketAddr, UpError> {
        let wanted = self.advance();
        self.reserve_or_any(ip, wanted, option)
    }

    /// Reserves `port` at `ip`, unless it is unavailable or excluded.
    pub(crate) fn try_reserve(&mut self, ip: IpAddr, port: u16) -> Option<SocketAddr> {
        let port = Some(port).filter(|port| !self.excluded.contains(port))?;
        let (address, socket) = reserve_port(ip, port).ok()?;
        self.reserved.extend(socket);
        Some(address)
    }

    /// Reserves exactly this address. `option` is the flag to name in errors.
    pub(crate) fn reserve_exact(
        &mut self,
        address: SocketAddr,
        option: &str,
    ) -> Result<SocketAddr, UpError> {
        let (address, socket) = reserve_port(address.ip(), address.port()).map_err(|source| {
            UpError::Option(format!("{option} {address}: cannot listen: {source}"))
        })?;
        self.reserved.extend(socket);
        Ok(address)
    }

    /// Why UDP is unavailable, if reserving an HTTPS port has shown that.
    pub(crate) fn udp_error(&self) -> Option<&io::Error> {
        self.udp_error.as_ref()
    }

    /// Reserves the next HTTPS port, or a free one if that is in use. The UDP port for HTTP/3 is
    /// checked to be free, but not reserved: a reserving socket would receive the node's datagrams.
    pub(crate) fn reserve_https(&mut self) -> Result<SocketAddr, UpError> {
        loop {
            let wanted = self.next_https;
            self.next_https = wanted.and_then(|port| port.checked_add(1));
            if wanted.is_some_and(|port| self.excluded.contains(&port)) {
                continue;
            }
            let address = self.reserve_or_any(LOOPBACK, wanted, "--port")?;
            match UdpSocket::bind(address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
                Err(error) => self.udp_error = Some(error), // no other port would help
                Ok(_free) => {}
            }
            return Ok(address);
        }
    }

    fn reserve_or_any(
        &mut self,
        ip: IpAddr,
        wanted: Option<u16>,
        option: &str,
    ) -> Result<SocketAddr, UpError> {
        let (address, socket) = wanted
            .and_then(|port| reserve_port(ip, port).ok())
            .map_or_else(|| reserve_port(ip, 0), Ok)
            .map_err(|source| match ip {
                LOOPBACK => UpError::Port { port: 0, source },
                _ => UpError::Option(format!("{option} {ip}: cannot listen: {source}")),
            })?;
        self.reserved.extend(socket);
        Ok(address)
    }

    /// A listener of this process at the next port, or at a free one if that is in use.
    pub(crate) fn listen_next(&mut self) -> Result<TcpListener, UpError> {
        let wanted = self.advance();
        wanted.and_then(|port| listen_on(port).ok()).map_or_else(listen_anywhere, Ok)
    }

    /// The next port in sequence; `None` means any free one. An excluded port is treated as taken.
    fn advance(&mut self) -> Option<u16> {
        let wanted = self.next;
        self.next = wanted.and_then(|port| port.checked_add(1));
        wanted.filter(|port| !self.excluded.contains(port))
    }
}

/// A listener of this process at any free port.
pub(crate) fn listen_anywhere() -> Result<TcpListener, UpError> {
    listen_on(0).map_err(|source| UpError::Port { port: 0, source })
}

fn listen_on(port: u16) -> io::Result<TcpListener> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    platform::check_wildcard_listener(address)?;
    let socket = bind_socket(address, |socket| socket.set_reuse_address(true))?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Reserves `port` at `ip`; 0 is any free one.
fn reserve_port(ip: IpAddr, port: u16) -> io::Result<(SocketAddr, Option<Socket>)> {
    platform::check_wildcard_listener(SocketAddr::new(ip, port))?;
    let probe = bind_socket(SocketAddr::new(ip, port), |socket| {
        socket.set_reuse_address(true) // ignores old connections in TIME_WAIT
    })?;
    probe.listen(1)?; // only `listen` detects another listener
    let address = probe
        .local_addr()?
        .as_socket()
        .ok_or_else(|| io::Error::other("a TCP socket has no address"))?;
    probe.set_reuse_port(true)?;
    let reservation = bind_socket(address, |socket| {
        socket.set_reuse_address(true)?; // another program's connections may be in TIME_WAIT
        socket.set_reuse_port(true)
    })?;
    reservation.set_reuse_address(false)?; // or any program with that option could take the port
    Ok((address, platform::keep_reservation(reservation, address)))
}

fn bind_socket(
    address: SocketAddr,
    prepare: impl FnOnce(&Socket) -> io::Result<()>,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    prepare(&socket)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};

    use socket2::Socket;

    use super::{FIRST_HTTPS_PORT, Ports, bind_socket};
    use crate::error::UpError;

    /// Listens like a node.
    fn node(address: SocketAddr) -> std::io::Result<Socket> {
        let socket = bind_socket(address, |socket| {
            socket.set_reuse_address(true)?;
            socket.set_reuse_port(true)
        })?;
        socket.listen(16)?;
        Ok(socket)
    }

    #[test]
    fn nodes_can_reuse_their_reserved_port() {
        let (_ports, address) = Ports::starting_at(0).unwrap();
        for _ in 0..3 {
            let listener: TcpListener = node(address).unwrap().into();
            let mut client = TcpStream::connect(address).unwrap();
            let (mut accepted, _) = listener.accept().unwrap();
            client.write_all(b"x").unwrap();
            accepted.read_exact(&mut [0]).unwrap();
            // The node dies with an open connection, which must not block its port.
            drop((accepted, listener));
            assert!(TcpListener::bind(address).is_err(), "the port is not up for grabs");
        }
    }

    #[test]
    fn reserves_a_port_that_another_program_has_just_left() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = other.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        drop(other.accept().unwrap()); // the side that closes first stays in TIME_WAIT
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, other));
        let _reserved = Ports::starting_at(address.port()).unwrap();
        assert!(TcpListener::bind(address).is_err(), "the port is not up for grabs");
        node(address).unwrap();
    }

    #[test]
    fn detects_foreign_and_shared_listeners() {
        let plain = TcpListener::bind("127.0.0.1:0").unwrap();
        let everywhere = TcpListener::bind("0.0.0.0:0").unwrap();
        let shared = node("127.0.0.1:0".parse().unwrap()).unwrap();
        let shared_port = shared.local_addr().unwrap().as_socket().unwrap().port();
        let (_ours, reserved) = Ports::starting_at(0).unwrap();
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        for taken in [port(&plain), port(&everywhere), shared_port, reserved.port()] {
            let error = Ports::starting_at(taken).unwrap_err();
            assert!(matches!(error, UpError::PortTaken { port } if port == taken), "{error}");
        }
    }

    #[test]
    fn uses_following_ports_or_free_ones() {
        // Four consecutive free ports below the range of ephemeral ports, which may be busy.
        // Another process may still take one.
        for first in (20_000..32_000).step_by(4) {
            let Ok((mut ports, front)) = Ports::starting_at(first) else { continue };
            let Ok(taken) = TcpListener::bind(("127.0.0.1", first + 2)) else { continue };
            let got = [(); 3].map(|()| ports.reserve_next().unwrap().port());
            if got[0] != first + 1 || got[2] != first + 3 {
                continue;
            }
            assert_eq!(front.port(), first);
            assert_ne!(got[1], taken.local_addr().unwrap().port());
            return;
        }
        panic!("no four ports in a row are free");
    }

    #[test]
    fn leaves_a_port_to_a_server_that_starts_later() {
        let (mut ports, front) =
            (20_000..32_000).find_map(|port| Ports::starting_at(port).ok()).unwrap();
        ports.exclude(Some(front.port() + 1));
        assert_ne!(ports.reserve_next().unwrap().port(), front.port() + 1);
        ports.exclude(Some(FIRST_HTTPS_PORT));
        assert_ne!(ports.reserve_https().unwrap().port(), FIRST_HTTPS_PORT);
    }

    #[test]
    fn reservations_are_distinct_up_to_the_last_port() {
        let (mut ports, first) = Ports::starting_at(0).unwrap();
        let rest = (0..50).map(|_| ports.reserve_next().unwrap());
        let all: BTreeSet<_> = rest.chain([first]).collect();
        assert_eq!(all.len(), 51);
        if let Ok((mut ports, last)) = Ports::starting_at(u16::MAX) {
            assert_eq!(last.port(), u16::MAX);
            assert_ne!(ports.reserve_next().unwrap().port(), 0);
        }
    }
}
