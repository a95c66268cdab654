//! The DNS server of the front door: UDP packets one after the other, and a limited number of TCP
//! connections.
//!
//! # Invariants
//! - Queries only wait in the system's own queues: an answer takes microseconds and no disk access.
//! - A silent TCP connection ends after `limits.header_timeout`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use meridian_config::control::steering::Dns;
use meridian_control_node::sys::datagrams::Datagrams;
use meridian_control_node::sys::{TcpListener, TcpStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::door::Door;
use crate::error::NodeError;
use crate::names::{AddressQuery, Way, Zone};
use crate::redirect::addresses;
use crate::sockets::Sockets;

/// The longest UDP query: recommended by RFC 6891 §6.2.5.
const LONGEST: usize = 4_096;

/// Pause after a socket error: most likely there are no file descriptors left, or a client has
/// left.
const PAUSE: Duration = Duration::from_millis(10);

/// How many other ports to try for port 0: a free TCP port may be in use for UDP.
const MAX_PORT_RETRIES: u8 = 16;

/// A DNS server with open sockets that does not answer yet.
pub(crate) struct Nameserver {
    zone: Zone,
    datagrams: Datagrams,
    streams: TcpListener,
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
        let zone = Zone::of(dns).map_err(|why| NodeError::Zone { why })?;
        let mut retries = if dns.listen.port() == 0 { MAX_PORT_RETRIES } else { 0 };
        loop {
            let (streams, address) = sockets.listen("dns.listen", dns.listen).await?;
            match sockets.datagrams(address).await {
                Ok(datagrams) => return Ok(Self { zone, datagrams, streams, address }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries > 0 => {
                    retries -= 1;
                }
                Err(source) => {
                    return Err(NodeError::Listen { key: "dns.listen", address, source });
                }
            }
        }
    }

    /// Answers from the state of `door`, until `stop`.
    pub(crate) async fn serve(self, door: Arc<Door>, stop: CancellationToken) {
        let Self { zone, datagrams, streams, address } = self;
        tracing::info!(%address, "DNS server ready");
        let namer = Arc::new(Namer { zone, door });
        let both = async {
            tokio::join!(
                namer.take_datagrams(&datagrams),
                Arc::clone(&namer).take_streams(&streams)
            );
        };
        stop.run_until_cancelled(both).await;
    }
}

/// Resolves names to edges.
#[derive(Debug)]
struct Namer {
    zone: Zone,
    door: Arc<Door>,
}

impl Namer {
    fn answer(&self, bytes: &[u8], from: IpAddr, way: Way) -> Option<Vec<u8>> {
        let lead = |asked: AddressQuery| {
            let led = addresses(&self.door, asked.from, asked.v6);
            if led.is_none() {
                self.door.metrics.names_lost.inc();
            }
            led
        };
        let find_txt = |name: &str| {
            self.door
                .ordered
                .as_ref()
                .map(|ordered| ordered.list_txt_values(name))
                .unwrap_or_default()
        };
        self.door.metrics.names.inc();
        self.zone.answer(bytes, from.to_canonical(), way, find_txt, lead)
    }

    async fn take_datagrams(&self, socket: &Datagrams) {
        let mut buffer = vec![0; LONGEST];
        loop {
            let (length, route) = match socket.receive(&mut buffer).await {
                Ok(came) => came,
                Err(error) => {
                    tracing::debug!(%error, "cannot receive a UDP query"); // also reports a rejected earlier response
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            let bytes = buffer.get(..length).unwrap_or_default();
            if let Some(answer) = self.answer(bytes, route.from.ip(), Way::Datagram)
                && let Err(error) = socket.answer(&answer, route).await
            {
                tracing::debug!(%error, "cannot send a UDP response");
            }
        }
    }

    async fn take_streams(self: Arc<Self>, listener: &TcpListener) {
        let most = self.door.config.limits.max_connections.get();
        let places = Arc::new(Semaphore::new(usize::try_from(most).unwrap_or(usize::MAX >> 3)));
        let mut tasks = JoinSet::new();
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let namer = Arc::clone(&self);
                    tasks.spawn(async move {
                        if let Err(error) = namer.converse(stream, from.ip()).await {
                            tracing::debug!(%error, "DNS connection failed");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a DNS connection");
                    tokio::time::sleep(PAUSE).await;
                }
            }
            while tasks.try_join_next().is_some() {}
        }
    }

    /// One TCP connection: each message is preceded by its length (RFC 1035 §4.2.2).
    async fn converse(&self, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
        let patience = self.door.config.limits.header_timeout.get();
        let mut bytes = Vec::new();
        loop {
            let reading = async {
                let length = stream.read_u16().await?;
                bytes.resize(usize::from(length), 0);
                stream.read_exact(&mut bytes).await
            };
            timeout(patience, reading).await??;
            let Some(answer) = self.answer(&bytes, from, Way::Stream) else { return Ok(()) };
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            let whole = [length.to_be_bytes().as_slice(), &answer].concat();
            timeout(patience, stream.write_all(&whole)).await??;
        }
    }
}
