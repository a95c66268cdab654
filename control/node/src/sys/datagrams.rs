//! UDP sockets that reply from the address that received the datagram.
//!
//! A socket that listens on all addresses would use the system's preferred one, and the client
//! would drop the reply.

pub use self::system::DatagramSocket;

#[cfg(not(feature = "simulation"))]
mod system {
    use std::io::{self, IoSlice, IoSliceMut};
    use std::net::SocketAddr;
    use std::os::fd::AsRawFd;

    use nix::cmsg_space;
    use nix::libc::{in_addr, in_pktinfo, in6_pktinfo};
    use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
        setsockopt,
    };
    use tokio::io::Interest;
    use tokio::net::UdpSocket;

    use crate::sys::handover::SocketOffer;

    /// A UDP socket, which is offered to the process that replaces this one.
    #[derive(Debug)]
    pub struct DatagramSocket {
        _offer: SocketOffer,
        socket: UdpSocket,
    }

    /// The sender of a datagram, and the local address that received it.
    #[derive(Debug, Clone, Copy)]
    pub struct ReplyPath {
        pub from: SocketAddr,
        to: Option<PacketInfo>,
    }

    #[derive(Debug, Clone, Copy)]
    enum PacketInfo {
        V4(in_pktinfo),
        V6(in6_pktinfo),
    }

    impl DatagramSocket {
        /// Wraps `socket`, which must be non-blocking.
        pub fn from_std(socket: std::net::UdpSocket) -> io::Result<Self> {
            if socket.local_addr()?.is_ipv6() {
                setsockopt(&socket, Ipv6RecvPacketInfo, &true)?; // covers IPv4, too
            } else {
                setsockopt(&socket, Ipv4PacketInfo, &true)?;
            }
            let offer = SocketOffer::new(&socket)?;
            Ok(Self { _offer: offer, socket: UdpSocket::from_std(socket)? })
        }

        /// Receives a datagram into `buffer`, and returns its length and reply path.
        pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReplyPath)> {
            self.socket
                .async_io(Interest::READABLE, || receive_with_path(&self.socket, buffer))
                .await
        }

        /// Sends `bytes` back along `route`.
        pub async fn reply(&self, bytes: &[u8], route: ReplyPath) -> io::Result<()> {
            let source = match &route.to {
                Some(PacketInfo::V4(to)) => Some(ControlMessage::Ipv4PacketInfo(to)),
                Some(PacketInfo::V6(to)) => Some(ControlMessage::Ipv6PacketInfo(to)),
                None => None,
            };
            let bytes = [IoSlice::new(bytes)];
            let to = SockaddrStorage::from(route.from);
            let send = || {
                let flags = MsgFlags::empty();
                sendmsg(self.socket.as_raw_fd(), &bytes, source.as_slice(), flags, Some(&to))?;
                Ok(())
            };
            self.socket.async_io(Interest::WRITABLE, send).await
        }
    }

    fn receive_with_path(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, ReplyPath)> {
        let mut space = cmsg_space!(in_pktinfo, in6_pktinfo);
        let mut buffer = [IoSliceMut::new(buffer)];
        let socket = socket.as_raw_fd();
        let flags = MsgFlags::empty();
        let message = recvmsg::<SockaddrStorage>(socket, &mut buffer, Some(&mut space), flags)?;
        // Interface index 0 lets the kernel choose the interface for replies.
        let to = message.cmsgs()?.find_map(|reported| match reported {
            ControlMessageOwned::Ipv4PacketInfo(to) => {
                // macOS reports the local address only in `ipi_addr`.
                let local = if to.ipi_spec_dst.s_addr == 0 { to.ipi_addr } else { to.ipi_spec_dst };
                let ipi_addr = in_addr { s_addr: 0 };
                Some(PacketInfo::V4(in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: local, ipi_addr }))
            }
            ControlMessageOwned::Ipv6PacketInfo(to) => {
                Some(PacketInfo::V6(in6_pktinfo { ipi6_ifindex: 0, ..to }))
            }
            _ => None,
        });
        let from =
            message.address.as_ref().and_then(to_socket_addr).ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, ReplyPath { from, to }))
    }

    fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
        let v4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
    }
}

/// The simulated network, with one address per host.
#[cfg(feature = "simulation")]
mod system {
    use std::io;
    use std::net::SocketAddr;

    use turmoil::net::UdpSocket;

    /// A UDP socket.
    pub struct DatagramSocket(pub UdpSocket);

    /// The sender of a datagram.
    #[derive(Debug, Clone, Copy)]
    pub struct ReplyPath {
        pub from: SocketAddr,
    }

    impl DatagramSocket {
        /// Receives a datagram, and returns its length and reply path.
        pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReplyPath)> {
            self.0.recv_from(buffer).await.map(|(length, from)| (length, ReplyPath { from }))
        }

        /// Sends a reply.
        pub async fn reply(&self, bytes: &[u8], route: ReplyPath) -> io::Result<()> {
            self.0.send_to(bytes, route.from).await.map(drop)
        }
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "simulation")))] // macOS has only 127.0.0.1
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use socket2::{Domain, Socket, Type};
    use tokio::net::UdpSocket;

    use super::DatagramSocket;

    /// A socket for all addresses that receives only local traffic.
    fn everywhere(address: &str) -> (DatagramSocket, u16) {
        let address: SocketAddr = address.parse().unwrap();
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None).unwrap();
        socket.bind_device(Some(b"lo")).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket.bind(&address.into()).unwrap();
        let port = socket.local_addr().unwrap().as_socket().unwrap().port();
        (DatagramSocket::from_std(socket.into()).unwrap(), port)
    }

    #[tokio::test]
    async fn answers_come_from_the_receiving_address() {
        for all in ["0.0.0.0:0", "[::]:0"] {
            let (server, port) = everywhere(all);
            for asked in [[127, 0, 0, 2], [127, 0, 0, 3]] {
                let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
                let asked = SocketAddr::from((asked, port));
                client.send_to(b"ping", asked).await.unwrap();
                let mut buffer = [0; 16];
                let (length, route) = server.receive(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..length], b"ping");
                server.reply(b"pong", route).await.unwrap();
                let (length, from) = client.recv_from(&mut buffer).await.unwrap();
                assert_eq!((&buffer[..length], from), (&b"pong"[..], asked), "{all}");
            }
        }
    }
}
