//! HTTP/3 alongside a TCP listener, with the same service and limits.
//!
//! # Invariants
//! - HTTP/3 has as many connection permits as the TCP listener. Clients that get none are refused
//!   immediately, and use TCP.

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use http::{Request, Response};
use meridian_config::network::ProxyProtocol;
use meridian_control_node::stream::Handshake;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::http3::misrouted::MisroutedQueues;
use crate::http3::service::{Accepted, Handler, Listener};
use crate::http3::shared::Http3Shared;
use crate::http3::{self, Server};
use crate::interim::Interims;
use crate::listener::connection::{Connection, Protocol};
use crate::listener::idle::{CLOSE_TIMEOUT, IdleConnections};
use crate::listener::in_flight::{self, TrackedBody};
use crate::listener::limits::{Limits, TimeoutKind};
use crate::listener::service::HttpService;
use crate::listener::slots::ConnectionSlots;

/// Serves HTTP/3 at `socket` until `stop`, then drains. `node` is the name of this node.
///
/// # Errors
/// If the socket cannot be used.
pub async fn serve(
    socket: UdpSocket,
    http3: Arc<Http3Shared>,
    limits: Limits,
    service: impl HttpService,
    node: String,
    stop: CancellationToken,
) -> io::Result<()> {
    let listener = QuicListener::new(service, limits);
    let misrouted = MisroutedQueues::new(0);
    let limits = listener.http3_limits();
    Server { listener, limits, http3, core: 0, misrouted, node }.run(socket, stop).await
}

/// State shared by the connections of a UDP socket.
pub(crate) struct QuicListener<S> {
    service: S,
    limits: Arc<Limits>,
    slots: Arc<ConnectionSlots>,
    /// Only for bookkeeping: no connection is closed to admit another.
    idle: Arc<IdleConnections>,
    /// Cancelled when all connections must close after their current requests.
    drain: CancellationToken,
}

impl<S: HttpService> QuicListener<S> {
    pub(crate) fn new(service: S, limits: Limits) -> Self {
        let slots = service.create_slots(limits.connections.min(Semaphore::MAX_PERMITS));
        Self {
            service,
            limits: Arc::new(limits),
            slots,
            idle: Arc::default(),
            drain: CancellationToken::new(),
        }
    }

    pub(crate) fn http3_limits(&self) -> http3::service::Limits {
        let limits = &self.limits;
        http3::service::Limits {
            headers: limits.headers(),
            head_timeout: limits.head_timeout,
            send_timeout: limits.send_timeout,
            streams: limits.streams,
            drain_timeout: limits.drain_timeout,
        }
    }
}

impl<S: HttpService> Listener for QuicListener<S> {
    type Handler = QuicHandler<S>;
    type Entry = (OwnedSemaphorePermit, Box<dyn Send>);

    fn accept(&self, peer: SocketAddr) -> Option<Accepted<QuicHandler<S>, Self::Entry>> {
        // QUIC has no PROXY header, so refuse proxies that are required to send one.
        if self.service.proxy_protocol() == ProxyProtocol::Required
            && self.service.trusts_proxy(peer.ip())
        {
            return None;
        }
        let permit = Arc::clone(&self.slots.permits).try_acquire_owned().ok()?;
        let service = self.service.clone();
        let connection = QuicConnection {
            state: Connection::new(peer.ip(), Arc::clone(&self.idle), service.min_rate()),
            limits: Arc::clone(&self.limits),
            on_timeout: Box::new(move |limit| service.record_timeout(limit)),
            drain: self.drain.child_token(),
        };
        let entry = (permit, Box::new(self.service.track_connection()) as Box<dyn Send>);
        let handler = QuicHandler(self.service.clone());
        Some(Accepted { connection: Arc::new(connection), handler, entry })
    }

    fn start_drain(&self) {
        self.drain.cancel();
    }
}

/// A connection over HTTP/3.
pub(crate) struct QuicConnection {
    state: Arc<Connection>,
    limits: Arc<Limits>,
    /// Counts an expired timeout.
    on_timeout: Box<dyn Fn(TimeoutKind) + Send + Sync>,
    /// Cancelled when the connection must close after its current requests.
    drain: CancellationToken,
}

impl fmt::Debug for QuicConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicConnection").field("state", &self.state).finish_non_exhaustive()
    }
}

impl http3::connection::Connection for QuicConnection {
    fn on_handshake_start(&self) {
        self.state.on_handshake_start();
    }

    fn on_handshake_done(&self, name: Option<&str>) {
        let server_name = name.map(str::to_ascii_lowercase);
        let is_http2 = true; // HTTP/3 is treated like HTTP/2
        self.state.on_handshake_done(Handshake { server_name, is_http2, ..Handshake::default() });
        self.state.set_protocol(Protocol::Http2);
    }

    fn on_read(&self) {
        self.state.on_read();
    }

    fn on_write(&self, bytes: usize) {
        self.state.record_body_bytes(bytes);
        self.state.on_write(true);
    }

    fn start_drain(&self) {
        self.drain.cancel();
    }

    async fn wait_for_drain(&self) {
        self.drain.cancelled().await;
    }

    async fn wait_for_abort(&self) {
        loop {
            let limit = tokio::select! {
                () = self.state.closed.notified() => return,
                limit = self.state.wait_for_timeout(&self.limits) => limit,
            };
            let was_draining = self.drain.is_cancelled();
            if limit == TimeoutKind::Idle && was_draining {
                return;
            }
            (self.on_timeout)(limit);
            if limit != TimeoutKind::Idle {
                return;
            }
            self.state.start_drain(CLOSE_TIMEOUT);
            self.drain.cancel();
        }
    }
}

/// Handles the requests of a connection.
#[derive(Clone)]
pub(crate) struct QuicHandler<S>(S);

impl<S: HttpService> Handler for QuicHandler<S> {
    type Connection = QuicConnection;
    type Body = TrackedBody<S::Body>;

    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<QuicConnection>,
        _peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<TrackedBody<S::Body>>> + Send {
        in_flight::dispatch(&self.0, request, &connection.state, Some(interims))
    }

    fn record_timeout(&self, limit: TimeoutKind) {
        self.0.record_timeout(limit);
    }
}
