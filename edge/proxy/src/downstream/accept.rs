//! Listeners: connection permits, timeouts, drain. [`crate::downstream::serve`] serves each
//! connection.
//!
//! A connection needs a permit before it is accepted: connections beyond `accept.max_connections`
//! wait in the kernel's backlog.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use meridian_config::edge::Accept;
use meridian_config::network::ProxyProtocol;
use meridian_control_node::sys::handover::RequestGuard;
use meridian_control_node::sys::{
    ReservedListener, TcpStream, align_period, handover, millis, now,
};
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_base::sys::idle_sockets::IdleSockets;
use meridian_edge_http::listener::proxy_header::read_proxy_header;
use meridian_edge_http::listener::slots::ConnectionSlots;
use meridian_edge_http::rate_meter::MinRate;
use parking_lot::Mutex;
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{MissedTickBehavior, interval_at, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::downstream::connection::{ClientTimeouts, Connection, CoreLoad, TimeoutKind};
use crate::downstream::connection_limit::{accept_with_permit, handle_accept_error};
use crate::downstream::idle::{IdleState, ParkedConnection};
use crate::downstream::node_acceptor::NodeTlsAcceptor;
use crate::downstream::serve::{ConnectionService, Handler, HttpProtocol, serve_http, serve_tls};
use crate::downstream::tls_acceptor::ClientTlsAcceptor;
use crate::site::settings::SharedSettings;

/// Interval of the timeout check; a timeout is exceeded by no more than this.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Idle time, in milliseconds, after which a connection is parked: it then waits without a task.
const PARK_AFTER_MS: u64 = 1_000;
/// An idle connection is parked immediately once this many newer ones have been accepted. Otherwise
/// all tasks of a burst of clients would exist at the same time, and the process would retain their
/// memory.
const PARK_AFTER_ACCEPTS: u64 = 128;
/// How long clients may send a last request to a process that is being replaced.
const HANDOVER_GRACE: Duration = Duration::from_secs(1);

/// Opens a listener that shares its port with those of the other cores.
///
/// # Errors
/// If the address cannot be bound.
pub fn listen(address: SocketAddr) -> Result<ReservedListener, RunError> {
    ReservedListener::bind(address).map_err(|source| RunError::Listen { address, source })
}

/// The limits and the handler of one listener.
#[derive(Clone)]
pub struct Listener<H> {
    /// The current settings. A connection keeps most of the limits that applied when it was
    /// accepted.
    pub settings: SharedSettings,
    /// Connection permits, shared by all listeners of the process.
    pub slots: Arc<ConnectionSlots>,
    pub clock: SharedClock,
    pub load: Arc<CoreLoad>,
    pub handler: H,
    /// For HTTPS. `None`: plaintext.
    pub tls_acceptor: Option<Arc<ClientTlsAcceptor>>,
    /// For TLS with other nodes on a plaintext port.
    pub node_acceptor: Option<Arc<NodeTlsAcceptor>>,
}

/// The open connections of a listener.
pub(crate) type OpenConnections = Arc<Mutex<HashMap<u64, Arc<Connection>>>>;

impl<H: Handler> Listener<H> {
    /// Accepts until `stop`, then drains: each connection closes after its current request, and
    /// those left after `drain_timeout` are aborted.
    ///
    /// # Errors
    /// If the poller of idle connections fails. The connections are drained then, too.
    pub async fn run(self, socket: ReservedListener, stop: CancellationToken) -> io::Result<()> {
        let requests = RequestGuard::acquire();
        let socket = socket.open().await?;
        let open: OpenConnections = Arc::default();
        let mut tasks = JoinSet::new();
        let mut idle = IdleSockets::new()?;
        let mut sweep = interval_at((now() + align_period(SWEEP_INTERVAL)).into(), SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut id = 0_u64;
        let mut outcome = Ok(());
        loop {
            let accept = accept_with_permit(&socket, &self.slots);
            tokio::select! {
                _ = sweep.tick() => {
                    self.sweep(&open);
                    self.sweep_idle(&mut idle);
                }
                Some(ended) = tasks.join_next() => self.park(ended, &mut idle),
                woken = idle.next() => {
                    let Ok((stream, state)) = woken.map_err(|error| outcome = Err(error)) else { break };
                    if let Some(woken) = self.unpark(stream, state) {
                        id += 1;
                        tasks.spawn(self.serve_connection(woken, id, &open, stop.clone()));
                    }
                }
                accepted = handover::accept_unless_stopped(&stop, accept) => match accepted {
                    None => break,
                    Some(Ok((stream, client, permit))) => {
                        id += 1;
                        self.handler.count_accepted();
                        let fresh = ParkedConnection { stream, idle: IdleState::new(client, permit, self.clock.millis()) };
                        if let Some(older) = open.lock().get(&id.wrapping_sub(PARK_AFTER_ACCEPTS)) {
                            older.park_if_idle(0);
                        }
                        tasks.spawn(self.serve_connection(fresh, id, &open, stop.clone()));
                    }
                    Some(Err(error)) => handle_accept_error(&error).await,
                },
            }
        }
        drop(socket);
        while let Some(ended) = tasks.try_join_next() {
            self.park(ended, &mut idle);
        }
        // A request may have just arrived on a parked connection.
        idle.wake_if(|_| true);
        while let Some((stream, state)) = idle.pop_ready() {
            id += 1;
            if let Some(woken) = self.unpark(stream, state) {
                tasks.spawn(self.serve_connection(woken, id, &open, stop.clone()));
            }
            if id.is_multiple_of(PARK_AFTER_ACCEPTS) {
                yield_now().await; // the runtime polls a limited number of sockets per tick
            }
        }
        yield_now().await;
        self.drain(&open, tasks, requests).await;
        outcome
    }

    /// Lets each connection finish its current requests, within `drain_timeout`.
    async fn drain(
        &self,
        open: &OpenConnections,
        mut tasks: JoinSet<Option<ParkedConnection>>,
        requests: RequestGuard,
    ) {
        let mut limit = self.limits().drain_timeout.get();
        if handover::is_replaced() {
            await_last_requests(open, &mut tasks).await;
            // Leave time for the disk after the drain, whose timeout started at the stop.
            limit = limit.saturating_sub(HANDOVER_GRACE).max(limit.min(HANDOVER_GRACE));
        }
        shutdown_all(open);
        drop(requests);
        let drained = timeout(limit, async { while tasks.join_next().await.is_some() {} });
        if drained.await.is_err() {
            warn!(connections = tasks.len(), "drain timeout exceeded; connections cut");
            tasks.shutdown().await;
        }
    }

    /// The current client limits.
    pub(crate) fn limits(&self) -> Arc<Accept> {
        Arc::clone(&self.settings.load().accept)
    }

    /// Closes connections that exceed a limit.
    pub(crate) fn sweep(&self, open: &OpenConnections) {
        let limits = self.limits();
        let stall = self.settings.load().stall_timeouts;
        let timeouts = ClientTimeouts {
            head: limits.header_timeout.get(),
            idle: self.slots.idle_timeout(limits.idle_timeout.get()),
            send: limits.send_timeout.get(),
            stall,
            min_rate: MinRate { bytes: limits.min_rate.get(), grace: limits.rate_grace.get() },
        };
        for connection in open.lock().values() {
            if let Some(limit) = connection.find_timeout(&timeouts) {
                if limit == TimeoutKind::Idle && connection.send_goaway() {
                    continue;
                }
                self.handler.count_timeout(limit);
                connection.abort_signal.set();
            } else {
                connection.park_if_idle(PARK_AFTER_MS);
            }
        }
    }

    /// Parks the connection of a task that has ended because its client is idle.
    fn park(
        &self,
        ended: Result<Option<ParkedConnection>, JoinError>,
        idle: &mut IdleSockets<IdleState>,
    ) {
        let Ok(Some(parked)) = ended else { return };
        match idle.add(parked.stream, parked.idle) {
            Ok(()) => self.handler.count_connections(1),
            Err(error) => log_park_failure(&error),
        }
    }

    /// Resumes a parked connection, unless it has timed out or failed.
    fn unpark(&self, stream: io::Result<TcpStream>, idle: IdleState) -> Option<ParkedConnection> {
        self.handler.count_connections(-1);
        if idle.can_close_now() {
            self.handler.count_timeout(TimeoutKind::Idle);
            return None;
        }
        Some(ParkedConnection { stream: stream.inspect_err(log_park_failure).ok()?, idle })
    }

    /// Wakes the parked connections that have exceeded the idle timeout.
    fn sweep_idle(&self, idle: &mut IdleSockets<IdleState>) {
        let max_idle = self.slots.idle_timeout(self.limits().idle_timeout.get());
        let cutoff = self.clock.millis().saturating_sub(millis(max_idle));
        idle.wake_if(|idle| idle.expire_if_before(cutoff));
    }

    /// Registers a connection for timeout checks, until the entry is dropped.
    pub(crate) fn register(
        &self,
        id: u64,
        open: &OpenConnections,
    ) -> (Arc<Connection>, ConnectionEntry<H>) {
        let connection = Connection::new(
            Arc::clone(&self.clock),
            Arc::clone(&self.load),
            self.settings.load().accept.max_requests.get(),
        );
        open.lock().insert(id, Arc::clone(&connection));
        self.handler.count_connections(1);
        (connection, ConnectionEntry { open: Arc::clone(open), id, handler: self.handler.clone() })
    }

    /// Serves one connection until it ends or can be parked.
    fn serve_connection(
        &self,
        parked_conn: ParkedConnection,
        id: u64,
        open: &OpenConnections,
        stop: CancellationToken,
    ) -> impl Future<Output = Option<ParkedConnection>> + Send + 'static {
        let ParkedConnection { mut stream, idle } = parked_conn;
        let IdleState { client: peer, permit, served, idle_since, http2, .. } = idle;
        let (connection, entry) = self.register(id, open);
        connection.set_request_count(served);
        let is_new = served == 0;
        let protocol = if is_new {
            HttpProtocol::Unknown
        } else {
            HttpProtocol::resume(http2, idle_since, &connection)
        };
        let limits = self.limits();
        let tls_acceptor = self.tls_acceptor.clone();
        let node_acceptor = self.node_acceptor.clone().filter(|_| tls_acceptor.is_none() && is_new);
        async move {
            let serving = async {
                let mut peeked = BytesMut::new();
                let peer = if is_new {
                    let client = resolve_client_addr::<H>(&mut stream, &limits, peer, &mut peeked);
                    connection.unless_closing(client).await??
                } else {
                    peer
                };
                let handler = entry.handler.clone();
                let service =
                    ConnectionService { handler, connection: Arc::clone(&connection), peer };
                let mut node = node_acceptor.as_deref();
                if let Some(node_acceptor) = node {
                    let detecting = node_acceptor.detect_tls(&mut stream, &mut peeked);
                    node = connection.unless_closing(detecting).await?.then_some(node_acceptor);
                }
                match (tls_acceptor, node) {
                    (None, None) => {
                        let parked = serve_http(stream, peeked, protocol, &limits, service).await;
                        if let Some(parked) = parked {
                            return Some((parked, peer));
                        }
                    }
                    // Boxed, so that plaintext connections need no memory for the TLS futures.
                    (None, Some(node_acceptor)) => {
                        let handshake = Box::pin(node_acceptor.accept(stream, peeked, &connection));
                        Box::pin(serve_tls(handshake, &limits, service)).await;
                    }
                    (Some(tls_acceptor), _) => {
                        let handshake = Box::pin(tls_acceptor.accept(stream, peeked, &connection));
                        Box::pin(serve_tls(handshake, &limits, service)).await;
                    }
                }
                connection.take_tunnel()?.run(&stop).await;
                None
            };
            let parked = tokio::select! {
                biased; // poll the connection before the shutdown
                parked = serving => parked,
                () = connection.abort_signal.wait() => None,
            };
            drop(entry);
            let ((stream, http2), client) = parked?;
            let idle_since = connection.phase_start();
            let served = connection.request_count();
            let idle = IdleState { served, http2, ..IdleState::new(client, permit, idle_since) };
            Some(ParkedConnection { stream, idle })
        }
    }
}

/// An entry in the list of open connections.
pub(crate) struct ConnectionEntry<H: Handler> {
    open: OpenConnections,
    id: u64,
    pub(crate) handler: H,
}

impl<H: Handler> Drop for ConnectionEntry<H> {
    fn drop(&mut self) {
        if let Some(connection) = self.open.lock().remove(&self.id) {
            connection.release_permits(); // a background fetch may keep the connection alive
        }
        self.handler.count_connections(-1);
    }
}

/// Lets each client send one last request before it moves to the new process. Closing an idle
/// connection immediately could lose a request that is in transit.
async fn await_last_requests(
    open: &OpenConnections,
    tasks: &mut JoinSet<Option<ParkedConnection>>,
) {
    open.lock().values().for_each(|connection| connection.close_after_next_request());
    drop(timeout(HANDOVER_GRACE, async { while tasks.join_next().await.is_some() {} }).await);
}

fn log_park_failure(error: &io::Error) {
    warn!(%error, "closed a connection that cannot be watched: raise fs.epoll.max_user_watches, or free memory");
}

/// Closes each connection after its current requests.
pub(crate) fn shutdown_all(open: &OpenConnections) {
    for connection in open.lock().values() {
        connection.shutdown_gracefully();
    }
}

/// The client address of a connection from `peer`, taken from the PROXY header if `peer` is a
/// trusted proxy. `None`: the connection is unusable.
async fn resolve_client_addr<H: Handler>(
    stream: &mut TcpStream,
    limits: &Accept,
    peer: SocketAddr,
    peeked: &mut BytesMut,
) -> Option<SocketAddr> {
    if !limits.trusted_proxies.contains(peer.ip()) {
        return Some(peer);
    }
    let mode = match limits.proxy_protocol {
        ProxyProtocol::Required if H::IS_ADMIN => ProxyProtocol::Optional,
        mode => mode,
    };
    match read_proxy_header(stream, peeked, mode).await {
        Ok(client) => Some(client.unwrap_or(peer)),
        Err(error) => {
            debug!(%error, %peer, "a trusted proxy sent no readable PROXY header");
            None
        }
    }
}
