//! The DNS server of the front door. It handles UDP packets sequentially, and a limited number of
//! TCP connections.
//!
//! # Invariants
//! - Queries wait only in kernel queues: a response takes microseconds and no disk access.
//! - An idle TCP connection is closed after `limits.header_timeout`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use meridian_config::control::steering::Dns;
use meridian_control_node::error::NodeError;
use meridian_control_node::sys::datagrams::DatagramSocket;
use meridian_control_node::sys::{TcpListener, TcpStream};
use meridian_edge_http::listeners::find_max_connections;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::dns_zone::{AddressQuery, Transport, Zone};
use crate::redirect::edge_addresses;
use crate::sockets::Sockets;
use crate::state::FrontState;

/// Max size of a UDP query, as recommended by RFC 6891 §6.2.5.
const MAX_UDP_QUERY: usize = 4_096;

/// Delay after a socket error: most likely file descriptors have run out, or a client has
/// disconnected.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// How many other ports to try for port 0: a free TCP port may be in use for UDP.
const MAX_PORT_RETRIES: u8 = 16;

/// A DNS server that is bound but not serving yet.
pub(crate) struct Nameserver {
    zone: Zone,
    udp: DatagramSocket,
    tcp: TcpListener,
    pub(crate) address: SocketAddr,
}

impl fmt::Debug for Nameserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nameserver").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Nameserver {
    /// Binds the sockets from `dns`. Port 0 selects a free port, the same for UDP and TCP.
    pub(crate) async fn bind(dns: &Dns, sockets: &mut Sockets) -> Result<Self, NodeError> {
        let zone = Zone::from_config(dns).map_err(|why| NodeError::Zone { why })?;
        let mut retries = if dns.listen.port() == 0 { MAX_PORT_RETRIES } else { 0 };
        loop {
            let (tcp, address) = sockets.listen("dns.listen", dns.listen).await?;
            match sockets.bind_udp(address).await {
                Ok(udp) => return Ok(Self { zone, udp, tcp, address }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries > 0 => {
                    retries -= 1;
                }
                Err(source) => {
                    return Err(NodeError::Listen { key: "dns.listen", address, source });
                }
            }
        }
    }

    /// Serves queries until `stop` is cancelled.
    pub(crate) async fn serve(self, front: Arc<FrontState>, stop: CancellationToken) {
        let Self { zone, udp, tcp, address } = self;
        tracing::info!(%address, "DNS server ready");
        let handler = Arc::new(DnsHandler { zone, front });
        let both = async {
            tokio::join!(handler.serve_udp(&udp), Arc::clone(&handler).serve_tcp(&tcp));
        };
        stop.run_until_cancelled(both).await;
    }
}

/// Resolves names to edges.
#[derive(Debug)]
struct DnsHandler {
    zone: Zone,
    front: Arc<FrontState>,
}

impl DnsHandler {
    fn handle_query(&self, bytes: &[u8], from: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let resolve = |query: AddressQuery| {
            let resolved = edge_addresses(&self.front, query.from, query.v6);
            if resolved.is_none() {
                self.front.metrics.dns_failures.inc();
            }
            resolved
        };
        let find_txt = |name: &str| {
            self.front.acme.as_ref().map(|acme| acme.list_txt_values(name)).unwrap_or_default()
        };
        self.front.metrics.dns_queries.inc();
        self.zone.respond(bytes, from.to_canonical(), transport, find_txt, resolve)
    }

    async fn serve_udp(&self, socket: &DatagramSocket) {
        let mut buffer = vec![0; MAX_UDP_QUERY];
        loop {
            let (length, route) = match socket.receive(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%error, "cannot receive a UDP query"); // may be an ICMP error for an earlier response
                    tokio::time::sleep(ERROR_BACKOFF).await;
                    continue;
                }
            };
            let bytes = buffer.get(..length).unwrap_or_default();
            if let Some(response) = self.handle_query(bytes, route.from.ip(), Transport::Udp)
                && let Err(error) = socket.reply(&response, route).await
            {
                tracing::debug!(%error, "cannot send a UDP response");
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: &TcpListener) {
        let max = find_max_connections(&self.front.config.limits);
        let permits = Arc::new(Semaphore::new(max));
        let mut tasks = JoinSet::new();
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let handler = Arc::clone(&self);
                    tasks.spawn(async move {
                        if let Err(error) = handler.serve_connection(stream, from.ip()).await {
                            tracing::debug!(%error, "DNS connection failed");
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a DNS connection");
                    tokio::time::sleep(ERROR_BACKOFF).await;
                }
            }
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Serves one TCP connection. Each message is preceded by its length (RFC 1035 §4.2.2).
    async fn serve_connection(&self, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
        let io_timeout = self.front.config.limits.header_timeout.get();
        let mut bytes = Vec::new();
        loop {
            let reading = async {
                let length = stream.read_u16().await?;
                bytes.resize(usize::from(length), 0);
                stream.read_exact(&mut bytes).await
            };
            timeout(io_timeout, reading).await??;
            let Some(response) = self.handle_query(&bytes, from, Transport::Tcp) else {
                return Ok(());
            };
            let length = u16::try_from(response.len()).map_err(io::Error::other)?;
            let framed = [length.to_be_bytes().as_slice(), &response].concat();
            timeout(io_timeout, stream.write_all(&framed)).await??;
        }
    }
}
