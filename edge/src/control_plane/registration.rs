//! Registers the edge with the control plane and then pings it regularly to learn how current the
//! edge must be. ([`heartbeat`](super::heartbeat) tells every replica that the edge is alive.)
//!
//! The id and secret from the registration are valid at every replica. The edge registers again
//! only when a replica does not know it or rejects its secret. Pings and the change stream use one
//! replica each and rotate independently: a replica that fails for one may still work for the
//! other.
//!
//! Requests never wait for the control plane: while it is unreachable, the edge serves with its
//! current state, and reports this in its metrics and once in its log.
//!
//! A refusal is different: the control plane then accepts purges without waiting for this edge. So the edge applies
//! `control_loss` at once, and is not ready until it has registered.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_node::sys::handover::{self, Speaking, Step};
use meridian_control_wire::operation::Pong;
use meridian_control_wire::{DiskHistory, FailClosed, Leaving, Ping, Registered, Registration};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

use crate::control_plane::heartbeat::{Heartbeats, is_catching_up, load};
use crate::control_plane::limit_exchange::LimitExchange;
use crate::control_plane::purge_relay::build_relay;
use crate::control_plane::purge_stream::{Access, Stream};
use crate::control_plane::replica_connection::{
    CallError, Identity, Replica, ReplicaConnection, ReplicaList, bearer, lossy,
};
use crate::control_plane::replica_rotation::Ring;
use crate::control_plane::seed_orders::Seeder;
use crate::control_plane::token_file::{Token, TokenFile};
use crate::error::RunError;
use crate::state::Edge;

/// Between attempts at two replicas.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));

/// How long a stopping edge tries to unregister.
const LEAVE: Duration = Duration::from_secs(1);

/// What registration needs.
pub(crate) struct Registrar {
    edge: Arc<Edge>,
    registration: Registration,
    pub(crate) replicas: ReplicaList,
    pub(crate) token: Arc<TokenFile>,
    beat: Duration,
    stream: Stream,
    seeder: Seeder,
    /// Received at registration; `None`: the edge has to register.
    identity: watch::Sender<Option<Arc<Identity>>>,
    /// The stream received a rejection of the identity: check it with a ping at once.
    identity_rejected: Notify,
}

/// State of the pings across replicas.
struct Beats {
    ring: Ring,
    /// Number of the last ping; it increases for the lifetime of the process.
    sequence: u64,
    /// The replica that last granted a lease, or answered without one.
    lease_by: Option<u64>,
    /// Whether any replica has answered since the start.
    has_answered: bool,
    /// Whether the log says that no replica answers.
    lost: bool,
    /// Whether a replica has told what it knows of the disk.
    has_compared: bool,
}

impl Registrar {
    /// # Errors
    /// If the token file is invalid.
    pub(crate) fn new(
        edge: Arc<Edge>,
        stream: Stream,
        seeder: Seeder,
        registration: Registration,
        replicas: ReplicaList,
        token_file: &Path,
        beat: Duration,
    ) -> Result<Self, RunError> {
        let token = Arc::new(TokenFile::new(Token::read(token_file)?));
        edge.purge_relay.get_or_init(|| build_relay(replicas.clone(), Arc::clone(&token)));
        Ok(Self {
            edge,
            registration,
            replicas,
            token,
            beat,
            stream,
            seeder,
            identity: watch::Sender::new(None),
            identity_rejected: Notify::new(),
        })
    }

    /// Registers, sends heartbeats and pings, and follows changes until `stop`. Unregisters once
    /// `serving` is empty.
    ///
    /// If another process replaces this one, it registers under the same name, and this one does not unregister.
    pub(crate) async fn run(self, stop: CancellationToken, serving: TaskTracker) {
        if stop.run_until_cancelled(handover::reached(Step::Entered)).await.is_none() {
            return;
        }
        let speaking = Speaking::begin();
        stop.run_until_cancelled(self.follow_replicas()).await;
        if handover::is_replaced() {
            return self.edge.lag.replace(); // before the other process registers: see `silent`
        }
        drop(speaking);
        serving.wait().await;
        self.leave().await;
    }

