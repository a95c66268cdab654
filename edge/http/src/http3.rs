//! HTTP/3 (RFC 9114): client connections over QUIC, for edges and front doors. The request handler
//! and the limits are those of the matching TCP [`Listener`].
//!
//! Each core of an edge has an endpoint, and all of them share a port. A front door has one.
//! - [`shared`] state shared by all cores, and the `Alt-Svc` header
//! - [`misrouted`] datagrams that arrive at the wrong core · `keys` for tokens and stateless resets
//! - `driver` a connection and its requests · [`request_body`] request bodies · `windows` flow control
//! - `streams` the transport for h3 · `frames`, `field_section` validation before h3 · `error`
//!   protocol errors
//!
//! # Invariants
//! - A client with an unvalidated address gets at most three times what it sends (RFC 9000 §8.1),
//!   plus the rest of one datagram. When many such clients are in a handshake, new ones must
//!   validate their address first.
//!
//! Absent on purpose: early data (0-RTT), since its requests can be replayed; tunnels and server
//! push.

mod driver;
mod error;
mod field_section;
mod frames;
mod keys;
pub mod misrouted;
mod request_body;

pub mod shared;
mod streams;
mod windows;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use h3::error::Code;
use meridian_config::network::ProxyProtocol;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys::enlarge_datagram_buffers;
use meridian_control_node::sys::handover::{self, SocketOffer, Step};
use meridian_edge_http2::window::CONNECTION_WINDOW;
use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    ConnectionError, Endpoint, EndpointConfig, IdleTimeout, Incoming, Runtime as _, ServerConfig,
    TokioRuntime, TransportConfig,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::http3::driver::ConnectionDriver;
use crate::http3::keys::QuicKeys;
use crate::http3::misrouted::{CoreIdGenerator, CoreSocket, MisroutedQueues};
use crate::http3::shared::{HandshakeOutcome, Http3Shared};
use crate::http3::windows::{MAX_UNREAD, MIN_UNSENT};
use crate::server::accept::{ConnectionEntry, Listener, OpenConnections, schedule_sweeps};
use crate::server::activity::Phase;
use crate::server::connection::{Connection, TlsSession};
use crate::server::handler::Handler;
use crate::server::limits::Limits;

/// The initial congestion window: 32 packets, as in Caddy.
const FIRST_FLIGHT: u64 = 32 * 1_280;
/// Max unidirectional streams of a client. It needs three, and some open more to check that unknown
/// ones are ignored.
const MAX_UNI_STREAMS: u32 = 8;
/// Max bytes buffered for a connection before its handshake starts.
const INCOMING_BUFFER_SIZE: u64 = 64 << 10;
/// Max connection attempts waiting to be accepted.
const MAX_INCOMING: usize = 4_096;
/// Max interval of keep-alive pings. The lower idle timeout of both ends applies (RFC 9000 §10.1),
/// and that of most clients is 30 s.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(10);
/// How long shutdown waits for handshakes in progress, and for the other clients to learn that
/// their connections are closed.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Offset of TLS alerts among QUIC error codes (RFC 9001 §4.8).
const TLS_ALERT_BASE: u64 = 0x100;
/// The TLS alert that is sent if there is no certificate for the SNI name.
const ACCESS_DENIED: u64 = 49;

/// Serves HTTP/3 on one core.
pub struct Server<H> {
    /// The handler, the limits and the connection permits.
    pub listener: Listener<H>,
    /// State shared by all cores.
    pub http3: Arc<Http3Shared>,
    /// The index of this core.
    pub core: u8,
    /// Queues for handing datagrams to other cores.
    pub misrouted: Arc<MisroutedQueues>,
    /// The name of this node.
    pub node: String,
}

/// The permits of a new connection.
struct Permits {
    connection: OwnedSemaphorePermit,
    /// Held during the handshake, if the client's address is unvalidated.
    handshake: Option<OwnedSemaphorePermit>,
}

