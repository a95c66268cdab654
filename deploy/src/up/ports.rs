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

use crate::up::error::UpError;

/// Backlog of our own listeners.
const BACKLOG: i32 = 1_024;

/// The port of the front door for HTTPS; those of the edges follow.
const HTTPS: u16 = 8_443;

/// Where nodes listen, but for what `--listen` and `--console` open.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Ports in the order of their use. Dropping it releases them.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The next port; `None`: any free port.
    next: Option<u16>,
    /// The same for HTTPS.
    next_https: Option<u16>,
    /// The port of a web server that may start later: no node takes it.
    left: Vec<u16>,
    /// Why no node can speak HTTP/3 here.
    no_datagrams: Option<io::Error>,
    held: Vec<Socket>,
}

impl Ports {
    /// Ports from `first` on; 0: only free ports. Fails if the first one is in use.
    pub(crate) fn from(first: u16) -> Result<(Self, SocketAddr), UpError> {
        let (address, socket) = reserve(LOOPBACK, first).map_err(|source| match source.kind() {
            ErrorKind::AddrInUse if first > 0 => UpError::PortTaken { port: first },
            _ => UpError::Port { port: first, source },
        })?;
        let next = if first == 0 { None } else { first.checked_add(1) };
        let next_https = (first > 0).then_some(HTTPS);
        let held = Vec::from_iter(socket);
        Ok((Self { next, next_https, left: Vec::new(), no_datagrams: None, held }, address))
    }

    /// Leaves `port` to another program, even if it is free now.
    pub(crate) fn leave(&mut self, port: Option<u16>) {
        self.left.extend(port);
    }

    /// The next port, or a free one if that is in use.
    pub(crate) fn next(&mut self) -> Result<SocketAddr, UpError> {
        self.next_at(LOOPBACK, "--port")
    }

    /// The same at an address of this machine, or at all of them, which `option` names.
    pub(crate) fn next_at(&mut self, ip: IpAddr, option: &str) -> Result<SocketAddr, UpError> {
        let wanted = self.advance();
        self.hold(ip, wanted, option)
    }

    /// Exactly this port, which `option` names.
    pub(crate) fn exactly(
        &mut self,
        address: SocketAddr,
        option: &str,
    ) -> Result<SocketAddr, UpError> {
        let (address, socket) = reserve(address.ip(), address.port()).map_err(|source| {
            UpError::Option(format!("{option} {address}: cannot listen: {source}"))
        })?;
        self.held.extend(socket);
        Ok(address)
    }

    /// Why this machine takes no datagrams, if a port for HTTPS has shown it.
    pub(crate) fn no_datagrams(&self) -> Option<&io::Error> {
        self.no_datagrams.as_ref()
    }

    /// The next port for HTTPS, or a free one if that is in use. It is free for datagrams, too, for HTTP/3.
    /// It is not reserved for them: such a socket would take datagrams from the node.
    pub(crate) fn next_https(&mut self) -> Result<SocketAddr, UpError> {
        loop {
            let wanted = self.next_https;
            self.next_https = wanted.and_then(|port| port.checked_add(1));
            if wanted.is_some_and(|port| self.left.contains(&port)) {
                continue;
            }
            let address = self.hold(LOOPBACK, wanted, "--port")?;
            match UdpSocket::bind(address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
                Err(error) => self.no_datagrams = Some(error), // no other port would help
                Ok(_free) => {}
            }
            return Ok(address);
        }
    }

    fn hold(
        &mut self,
        ip: IpAddr,
        wanted: Option<u16>,
        option: &str,
    ) -> Result<SocketAddr, UpError> {
        let (address, socket) = wanted
            .and_then(|port| reserve(ip, port).ok())
            .map_or_else(|| reserve(ip, 0), Ok)
            .map_err(|source| match ip {
                LOOPBACK => UpError::Port { port: 0, source },
                _ => UpError::Option(format!("{option} {ip}: cannot listen: {source}")),
            })?;
        self.held.extend(socket);
        Ok(address)
    }

