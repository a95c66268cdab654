//! HTTP/3 with the handler, certificates, connections and limits of HTTP over TCP. `control/node` has the protocol.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use http::{Request, Response};
use meridian_config::network::ProxyProtocol;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http2_frames::Motion;
use meridian_control_node::http3::Server;
use meridian_control_node::http3::connection::Connection as QuicConnection;
use meridian_control_node::http3::offer::Http3;
use meridian_control_node::http3::served::{self, Entered, Limits};
use meridian_control_node::http3::strays::Strays;
use meridian_control_node::interim::Interims;
use meridian_control_node::listener::limits::Overdue as Late;
use tokio::sync::OwnedSemaphorePermit;

use crate::downstream::accept::{Entry, Listener, Open, retire};
use crate::downstream::body::Body;
use crate::downstream::connection::{Connection, Overdue};
use crate::downstream::conversation::Handler;
use crate::downstream::http2::header_limits;

/// The connections of one core over HTTP/3.
pub(crate) struct OverQuic<H> {
    /// The listener over TCP, with which they share permits, limits and handler.
    listener: Listener<H>,
    open: Open,
    /// Of the last connection.
    number: AtomicU64,
}

/// What serves HTTP/3 on `core`. `node` is the name of this edge.
pub(crate) fn server<H: Handler>(
    listener: Listener<H>,
    http3: &Arc<Http3>,
    core: u8,
    strays: Arc<Strays>,
    node: String,
) -> Server<OverQuic<H>> {
    let accept = listener.limits();
    let limits = Limits {
        headers: header_limits(&accept),
        head_timeout: accept.header_timeout.get(),
        send_timeout: accept.send_timeout.get(),
        streams: accept.max_streams.get(),
        drain_timeout: accept.drain_timeout.get(),
    };
    let listener = OverQuic { listener, open: Open::default(), number: AtomicU64::new(0) };
    Server { listener, limits, http3: Arc::clone(http3), core, strays, node }
}

impl<H: Handler> served::Listener for OverQuic<H> {
    type Handler = Answering<H>;
    type Entry = (Entry<H>, OwnedSemaphorePermit);

    fn enter(&self, peer: SocketAddr) -> Option<Entered<Answering<H>, Self::Entry>> {
        let settings = self.listener.settings.load();
        if settings.accept.proxy_protocol == ProxyProtocol::Required && settings.trusts(peer.ip()) {
            return None; // QUIC has no PROXY header
        }
        let permit = Arc::clone(&self.listener.slots.permits).try_acquire_owned().ok()?;
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let (connection, entry) = self.listener.enter(number, &self.open);
        entry.handler.accepted();
        let handler = Answering(self.listener.handler.clone());
        Some(Entered { connection, handler, entry: (entry, permit) })
    }

    fn sweep(&self) {
        self.listener.sweep(&self.open);
    }

    fn retire(&self) {
        retire(&self.open);
    }
}

impl QuicConnection for Connection {
    fn begins_handshake(&self) {
        Self::begins_handshake(self);
    }

    fn opened(&self, name: Option<&str>) {
        self.uses_tls(None); // RFC 9001 §4.2 demands 1.3
        self.is_secured_for(name);
        self.speaks_http2();
    }

    fn came(&self) {
        self.read_some(true);
    }

    fn went(&self, bytes: usize) {
        self.wrote(Poll::Ready(Motion::of(bytes)));
    }

    fn retire(&self) {
        self.shutdown_gracefully();
    }

    async fn retired(&self) {
        self.retires().await;
    }

    async fn cut(&self) {
        self.cut.raised().await;
    }
}

/// The handler of the listener.
#[derive(Clone)]
pub(crate) struct Answering<H>(H);

impl<H: Handler> served::Handler for Answering<H> {
    type Connection = Connection;
    type Body = Body;

    fn answer(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<Body>> + Send {
        self.0.answer(request, connection, peer, Some(interims))
    }

    fn overdue(&self, limit: Late) {
        match limit {
            Late::Head => self.0.overdue(Overdue::Head),
            Late::Send => self.0.overdue(Overdue::Send),
            Late::Idle | Late::Handshake => {} // the sweep looks for idle ones
        }
    }
}
