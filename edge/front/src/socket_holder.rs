//! Holds listening sockets that survive restarts of front doors.
//!
//! One process ([`hold_sockets`]) opens the sockets and keeps them open, but never reads from them.
//! Any number of front doors get them from it. While one of them restarts, new connections wait in
//! the backlog of the shared socket.
//!
//! `SO_REUSEPORT` would not do: a closing listener loses its queue without
//! `net.ipv4.tcp_migrate_req`, a hung process keeps its share of the connections, and all
//! listeners fail when the container of their network namespace restarts.
//!
//! A client of its Unix socket writes `tcp 0.0.0.0:8080`, `udp 0.0.0.0:53` or `quic 0.0.0.0:443`
//! and a line feed. The response is one message: the socket itself (`SCM_RIGHTS`), or an error
//! text.
//!
//! # Invariants
//! - All requests for an address get the same socket, as long as the holder runs. The exception is
//!   `quic`: a connection has its state in one process, and the kernel delivers all of its
//!   datagrams to one socket.
//! - A client's connection to the holder stays open. If it closes, the holder has stopped, and with
//!   it, in a container, the network of its sockets.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::error::NodeError;
use meridian_control_node::sys;
use meridian_control_node::sys::socket_passing::send_sockets;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Max sockets per holder. A front door needs at most five.
const MAX_SOCKETS: usize = 16;

/// Limit of concurrent clients.
const MAX_CLIENTS: usize = 64;

/// Max length of a request; enough for an IPv6 address with its port.
const MAX_REQUEST_LEN: u64 = 128;

/// Pause after a failed accept: most likely there are no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Opens sockets and passes them to the clients at `path`, until it is dropped.
///
/// # Errors
/// If another holder runs at `path`, or the path cannot be created.
pub async fn hold_sockets(path: &Path) -> Result<(), NodeError> {
    let to_error = |source| NodeError::Holder { path: path.to_owned(), source };
    let listener = bind(path).map_err(to_error)?;
    tracing::info!(path = %path.display(), "ready to pass on sockets");
    accept_clients(&listener, &SocketTable::default()).await;
    Ok(())
}

/// Listens at `path`, and replaces a stale socket file left by an earlier holder.
fn bind(path: &Path) -> io::Result<UnixListener> {
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)?;
        }
        Err(_) => {} // most likely the path does not exist; otherwise `bind` reports the problem
    }
    UnixListener::bind(path)
}

/// The opened sockets, keyed by request line.
type SocketTable = Arc<Mutex<BTreeMap<String, OwnedFd>>>;

async fn accept_clients(listener: &UnixListener, sockets: &SocketTable) {
    let permits = Arc::new(Semaphore::new(MAX_CLIENTS));
    let mut clients = JoinSet::new();
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let sockets = Arc::clone(sockets);
                clients.spawn(async move {
                    if let Err(error) = serve_client(stream, &sockets).await {
                        tracing::warn!(%error, "cannot pass on a socket");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
        while clients.try_join_next().is_some() {}
    }
}

/// Serves one client until it disconnects.
async fn serve_client(stream: UnixStream, sockets: &SocketTable) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut request = String::new();
        if (&mut stream).take(MAX_REQUEST_LEN).read_line(&mut request).await? == 0 {
            return Ok(());
        }
        match get_or_open(sockets, request.trim_end()) {
            Ok(socket) => send_socket(stream.get_ref(), &socket).await?,
            Err(error) => stream.write_all(error.to_string().as_bytes()).await?,
        }
    }
}

/// Returns the socket for the line `request`, and opens it on first use. `quic` always gets a new
/// socket.
fn get_or_open(sockets: &SocketTable, request: &str) -> io::Result<OwnedFd> {
    let (kind, address) = request.split_once(' ').unwrap_or_default();
    if let ("quic", Ok(address)) = (kind, address.parse()) {
        return Ok(sys::shared_datagram_socket(address)?.into());
    }
    // A change is a single insertion, so the table is valid even after a panic.
    let mut sockets = sockets.lock();
    if let Some(socket) = sockets.get(request) {
        return socket.try_clone();
    }
    if sockets.len() == MAX_SOCKETS {
        return Err(io::Error::other(format!("the limit of {MAX_SOCKETS} sockets is reached")));
    }
    let socket: OwnedFd = match (kind, address.parse()) {
        ("tcp", Ok(address)) => sys::bind_listener(address)?.into(),
        ("udp", Ok(address)) => sys::datagram_socket(address)?.into(),
        _ => return Err(io::Error::other("invalid request for a socket")),
    };
    tracing::info!(socket = request, "socket opened");
    sockets.insert(request.to_owned(), socket.try_clone()?);
    Ok(socket)
}

async fn send_socket(stream: &UnixStream, socket: &OwnedFd) -> io::Result<()> {
    stream.async_io(Interest::WRITABLE, || send_sockets(stream, b'+', &[socket])).await
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::{SocketTable, get_or_open};

    #[test]
    fn each_front_door_has_a_socket_of_its_own_for_http3() {
        let held = SocketTable::default();
        let first: UdpSocket = get_or_open(&held, "quic 127.0.0.1:0").unwrap().into();
        let address = first.local_addr().unwrap();
        let second: UdpSocket = get_or_open(&held, &format!("quic {address}")).unwrap().into();
        assert_eq!(second.local_addr().unwrap(), address);
        assert!(held.lock().is_empty(), "one that is kept would get datagrams, too");
    }
}
