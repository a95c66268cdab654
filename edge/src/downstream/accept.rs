//! Listeners: connection permits, protocol detection, time limits, drain.
//!
//! A connection needs a permit before it is accepted: connections beyond `accept.max_connections`
//! wait in the kernel's backlog. HTTP/1.1 and HTTP/2 with prior knowledge share one port; the first
//! bytes tell them apart (RFC 9113 §3.3), or over TLS the handshake, which comes between `accept` and
//! `converse`.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use meridian_config::edge::Accept;
use meridian_control_node::listener::proxy_header::client_behind;
use meridian_control_node::sys::{Reserved, TcpStream, handover};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::downstream::arrivals::{absorb, accept};
use crate::downstream::body::Body;
use crate::downstream::connection::{Connection, Load, Overdue, Patience};
use crate::downstream::handshake::Handshakes;
use crate::downstream::http_library::Sure;
use crate::downstream::http1_response;
use crate::downstream::http2::Http2;
use crate::downstream::idle::{Idle, IdleConnections};
use crate::downstream::node_handshakes::NodeHandshakes;
use crate::downstream::socket::{AtOnce, Next, Reply, Watched, announce_end};
use crate::error::RunError;
use crate::http::http1_framing::Follows;
use crate::http::least_rate::LeastRate;
use crate::http::request_body::ClientBody;
use crate::site::settings::SharedSettings;
use crate::sys::clock::SharedClock;
use crate::sys::net::Socket;

/// The client connection preface of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Interval of the check for overdue connections; a limit is exceeded by no more than this.
pub(crate) const SWEEP: Duration = Duration::from_millis(500);
/// How long clients may send a last request to a process that is replaced.
const LAST_REQUEST: Duration = Duration::from_secs(1);
/// hyper's default limit of header fields. hyper keeps up to this many on its stack; any configured
/// limit costs it two allocations per request.
const OWN_FIELDS: usize = 100;

/// Opens a listener that shares its port with those of the other cores.
///
/// # Errors
/// If the address cannot be bound.
pub(crate) fn listen(address: SocketAddr) -> Result<Reserved, RunError> {
    Reserved::at(address).map_err(|source| RunError::Listen { address, source })
}

/// Answers the requests of a connection.
pub(crate) trait Handler: Clone + Send + Sync + Unpin + 'static {
    /// The future of the response.
    type Answer: Future<Output = Response<Body>> + Send + Unpin + 'static;

    /// Starts to answer `request`, which came over `connection` from `peer`.
    fn answer(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        peer: SocketAddr,
    ) -> Self::Answer;

    /// Starts to answer the request with this head, if that is possible without hyper.
    fn at_once(
        &self,
        _head: &[u8],
        _connection: &Arc<Connection>,
        _peer: SocketAddr,
    ) -> Reply<Self::Answer> {
        Reply::Library
    }

    /// Counts a connection that exceeded a limit.
    fn overdue(&self, _limit: Overdue) {}
    /// Counts a new connection.
    fn accepted(&self) {}
    /// Changes the number of open connections.
    fn connections(&self, _change: i64) {}
}

/// The limits and the handler of one listener.
#[derive(Clone)]
pub(crate) struct Listener<H> {
    /// Its limits; a connection keeps most of those that it began with.
    pub(crate) settings: SharedSettings,
    /// Shared by all listeners of the process.
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) clock: SharedClock,
    pub(crate) load: Arc<Load>,
    pub(crate) handler: H,
    /// For HTTPS. `None`: clear text.
    pub(crate) handshakes: Option<Arc<Handshakes>>,
    /// For TLS with other nodes, at a port of clear text.
    pub(crate) nodes: Option<Arc<NodeHandshakes>>,
}

/// The open connections of a listener.
pub(crate) type Open = Arc<Mutex<HashMap<u64, Arc<Connection>>>>;