    /// Runs all exchanges with the replicas, and reconnects when their list changes. Cancel-safe.
    async fn follow_replicas(&self) -> Infallible {
        let mut changes = self.replicas.addresses.subscribe();
        let mut heartbeats = Heartbeats {
            edge: Arc::clone(&self.edge),
            book: Arc::clone(&self.stream.book),
            replicas: self.replicas.load(),
            sequence: Arc::default(),
            identity: self.identity.subscribe(),
            beat: self.beat,
            limits: Arc::new(LimitExchange::new()),
        };
        let ring = Ring::new(heartbeats.replicas.len(), BACKOFF, &mut rand::rng());
        let mut beats = Beats {
            ring,
            sequence: 0,
            lease_by: None,
            has_answered: false,
            lost: false,
            has_compared: false,
        };
        loop {
            let access = || Access {
                replicas: &heartbeats.replicas,
                identity: self.identity.subscribe(),
                identity_rejected: &self.identity_rejected,
            };
            tokio::select! {
                _ = changes.changed() => {}
                never = self.keep_beating(&heartbeats.replicas, &mut beats) => match never {},
                never = heartbeats.send_to_all() => match never {},
                never = self.stream.follow(access()) => match never {},
                never = self.seeder.work(access()) => match never {},
            }
            self.edge.counters.stream_open.store(0, Ordering::Relaxed);
            heartbeats.replicas = self.replicas.load();
            beats.ring = Ring::new(heartbeats.replicas.len(), BACKOFF, &mut rand::rng());
        }
    }

    /// Unregisters this edge, which serves no client any more, so that purges do not wait for it.
    async fn leave(&self) {
        let Some(identity) = self.identity.borrow().clone() else { return };
        let leaving = async {
            for replica in self.replicas.load().iter() {
                match self.leave_by(replica, &identity).await {
                    Ok(()) => {
                        return info!(
                            replica = replica.name,
                            "unregistered from the control plane"
                        );
                    }
                    Err(error) => debug!(replica = replica.name, %error, "unregistering failed"),
                }
            }
        };
        // Without an answer, the registration expires (`health.edge_expiry`).
        drop(timeout(LEAVE, leaving).await);
    }

    async fn leave_by(&self, replica: &Replica, identity: &Identity) -> Result<(), CallError> {
        let path = format!("/v1/edges/{}", identity.id);
        let leaving = self.edge.journal.history().map(|disk| Leaving { disk: Some(disk) });
        let leaving = leaving.and_then(|leaving| serde_json::to_vec(&leaving).ok());
        let body = leaving.unwrap_or_default().into();
        let (status, body) =
            ReplicaConnection::open(replica).await?.delete(&path, &identity.secret, body).await?;
        if status.is_success() || status == StatusCode::FORBIDDEN || status == StatusCode::NOT_FOUND
        {
            return Ok(()); // or another edge has registered under the name
        }
        Err(CallError::Refused { status, body: lossy(&body) })
    }

    /// Pings one replica after the other, forever. Cancel-safe.
    async fn keep_beating(&self, replicas: &[Replica], beats: &mut Beats) -> Infallible {
        loop {
            let Some(replica) = replicas.get(beats.ring.at()) else {
                return std::future::pending().await; // `check` rejects a configuration without replicas
            };
            let Err(error) = self.stay_with(replica, beats).await;
            self.edge.counters.control_reachable.store(0, Ordering::Relaxed);
            self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
            let pause = beats.ring.failed(&mut rand::rng());
            // At the start, the control plane may come up a moment after its edges.
            let is_lost = beats.ring.has_failed_whole()
                && (beats.has_answered || beats.ring.is_patient())
                && self.edge.counters.control_refusal.lock().is_none();
            if is_lost && !std::mem::replace(&mut beats.lost, true) {
                warn!(
                    target: "event",
                    replica = replica.name, %error,
                    "no control replica answers; serving continues with the current state"
                );
            } else {
                debug!(replica = replica.name, %error, "ping failed");
            }
            sleep(pause).await;
        }
    }

    async fn stay_with(
        &self,
        replica: &Replica,
        beats: &mut Beats,
    ) -> Result<Infallible, CallError> {
        let mut connection = ReplicaConnection::open(replica).await?;
        loop {
            let known = self.identity.borrow().clone();
            let identity = match known {
                Some(identity) => identity,
                None => self.register(replica, &mut connection, beats).await?,
            };
            self.beat(replica, &mut connection, &identity, beats).await?;
        }
    }

    /// Resets the failure state after a successful answer.
    fn has_answered(&self, replica: &Replica, beats: &mut Beats) {
        self.edge.counters.control_reachable.store(1, Ordering::Relaxed);
        self.edge.disk_validity.answered(self.edge.clock.mono());
        beats.ring.answered();
        beats.has_answered = true;
        if std::mem::take(&mut beats.lost) {
            info!(target: "event", replica = replica.name, "control plane reachable again");
        }
    }

