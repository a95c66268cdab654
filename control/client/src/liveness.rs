//! Detects an edge that hangs: its process is frozen, or packets to it are dropped.
//!
//! Neither a connection nor a late response proves anything: the kernel accepts connections for a
//! frozen process, and a working edge may be waiting for a slow origin. So a probe sends
//! `OPTIONS *`, which every edge handles itself.
//!
//! - [`body`] watches a response body; [`resume`] continues one from another node
//!
//! # Invariants
//! - Probes are sent one at a time, and only while a request waits for the edge or may fail over to
//!   it, or the edge hangs or was reported to hang.
//! - Any response from the edge shows that it runs, so a busy edge is not abandoned.
//! - Only silence indicates a hang. An edge that refuses connections may be finishing its requests
//!   before it stops.
//! - Silence is counted in timer ticks, so a stall of this process or its machine adds one tick at
//!   most.

pub mod body;
pub mod resume;
#[cfg(test)]
mod tests;

use std::fmt;
use std::future::pending;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, Uri, header};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tracing::{info, warn};

use crate::client::{ApiClient, CallError, Connection};

/// Names the hung edge on a request that a front door has failed over. The next edge may use the
/// hung edge as its shield, and the client should not have to wait for it twice.
pub const HUNG_EDGE: HeaderName = HeaderName::from_static("meridian-hung-edge");

/// Ticks in the probe timeout.
const TICKS: u32 = 15;
/// Ticks in the probe timeout of an edge that the control plane or another node also considers
/// unhealthy.
const TICKS_IF_UNHEALTHY: u32 = 5;
/// Ticks until requests that cannot fail over are aborted. Long enough to survive a short stall.
const TICKS_UNTIL_LOST: u32 = 5 * TICKS;
/// Ticks that a request waits before it causes a probe, and between probes.
const TICKS_BETWEEN_PROBES: u32 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Responsive,
    /// Requests fail over if they can.
    Hung,
    /// Requests that cannot fail over are aborted.
    Lost,
}

/// The edge to watch.
pub struct ProbeTarget {
    /// The edge's name, for the log.
    pub name: String,
    /// `host:port`.
    pub address: String,
    /// The identity of this node.
    pub identity: Identity,
    /// Max time that the edge may leave a probe unanswered.
    pub probe_timeout: Duration,
    /// Returns whether the control plane has marked the edge unhealthy.
    pub is_marked_unhealthy: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Tracks whether one edge responds. Probes end when the last clone is dropped.
#[derive(Clone)]
pub struct Liveness {
    prober: Arc<Prober>,
    /// The probe task, started on first use.
    task: Arc<OnceLock<JoinSet<!>>>,
}

struct Prober {
    target: ProbeTarget,
    /// The edge's state. Each waiting request holds a receiver.
    state: watch::Sender<State>,
    probe_wanted: Notify,
    last_response: Mutex<Option<Instant>>,
    /// Another node has reported a hang since the last response.
    is_reported: AtomicBool,
}

impl fmt::Debug for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Liveness").field("name", &self.prober.target.name).finish_non_exhaustive()
    }
}

impl Liveness {
    /// Creates the tracker. No probe is sent until a request waits.
    pub fn new(target: ProbeTarget) -> Self {
        let state = watch::Sender::new(State::Responsive);
        let probe_wanted = Notify::new();
        let last_response = Mutex::new(None);
        let is_reported = AtomicBool::new(false);
        let prober = Prober { target, state, probe_wanted, last_response, is_reported };
        Self { prober: Arc::new(prober), task: Arc::default() }
    }

    /// Whether new requests should avoid the edge.
    pub fn is_hung(&self) -> bool {
        self.prober.state() >= State::Hung
    }

    /// Records response headers from the edge. Body bytes prove nothing: they may come from a socket buffer.
    pub fn record_response(&self) {
        self.prober.record_response();
    }

    /// Records that another node reports the edge as hung. It is probed immediately, with a shorter
    /// timeout.
    pub fn record_report(&self) {
        self.prober.is_reported.store(true, Ordering::Relaxed);
        self.start_probes();
    }

    fn start_probes(&self) {
        self.task.get_or_init(|| JoinSet::from_iter([Arc::clone(&self.prober).run()]));
        self.prober.probe_wanted.notify_one();
    }

    /// Waits until a request that starts waiting now should be abandoned: as soon as the edge hangs
    /// if `can_fail_over` returns true, and otherwise after five times the probe timeout. Returns
    /// the timeout that applied.
    ///
    /// Cancel-safe.
    pub async fn wait_until_abandoned(&self, can_fail_over: impl Fn() -> bool) -> Duration {
        let prober = &self.prober;
        loop {
            sleep(prober.ticks(TICKS_BETWEEN_PROBES)).await;
            let mut states = self.subscribe();
            // The sender lives as long as `self`.
            drop(states.wait_for(|state| *state >= State::Hung).await);
            if can_fail_over() {
                return prober.ticks(TICKS);
            }
            if prober.state() == State::Lost {
                return prober.ticks(TICKS_UNTIL_LOST);
            }
        }
    }

