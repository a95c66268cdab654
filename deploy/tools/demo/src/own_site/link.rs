//! A TCP relay from the edge to the site's server.
//!
//! Once cut, it refuses connections as a stopped server does. The links of `meridian net` drop packets instead, which
//! would cost a timeout for each URL.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Max open connections: more than a demo has visitors.
const MAX_CONNECTIONS: u16 = 256;

/// What the link does with a connection. The server gets it only while the link is up.
#[derive(Clone, Copy)]
pub(super) enum LinkState {
    Up,
    /// Closes it when a request arrives, as a crashing application does.
    Down,
    /// Reads it, and never responds.
    Stalled,
}

pub(super) struct Link {
    pub(super) address: SocketAddr,
    server: String,
    stop: CancellationToken,
    relay: JoinSet<usize>,
    /// Stays bound to the port, so that no other program gets it once the listener is closed.
    _reserved: TcpSocket,
}

impl Link {
    /// Starts a relay to `server`, which is `host:port`, on a free local port.
    pub(super) fn open(server: &str) -> io::Result<Self> {
        let reserved = bind_socket((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = reserved.local_addr()?;
        let mut link = Self {
            address,
            server: server.to_owned(),
            stop: CancellationToken::new(),
            relay: JoinSet::new(),
            _reserved: reserved,
        };
        link.listen(LinkState::Up)?;
        Ok(link)
    }

    fn listen(&mut self, state: LinkState) -> io::Result<()> {
        let listener = bind_socket(self.address)?.listen(MAX_CONNECTIONS.into())?;
        self.stop = CancellationToken::new();
        self.relay.spawn(relay_connections(
            listener,
            self.server.clone(),
            state,
            self.stop.clone(),
        ));
        Ok(())
    }

    /// Closes the listener and all connections. Returns how many it has accepted in this state.
    pub(super) async fn cut(&mut self) -> usize {
        self.stop.cancel();
        self.relay.join_next().await.and_then(Result::ok).unwrap_or_default()
    }

    /// Like `cut`, but then listens again.
    pub(super) async fn switch(&mut self, state: LinkState) -> io::Result<usize> {
        let accepted = self.cut().await;
        self.listen(state)?;
        Ok(accepted)
    }
}

fn bind_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

async fn relay_connections(
    listener: TcpListener,
    server: String,
    state: LinkState,
    stop: CancellationToken,
) -> usize {
    let mut connections = JoinSet::new();
    let mut accepted = 0;
    while let Some(Ok((edge, _))) = stop.run_until_cancelled(listener.accept()).await {
        accepted += 1;
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS.into() {
            connections.spawn(relay_bytes(edge, server.clone(), state));
        }
    }
    connections.shutdown().await;
    accepted
}

async fn relay_bytes(mut edge: TcpStream, server: String, state: LinkState) -> io::Result<()> {
    match state {
        LinkState::Up => {}
        LinkState::Down => return edge.readable().await,
        LinkState::Stalled => return copy(&mut edge, &mut sink()).await.map(drop),
    }
    let mut server = TcpStream::connect(server).await?;
    edge.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut edge, &mut server).await.map(drop)
}
