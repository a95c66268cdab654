//! Ports that no other test can get while nothing listens on them.

use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};

/// Keeps `address` bound. Connections are refused unless a listener is there, too.
pub(crate) fn reserve_port(address: SocketAddr) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.set_reuse_port(true).unwrap();
    socket.bind(&address.into()).unwrap();
    socket
}

/// Reserves a free port.
pub(crate) fn reserved() -> (Socket, SocketAddr) {
    let socket = reserve_port(SocketAddr::from(([127, 0, 0, 1], 0)));
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}
