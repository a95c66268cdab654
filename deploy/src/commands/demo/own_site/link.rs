//! A TCP relay from the edge to the site's server.
//!
//! Once cut, it refuses connections as a stopped server does. The links of `meridian net` drop packets instead, which
//! would cost a timeout for each URL.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Max relayed connections. Ample, as the edge sends one request at a time.
const MAX_CONNECTIONS: u16 = 64;

pub(super) struct Link {
    pub(super) address: SocketAddr,
    stop: CancellationToken,
    relay: JoinSet<()>,
    /// Stays bound to the port, so that no other program gets it once the listener is closed.
    _reserved: TcpSocket,
}

impl Link {
    /// Starts a relay to `server`, which is `host:port`, on a free local port.
    pub(super) fn open(server: &str) -> io::Result<Self> {
        let reserved = bind_socket((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = reserved.local_addr()?;
        let listener = bind_socket(address)?.listen(MAX_CONNECTIONS.into())?;
        let stop = CancellationToken::new();
        let mut relay = JoinSet::new();
        relay.spawn(relay_connections(listener, server.to_owned(), stop.clone()));
        Ok(Self { address, stop, relay, _reserved: reserved })
    }

    /// Stops the relay. Returns when the listener and all connections are closed.
    pub(super) async fn cut(&mut self) {
        self.stop.cancel();
        self.relay.join_next().await;
    }
}

fn bind_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

async fn relay_connections(listener: TcpListener, server: String, stop: CancellationToken) {
    let mut connections = JoinSet::new();
    while let Some(Ok((edge, _))) = stop.run_until_cancelled(listener.accept()).await {
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS.into() {
            connections.spawn(relay_bytes(edge, server.clone()));
        }
    }
    connections.shutdown().await;
}

async fn relay_bytes(mut edge: TcpStream, server: String) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    edge.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut edge, &mut server).await.map(drop)
}