impl<H: Handler> Server<H> {
    /// Accepts until `stop`. Then each connection closes after its current requests, and those left
    /// after `drain_timeout` are aborted. Two processes cannot share connections, so this starts
    /// only when the old process has ended its own.
    ///
    /// # Errors
    /// If the socket cannot be used.
    pub async fn run(self, socket: UdpSocket, stop: CancellationToken) -> io::Result<()> {
        let _offer = SocketOffer::new(&socket)?;
        if stop.run_until_cancelled(handover::wait_for(Step::OldReleased)).await.is_none() {
            return Ok(());
        }
        let _reading = handover::DatagramGuard::acquire();
        let endpoint = self.build_endpoint(socket)?;
        let max = self.http3.max_handshakes.min(Semaphore::MAX_PERMITS);
        let unvalidated = Arc::new(Semaphore::new(max));
        let mut tasks = JoinSet::new();
        let open = OpenConnections::default();
        let mut last_id = 0;
        let mut sweeps = schedule_sweeps();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = sweeps.tick(), if !tasks.is_empty() => self.listener.sweep(&open),
                Some(_) = tasks.join_next() => {}
                incoming = endpoint.accept() => {
                    let Some(incoming) = incoming else {
                        error!("HTTP/3 socket failed; other cores and TCP keep serving");
                        break;
                    };
                    match self.admit(&incoming, &unvalidated) {
                        Ok(permits) => {
                            last_id += 1;
                            let entry = self.listener.register(last_id, &open);
                            tasks.spawn(self.serve(incoming, entry, permits));
                        }
                        Err(outcome) => self.reject(incoming, outcome),
                    }
                }
            }
        }
        stop.cancelled().await;
        open.lock().values().for_each(|connection| connection.close_gracefully());
        let mut end =
            pin!(handover::wait_for_drain_end(self.listener.handler.limits().drain_timeout));
        while !tasks.is_empty() {
            tokio::select! {
                _ = tasks.join_next() => {}
                _ = sweeps.tick() => self.listener.sweep(&open),
                Some(incoming) = endpoint.accept() => self.reject(incoming, HandshakeOutcome::Refused),
                () = &mut end => {
                    warn!(connections = tasks.len(), "drain timeout exceeded; HTTP/3 connections cut");
                    tasks.shutdown().await;
                }
            }
        }
        endpoint.close(streams::to_varint(Code::H3_NO_ERROR), b"");
        drop(timeout(SHUTDOWN_GRACE, endpoint.wait_idle()).await); // the remaining clients time out
        Ok(())
    }

    fn build_endpoint(&self, socket: UdpSocket) -> io::Result<Endpoint> {
        enlarge_datagram_buffers(&socket);
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        let core = self.core;
        let misrouted = Arc::clone(&self.misrouted);
        let http3 = Arc::clone(&self.http3);
        let misrouted_first = AtomicBool::new(false);
        let socket = Arc::new(CoreSocket { socket, core, misrouted, http3, misrouted_first });
        let tickets = Arc::clone(&self.http3.tickets);
        let keys = Arc::new(QuicKeys { tickets, node: self.node.clone() });
        let mut config = EndpointConfig::new(Arc::clone(&keys) as Arc<_>);
        let ids = CoreIdGenerator::new(core);
        config.cid_generator(move || Box::new(ids));
        let mut server = ServerConfig::new(Arc::clone(&self.http3.crypto) as Arc<_>, keys);
        server
            .transport_config(Arc::new(transport_config(&self.listener.handler.limits())))
            .max_incoming(MAX_INCOMING)
            .incoming_buffer_size(INCOMING_BUFFER_SIZE)
            .incoming_buffer_size_total(16 * INCOMING_BUFFER_SIZE);
        Endpoint::new_with_abstract_socket(config, Some(server), socket, Arc::new(TokioRuntime))
    }

    /// Admits a new connection. A client with an unvalidated address also holds a permit until its
    /// handshake has ended.
    fn admit(
        &self,
        incoming: &Incoming,
        unvalidated: &Arc<Semaphore>,
    ) -> Result<Permits, HandshakeOutcome> {
        let handshake = if incoming.remote_address_validated() {
            None
        } else {
            let permit = Arc::clone(unvalidated).try_acquire_owned();
            Some(permit.map_err(|_none_left| HandshakeOutcome::Unvalidated)?)
        };
        let Listener { handler, slots, .. } = &self.listener;
        if handler.find_proxy_protocol(peer_address(incoming).ip()) == ProxyProtocol::Required {
            return Err(HandshakeOutcome::Refused); // QUIC has no PROXY header
        }
        let connection = Arc::clone(&slots.permits).try_acquire_owned();
        let connection = connection.map_err(|_none_left| HandshakeOutcome::Refused)?;
        handler.count_accepted();
        Ok(Permits { connection, handshake })
    }

    /// Sends a Retry to validate the client's address, or refuses the connection, in which case the
    /// client uses TCP.
    fn reject(&self, incoming: Incoming, outcome: HandshakeOutcome) {
        self.http3.record_handshake(outcome);
        if outcome == HandshakeOutcome::Unvalidated {
            drop(incoming.retry()); // fails if the address is already validated; the client tries again
        } else {
            incoming.refuse();
        }
    }

    /// Serves one connection to its end.
    fn serve(
        &self,
        incoming: Incoming,
        entry: ConnectionEntry<H>,
        permits: Permits,
    ) -> impl Future<Output = ()> + Send + 'static {
        let http3 = Arc::clone(&self.http3);
        async move {
            let Permits { connection: _permit, handshake: handshake_permit } = permits;
            let ConnectionEntry { handler, connection, .. } = &entry;
            // The client may migrate later, but its new address is not yet validated when its next
            // request arrives, so this one applies until the end.
            connection.set_client_address(peer_address(&incoming));
            connection.activity.enter(Phase::Untimed);
            let handshake = tokio::select! {
                biased;
                handshake = complete_handshake(&http3, incoming) => handshake,
                () = wait_for_shutdown(connection) => None,
            };
            drop(handshake_permit);
            let Some((quic, server_name)) = handshake else { return };
            connection.mark_multiplexed();
            connection.finish_handshake(TlsSession {
                handshake: Handshake { server_name, ..Handshake::default() },
                version: "1.3", // RFC 9001 §4.2
                is_https_port: true,
                client_chain: None,
            });
            http3.connections.fetch_add(1, Ordering::Relaxed);
            let driver = Arc::new(ConnectionDriver {
                handler: handler.clone(),
                connection: Arc::clone(connection),
                limits: handler.limits(),
                bad_heads: AtomicU32::new(0),
            });
            tokio::select! {
                biased;
                () = driver.run(quic) => {}
                () = connection.wait_for_abort() => {}
            }
            http3.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The client's address, with an IPv4-mapped IPv6 address converted to IPv4.
fn peer_address(incoming: &Incoming) -> SocketAddr {
    let address = incoming.remote_address();
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Ready when the node is stopping and the client has had a moment to finish its handshake: the
/// client may consider it finished, and its first request may be in flight.
async fn wait_for_shutdown(connection: &Connection) {
    connection.wait_for_close().await;
    sleep(SHUTDOWN_GRACE).await;
}

/// Completes the handshake, and returns the connection and its SNI name. `None`: the handshake
/// failed.
async fn complete_handshake(
    http3: &Http3Shared,
    incoming: Incoming,
) -> Option<(quinn::Connection, Option<String>)> {
    let handshake = match incoming.accept() {
        Ok(connecting) => timeout(http3.handshake_timeout, connecting).await,
        Err(error) => Ok(Err(error)),
    };
    let (outcome, quic) = match handshake {
        Ok(Ok(quic)) => (HandshakeOutcome::Open, Some(quic)),
        Ok(Err(error)) => (classify_failure(&error), None),
        Err(_elapsed) => (HandshakeOutcome::TimedOut, None),
    };
    http3.record_handshake(outcome);
    let quic = quic?;
    let data = quic.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    Some((quic, data.and_then(|data| data.server_name)))
}

fn classify_failure(error: &ConnectionError) -> HandshakeOutcome {
    debug!(%error, "QUIC handshake failed");
    match error {
        ConnectionError::TransportError(error)
            if u64::from(error.code) == TLS_ALERT_BASE + ACCESS_DENIED =>
        {
            HandshakeOutcome::NoCertificate
        }
        ConnectionError::TransportError(_) | ConnectionError::VersionMismatch => {
            HandshakeOutcome::Failed
        }
        ConnectionError::ConnectionClosed(close)
            if u64::from(close.error_code) >= TLS_ALERT_BASE =>
        {
            HandshakeOutcome::Failed // the client rejected the certificate
        }
        _ => HandshakeOutcome::ClientClosed,
    }
}

/// The transport limits of a connection.
///
/// A client that is silent for `send_timeout` is considered gone. Clients that wait for a slow
/// origin would be silent too, so the node sends keep-alive pings; idle connections are closed by
/// their listener.
fn transport_config(limits: &Limits) -> TransportConfig {
    let idle_timeout = limits.send_timeout;
    let mut congestion = CubicConfig::default();
    congestion.initial_window(FIRST_FLIGHT);
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(limits.streams.into())
        .max_concurrent_uni_streams(MAX_UNI_STREAMS.into())
        .stream_receive_window(MAX_UNREAD.into())
        .receive_window(CONNECTION_WINDOW.into())
        .send_window(MIN_UNSENT.into())
        .congestion_controller_factory(Arc::new(congestion))
        .max_idle_timeout(IdleTimeout::try_from(idle_timeout).ok())
        .keep_alive_interval(Some(MAX_PING_INTERVAL.min(idle_timeout / 3)))
        .datagram_receive_buffer_size(None);
    transport
}

#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests;
