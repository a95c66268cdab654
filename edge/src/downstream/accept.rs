//! Listeners: connection permits, time limits, drain. [`crate::downstream::conversation`] serves each connection.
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
use meridian_control_node::listener::proxy_header::client_behind;
use meridian_control_node::sys::{Reserved, TcpStream, handover, millis};
use parking_lot::Mutex;
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::downstream::arrivals::{Slots, absorb, accept};
use crate::downstream::connection::{Connection, Load, Overdue, Patience};
use crate::downstream::conversation::{Answering, Handler, Speaks, converse, secured};
use crate::downstream::handshake::Handshakes;
use crate::downstream::idle::{Idle, Waiting};
use crate::downstream::node_handshakes::NodeHandshakes;
use crate::error::RunError;
use crate::http::least_rate::LeastRate;
use crate::site::settings::SharedSettings;
use crate::sys::clock::SharedClock;
use crate::sys::silent::Silent;

/// Interval of the check for overdue connections; a limit is exceeded by no more than this.
pub(crate) const SWEEP: Duration = Duration::from_millis(500);
/// A connection is idle for this time, in milliseconds, before it waits without a task.
const RESTLESS: u64 = 1_000;
/// A connection that is idle when so many newer ones have come waits without a task at once. Otherwise a crowd would
/// have all its tasks at the same time, and the process would keep their memory.
const NEWER: u64 = 128;
/// How long clients may send a last request to a process that is replaced.
const LAST_REQUEST: Duration = Duration::from_secs(1);

/// Opens a listener that shares its port with those of the other cores.
///
/// # Errors
/// If the address cannot be bound.
pub(crate) fn listen(address: SocketAddr) -> Result<Reserved, RunError> {
    Reserved::at(address).map_err(|source| RunError::Listen { address, source })
}

