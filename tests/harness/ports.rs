//! Reserved ports.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

/// Reserves a port while the socket lives. It never listens, so a process that binds the port with
/// `SO_REUSEPORT` gets all connections. The port is free for datagrams, too.
pub fn reserve_port() -> Socket {
    loop {
        let socket = reserved();
        if UdpSocket::bind(bound_address(&socket)).is_ok() {
            return socket;
        }
    }
}

fn reserved() -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.set_reuse_port(true).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
    socket
}

/// The local address of a reserved port.
pub fn bound_address(socket: &Socket) -> SocketAddr {
    socket.local_addr().unwrap().as_socket().unwrap()
}