impl<H: Handler> Listener<H> {
    /// Accepts until `stop`, then drains: each connection closes after its current request, and
    /// those left after `drain_timeout` are cut.
    pub(crate) async fn run(self, socket: Reserved, stop: CancellationToken) -> io::Result<()> {
        let socket = socket.open().await?;
        let open: Open = Arc::default();
        let (mut tasks, mut idle) = (JoinSet::new(), IdleConnections::default());
        let mut sweep = interval(SWEEP);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut number = 0_u64;
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                () = handover::replaced() => break,
                _ = sweep.tick() => {
                    self.sweep(&open);
                    self.sweep_idle(&mut idle);
                }
                Some(ended) = tasks.join_next() => self.keep(ended, &mut idle),
                Some(awake) = idle.next() => {
                    self.handler.connections(-1);
                    if !awake.is_over {
                        number += 1;
                        tasks.spawn(self.conversation(awake, number, &open, stop.clone()));
                    }
                }
                accepted = accept(&socket, &self.permits) => match accepted {
                    Ok((stream, client, permit)) => {
                        number += 1;
                        self.handler.accepted();
                        let (served, is_over, since) = (0, false, self.clock.millis());
                        let new = Idle { stream, client, permit, since, served, is_over };
                        tasks.spawn(self.conversation(new, number, &open, stop.clone()));
                    }
                    Err(error) => absorb(&error).await,
                },
            }
        }
        drop(socket);
        while let Some(ended) = tasks.try_join_next() {
            self.keep(ended, &mut idle);
        }
        // A request may just have come on one of them.
        for silent in idle.into_all() {
            self.handler.connections(-1);
            number += 1;
            tasks.spawn(self.conversation(silent, number, &open, stop.clone()));
        }
        let mut patience = self.limits().drain_timeout.get();
        if handover::is_replaced() {
            see_off(&open, &mut tasks).await;
            // The disk needs the time after the drain, which counts from the stop.
            patience = patience.saturating_sub(LAST_REQUEST).max(patience.min(LAST_REQUEST));
        }
        retire(&open);
        let drained = timeout(patience, async { while tasks.join_next().await.is_some() {} });
        if drained.await.is_err() {
            warn!(connections = tasks.len(), "drain timeout exceeded; connections cut");
            tasks.shutdown().await;
        }
        Ok(())
    }

    /// The limits for clients that count now.
    pub(crate) fn limits(&self) -> Arc<Accept> {
        Arc::clone(&self.settings.load().accept)
    }

    /// Closes connections that exceed a limit.
    pub(crate) fn sweep(&self, open: &Open) {
        let (limits, silence) = (self.limits(), self.settings.load().silence);
        let patience = Patience {
            head: limits.head_timeout.get(),
            idle: limits.idle_timeout.get(),
            send: limits.send_timeout.get(),
            silence,
            least_rate: LeastRate {
                bytes: limits.least_rate.get(),
                grace: limits.rate_grace.get(),
            },
        };
        for connection in lock(open).values() {
            if let Some(limit) = connection.overdue(&patience) {
                if limit == Overdue::Idle && connection.send_goaway() {
                    continue;
                }
                self.handler.overdue(limit);
                connection.cut.raise();
            } else {
                connection.rest_if_silent();
            }
        }
    }

    /// Keeps the connection of a task that has ended because its client is silent.
    fn keep(&self, ended: Result<Option<Idle>, JoinError>, idle: &mut IdleConnections) {
        if let Ok(Some(silent)) = ended {
            self.handler.connections(1);
            idle.add(silent);
        }
    }

    /// The same for those without a task.
    fn sweep_idle(&self, idle: &mut IdleConnections) {
        let longest =
            u64::try_from(self.limits().idle_timeout.get().as_millis()).unwrap_or(u64::MAX);
        let ended = idle.end_before(self.clock.millis().saturating_sub(longest));
        (0..ended).for_each(|_| self.handler.overdue(Overdue::Idle));
    }

    /// Adds a connection to those that are swept, until the entry is dropped.
    pub(crate) fn enter(&self, number: u64, open: &Open) -> (Arc<Connection>, Entry<H>) {
        let connection = Connection::new(
            Arc::clone(&self.clock),
            Arc::clone(&self.load),
            self.settings.load().accept.max_requests.get(),
        );
        lock(open).insert(number, Arc::clone(&connection));
        self.handler.connections(1);
        (connection, Entry { open: Arc::clone(open), number, handler: self.handler.clone() })
    }

    /// Serves one connection to its end, or until its client is silent.
    fn conversation(
        &self,
        from: Idle,
        number: u64,
        open: &Open,
        stop: CancellationToken,
    ) -> impl Future<Output = Option<Idle>> + Send + 'static {
        let Idle { mut stream, client: peer, permit, served, .. } = from;
        let (connection, entry) = self.enter(number, open);
        connection.go_on_after(served);
        let is_new = served == 0;
        let (limits, handshakes) = (self.limits(), self.handshakes.clone());
        let nodes = self.nodes.clone();
        async move {
            let silent = tokio::select! {
                biased; // poll the connection before the shutdown
                silent = async {
                    let mut early = BytesMut::new();
                    let peer = if is_new {
                        tokio::select! {
                            biased; // what a proxy has sent already is read
                            client = client_of(&mut stream, &limits, peer, &mut early) => client?,
                            () = connection.retire.raised() => return None,
                        }
                    } else {
                        peer
                    };
                    let handler = entry.handler.clone();
                    let service = Answering { handler, connection: Arc::clone(&connection), peer };
                    let mut node = nodes.filter(|_| handshakes.is_none() && is_new);
                    if let Some(nodes) = &node {
                        let is_secured = tokio::select! {
                            biased; // answer a request that has already arrived
                            is_secured = nodes.begin(&mut stream, &mut early) => is_secured,
                            () = connection.retire.raised() => return None,
                        };
                        node = node.filter(|_| is_secured);
                    }
                    match (handshakes, node) {
                        (None, None) => {
                            let protocol = (!is_new).then_some(false);
                            let silent = converse(stream, early, protocol, &limits, service).await;
                            if let Some(stream) = silent {
                                return Some((stream, peer));
                            }
                        }
                        // Boxed, so that connections in clear text need no memory for it.
                        (None, Some(nodes)) => {
                            Box::pin(of_node(stream, early, &nodes, &limits, service)).await;
                        }
                        (Some(handshakes), _) => {
                            Box::pin(secured(stream, early, &handshakes, &limits, service)).await;
                        }
                    }
                    if let Some(tunnel) = connection.become_tunnel() {
                        tunnel.run(&stop).await;
                    }
                    None
                } => silent,
                () = connection.cut.raised() => None,
            };
            drop(entry);
            let (stream, client) = silent?;
            let (since, served) = (connection.since(), connection.requests());
            Some(Idle { stream, client, permit, since, served, is_over: false })
        }
    }
}