/// The limits and the handler of one listener.
#[derive(Clone)]
pub(crate) struct Listener<H> {
    /// Its limits; a connection keeps most of those that it began with.
    pub(crate) settings: SharedSettings,
    /// Shared by all listeners of the process.
    pub(crate) slots: Arc<Slots>,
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
    ///
    /// # Errors
    /// If the poller of idle connections fails. The connections are drained then, too.
    pub(crate) async fn run(self, socket: Reserved, stop: CancellationToken) -> io::Result<()> {
        let socket = socket.open().await?;
        let open: Open = Arc::default();
        let (mut tasks, mut idle) = (JoinSet::new(), Silent::new()?);
        let mut sweep = interval(SWEEP);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut number, mut outcome) = (0_u64, Ok(()));
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                () = handover::replaced() => break,
                _ = sweep.tick() => {
                    self.sweep(&open);
                    self.sweep_idle(&mut idle);
                }
                Some(ended) = tasks.join_next() => self.keep(ended, &mut idle),
                awake = idle.next() => {
                    let Ok((stream, known)) = awake.map_err(|error| outcome = Err(error)) else { break };
                    if let Some(awake) = self.woken(stream, known) {
                        number += 1;
                        tasks.spawn(self.conversation(awake, number, &open, stop.clone()));
                    }
                }
                accepted = accept(&socket, &self.slots) => match accepted {
                    Ok((stream, client, permit)) => {
                        number += 1;
                        self.handler.accepted();
                        let new = Waiting { stream, idle: Idle::new(client, permit, self.clock.millis()) };
                        if let Some(older) = open.lock().get(&number.wrapping_sub(NEWER)) {
                            older.rest_if_silent(0);
                        }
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
        idle.wake_if(|_| true);
        while let Some((stream, known)) = idle.next_awake() {
            number += 1;
            if let Some(awake) = self.woken(stream, known) {
                tasks.spawn(self.conversation(awake, number, &open, stop.clone()));
            }
            if number.is_multiple_of(NEWER) {
                yield_now().await; // the runtime looks at a limited number of sockets in one turn
            }
        }
        yield_now().await;
        self.drain(&open, tasks).await;
        outcome
    }

    /// Lets each connection finish its current requests, within `drain_timeout`.
    async fn drain(&self, open: &Open, mut tasks: JoinSet<Option<Waiting>>) {
        let mut patience = self.limits().drain_timeout.get();
        if handover::is_replaced() {
            see_off(open, &mut tasks).await;
            // The disk needs the time after the drain, which counts from the stop.
            patience = patience.saturating_sub(LAST_REQUEST).max(patience.min(LAST_REQUEST));
        }
        retire(open);
        let drained = timeout(patience, async { while tasks.join_next().await.is_some() {} });
        if drained.await.is_err() {
            warn!(connections = tasks.len(), "drain timeout exceeded; connections cut");
            tasks.shutdown().await;
        }
    }

    /// The limits for clients that count now.
    pub(crate) fn limits(&self) -> Arc<Accept> {
        Arc::clone(&self.settings.load().accept)
    }

    /// Closes connections that exceed a limit.
    pub(crate) fn sweep(&self, open: &Open) {
        let (limits, silence) = (self.limits(), self.settings.load().silence);
        let patience = Patience {
            head: limits.header_timeout.get(),
            idle: self.slots.idle_timeout(limits.idle_timeout.get()),
            send: limits.send_timeout.get(),
            silence,
            least_rate: LeastRate { bytes: limits.min_rate.get(), grace: limits.rate_grace.get() },
        };
        for connection in open.lock().values() {
            if let Some(limit) = connection.overdue(&patience) {
                if limit == Overdue::Idle && connection.send_goaway() {
                    continue;
                }
                self.handler.overdue(limit);
                connection.cut.raise();
            } else {
                connection.rest_if_silent(RESTLESS);
            }
        }
    }

    /// Keeps the connection of a task that has ended because its client is silent.
    fn keep(&self, ended: Result<Option<Waiting>, JoinError>, idle: &mut Silent<Idle>) {
        let Ok(Some(silent)) = ended else { return };
        match idle.add(silent.stream, silent.idle) {
            Ok(()) => self.handler.connections(1),
            Err(error) => unwatched(&error),
        }
    }

    /// A connection that waits no more, if it goes on.
    fn woken(&self, stream: io::Result<TcpStream>, idle: Idle) -> Option<Waiting> {
        self.handler.connections(-1);
        if idle.ends_at_once() {
            self.handler.overdue(Overdue::Idle);
            return None;
        }
        Some(Waiting { stream: stream.inspect_err(unwatched).ok()?, idle })
    }

    /// Ends the wait of connections without a task that are idle for too long.
    fn sweep_idle(&self, idle: &mut Silent<Idle>) {
        let longest = self.slots.idle_timeout(self.limits().idle_timeout.get());
        let time = self.clock.millis().saturating_sub(millis(longest));
        idle.wake_if(|idle| idle.ends_before(time));
    }

    /// Adds a connection to those that are swept, until the entry is dropped.
    pub(crate) fn enter(&self, number: u64, open: &Open) -> (Arc<Connection>, Entry<H>) {
        let connection = Connection::new(
            Arc::clone(&self.clock),
            Arc::clone(&self.load),
            self.settings.load().accept.max_requests.get(),
        );
        open.lock().insert(number, Arc::clone(&connection));
        self.handler.connections(1);
        (connection, Entry { open: Arc::clone(open), number, handler: self.handler.clone() })
    }

    /// Serves one connection to its end, or until its client is silent.
    fn conversation(
        &self,
        from: Waiting,
        number: u64,
        open: &Open,
        stop: CancellationToken,
    ) -> impl Future<Output = Option<Waiting>> + Send + 'static {
        let Waiting { mut stream, idle } = from;
        let Idle { client: peer, permit, served, since, http2, .. } = idle;
        let (connection, entry) = self.enter(number, open);
        connection.go_on_after(served);
        let is_new = served == 0;
        let speaks =
            if is_new { Speaks::Unknown } else { Speaks::again(http2, since, &connection) };
        let (limits, handshakes) = (self.limits(), self.handshakes.clone());
        let nodes = self.nodes.clone().filter(|_| handshakes.is_none() && is_new);
        async move {
            let serving = async {
                let mut early = BytesMut::new();
                let peer = if is_new {
                    let client = client_of::<H>(&mut stream, &limits, peer, &mut early);
                    connection.unless_retired(client).await??
                } else {
                    peer
                };
                let handler = entry.handler.clone();
                let service = Answering { handler, connection: Arc::clone(&connection), peer };
                let mut node = nodes.as_deref();
                if let Some(nodes) = node {
                    let begun = nodes.begin(&mut stream, &mut early);
                    node = connection.unless_retired(begun).await?.then_some(nodes);
                }
                match (handshakes, node) {
                    (None, None) => {
                        let silent = converse(stream, early, speaks, &limits, service).await;
                        if let Some(silent) = silent {
                            return Some((silent, peer));
                        }
                    }
                    // Boxed, so that connections in clear text need no memory for it.
                    (None, Some(nodes)) => {
                        let handshake = Box::pin(nodes.secure(stream, early, &connection));
                        Box::pin(secured(handshake, &limits, service)).await;
                    }
                    (Some(handshakes), _) => {
                        let handshake = Box::pin(handshakes.secure(stream, early, &connection));
                        Box::pin(secured(handshake, &limits, service)).await;
                    }
                }
                connection.become_tunnel()?.run(&stop).await;
                None
            };
            let silent = tokio::select! {
                biased; // poll the connection before the shutdown
                silent = serving => silent,
                () = connection.cut.raised() => None,
            };
            drop(entry);
            let ((stream, http2), client) = silent?;
            let (since, served) = (connection.since(), connection.requests());
            let idle = Idle { served, http2, ..Idle::new(client, permit, since) };
            Some(Waiting { stream, idle })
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
        if let Some(connection) = self.open.lock().remove(&self.number) {
            connection.release_places(); // a fetch that goes on may keep the connection
        }
        self.handler.connections(-1);
    }
}

/// Clients go to the process that replaces this one as soon as they have sent a request here. An idle connection that
/// is closed at once could lose one that is under way.
async fn see_off(open: &Open, tasks: &mut JoinSet<Option<Waiting>>) {
    open.lock().values().for_each(|connection| connection.ends_soon());
    drop(timeout(LAST_REQUEST, async { while tasks.join_next().await.is_some() {} }).await);
}

fn unwatched(error: &io::Error) {
    warn!(%error, "closed a connection that cannot be watched: raise fs.epoll.max_user_watches, or free memory");
}

/// Closes each connection after its current requests.
pub(crate) fn retire(open: &Open) {
    for connection in open.lock().values() {
        connection.shutdown_gracefully();
    }
}

/// The address of the client on a connection from `peer`: what a trusted proxy says, if it does. `None`: the
/// connection is of no use.
async fn client_of<H: Handler>(
    stream: &mut TcpStream,
    limits: &Accept,
    peer: SocketAddr,
    early: &mut BytesMut,
) -> Option<SocketAddr> {
    if !limits.trusted_proxies.contains(peer.ip()) {
        return Some(peer);
    }
    let mode = match limits.proxy_protocol {
        ProxyProtocol::Required if H::IS_ADMIN => ProxyProtocol::Optional,
        mode => mode,
    };
    match client_behind(stream, early, mode).await {
        Ok(client) => Some(client.unwrap_or(peer)),
        Err(error) => {
            debug!(%error, %peer, "a trusted proxy sent no readable PROXY header");
            None
        }
    }
}