    /// Probes the edges that a request may fail over to while it waits for this one, so that it does
    /// not wait for their probe timeouts one after the other. Never returns.
    pub async fn probe_fallbacks(&self, fallbacks: impl Iterator<Item = &Self>) -> ! {
        sleep(self.prober.ticks(TICKS_BETWEEN_PROBES)).await;
        let _subscriptions: Vec<_> = fallbacks.map(Self::subscribe).collect();
        pending().await
    }

    /// Keeps the edge probed until the receiver is dropped.
    fn subscribe(&self) -> watch::Receiver<State> {
        let states = self.prober.state.subscribe();
        self.start_probes();
        states
    }
}

impl Prober {
    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn ticks(&self, count: u32) -> Duration {
        self.target.probe_timeout * count / TICKS
    }

    fn last_response(&self) -> Option<Instant> {
        *self.last_response.lock()
    }

    fn record_response(&self) {
        *self.last_response.lock() = Some(sys::now());
        self.is_reported.store(false, Ordering::Relaxed);
    }

    fn is_reported(&self) -> bool {
        self.is_reported.load(Ordering::Relaxed)
    }

    fn set_state(&self, new: State) {
        let old = self.state();
        if old == new {
            return;
        }
        self.state.send_replace(new);
        let edge = &self.target.name;
        if new == State::Responsive {
            info!(target: "event", edge, "edge responds again");
        } else if old == State::Responsive {
            warn!(target: "event", edge, "edge does not respond; requests go elsewhere");
        }
    }

    async fn run(self: Arc<Self>) -> ! {
        // Kept between probes, because an edge at its connection limit accepts no new one.
        let mut connection = None;
        loop {
            let due = self.last_response().map(|last| last + self.ticks(TICKS_BETWEEN_PROBES));
            if self.state.receiver_count() == 0 && !self.is_reported() {
                connection = None; // a firewall may drop an idle one silently
                self.probe_wanted.notified().await;
            } else if let Some(due) = due.filter(|due| *due > sys::now()) {
                sleep_until(due.into()).await;
            } else {
                tokio::select! {
                    biased;
                    () = self.probe_until_answered(&mut connection) => {}
                    () = self.count_silence() => {}
                }
                self.record_response();
                self.set_state(State::Responsive);
            }
        }
    }

    /// Updates the state while a probe is unanswered. Never returns.
    async fn count_silence(&self) {
        let mut last = self.last_response();
        let mut silent = 0_u32;
        loop {
            sleep(self.ticks(1)).await;
            let before = std::mem::replace(&mut last, self.last_response());
            silent = if before == last { silent.saturating_add(1) } else { 0 };
            match silent {
                0 => self.set_state(State::Responsive),
                TICKS_UNTIL_LOST.. => self.set_state(State::Lost),
                TICKS.. => self.set_state(State::Hung),
                TICKS_IF_UNHEALTHY..
                    if self.is_reported() || (self.target.is_marked_unhealthy)() =>
                {
                    self.set_state(State::Hung);
                }
                _ => {}
            }
        }
    }

    async fn probe_until_answered(&self, connection: &mut Option<Connection>) {
        loop {
            let is_reused = connection.is_some();
            match self.probe(connection).await {
                Err(error) if is_reused || is_silence(&error) => sleep(self.ticks(1)).await,
                Ok(()) | Err(_) => return,
            }
        }
    }

    /// Sends one `OPTIONS *`; any status counts as success. The deadline only serves to replace a
    /// connection whose TCP retransmissions have backed off.
    async fn probe(&self, pooled: &mut Option<Connection>) -> Result<(), CallError> {
        let ProbeTarget { address, identity, .. } = &self.target;
        let deadline = sys::now() + self.ticks(2 * TICKS);
        let mut connection = match pooled.take() {
            Some(connection) => connection,
            None => {
                ApiClient::with_identity(address, identity, NodeRole::Edge)
                    .connect(deadline)
                    .await?
            }
        };
        let mut request = Request::new(Bytes::new());
        (*request.method_mut(), *request.uri_mut()) = (Method::OPTIONS, Uri::from_static("*"));
        let agent = HeaderValue::from_static("Meridian-probe");
        request.headers_mut().insert(header::USER_AGENT, agent);
        connection.send(request, deadline).await?;
        *pooled = Some(connection);
        Ok(())
    }
}

/// Whether the error means that nothing was received from the edge's machine.
fn is_silence(error: &CallError) -> bool {
    match error {
        CallError::TimedOut { .. } => true,
        CallError::Connect(error) => matches!(
            error.kind(),
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
        ),
        CallError::Broken { .. } | CallError::TooLarge { .. } => false,
    }
}