/// An entry in the list of open connections.
pub(crate) struct Entry<H: Handler> {
    open: Open,
    number: u64,
    pub(crate) handler: H,
}

impl<H: Handler> Drop for Entry<H> {
    fn drop(&mut self) {
        if let Some(connection) = lock(&self.open).remove(&self.number) {
            connection.release_places(); // a fetch that goes on may keep the connection
        }
        self.handler.connections(-1);
    }
}

/// Clients go to the process that replaces this one as soon as they have sent a request here. An idle connection that
/// is closed at once could lose one that is under way.
async fn see_off(open: &Open, tasks: &mut JoinSet<Option<Idle>>) {
    lock(open).values().for_each(|connection| connection.ends_soon());
    drop(timeout(LAST_REQUEST, async { while tasks.join_next().await.is_some() {} }).await);
}

/// Closes each connection after its current requests.
pub(crate) fn retire(open: &Open) {
    for connection in lock(open).values() {
        connection.shutdown_gracefully();
    }
}

fn lock(open: &Open) -> std::sync::MutexGuard<'_, HashMap<u64, Arc<Connection>>> {
    open.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The address of the client on a connection from `peer`: what a trusted proxy says, if it does. `None`: the
/// connection is of no use.
async fn client_of(
    stream: &mut TcpStream,
    limits: &Accept,
    peer: SocketAddr,
    early: &mut BytesMut,
) -> Option<SocketAddr> {
    if !limits.trusted_proxies.iter().any(|proxy| proxy.contains(peer.ip())) {
        return Some(peer);
    }
    match client_behind(stream, early).await {
        Ok(client) => Some(client.unwrap_or(peer)),
        Err(error) => {
            debug!(%error, %peer, "a trusted proxy sent no readable PROXY header");
            None
        }
    }
}