    async fn register(
        &self,
        replica: &Replica,
        connection: &mut ReplicaConnection,
        beats: &mut Beats,
    ) -> Result<Arc<Identity>, CallError> {
        let disk = self.edge.journal.history();
        let catching_up = is_catching_up(&self.edge);
        let registration = Registration { disk, catching_up, ..self.registration.clone() };
        let registration = serde_json::to_vec(&registration).unwrap_or_default();
        let token = self.token.bearer();
        let (status, body) = connection.call("/v1/edges", &token, registration.into()).await?;
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.record_refusal(replica, &body).await;
        }
        if !status.is_success() {
            return Err(CallError::Refused { status, body: lossy(&body) });
        }
        let unreadable = |error: String| CallError::Unreadable(error);
        let registered: Registered =
            serde_json::from_slice(&body).map_err(|error| unreadable(error.to_string()))?;
        let secret = bearer(&registered.secret).map_err(|error| unreadable(error.to_string()))?;
        let beat = registered.beat();
        let identity = Arc::new(Identity { id: registered.id.to_string(), secret, beat });
        if let Some(known) = registered.disk {
            self.compare_disk(&known, beats);
        }
        self.has_answered(replica, beats);
        *self.edge.counters.control_refusal.lock() = None;
        self.edge.counters.registrations.fetch_add(1, Ordering::Relaxed);
        self.identity.send_replace(Some(Arc::clone(&identity)));
        info!(replica = replica.name, "registered with the control plane");
        Ok(identity)
    }

    /// Records that the control plane refuses this edge, and looks for a new token.
    async fn record_refusal(&self, replica: &Replica, answer: &[u8]) {
        let problem: Value = serde_json::from_slice(answer).unwrap_or_default();
        let detail = problem.get("detail").and_then(Value::as_str);
        let reason = lossy(detail.map_or(answer, str::as_bytes));
        self.edge.lag.forget();
        if self.edge.counters.control_refusal.lock().replace(reason.clone()).is_none() {
            error!(
                target: "event",
                replica = replica.name, reason,
                "the control plane refuses this edge, so it gets no purges: check control.token_file"
            );
        }
        let token = Arc::clone(&self.token);
        drop(sys::blocking(move || token.reread()).await);
    }

    /// Drops everything that was stored before the start if the disk lacks purges that only this edge had made: it
    /// was put back from an older copy, or the edge has run without it.
    fn compare_disk(&self, known: &DiskHistory, beats: &mut Beats) {
        let journal = &self.edge.journal;
        let is_first = !std::mem::replace(&mut beats.has_compared, true);
        if !journal.is_older_than(known) {
            return;
        }
        // Later, another process of this name runs without the disk. They may replace each other many times.
        if journal.has_old() && (is_first || !known.is_unused()) {
            warn!(target: "event", "the disk is an older copy of the recorded one; invalidating the whole cache");
            self.edge.purges.purge_all();
        }
        journal.go_on_after(known);
    }

    /// Pings until the control plane rejects the identity of this edge.
    async fn beat(
        &self,
        replica: &Replica,
        connection: &mut ReplicaConnection,
        identity: &Identity,
        beats: &mut Beats,
    ) -> Result<(), CallError> {
        let path = format!("/v1/edge/{}/ping", identity.id);
        let beat = self.beat.min(identity.beat);
        loop {
            beats.sequence += 1;
            let declared = self.stream.to_declare();
            let ping = self.ping(beats, declared.fail_closed);
            let ping = serde_json::to_vec(&ping)
                .map_err(|error| CallError::Unreadable(error.to_string()))?;
            // Taken before sending: the answer may describe the state at this time.
            let asked = self.edge.clock.mono();
            let (status, body) = connection.call(&path, &identity.secret, ping.into()).await?;
            match status {
                StatusCode::OK => {
                    let pong: Pong = serde_json::from_slice(&body)
                        .map_err(|error| CallError::Unreadable(error.to_string()))?;
                    beats.lease_by = pong.lease.map(|lease| lease.by);
                    if pong.seeds {
                        self.seeder.wake();
                    }
                    self.stream.answered(pong, asked, declared);
                }
                StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND => {
                    self.identity.send_replace(None);
                    return Ok(());
                }
                StatusCode::FORBIDDEN => {
                    // Another registration has replaced this one: by another process of this name,
                    // or by this process in a call whose answer was lost. Two processes would
                    // replace each other in turns, so wait first.
                    self.identity.send_replace(None);
                    return Err(CallError::Refused { status, body: lossy(&body) });
                }
                status if status.is_success() => {} // the replica has no log of purges
                status => {
                    return Err(CallError::Refused { status, body: lossy(&body) });
                }
            }
            self.has_answered(replica, beats);
            // A notification between two pings is kept for the next wait.
            drop(timeout(beat, self.identity_rejected.notified()).await);
        }
    }

    fn ping(&self, beats: &Beats, fail_closed: FailClosed) -> Ping {
        Ping {
            sequence: beats.sequence,
            cursor: self.stream.cursor(),
            fail_closed,
            lease_by: beats.lease_by,
            ..load(&self.edge)
        }
    }
}
