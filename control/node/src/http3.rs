//! HTTP/3 (RFC 9114): client connections over QUIC, for edges and front doors. What answers them, and what it keeps of
//! each connection, comes from the listener over TCP next to it: [`served`], [`connection`].
//!
//! Each core of an edge has an endpoint, and all of them share a port. A front door has one.
//! - [`offer`] what all cores share, and the field that announces HTTP/3
//! - [`strays`] datagrams that reach another core than that of their connection · `keys` of tokens and resets
//! - `conversation` a connection and its requests · [`content`] what follows the head of a request
//! - `streams` what h3 reads and writes · `frames`, `field_section` what it gets to see · `fault` what a client does
//!   wrong
//!
//! # Invariants
//! - A client that has not proven its address gets at most three times what it sends (RFC 9000 §8.1), plus
//!   the rest of one datagram. When many such clients are in a handshake, it has to prove its address first.
//!
//! Absent on purpose: early data (0-RTT), since requests in it can be repeated; tunnels and server push.

pub mod connection;
mod content;
mod conversation;
mod fault;
mod field_section;
mod frames;
mod keys;
pub mod offer;
pub mod served;
pub mod strays;
mod streams;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use h3::error::Code;
use meridian_edge_http2::window::{CONNECTION_WINDOW, STREAM_WINDOW};
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    ConnectionError, Endpoint, EndpointConfig, IdleTimeout, Incoming, Runtime as _, ServerConfig,
    TokioRuntime, TransportConfig,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::http3::connection::Connection;
use crate::http3::conversation::Conversation;
use crate::http3::keys::Keys;
use crate::http3::offer::{Http3, Opening};
use crate::http3::served::{Entered, Limits, Listener};
use crate::http3::strays::{CoreSocket, OwnIds, Strays};
use crate::http3::streams::MIN_UNSENT;
use crate::sys::handover::{self, Offer, Step};

/// Streams that a client may open besides its requests. It needs three, and some send more to see that they are
/// ignored.
const OTHER_STREAMS: u32 = 8;
/// Bytes of a connection that are kept before the handshake.
const UNREAD_EARLY: u64 = 64 << 10;
/// First datagrams that wait until the node looks at them.
const FIRST_DATAGRAMS: usize = 4_096;
/// Interval of [`Listener::sweep`].
const SWEEP: Duration = Duration::from_millis(500);
/// How long the node waits at its end for clients that shake hands, and until the others know that their connections
/// are closed.
const FAREWELL: Duration = Duration::from_millis(500);

/// An alert of TLS as a code of QUIC (RFC 9001 §4.8).
const ALERTS: u64 = 0x100;
/// The alert if there is no certificate for a name.
const ACCESS_DENIED: u64 = 49;

/// Serves HTTP/3 on one core.
#[derive(Debug)]
pub struct Server<L> {
    /// The listener over TCP next to it.
    pub listener: L,
    /// Its limits.
    pub limits: Limits,
    /// What all cores share.
    pub http3: Arc<Http3>,
    /// This core.
    pub core: u8,
    /// The ways to the other cores.
    pub strays: Arc<Strays>,
    /// The name of this node.
    pub node: String,
}

/// What a new connection has, and its place among the clients that have not proven their address.
type Admitted<L> =
    (Entered<<L as Listener>::Handler, <L as Listener>::Entry>, Option<OwnedSemaphorePermit>);

