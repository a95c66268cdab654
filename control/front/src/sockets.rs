//! The sockets of a front door: its own, or those of a holder.
//!
//! `holder.rs` describes the protocol between the two and its purpose.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use meridian_control_node::sys::datagrams::Datagrams;
use meridian_control_node::sys::socket_passing::receive_sockets;
use meridian_control_node::sys::{self, TcpListener, handover};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::error::NodeError;
use crate::start::listen;

/// Time limit for an answer of the holder, which is immediate.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long clients wait at startup until this front door, or another one, knows an edge. After
/// that they get errors.
const OPENING: Duration = Duration::from_secs(5);

/// The source of a front door's sockets.
#[derive(Debug)]
pub(crate) enum Sockets {
    /// Opens them itself.
    Own,
    /// Gets them from the holder at the other end.
    Held(UnixStream),
}

impl Sockets {
    /// Connects to the holder at that path, if there is one.
    pub(crate) async fn of(holder: Option<&Path>) -> Result<Self, NodeError> {
        let Some(path) = holder else { return Ok(Self::Own) };
        let stream = UnixStream::connect(path).await;
        stream.map(Self::Held).map_err(|source| NodeError::Holder { path: path.to_owned(), source })
    }

    /// A listener at `address`; `key` is its name in the configuration.
    pub(crate) async fn listen(
        &mut self,
        key: &'static str,
        address: SocketAddr,
    ) -> Result<(TcpListener, SocketAddr), NodeError> {
        let Self::Held(holder) = self else { return listen(key, address).await };
        let broken = |source| NodeError::Listen { key, address, source };
        let socket = take(holder, "tcp", address).await.map_err(broken)?;
        let listener = sys::taken_listener(socket).map_err(broken)?;
        let bound = listener.local_addr().map_err(broken)?;
        Ok((listener, bound))
    }

    /// A UDP socket at `address`.
    pub(crate) async fn datagrams(&mut self, address: SocketAddr) -> io::Result<Datagrams> {
        match self {
            Self::Own => sys::datagrams(address).await,
            Self::Held(holder) => sys::taken_datagrams(take(holder, "udp", address).await?),
        }
    }

    /// A socket for HTTP/3 at `address`, that of `tls.listen`.
    pub(crate) async fn quic(&mut self, address: SocketAddr) -> Result<UdpSocket, NodeError> {
        let taken = match self {
            Self::Own => sys::shared_datagram_socket(address),
            Self::Held(holder) => take(holder, "quic", address).await.map(UdpSocket::from),
        };
        taken.map_err(|error| {
            let source = io::Error::new(error.kind(), format!("UDP, for HTTP/3: {error}"));
            NodeError::Listen { key: "tls.listen", address, source }
        })
    }

    /// How long it may collect the edges before it accepts connections. Other front doors may
    /// accept those of a shared socket meanwhile. A process that this one replaces knows edges, so it goes on
    /// until this one does, too, and ends it if that takes too long.
    pub(crate) fn patience(&self) -> Duration {
        if handover::has_predecessor() {
            return Duration::MAX;
        }
        match self {
            Self::Own => Duration::ZERO,
            Self::Held(_) => OPENING,
        }
    }

    /// Returns when the sockets become useless, because their holder has ended.
    pub(crate) async fn lost(self) {
        match self {
            Self::Own => std::future::pending().await,
            // The holder only answers requests, so any event means its end.
            Self::Held(mut holder) => drop(holder.read(&mut [0]).await),
        }
    }
}

async fn take(holder: &mut UnixStream, kind: &str, address: SocketAddr) -> io::Result<OwnedFd> {
    holder.write_all(format!("{kind} {address}\n").as_bytes()).await?;
    let answer = holder.async_io(Interest::READABLE, || received(holder));
    tokio::time::timeout(PATIENCE, answer).await?
}

/// The socket of one answer, or an error.
fn received(holder: &UnixStream) -> io::Result<OwnedFd> {
    let mut words = [0; 256];
    let (length, mut sockets) = receive_sockets(holder, &mut words)?;
    sockets.pop().ok_or_else(|| {
        let words = String::from_utf8_lossy(words.get(..length).unwrap_or_default());
        io::Error::other(format!("the holder refused: {words}"))
    })
}