/// Serves a connection of another node over TLS, from its handshake to its end.
async fn of_node<H: Handler>(
    stream: TcpStream,
    early: BytesMut,
    nodes: &NodeHandshakes,
    limits: &Accept,
    service: Answering<H>,
) {
    let connection = Arc::clone(&service.connection);
    let secured = tokio::select! {
        biased;
        secured = nodes.secure(stream, early, &connection) => secured,
        () = connection.retire.raised() => None, // no request is lost: none has arrived
    };
    let Some(secured) = secured else { return };
    let chosen = secured.speaks_http2();
    drop(converse(secured, BytesMut::new(), chosen, limits, service).await);
}

/// Serves a connection over TLS, from its handshake to its end.
async fn secured<H: Handler>(
    stream: TcpStream,
    early: BytesMut,
    handshakes: &Handshakes,
    limits: &Accept,
    service: Answering<H>,
) {
    let connection = Arc::clone(&service.connection);
    let secured = tokio::select! {
        biased;
        secured = handshakes.secure(stream, early, &connection) => secured,
        () = connection.retire.raised() => None, // no request is lost: none has arrived
    };
    let Some(secured) = secured else { return };
    let chosen = secured.speaks_http2();
    drop(converse(secured, BytesMut::new(), chosen, limits, service).await);
}

/// Serves the connection to its end, or returns its socket when the client is silent. `speaks_http2`: whether the
/// client has chosen HTTP/2 or HTTP/1.1 already; otherwise its first bytes tell.
async fn converse<S: Socket + Send + 'static, H: Handler>(
    mut stream: S,
    early: BytesMut,
    speaks_http2: Option<bool>,
    limits: &Accept,
    service: Answering<H>,
) -> Option<S> {
    let connection = &Arc::clone(&service.connection);
    let detected = match speaks_http2 {
        Some(chosen) => Ok((early.freeze(), chosen)),
        None => tokio::select! {
            biased; // answer a request that has already arrived
            detected = detect(&mut stream, early, connection) => detected,
            // Closing here loses no request: the first byte of a request ends the detection.
            () = connection.retire.raised() => {
                announce_end(&mut stream).await;
                return None;
            }
        },
    };
    let (ahead, is_http2) = match detected {
        Ok(found) => found,
        Err(error) => {
            debug!(%error, "the client closed the connection before its first request");
            return None;
        }
    };
    let ended = if is_http2 {
        let answer = |request| service.handler.answer(request, connection, service.peer);
        Http2::new(stream, limits, connection, answer).serve(ahead).await.map(|()| None)
    } else {
        // Boxed, as each function that it passes would need memory for a copy of its own.
        let watched = Watched::new(stream, ahead, Arc::clone(connection), service.clone());
        serve_http1(Box::new(watched), limits, connection, &service).await
    };
    ended.unwrap_or_else(|error| {
        debug!(%error, "client connection failed");
        None
    })
}

