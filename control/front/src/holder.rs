//! Holds listening sockets that survive restarts of front doors.
//!
//! One process ([`hold`]) opens the sockets and keeps them open, but never reads from them. Any
//! number of front doors get them from it. While one of them restarts, new connections wait in the
//! queue of the shared socket.
//!
//! A client of its Unix socket writes `tcp 0.0.0.0:8080`, `udp 0.0.0.0:53` or `quic 0.0.0.0:443` and a line feed.
//! The answer is one message: the socket itself (`SCM_RIGHTS`), or an error text.
//!
//! # Invariants
//! - All requests for an address get the same socket, as long as the holder runs. Not for `quic`: a connection has
//!   its state in one process, and the kernel brings all of its datagrams to one socket.
//! - The connection for a socket stays open. Its end shows that the holder has stopped, and with
//!   it, in a container, the network of its sockets.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_node::sys::socket_passing::send_sockets;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::error::NodeError;

/// Sockets that one holder keeps: a front door takes five of them at most.
const MAX_SOCKETS: usize = 16;

/// Limit of concurrent clients.
const MAX_TAKERS: usize = 64;

/// The longest request: an IPv6 address with its port is shorter.
const LONGEST: u64 = 128;

/// Pause after a failed accept: most likely there are no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Opens sockets and passes them to the clients at `path`, until it is dropped.
///
/// # Errors
/// If another holder runs at `path`, or the path cannot be created.
pub async fn hold(path: &Path) -> Result<(), NodeError> {
    let broken = |source| NodeError::Holder { path: path.to_owned(), source };
    let listener = bind(path).map_err(broken)?;
    tracing::info!(path = %path.display(), "ready to pass on sockets");
    hand_over(&listener, &Held::default()).await;
    Ok(())
}

/// Listens at `path`, and replaces a path left by an earlier holder.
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

/// The opened sockets, by the text of the requests.
type Held = Arc<Mutex<BTreeMap<String, OwnedFd>>>;

async fn hand_over(listener: &UnixListener, held: &Held) {
    let places = Arc::new(Semaphore::new(MAX_TAKERS));
    let mut takers = JoinSet::new();
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let held = Arc::clone(held);
                takers.spawn(async move {
                    if let Err(error) = serve(stream, &held).await {
                        tracing::warn!(%error, "cannot pass on a socket");
                    }
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
        while takers.try_join_next().is_some() {}
    }
}

/// Answers one client until it disconnects.
async fn serve(stream: UnixStream, held: &Held) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut wish = String::new();
        if (&mut stream).take(LONGEST).read_line(&mut wish).await? == 0 {
            return Ok(());
        }
        match wanted(held, wish.trim_end()) {
            Ok(socket) => give(stream.get_ref(), &socket).await?,
            Err(error) => stream.write_all(error.to_string().as_bytes()).await?,
        }
    }
}

/// The socket for the request `wish`; opens it at the first request.
fn wanted(held: &Held, wish: &str) -> io::Result<OwnedFd> {
    let (kind, address) = wish.split_once(' ').unwrap_or_default();
    if let ("quic", Ok(address)) = (kind, address.parse()) {
        return Ok(sys::shared_datagram_socket(address)?.into());
    }
    // A change is a single insertion, so the table is valid even after a panic.
    let mut held = held.lock();
    if let Some(socket) = held.get(wish) {
        return socket.try_clone();
    }
    if held.len() == MAX_SOCKETS {
        return Err(io::Error::other(format!("the limit of {MAX_SOCKETS} sockets is reached")));
    }
    let socket: OwnedFd = match (kind, address.parse()) {
        ("tcp", Ok(address)) => sys::listener(address)?.into(),
        ("udp", Ok(address)) => sys::datagram_socket(address)?.into(),
        _ => return Err(io::Error::other("invalid request for a socket")),
    };
    tracing::info!(socket = wish, "socket opened");
    held.insert(wish.to_owned(), socket.try_clone()?);
    Ok(socket)
}

async fn give(stream: &UnixStream, socket: &OwnedFd) -> io::Result<()> {
    stream.async_io(Interest::WRITABLE, || send_sockets(stream, b'+', &[socket])).await
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::{Held, wanted};

    #[test]
    fn each_front_door_has_a_socket_of_its_own_for_http3() {
        let held = Held::default();
        let first: UdpSocket = wanted(&held, "quic 127.0.0.1:0").unwrap().into();
        let address = first.local_addr().unwrap();
        let second: UdpSocket = wanted(&held, &format!("quic {address}")).unwrap().into();
        assert_eq!(second.local_addr().unwrap(), address);
        assert!(held.lock().is_empty(), "one that is kept would get datagrams, too");
    }
}
