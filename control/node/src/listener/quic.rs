//! HTTP/3 next to a listener over TCP, with the same service and limits.
//!
//! # Invariants
//! - It has as many permits as the listener. Clients that get none are refused at once, and use TCP.

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use http::{Request, Response};
use meridian_config::network::ProxyProtocol;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::http3;
use crate::http3::Server;
use crate::http3::offer::Http3;
use crate::http3::served::{Entered, Handler, Listener};
use crate::http3::strays::Strays;
use crate::interim::Interims;
use crate::listener::answers::Answers;
use crate::listener::connection::{Connection, Protocol};
use crate::listener::idle::{IdleConnections, LAST_WORDS};
use crate::listener::in_flight::{self, Sent};
use crate::listener::limits::{Limits, Overdue};
use crate::stream::Handshake;

/// Serves HTTP/3 at `socket` until `stop`, then drains. `node` is the name of this node.
///
/// # Errors
/// If the socket cannot be used.
pub async fn serve(
    socket: UdpSocket,
    http3: Arc<Http3>,
    limits: Limits,
    service: impl Answers,
    node: String,
    stop: CancellationToken,
) -> io::Result<()> {
    let (listener, strays) = (Beside::new(service, limits), Strays::between(0));
    let limits = listener.limits_of_http3();
    Server { listener, limits, http3, core: 0, strays, node }.run(socket, stop).await
}

/// What the connections of a socket share.
pub(crate) struct Beside<S> {
    service: S,
    limits: Arc<Limits>,
    permits: Arc<Semaphore>,
    /// Only counts: no connection is closed for another one.
    idle: Arc<IdleConnections>,
    /// Cancelled when all have to end after their requests.
    ending: CancellationToken,
}

impl<S: Answers> Beside<S> {
    pub(crate) fn new(service: S, limits: Limits) -> Self {
        let permits = Semaphore::new(limits.connections.min(Semaphore::MAX_PERMITS));
        Self {
            service,
            limits: Arc::new(limits),
            permits: Arc::new(permits),
            idle: Arc::default(),
            ending: CancellationToken::new(),
        }
    }

    pub(crate) fn limits_of_http3(&self) -> http3::served::Limits {
        let limits = &self.limits;
        http3::served::Limits {
            headers: limits.headers(),
            head_timeout: limits.head_timeout,
            send_timeout: limits.send_timeout,
            streams: limits.streams,
            drain_timeout: limits.drain_timeout,
        }
    }
}

impl<S: Answers> Listener for Beside<S> {
    type Handler = Answering<S>;
    type Entry = (OwnedSemaphorePermit, Box<dyn Send>);

    fn enter(&self, peer: SocketAddr) -> Option<Entered<Answering<S>, Self::Entry>> {
        // QUIC has no PROXY header.
        if self.service.proxy_protocol() == ProxyProtocol::Required
            && self.service.trusts_proxy(peer.ip())
        {
            return None;
        }
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let service = self.service.clone();
        let connection = Conveyed {
            state: Connection::new(peer.ip(), Arc::clone(&self.idle)),
            limits: Arc::clone(&self.limits),
            overdue: Box::new(move |limit| service.overdue(limit)),
            ending: self.ending.child_token(),
        };
        let entry = (permit, Box::new(self.service.connected()) as Box<dyn Send>);
        let handler = Answering(self.service.clone());
        Some(Entered { connection: Arc::new(connection), handler, entry })
    }

    fn retire(&self) {
        self.ending.cancel();
    }
}

/// A connection over HTTP/3.
pub(crate) struct Conveyed {
    state: Arc<Connection>,
    limits: Arc<Limits>,
    /// Counts a limit that it exceeded.
    overdue: Box<dyn Fn(Overdue) + Send + Sync>,
    /// Cancelled when it has to end after its requests.
    ending: CancellationToken,
}

impl fmt::Debug for Conveyed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conveyed").field("state", &self.state).finish_non_exhaustive()
    }
}

impl http3::connection::Connection for Conveyed {
    fn begins_handshake(&self) {
        self.state.begins_handshake();
    }

    fn opened(&self, name: Option<&str>) {
        let server_name = name.map(str::to_ascii_lowercase);
        let (peer_names, is_http2) = (Vec::new(), true); // HTTP/3 is used like HTTP/2
        self.state.ended_handshake(Handshake { server_name, peer_names, is_http2 });
        self.state.speaks(Protocol::Http2);
    }

    fn came(&self) {
        self.state.read_some();
    }

    fn went(&self, _bytes: usize) {
        self.state.wrote(true);
    }

    fn retire(&self) {
        self.ending.cancel();
    }

    async fn retired(&self) {
        self.ending.cancelled().await;
    }

    async fn cut(&self) {
        loop {
            let limit = tokio::select! {
                () = self.state.closed.notified() => return,
                limit = self.state.overdue(&self.limits) => limit,
            };
            let was_ending = self.ending.is_cancelled();
            if limit == Overdue::Idle && was_ending {
                return;
            }
            (self.overdue)(limit);
            if limit != Overdue::Idle {
                return;
            }
            self.state.is_asked_to_end(LAST_WORDS);
            self.ending.cancel();
        }
    }
}

/// Answers the requests of a connection.
#[derive(Clone)]
pub(crate) struct Answering<S>(S);

impl<S: Answers> Handler for Answering<S> {
    type Connection = Conveyed;
    type Body = Sent<S::Body>;

    fn answer(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Conveyed>,
        _peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<Sent<S::Body>>> + Send {
        in_flight::answer(&self.0, request, &connection.state, Some(interims))
    }

    fn overdue(&self, limit: Overdue) {
        self.0.overdue(limit);
    }
}
