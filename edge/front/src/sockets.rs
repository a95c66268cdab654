//! The sockets of a front door: opened directly, or received from a socket holder.
//!
//! `socket_holder.rs` describes the protocol between the two and its purpose.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use meridian_control_node::error::NodeError;
use meridian_control_node::sys::datagrams::DatagramSocket;
use meridian_control_node::sys::socket_passing::receive_sockets;
use meridian_control_node::sys::{self, TcpListener, handover};
use meridian_edge_http::listeners::listen;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// Timeout for a response of the holder, which is normally immediate.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long clients wait at startup until this front door, or another one, knows an edge. After
/// that they get errors.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The source of a front door's sockets.
#[derive(Debug)]
pub(crate) enum Sockets {
    /// The front door opens its sockets itself.
    Direct,
    /// The front door receives its sockets from the holder over this connection.
    Holder(UnixStream),
}

impl Sockets {
    /// Connects to the socket holder, if a path is configured.
    pub(crate) async fn connect(holder: Option<&Path>) -> Result<Self, NodeError> {
        let Some(path) = holder else { return Ok(Self::Direct) };
        let stream = UnixStream::connect(path).await;
        stream
            .map(Self::Holder)
            .map_err(|source| NodeError::Holder { path: path.to_owned(), source })
    }

    /// A listener at `address`; `key` is its name in the configuration.
    pub(crate) async fn listen(
        &mut self,
        key: &'static str,
        address: SocketAddr,
    ) -> Result<(TcpListener, SocketAddr), NodeError> {
        let Self::Holder(holder) = self else { return listen(key, address).await };
        let to_error = |source| NodeError::Listen { key, address, source };
        let socket = request_socket(holder, "tcp", address).await.map_err(to_error)?;
        let listener = sys::listener_from_fd(socket).map_err(to_error)?;
        let bound = listener.local_addr().map_err(to_error)?;
        Ok((listener, bound))
    }

    /// A UDP socket at `address`.
    pub(crate) async fn bind_udp(&mut self, address: SocketAddr) -> io::Result<DatagramSocket> {
        match self {
            Self::Direct => sys::bind_datagrams(address).await,
            Self::Holder(holder) => {
                sys::datagrams_from_fd(request_socket(holder, "udp", address).await?)
            }
        }
    }

    /// A UDP socket for HTTP/3 at `address`, which is the address of `tls.listen`.
    pub(crate) async fn bind_quic(&mut self, address: SocketAddr) -> Result<UdpSocket, NodeError> {
        let socket = match self {
            Self::Direct => sys::shared_datagram_socket(address),
            Self::Holder(holder) => {
                request_socket(holder, "quic", address).await.map(UdpSocket::from)
            }
        };
        socket.map_err(|error| {
            let source = io::Error::new(error.kind(), format!("UDP, for HTTP/3: {error}"));
            NodeError::Listen { key: "tls.listen", address, source }
        })
    }

    /// How long to wait for a first edge before accepting connections. Meanwhile, other front doors
    /// may accept from a shared socket. During an upgrade there is no limit: the old process keeps
    /// serving until the new one has a usable edge, and kills the new one if that takes too long.
    pub(crate) fn ready_timeout(&self) -> Duration {
        if handover::has_predecessor() {
            return Duration::MAX;
        }
        match self {
            Self::Direct => Duration::ZERO,
            Self::Holder(_) => STARTUP_TIMEOUT,
        }
    }

    /// Returns when the holder has exited, which makes the sockets useless.
    pub(crate) async fn wait_for_holder_exit(self) {
        match self {
            Self::Direct => std::future::pending().await,
            // The holder only writes in response to requests, so any event means that it has
            // exited.
            Self::Holder(mut holder) => drop(holder.read(&mut [0]).await),
        }
    }
}

async fn request_socket(
    holder: &mut UnixStream,
    kind: &str,
    address: SocketAddr,
) -> io::Result<OwnedFd> {
    holder.write_all(format!("{kind} {address}\n").as_bytes()).await?;
    let response = holder.async_io(Interest::READABLE, || receive_socket(holder));
    tokio::time::timeout(HOLDER_TIMEOUT, response).await?
}

/// Reads one response: a socket, or an error.
fn receive_socket(holder: &UnixStream) -> io::Result<OwnedFd> {
    let mut message = [0; 256];
    let (length, mut sockets) = receive_sockets(holder, &mut message)?;
    sockets.pop().ok_or_else(|| {
        let message = String::from_utf8_lossy(message.get(..length).unwrap_or_default());
        io::Error::other(format!("the holder refused: {message}"))
    })
}
