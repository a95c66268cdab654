//! The accept loop of a listener, which also times, parks and drains its connections.
//!
//! # Invariants
//! - A connection needs a permit before it is accepted: others wait in the kernel's backlog.
//! - Only a connection without a request is closed to make room for another.
//! - When [`Listener::run`] returns, all its tasks have ended.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::handover::{self, ListenerGuard};
use meridian_control_node::sys::{TcpListener, TcpStream, align_period, millis, now};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{Interval, MissedTickBehavior, interval_at, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::clock::TimeSource;
use crate::server::activity::Phase;
use crate::server::connection::{Connection, CoreLoad};
use crate::server::handler::Handler;
use crate::server::idle::{CAN_PARK, IdleState};
use crate::server::idle_sockets::IdleSockets;
use crate::server::limits::TimeoutKind;
use crate::server::serve::ConnectionTask;
use crate::server::slots::ConnectionSlots;
use crate::server::tls::TlsAcceptor;

/// Interval of the timeout check; a timeout is exceeded by no more than this.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Idle time after which a connection is parked.
const PARK_AFTER: Duration = Duration::from_secs(1);
/// An idle connection is parked immediately once this many newer ones have been accepted. Otherwise
/// all tasks of a burst of clients would exist at the same time, and the process would retain their
/// memory.
const PARK_AFTER_ACCEPTS: u64 = 128;
/// How long clients may send a last request to a process that is being replaced.
const HANDOVER_GRACE: Duration = Duration::from_secs(1);
/// How long a connection may take to send its first request, or to close, while others need its
/// permit. Otherwise, with many new clients, connections would be closed before their requests arrive.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// Pause after an attempt to make room, and after a failed accept.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// One in this many idle connections is closed at a time, so that searching them is rare.
const EVICTION_SHARE: usize = 64;

/// The handler of one listener, and what its connections share.
#[derive(Clone)]
pub struct Listener<H> {
    pub handler: H,
    /// Connection permits, which several listeners may share.
    pub slots: Arc<ConnectionSlots>,
    pub clock: Arc<dyn TimeSource>,
    pub load: Arc<CoreLoad>,
    /// `None`: only plaintext.
    pub tls: Option<Arc<dyn TlsAcceptor>>,
}

/// The connections of a listener that have a task, by their number.
pub(crate) type OpenConnections = Arc<Mutex<HashMap<u64, Arc<Connection>>>>;

impl<H: Handler> Listener<H> {
    /// Accepts until `stop`, then drains: each connection closes after its current request, and
    /// those left after `drain_timeout` are aborted.
    ///
    /// # Errors
    /// If the poller of idle connections fails. The connections are drained then, too.
    pub async fn run(self, socket: TcpListener, stop: CancellationToken) -> io::Result<()> {
        let takes_requests = ListenerGuard::acquire();
        let mut running = RunningListener {
            listener: self,
            open: Arc::default(),
            last_id: 0,
            tasks: JoinSet::new(),
            parked: IdleSockets::new()?,
            sweeps: schedule_sweeps(),
            draining: CancellationToken::new(),
        };
        let result = running.accept_until(&socket, &stop).await;
        drop(socket);
        running.drain(takes_requests).await;
        result
    }

    /// Registers a connection for timeout checks, until the entry is dropped.
    pub(crate) fn register(&self, id: u64, open: &OpenConnections) -> ConnectionEntry<H> {
        let max_requests = self.handler.limits().max_requests;
        let connection =
            Connection::new(Arc::clone(&self.clock), Arc::clone(&self.load), max_requests);
        open.lock().insert(id, Arc::clone(&connection));
        self.handler.count_connections(1);
        ConnectionEntry { open: Arc::clone(open), id, handler: self.handler.clone(), connection }
    }

    /// Closes the connections that exceed a limit, and parks the idle ones.
    pub(crate) fn sweep(&self, open: &OpenConnections) {
        let limits = self.handler.limits();
        let park_cutoff = self.find_time_before(PARK_AFTER);
        for connection in open.lock().values() {
            match connection.find_timeout(&limits) {
                // Do not count this timeout again: it was counted when the connection began to
                // close.
                Some(TimeoutKind::Idle) if connection.is_closing() => connection.abort(),
                Some(TimeoutKind::Idle) => {
                    self.handler.count_timeout(TimeoutKind::Idle);
                    connection.close_gracefully();
                }
                Some(limit) => {
                    self.handler.count_timeout(limit);
                    connection.abort();
                }
                None if CAN_PARK => connection.park_if_idle(park_cutoff),
                None => {}
            }
        }
    }

    /// The time `span` ago, in milliseconds of the clock.
    fn find_time_before(&self, span: Duration) -> u64 {
        self.clock.millis().saturating_sub(millis(span))
    }
}

/// The ticks of the timeout check. Those of all listeners coincide, so that they wake the process once.
pub(crate) fn schedule_sweeps() -> Interval {
    let mut sweeps = interval_at((now() + align_period(SWEEP_INTERVAL)).into(), SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    sweeps
}

/// The result of a connection's task: its socket, if it is to be parked.
type TaskResult = Option<(TcpStream, IdleState)>;

/// A listener and its connections. Each of those either has a task, or is parked.
struct RunningListener<H> {
    listener: Listener<H>,
    open: OpenConnections,
    last_id: u64,
    tasks: JoinSet<TaskResult>,
    parked: IdleSockets<IdleState>,
    sweeps: Interval,
    /// Cancelled when tunnels must end.
    draining: CancellationToken,
}

impl<H: Handler> RunningListener<H> {
    async fn accept_until(
        &mut self,
        socket: &TcpListener,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let slots = Arc::clone(&self.listener.slots);
        let started_at = now();
        let mut make_room_at = started_at;
        loop {
            let has_connections = !self.tasks.is_empty() || self.parked.iter().next().is_some();
            let needs_room = has_connections && slots.needs_room();
            let accept = handover::accept_unless_stopped(stop, accept_with_permit(socket, &slots));
            tokio::select! {
                _ = self.sweeps.tick(), if has_connections => self.sweep(),
                Some(ended) = self.tasks.join_next() => self.park(ended),
                woken = self.parked.next() => { let (stream, state) = woken?; self.unpark(stream, state); }
                () = async { sleep_until(make_room_at.into()).await }, if needs_room => {
                    self.close_longest_idle();
                    make_room_at = now() + RETRY_PAUSE;
                }
                accepted = accept => match accepted {
                    None => return Ok(()),
                    Some(Ok((stream, peer, permit))) => {
                        self.start(stream, IdleState::new(peer, permit));
                        make_room_at = started_at;
                    }
                    Some(Err(error)) => handle_accept_error(&error).await,
                },
            }
        }
    }

    /// Starts to serve a new connection.
    fn start(&mut self, stream: TcpStream, state: IdleState) {
        self.listener.handler.count_accepted();
        let older = self.last_id.wrapping_sub(PARK_AFTER_ACCEPTS);
        if CAN_PARK && let Some(older) = self.open.lock().get(&older) {
            older.park_if_idle(u64::MAX);
        }
        self.spawn(stream, state);
    }

    /// Spawns the task that serves a connection until it ends or is to be parked.
    fn spawn(&mut self, stream: TcpStream, state: IdleState) {
        self.last_id += 1;
        let entry = self.listener.register(self.last_id, &self.open);
        entry.connection.set_request_count(state.request_count);
        if state.is_expired {
            entry.connection.close_gracefully();
        } else if state.is_http2() {
            // Frames without a request do not restart the idle time.
            entry.connection.activity.enter_at(Phase::Idle, state.idle_since);
        }
        let IdleState { client, permit, protocol, .. } = state;
        let tls = self.listener.tls.clone();
        let draining = self.draining.clone();
        self.tasks.spawn(async move {
            let ConnectionEntry { handler, connection, .. } = &entry;
            let limits = handler.limits();
            let task = ConnectionTask { handler, connection, limits: &limits, draining: &draining };
            let (stream, protocol) = tokio::select! {
                biased; // poll the connection before the abort
                parked = task.serve(stream, client, protocol, tls.as_deref()) => parked?,
                () = connection.wait_for_abort() => return None,
            };
            let state = IdleState {
                idle_since: connection.activity.phase_since(),
                request_count: connection.request_count(),
                protocol: Some(protocol),
                ..IdleState::new(connection.client_address(), permit)
            };
            Some((stream, state))
        });
    }

    /// Parks the connection of a task that has ended because its client is idle.
    fn park(&mut self, ended: Result<TaskResult, JoinError>) {
        match ended {
            Ok(Some((stream, state))) => match self.parked.add(stream, state) {
                Ok(()) => self.listener.handler.count_connections(1),
                Err(error) => log_park_failure(&error),
            },
            Ok(None) => {}
            Err(error) => error!(%error, "internal error: connection task panicked"),
        }
    }

    /// Resumes a parked connection, or closes it if it has expired.
    fn unpark(&mut self, stream: io::Result<TcpStream>, state: IdleState) {
        self.listener.handler.count_connections(-1);
        if state.is_expired {
            self.listener.handler.count_timeout(TimeoutKind::Idle);
            // HTTP/2 needs a task to send GOAWAY first (RFC 9113 §6.8).
            if !state.is_http2() {
                return;
            }
        }
        match stream {
            Ok(stream) => self.spawn(stream, state),
            Err(error) => log_park_failure(&error),
        }
    }

    fn sweep(&mut self) {
        self.listener.sweep(&self.open);
        let cutoff = self.listener.find_time_before(self.listener.handler.limits().idle_timeout);
        self.parked.wake_if(|state| state.expire_if_before(cutoff));
    }

    /// Closes the connections that have been idle longest, to free their permits.
    fn close_longest_idle(&mut self) {
        let grace_cutoff = self.listener.find_time_before(EVICTION_GRACE);
        let mut idle = Vec::new();
        for (id, connection) in self.open.lock().iter() {
            let has_grace = connection.request_count() == 0 || connection.is_closing();
            if let Some(since) = connection.find_idle_since()
                && (!has_grace || since <= grace_cutoff)
            {
                idle.push(((since, *id), Some(Arc::clone(connection))));
            }
        }
        idle.extend(self.parked.iter().map(|state| ((state.idle_since, 0), None)));
        let count = idle.len().div_ceil(EVICTION_SHARE);
        let Some(last) = count.checked_sub(1) else { return };
        let (_, &mut ((cutoff, _), _), _) = idle.select_nth_unstable_by_key(last, |(key, _)| *key);
        self.parked.wake_if(|state| state.expire_if_before(cutoff + 1));
        for connection in idle.drain(..count).filter_map(|(_, connection)| connection) {
            if connection.is_closing() {
                connection.abort();
            }
            connection.close_gracefully();
        }
    }

    /// Lets each connection finish its current requests: within `drain_timeout`, unless another
    /// process continues the node.
    async fn drain(mut self, takes_requests: ListenerGuard) {
        let limits = self.listener.handler.limits();
        self.for_each_open(Connection::close_after_next_response);
        self.resume_parked().await;
        // Closing an idle connection immediately could lose a request that is in transit.
        let mut lame_duck = limits.lame_duck.min(limits.drain_timeout);
        if handover::is_replaced() {
            lame_duck = lame_duck.max(HANDOVER_GRACE);
        }
        if !lame_duck.is_zero() {
            // Repeat the order for the connections that were parked.
            self.for_each_open(Connection::close_after_next_response);
            self.join_tasks_until(sleep(lame_duck)).await;
        }
        self.for_each_open(Connection::close_gracefully);
        drop(takes_requests);
        self.join_tasks_until(handover::wait_for_drain_end(Duration::ZERO)).await;
        self.draining.cancel();
        let total = limits.drain_timeout;
        let rest = total.saturating_sub(lame_duck).max(total.min(HANDOVER_GRACE));
        self.join_tasks_until(sleep(rest)).await;
        if !self.tasks.is_empty() {
            warn!(connections = self.tasks.len(), "drain timeout exceeded; connections cut");
            self.tasks.shutdown().await;
        }
    }

    /// Gives each parked connection a task again, since a request may have just arrived on it.
    async fn resume_parked(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            self.park(ended);
        }
        self.parked.wake_if(|_| true);
        while let Some((stream, state)) = self.parked.pop_ready() {
            self.unpark(stream, state);
            if self.last_id.is_multiple_of(PARK_AFTER_ACCEPTS) {
                yield_now().await; // the runtime polls a limited number of sockets per tick
            }
        }
        yield_now().await;
    }

    fn for_each_open(&self, apply: fn(&Connection)) {
        self.open.lock().values().for_each(|connection| apply(connection));
    }

    /// Waits until all connections have ended, or for `end`. Their timeouts still apply.
    async fn join_tasks_until(&mut self, end: impl Future<Output = ()>) {
        let joining = async {
            loop {
                tokio::select! {
                    ended = self.tasks.join_next() => if ended.is_none() { return },
                    _ = self.sweeps.tick() => self.listener.sweep(&self.open),
                }
            }
        };
        tokio::select! {
            biased;
            () = joining => {}
            () = end => {}
        }
    }
}

/// A connection in the list of open ones, with its handler.
pub(crate) struct ConnectionEntry<H: Handler> {
    open: OpenConnections,
    id: u64,
    pub(crate) handler: H,
    pub(crate) connection: Arc<Connection>,
}

impl<H: Handler> Drop for ConnectionEntry<H> {
    fn drop(&mut self) {
        self.open.lock().remove(&self.id);
        self.connection.release_held(); // a background fetch may keep the connection alive
        self.handler.count_connections(-1);
    }
}

/// Acquires a permit, then accepts a connection. Cancel safe: the permit is returned, and the
/// connection stays in the backlog.
async fn accept_with_permit(
    socket: &TcpListener,
    slots: &ConnectionSlots,
) -> io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = Arc::clone(&slots.permits).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, peer) = socket.accept().await?;
    stream.set_nodelay(true)?;
    slots.limit_unsent(&stream);
    Ok((stream, peer, permit))
}

/// Handles a failed accept. Only a lack of file descriptors needs a pause.
async fn handle_accept_error(error: &io::Error) {
    let is_client_fault = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    );
    if !is_client_fault {
        warn!(%error, "cannot accept a connection");
        sleep(RETRY_PAUSE).await;
    }
}

fn log_park_failure(error: &io::Error) {
    warn!(%error, "closed a connection that cannot be watched: raise fs.epoll.max_user_watches, or free memory");
}
