//! Serves HTTP/3 with the same handler, certificates, connection state and limits as HTTP over TCP.
//! The protocol itself is implemented in `edge/http`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use http::{Request, Response};
use meridian_config::network::ProxyProtocol;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::http2_frames::IoProgress;
use meridian_edge_http::http3::Server;
use meridian_edge_http::http3::connection::Connection as QuicConnection;
use meridian_edge_http::http3::misrouted::MisroutedQueues;
use meridian_edge_http::http3::service::{self, Accepted, Limits};
use meridian_edge_http::http3::shared::Http3Shared;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::listener::limits;
use tokio::sync::OwnedSemaphorePermit;

use crate::downstream::accept::{ConnectionEntry, Listener, OpenConnections, shutdown_all};
use crate::downstream::body::Body;
use crate::downstream::connection::{Connection, TimeoutKind};
use crate::downstream::http2::header_limits;
use crate::downstream::serve::Handler;

/// The HTTP/3 connections of one core.
pub(crate) struct QuicListener<H> {
    /// The TCP listener, whose permits, limits and handler the HTTP/3 connections share.
    listener: Listener<H>,
    open: OpenConnections,
    /// The id of the next connection.
    next_id: AtomicU64,
}

/// Builds the HTTP/3 server of `core`. `node` is the name of this edge.
pub(crate) fn build_server<H: Handler>(
    listener: Listener<H>,
    http3: &Arc<Http3Shared>,
    core: u8,
    misrouted: Arc<MisroutedQueues>,
    node: String,
) -> Server<QuicListener<H>> {
    let accept = listener.limits();
    let limits = Limits {
        headers: header_limits(&accept),
        head_timeout: accept.header_timeout.get(),
        send_timeout: accept.send_timeout.get(),
        streams: accept.max_streams.get(),
        drain_timeout: accept.drain_timeout.get(),
    };
    let listener =
        QuicListener { listener, open: OpenConnections::default(), next_id: AtomicU64::new(0) };
    Server { listener, limits, http3: Arc::clone(http3), core, misrouted, node }
}

impl<H: Handler> service::Listener for QuicListener<H> {
    type Handler = QuicHandler<H>;
    type Entry = (ConnectionEntry<H>, OwnedSemaphorePermit);

    fn accept(&self, peer: SocketAddr) -> Option<Accepted<QuicHandler<H>, Self::Entry>> {
        let settings = self.listener.settings.load();
        if settings.accept.proxy_protocol == ProxyProtocol::Required
            && settings.is_trusted_proxy(peer.ip())
        {
            return None; // QUIC has no PROXY header
        }
        let permit = Arc::clone(&self.listener.slots.permits).try_acquire_owned().ok()?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (connection, entry) = self.listener.register(id, &self.open);
        entry.handler.count_accepted();
        let handler = QuicHandler(self.listener.handler.clone());
        Some(Accepted { connection, handler, entry: (entry, permit) })
    }

    fn sweep(&self) {
        self.listener.sweep(&self.open);
    }

    fn start_drain(&self) {
        shutdown_all(&self.open);
    }
}

impl QuicConnection for Connection {
    fn on_handshake_start(&self) {
        Self::begin_handshake(self);
    }

    fn on_handshake_done(&self, name: Option<&str>) {
        self.set_tls_version(None); // RFC 9001 §4.2 requires 1.3
        self.finish_handshake(name);
        self.set_http2();
    }

    fn on_read(&self) {
        self.record_read(true);
    }

    fn on_write(&self, bytes: usize) {
        self.record_write(Poll::Ready(IoProgress::from_len(bytes)));
    }

    fn start_drain(&self) {
        self.shutdown_gracefully();
    }

    async fn wait_for_drain(&self) {
        self.wait_for_close().await;
    }

    async fn wait_for_abort(&self) {
        self.abort_signal.wait().await;
    }
}

/// Adapts the TCP listener's handler to HTTP/3.
#[derive(Clone)]
pub(crate) struct QuicHandler<H>(H);

impl<H: Handler> service::Handler for QuicHandler<H> {
    type Connection = Connection;
    type Body = Body;

    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<Body>> + Send {
        self.0.call(request, connection, peer, Some(interims))
    }

    fn record_timeout(&self, limit: limits::TimeoutKind) {
        match limit {
            limits::TimeoutKind::Head => self.0.count_timeout(TimeoutKind::Head),
            limits::TimeoutKind::Send => self.0.count_timeout(TimeoutKind::Send),
            limits::TimeoutKind::Idle | limits::TimeoutKind::Handshake => {} // the sweep counts idle timeouts
        }
    }
}