    /// A listener of this process at the next port, or at a free one if that is in use.
    pub(crate) fn listen(&mut self) -> Result<TcpListener, UpError> {
        let wanted = self.advance();
        wanted.and_then(|port| listen(port).ok()).map_or_else(listen_anywhere, Ok)
    }

    /// The next port in the order; `None`: any free one. A port that is left to others counts as taken.
    fn advance(&mut self) -> Option<u16> {
        let wanted = self.next;
        self.next = wanted.and_then(|port| port.checked_add(1));
        wanted.filter(|port| !self.left.contains(port))
    }
}

/// A listener of this process at any free port.
pub(crate) fn listen_anywhere() -> Result<TcpListener, UpError> {
    listen(0).map_err(|source| UpError::Port { port: 0, source })
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    platform::check_wildcard_listener(address)?;
    let socket = socket(address, |socket| socket.set_reuse_address(true))?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Reserves `port` at `ip`; 0 is any free one.
fn reserve(ip: IpAddr, port: u16) -> io::Result<(SocketAddr, Option<Socket>)> {
    platform::check_wildcard_listener(SocketAddr::new(ip, port))?;
    let test = socket(SocketAddr::new(ip, port), |socket| {
        socket.set_reuse_address(true) // ignores old connections in TIME_WAIT
    })?;
    test.listen(1)?; // only `listen` detects another listener
    let address = test
        .local_addr()?
        .as_socket()
        .ok_or_else(|| io::Error::other("a TCP socket has no address"))?;
    test.set_reuse_port(true)?;
    let held = socket(address, |socket| socket.set_reuse_port(true))?;
    Ok((address, platform::keep_reservation(held, address)))
}

fn socket(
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

    use super::{HTTPS, Ports, socket};
    use crate::up::error::UpError;

    /// Listens like a node.
    fn node(address: SocketAddr) -> std::io::Result<Socket> {
        let socket = socket(address, |socket| {
            socket.set_reuse_address(true)?;
            socket.set_reuse_port(true)
        })?;
        socket.listen(16)?;
        Ok(socket)
    }

    #[test]
    fn nodes_can_reuse_their_reserved_port() {
        let (_ports, address) = Ports::from(0).unwrap();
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
    fn detects_foreign_and_shared_listeners() {
        let plain = TcpListener::bind("127.0.0.1:0").unwrap();
        let everywhere = TcpListener::bind("0.0.0.0:0").unwrap();
        let shared = node("127.0.0.1:0".parse().unwrap()).unwrap();
        let shared_port = shared.local_addr().unwrap().as_socket().unwrap().port();
        let (_ours, reserved) = Ports::from(0).unwrap();
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        for taken in [port(&plain), port(&everywhere), shared_port, reserved.port()] {
            let error = Ports::from(taken).unwrap_err();
            assert!(matches!(error, UpError::PortTaken { port } if port == taken), "{error}");
        }
    }

    #[test]
    fn uses_following_ports_or_free_ones() {
        // Four consecutive free ports below the range of ephemeral ports, which may be busy.
        // Another process may still take one.
        for first in (20_000..32_000).step_by(4) {
            let Ok((mut ports, front)) = Ports::from(first) else { continue };
            let Ok(taken) = TcpListener::bind(("127.0.0.1", first + 2)) else { continue };
            let got = [(); 3].map(|()| ports.next().unwrap().port());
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
        let (mut ports, front) = (20_000..32_000).find_map(|port| Ports::from(port).ok()).unwrap();
        ports.leave(Some(front.port() + 1));
        assert_ne!(ports.next().unwrap().port(), front.port() + 1);
        ports.leave(Some(HTTPS));
        assert_ne!(ports.next_https().unwrap().port(), HTTPS);
    }

    #[test]
    fn reservations_are_distinct_up_to_the_last_port() {
        let (mut ports, first) = Ports::from(0).unwrap();
        let rest = (0..50).map(|_| ports.next().unwrap());
        let all: BTreeSet<_> = rest.chain([first]).collect();
        assert_eq!(all.len(), 51);
        if let Ok((mut ports, last)) = Ports::from(u16::MAX) {
            assert_eq!(last.port(), u16::MAX);
            assert_ne!(ports.next().unwrap().port(), 0);
        }
    }
}