impl<L: Listener> Server<L> {
    /// Accepts until `stop`. Then each connection closes after its current requests, and those left after
    /// `drain_timeout` are cut. Two processes cannot share connections, so this begins when the one before has ended.
    ///
    /// # Errors
    /// If the socket cannot be used.
    pub async fn run(self, socket: UdpSocket, stop: CancellationToken) -> io::Result<()> {
        if stop.run_until_cancelled(handover::reached(Step::Alone)).await.is_none() {
            return Ok(());
        }
        let _offer = Offer::of(&socket)?;
        let endpoint = self.endpoint(socket)?;
        let most = self.http3.max_handshakes.min(Semaphore::MAX_PERMITS);
        let unproven = Arc::new(Semaphore::new(most));
        let mut tasks = JoinSet::new();
        let mut sweep = interval(SWEEP);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = sweep.tick() => self.listener.sweep(),
                Some(_) = tasks.join_next() => {}
                incoming = endpoint.accept() => {
                    let Some(incoming) = incoming else {
                        error!("HTTP/3 socket failed; other cores and TCP keep serving");
                        break;
                    };
                    match self.admit(&incoming, &unproven) {
                        Ok((entered, place)) => {
                            tasks.spawn(self.serve(incoming, entered, place));
                        }
                        Err(opening) => self.turn_away(incoming, opening),
                    }
                }
            }
        }
        stop.cancelled().await;
        self.listener.retire();
        let drained = timeout(self.limits.drain_timeout, async {
            loop {
                tokio::select! {
                    ended = tasks.join_next() => if ended.is_none() { break },
                    Some(incoming) = endpoint.accept() => self.turn_away(incoming, Opening::Refused),
                }
            }
        });
        if drained.await.is_err() {
            warn!(connections = tasks.len(), "drain timeout exceeded; HTTP/3 connections cut");
            tasks.shutdown().await;
        }
        endpoint.close(streams::number(Code::H3_NO_ERROR), b"");
        drop(timeout(FAREWELL, endpoint.wait_idle()).await); // the rest finds out by itself
        Ok(())
    }

    fn endpoint(&self, socket: UdpSocket) -> io::Result<Endpoint> {
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        let (core, strays, http3) = (self.core, Arc::clone(&self.strays), Arc::clone(&self.http3));
        let turn = AtomicBool::new(false);
        let socket = Arc::new(CoreSocket { socket, core, strays, http3, turn });
        let tickets = Arc::clone(&self.http3.tickets);
        let keys = Arc::new(Keys { tickets, node: self.node.clone() });
        let mut own = EndpointConfig::new(Arc::clone(&keys) as Arc<_>);
        let ids = OwnIds::new(core);
        own.cid_generator(move || Box::new(ids));
        let mut server = ServerConfig::new(Arc::clone(&self.http3.crypto) as Arc<_>, keys);
        server
            .transport_config(Arc::new(transport(&self.limits)))
            .max_incoming(FIRST_DATAGRAMS)
            .incoming_buffer_size(UNREAD_EARLY)
            .incoming_buffer_size_total(16 * UNREAD_EARLY);
        Endpoint::new_with_abstract_socket(own, Some(server), socket, Arc::new(TokioRuntime))
    }

    /// Takes up a new connection. A client that has not proven its address also gets one of the places for those,
    /// until its handshake has ended.
    fn admit(
        &self,
        incoming: &Incoming,
        unproven: &Arc<Semaphore>,
    ) -> Result<Admitted<L>, Opening> {
        let place = if incoming.remote_address_validated() {
            None
        } else {
            let place = Arc::clone(unproven).try_acquire_owned();
            Some(place.map_err(|_none_left| Opening::Unproven)?)
        };
        let entered = self.listener.enter(peer_of(incoming)).ok_or(Opening::Refused)?;
        Ok((entered, place))
    }

    /// Has the client prove its address and come again, or refuses it: then it uses TCP.
    fn turn_away(&self, incoming: Incoming, opening: Opening) {
        self.http3.count(opening);
        if opening == Opening::Unproven {
            drop(incoming.retry()); // an error: its address is proven, and it comes again
        } else {
            incoming.refuse();
        }
    }

    /// Serves one connection to its end.
    fn serve(
        &self,
        incoming: Incoming,
        entered: Entered<L::Handler, L::Entry>,
        place: Option<OwnedSemaphorePermit>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (http3, limits) = (Arc::clone(&self.http3), self.limits.clone());
        async move {
            let Entered { connection, handler, entry } = entered;
            let peer = peer_of(&incoming);
            connection.begins_handshake();
            let shaken = tokio::select! {
                biased;
                shaken = shake(&http3, incoming) => shaken,
                () = stopped(&*connection) => None,
            };
            drop(place);
            if let Some((quic, name)) = shaken {
                connection.opened(name.as_deref());
                http3.connections.fetch_add(1, Ordering::Relaxed);
                let (state, unread) = (Arc::clone(&connection), AtomicU32::new(0));
                let conversation = Conversation { handler, connection, peer, limits, unread };
                tokio::select! {
                    biased;
                    () = Arc::new(conversation).run(quic) => {}
                    () = state.cut() => {}
                }
                http3.connections.fetch_sub(1, Ordering::Relaxed);
            }
            drop(entry);
        }
    }
}

/// The address of a client, without the form that IPv4 has at a socket for IPv6.
fn peer_of(incoming: &Incoming) -> SocketAddr {
    let address = incoming.remote_address();
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Ready when the node stops and the client has had a moment to finish its handshake: it may believe that it has,
/// and its first request is under way.
async fn stopped(connection: &impl Connection) {
    connection.retired().await;
    sleep(FAREWELL).await;
}

/// Makes the handshake. Returns also the name that the client asked for. `None`: it has failed.
async fn shake(http3: &Http3, incoming: Incoming) -> Option<(quinn::Connection, Option<String>)> {
    let shaken = match incoming.accept() {
        Ok(connecting) => timeout(http3.handshake_timeout, connecting).await,
        Err(error) => Ok(Err(error)),
    };
    let (opening, quic) = match shaken {
        Ok(Ok(quic)) => (Opening::Open, Some(quic)),
        Ok(Err(error)) => (failed(&error), None),
        Err(_elapsed) => (Opening::Late, None),
    };
    http3.count(opening);
    let quic = quic?;
    let data = quic.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    Some((quic, data.and_then(|data| data.server_name)))
}

fn failed(error: &ConnectionError) -> Opening {
    debug!(%error, "QUIC handshake failed");
    match error {
        ConnectionError::TransportError(error)
            if u64::from(error.code) == ALERTS + ACCESS_DENIED =>
        {
            Opening::NoCertificate
        }
        ConnectionError::TransportError(_) | ConnectionError::VersionMismatch => Opening::Failed,
        ConnectionError::ConnectionClosed(close) if u64::from(close.error_code) >= ALERTS => {
            Opening::Failed // the client refuses the certificate
        }
        _ => Opening::Gone,
    }
}

/// The limits of a connection.
///
/// A client that is silent for `send_timeout` has left. Others would be, too, while they wait for a slow origin, so the
/// node asks them now and then; idle ones are closed by their listener.
fn transport(limits: &Limits) -> TransportConfig {
    let silence = limits.send_timeout;
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(limits.streams.into())
        .max_concurrent_uni_streams(OTHER_STREAMS.into())
        .stream_receive_window(STREAM_WINDOW.into())
        .receive_window(CONNECTION_WINDOW.into())
        .send_window(MIN_UNSENT)
        .max_idle_timeout(IdleTimeout::try_from(silence).ok())
        .keep_alive_interval(Some(silence / 3))
        .datagram_receive_buffer_size(None);
    transport
}

#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests;