/// Serves an HTTP/1 connection to its end, or returns its socket when the client is silent. Uses hyper only while it
/// is needed.
async fn serve_http1<S: Socket + Send + 'static, H: Handler>(
    mut watched: Box<Watched<S, Answering<H>>>,
    limits: &Accept,
    connection: &Arc<Connection>,
    service: &Answering<H>,
) -> io::Result<Option<S>> {
    let mut builder = http1::Builder::new();
    let fields = usize::from(limits.head_fields.get());
    if fields != OWN_FIELDS {
        builder.max_headers(fields);
    }
    builder
        .max_header_size(limits.head_size.to_usize())
        .max_buf_size(limits.head_size.to_usize().max(64 * 1024));
    loop {
        let next = tokio::select! {
            biased; // answer a request that has already arrived
            next = poll_fn(|context| watched.poll_alone(context)) => next?,
            () = connection.retire.raised() => {
                if !connection.is_retiring() {
                    if watched.is_at_rest() && connection.is_at_rest() {
                        return Ok(Some(watched.into_socket()));
                    }
                    continue;
                }
                poll_fn(|context| watched.poll_own(context)).await?;
                Next::End
            }
        };
        match next {
            // Boxed, so that idle connections need no memory for it.
            Next::Answer(answer) => {
                if Box::pin(http1_response::answer(&mut watched, connection, answer)).await? {
                    continue;
                }
                return Ok(None);
            }
            Next::Library => {}
            Next::End => {
                watched.announce_end().await;
                return Ok(None);
            }
        }
        let serving = builder.serve_connection(TokioIo::new(watched), service.clone());
        let mut serving = Box::new(serving.with_upgrades()); // likewise
        let served = poll_fn(|context| match Pin::new(&mut *serving).poll(context) {
            Poll::Pending if connection.is_done_for_now() => Poll::Ready(None),
            served => served.map(Some),
        });
        let ended = tokio::select! {
            biased;
            ended = served => ended,
            () = connection.retires() => {
                Pin::new(&mut *serving).graceful_shutdown();
                Some(serving.as_mut().await)
            }
        };
        match (ended, serving.into_parts()) {
            (None, Some(parts)) => watched = parts.io.into_inner(),
            (ended, _) => {
                return ended.unwrap_or(Ok(())).map(|()| None).map_err(io::Error::other);
            }
        }
    }
}

/// Reads enough bytes to tell HTTP/2 from HTTP/1. The check for overdue connections limits its
/// time.
async fn detect(
    stream: &mut (impl AsyncRead + Unpin),
    early: BytesMut,
    connection: &Arc<Connection>,
) -> io::Result<(Bytes, bool)> {
    let mut first = early;
    loop {
        if first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
            first.reserve(2048);
            if stream.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        connection.read_some(true);
        let n = first.len().min(PREFACE.len());
        let same = first.get(..n) == PREFACE.get(..n);
        if !same || n == PREFACE.len() {
            return Ok((first.freeze(), same));
        }
    }
}

/// A handler and the connection that it serves.
#[derive(Clone)]
struct Answering<H> {
    handler: H,
    connection: Arc<Connection>,
    peer: SocketAddr,
}

impl<H: Handler> Service<Request<Incoming>> for Answering<H> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Sure<H::Answer>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.connection.is_followed_by(follows(&request));
        let answer = self.handler.answer(ClientBody::of(request), &self.connection, self.peer);
        Sure(answer, Arc::clone(&self.connection))
    }
}

impl<H: Handler> AtOnce for Answering<H> {
    type Answer = H::Answer;

    fn at_once(&self, head: &[u8]) -> Reply<H::Answer> {
        self.handler.at_once(head, &self.connection, self.peer)
    }
}

/// What follows the head of a request. hyper has decided this, and it is not decided again.
fn follows(request: &Request<Incoming>) -> Follows {
    match request.body().size_hint().exact() {
        Some(0) => Follows::Nothing,
        Some(length) => Follows::Length(length),
        None => Follows::Chunks,
    }
}
