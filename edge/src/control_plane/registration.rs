//! Registers the edge with the control plane, and then pings it regularly to learn the log's cursor
//! that the edge must reach. ([`heartbeat`](super::heartbeat) reports liveness to every replica.)
//!
//! The id and secret from the registration are valid at every replica. The edge registers again
//! only when a replica does not know it or rejects its secret. Pings and the change stream use one
//! replica each and rotate independently: a replica that fails for one may still work for the
//! other. Pings move to the leader if this edge reaches it, which saves forwarding them.
//!
//! Requests never wait for the control plane: while it is unreachable, the edge serves with its
//! current state, and reports this in its metrics and once in its log.
//!
//! A rejected registration is different: the control plane then accepts purges without waiting for
//! this edge. So the edge applies `control_loss` immediately, revalidates each use, and is not
//! ready until it has registered.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_config::units::HumanDuration;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys::handover::{self, AnnounceGuard, Step};
use meridian_control_node::sys::{self};
use meridian_control_wire::operation::Pong;
use meridian_control_wire::{DiskHistory, Ping, Registration, RegistrationResponse};
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::handover::wait_for_notices;
use meridian_edge_proxy::state::Edge;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

use crate::control_plane::heartbeat::{Contact, Heartbeats, QUICK_INTERVAL, is_catching_up};
use crate::control_plane::limit_exchange::LimitExchange;
use crate::control_plane::peer_updates::PeerUpdates;
use crate::control_plane::purge_relay::build_relay;
use crate::control_plane::purge_stream::{ChangeStream, ControlAccess};
use crate::control_plane::replica_connection::{
    EdgeCredentials, Replica, ReplicaConnection, ReplicaError, ReplicaList, bearer_header,
    body_excerpt,
};
use crate::control_plane::replica_rotation::ReplicaRing;
use crate::control_plane::seeder::Seeder;
use crate::control_plane::site_updates::RouteDeclaration;
use crate::control_plane::token_file::{Token, TokenFile};
use crate::control_plane::unregister::unregister_edge;

/// Backoff before trying the next replica.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));

/// A registration that is replaced this often within [`CONFLICT_WINDOW`] is shared with another
/// process. A delayed call of this process or a restored backup explains only one or two.
const CONFLICT_REPLACEMENTS: usize = 5;
const CONFLICT_WINDOW: Duration = Duration::from_secs(60);

/// Runs all communication with the control plane.
pub(crate) struct Registrar {
    edge: Arc<Edge>,
    registration: Registration,
    pub(crate) replicas: ReplicaList,
    pub(crate) token: Arc<TokenFile>,
    interval: Duration,
    stream: ChangeStream,
    seeder: Seeder,
    /// Received at registration; `None`: the edge has to register.
    identity: watch::Sender<Option<Arc<EdgeCredentials>>>,
    /// Notified when the stream's replica rejects the identity, to trigger an immediate ping.
    identity_rejected: Notify,
}

/// State of the pings across replicas.
struct PingState {
    ring: ReplicaRing,
    /// Number of the last ping; it increases for the lifetime of the process.
    sequence: u64,
    /// The replica that granted the lease in the last ping response, if any.
    lease_by: Option<u64>,
    /// Whether any replica has responded since the start.
    has_succeeded: bool,
    /// Whether the current outage of the control plane has been logged.
    is_outage_logged: bool,
    /// Whether the disk has been compared with the history that a replica has recorded.
    has_checked_disk: bool,
    /// When the registration was replaced, within [`CONFLICT_WINDOW`].
    replacements: Vec<Instant>,
    peers: PeerUpdates,
}

impl Registrar {
    /// # Errors
    /// If the token file is invalid.
    pub(crate) fn new(
        edge: Arc<Edge>,
        stream: ChangeStream,
        seeder: Seeder,
        registration: Registration,
        replicas: ReplicaList,
        token_file: &Path,
        interval: Duration,
    ) -> Result<Self, RunError> {
        let token = Arc::new(TokenFile::new(Token::read(token_file)?));
        edge.purge_relay.get_or_init(|| build_relay(replicas.clone(), Arc::clone(&token)));
        Ok(Self {
            edge,
            registration,
            replicas,
            token,
            interval,
            stream,
            seeder,
            identity: watch::Sender::new(None),
            identity_rejected: Notify::new(),
        })
    }

    /// Registers, and sends heartbeats and pings until `stop`. Follows changes until `serving` is empty,
    /// because purges wait for the edge that long, and then unregisters.
    ///
    /// If another process replaces this one, it registers under the same name, and this one does not unregister.
    pub(crate) async fn run(self, stop: CancellationToken, serving: TaskTracker) {
        if stop.run_until_cancelled(handover::wait_for(Step::OldStopped)).await.is_none() {
            return;
        }
        let announcing = AnnounceGuard::acquire();
        let mut following = Box::pin(self.follow_replicas(&stop));
        stop.run_until_cancelled(&mut following).await;
        if handover::is_replaced() {
            return self.edge.lag.mark_replaced(); // must happen before the new process registers
        }
        drop(announcing);
        let drain_end = sys::now() + self.edge.settings().accept.drain_timeout.get();
        tokio::select! {
            biased;
            () = serving.wait() => {}
            never = following => match never {},
        }
        let Some(identity) = self.identity.borrow().clone() else { return };
        let unused_drain = drain_end.saturating_duration_since(sys::now());
        let disk = self.edge.journal.history();
        unregister_edge(&self.replicas.load(), &identity, disk, unused_drain).await;
    }

    /// Runs all exchanges with the replicas, and reconnects when their list changes. Cancel-safe.
    async fn follow_replicas(&self, stop: &CancellationToken) -> ! {
        let mut changes = self.replicas.addresses.subscribe();
        let mut heartbeats = Heartbeats {
            edge: Arc::clone(&self.edge),
            registry: Arc::clone(&self.stream.registry),
            replicas: self.replicas.load(),
            sequence: Arc::default(),
            identity: self.identity.subscribe(),
            interval: self.interval,
            limits: Arc::new(LimitExchange::new()),
            origin_probes: Arc::default(),
            distances: Arc::default(),
            contacts: Arc::default(),
        };
        let ring = ReplicaRing::new(heartbeats.replicas.len(), BACKOFF, &mut rand::rng());
        let mut state = PingState {
            ring,
            sequence: 0,
            lease_by: None,
            has_succeeded: false,
            is_outage_logged: false,
            has_checked_disk: false,
            replacements: Vec::new(),
            peers: PeerUpdates::default(),
        };
        loop {
            let access = || ControlAccess {
                replicas: &heartbeats.replicas,
                distances: &heartbeats.distances,
                identity: self.identity.subscribe(),
                identity_rejected: &self.identity_rejected,
            };
            // A stopping edge must not look healthy, or it would get new clients.
            let reporting = async {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    never = self.run_pings(&heartbeats, &mut state) => match never {},
                    never = heartbeats.send_to_all() => match never {},
                    never = heartbeats.origin_probes.run(&self.edge) => match never {},
                    never = self.seeder.run(access()) => match never {},
                }
                std::future::pending::<!>().await
            };
            tokio::select! {
                _ = changes.changed() => {}
                never = reporting => match never {},
                never = self.stream.follow(access()) => match never {},
            }
            self.edge.counters.stream_open.store(0, Ordering::Relaxed);
            heartbeats.replicas = self.replicas.load();
            heartbeats.contacts.lock().clear();
            state.ring = ReplicaRing::new(heartbeats.replicas.len(), BACKOFF, &mut rand::rng());
        }
    }

    /// Pings one replica after the other, forever. Cancel-safe.
    async fn run_pings(&self, heartbeats: &Heartbeats, state: &mut PingState) -> ! {
        loop {
            let Some(replica) = heartbeats.replicas.get(state.ring.index()) else {
                std::future::pending::<!>().await; // `check` rejects a configuration without replicas
            };
            let error = match self.ping_replica(heartbeats, replica, state).await {
                Ok(leader) => {
                    let delay = state.ring.switch_to(leader, &mut rand::rng());
                    sleep(delay).await;
                    continue;
                }
                Err(error) => error,
            };
            if !state.has_succeeded {
                self.edge.lag.record_absence(self.edge.clock.mono());
            }
            heartbeats.set_contact(replica, Contact::default());
            self.edge.counters.control_reachable.store(0, Ordering::Relaxed);
            self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
            let delay = state.ring.record_failure(&mut rand::rng());
            let is_alone = state.ring.have_all_failed()
                && self.edge.counters.control_rejection.lock().is_none();
            if is_alone && !state.has_succeeded {
                state.peers.restore_list(&self.edge);
            }
            // At the start, the control plane may come up a moment after its edges.
            let is_outage = is_alone && (state.has_succeeded || state.ring.is_at_max_backoff());
            if is_outage && !std::mem::replace(&mut state.is_outage_logged, true) {
                warn!(
                    target: "event",
                    replica = replica.name, %error,
                    "no control replica answers; serving continues with the current state"
                );
            } else {
                debug!(replica = replica.name, %error, "ping failed");
            }
            sleep(delay).await;
        }
    }

    /// Pings `replica` until it names another one as the leader. Returns the index of that one.
    async fn ping_replica(
        &self,
        heartbeats: &Heartbeats,
        replica: &Replica,
        state: &mut PingState,
    ) -> Result<usize, ReplicaError> {
        let mut connection = ReplicaConnection::open(replica).await?;
        loop {
            let current = self.identity.borrow().clone();
            let identity = match current {
                Some(identity) => identity,
                None => self.register(replica, &mut connection, state).await?,
            };
            let pinging = self.ping_as(heartbeats, replica, &mut connection, &identity, state);
            if let Some(leader) = pinging.await? {
                return Ok(leader);
            }
        }
    }

    /// Resets the failure state after a successful response.
    fn record_success(&self, replica: &Replica, state: &mut PingState) {
        self.edge.counters.control_reachable.store(1, Ordering::Relaxed);
        self.edge.disk_validity.record_contact(self.edge.clock.mono());
        state.ring.record_success();
        state.has_succeeded = true;
        if std::mem::take(&mut state.is_outage_logged) {
            info!(target: "event", replica = replica.name, "control plane reachable again");
        }
    }

    async fn register(
        &self,
        replica: &Replica,
        connection: &mut ReplicaConnection,
        state: &mut PingState,
    ) -> Result<Arc<EdgeCredentials>, ReplicaError> {
        let disk = self.edge.journal.history();
        let catching_up = is_catching_up(&self.edge);
        let registration = Registration { disk, catching_up, ..self.registration.clone() };
        let registration = serde_json::to_vec(&registration).unwrap_or_default();
        let token = self.token.bearer();
        let (status, body) = connection.post("/v1/edges", &token, registration.into()).await?;
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.record_rejection(replica, &body).await;
        }
        if !status.is_success() {
            return Err(ReplicaError::Rejected { status, body: body_excerpt(&body) });
        }
        let invalid = |error: String| ReplicaError::InvalidResponse(error);
        let registered: RegistrationResponse =
            serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
        let secret =
            bearer_header(&registered.secret).map_err(|error| invalid(error.to_string()))?;
        let interval = registered.heartbeat_interval();
        let identity = Arc::new(EdgeCredentials {
            id: registered.id.to_string(),
            secret,
            heartbeat_interval: interval,
            replica: replica.name.clone(),
        });
        if let Some(recorded) = registered.disk {
            self.check_disk_history(&recorded, state);
        }
        self.record_success(replica, state);
        *self.edge.counters.control_rejection.lock() = None;
        self.edge.counters.registrations.fetch_add(1, Ordering::Relaxed);
        state.peers.wait_for_others(self.edge.clock.mono());
        // The identity starts the change stream, which makes the edge ready. So the first clients
        // already use its peers and shields.
        let fetched = state.peers.fetch_list(&self.edge, connection, &identity).await;
        // The identity also makes the disk usable, so wait for the siblings' notices first. In an
        // upgrade, the old process has passed them on.
        if !handover::has_predecessor() {
            wait_for_notices(&self.edge).await;
        }
        self.identity.send_replace(Some(Arc::clone(&identity)));
        info!(replica = replica.name, "registered with the control plane");
        fetched.map(|()| identity)
    }

    /// Records that the control plane rejects this edge, and rereads the token file.
    async fn record_rejection(&self, replica: &Replica, body: &[u8]) {
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = problem.get("detail").and_then(Value::as_str);
        let mut reason = body_excerpt(detail.map_or(body, str::as_bytes));
        // A 403 names its own cause, such as a revoked certificate.
        if problem.get("code").and_then(Value::as_str) != Some("forbidden") {
            reason.push_str("; check control.token_file");
        }
        self.edge.lag.reset();
        self.edge.lag.mark_unregistered();
        if self.edge.counters.control_rejection.lock().replace(reason.clone()).is_none() {
            error!(
                target: "event",
                replica = replica.name, reason,
                "the control plane refuses this edge, so it gets no purges"
            );
        }
        let token = Arc::clone(&self.token);
        drop(sys::blocking(move || token.reread()).await);
    }

    fn record_replacement(&self, state: &mut PingState) {
        let now = self.edge.clock.mono();
        state.replacements.retain(|time| now < *time + CONFLICT_WINDOW);
        state.replacements.push(now);
        if state.replacements.len() >= CONFLICT_REPLACEMENTS {
            let message =
                "another edge has used its name, and purges wait for only one: stop the copy";
            self.edge.counters.problems.record_event("name_conflict", message, now);
        }
    }

    /// Drops everything cached before the start if the disk lacks purges that only this edge had
    /// applied. That happens if the disk was restored from an older copy, or the edge has run
    /// without it.
    fn check_disk_history(&self, recorded: &DiskHistory, state: &mut PingState) {
        let journal = &self.edge.journal;
        let is_first = !std::mem::replace(&mut state.has_checked_disk, true);
        if !journal.is_older_than(recorded) {
            return;
        }
        // On later registrations, an unused history comes from a diskless process with the same
        // name. The two may replace each other many times.
        if journal.has_history() && (is_first || !recorded.is_unused()) {
            warn!(target: "event", "the disk is an older copy of the recorded one; invalidating the whole cache");
            self.edge.purger.purge_all();
        }
        journal.resume_counts_after(recorded);
    }

    /// Pings until the control plane rejects the identity of this edge (`None`), or names a leader
    /// that this edge reaches (its index).
    async fn ping_as(
        &self,
        heartbeats: &Heartbeats,
        replica: &Replica,
        connection: &mut ReplicaConnection,
        identity: &EdgeCredentials,
        state: &mut PingState,
    ) -> Result<Option<usize>, ReplicaError> {
        let path = format!("/v1/edge/{}/ping", identity.id);
        let usual = self.interval.min(identity.heartbeat_interval);
        loop {
            state.sequence += 1;
            let needs_peers = *self.edge.handover.needs_peers.borrow();
            let declaration = self.stream.next_declaration();
            let ping = Ping {
                // Send the cursor only once the old process of an upgrade has closed: it
                // acknowledges purges, which that process does not get.
                cursor: self.stream.cursor().filter(|_| handover::has_reached(Step::OldClosed)),
                fail_closed: declaration.fail_closed,
                lease_by: state.lease_by,
                ..heartbeats.build_report(state.sequence)
            };
            let ping = serde_json::to_vec(&ping)
                .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
            // Taken before sending, since the response may describe a state as old as this.
            let sent_at = self.edge.clock.mono();
            let (status, body) = connection.post(&path, &identity.secret, ping.into()).await?;
            let mut interval = usual;
            let mut leader = None;
            match status {
                StatusCode::OK => {
                    let mut pong: Pong = serde_json::from_slice(&body)
                        .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
                    state.lease_by = pong.lease.map(|lease| lease.by);
                    if pong.seeds {
                        self.seeder.wake();
                    }
                    if pong.counted && !connection.is_misdirected {
                        heartbeats.record_ping(replica, &pong, sent_at, usual);
                    }
                    self.edge.counters.is_withdrawn.store(pong.withdrawn, Ordering::Relaxed);
                    *heartbeats.origin_probes.requested.lock() = pong.probe_origin.take();
                    leader = pong.leader.take();
                    interval = usual.min(self.find_ping_deadline(&pong).max(QUICK_INTERVAL));
                    let peers = pong.peers.take();
                    self.stream.handle_pong(pong, sent_at, declaration);
                    state.peers.update_to(peers, &self.edge, connection, identity).await?;
                }
                StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND => {
                    self.identity.send_replace(None);
                    return Ok(None);
                }
                StatusCode::FORBIDDEN => {
                    // Another registration has replaced this one: by another process of this name,
                    // or by this process in a call whose response was lost. Two processes would
                    // keep replacing each other, so back off first.
                    self.record_replacement(state);
                    self.identity.send_replace(None);
                    return Err(ReplicaError::Rejected { status, body: body_excerpt(&body) });
                }
                status if status.is_success() => {} // the replica has no log of purges
                status => {
                    return Err(ReplicaError::Rejected { status, body: body_excerpt(&body) });
                }
            }
            self.record_success(replica, state);
            if needs_peers {
                self.edge.handover.needs_peers.send_replace(false);
            }
            self.wait_for_next_ping(interval, declaration).await;
            let is_leader = |other: &Replica| {
                leader.as_ref().is_some_and(|leader| leader.as_str() == other.name)
                    && other.name != replica.name
                    && heartbeats.contact(other).is_reachable
            };
            if let Some(index) = heartbeats.replicas.iter().position(is_leader) {
                return Ok(Some(index));
            }
            if connection.is_misdirected {
                *connection = ReplicaConnection::open(replica).await?;
            }
        }
    }

    /// How soon the next ping is needed, whatever the heartbeat interval: four times within the
    /// lease and the shortest `max_control_lag`, and at once while there are seeds to fetch.
    fn find_ping_deadline(&self, pong: &Pong) -> Duration {
        if pong.seeds {
            return Duration::ZERO;
        }
        let sites = self.edge.sites.load();
        let lags = sites.all().iter().flat_map(|site| {
            let of_rules = site.config.rule.iter().filter_map(|rule| rule.max_control_lag);
            of_rules.chain([site.config.max_control_lag]).map(HumanDuration::get)
        });
        let lease = pong.lease.map(|lease| Duration::from_millis(lease.ms));
        lags.chain(lease).min().map_or(Duration::MAX, |shortest| shortest / 4)
    }

    /// Waits for `interval`. Returns early if the sites have changed since `declaration`, or the
    /// stream is behind the last ping: either may need an earlier one.
    async fn wait_for_next_ping(&self, interval: Duration, declaration: RouteDeclaration) {
        let mut needs_peers = self.edge.handover.needs_peers.subscribe();
        let urgent = async {
            loop {
                sleep(sys::align_period(QUICK_INTERVAL)).await;
                let is_behind = self.edge.staleness().missing_since().is_some();
                if is_behind || self.stream.next_declaration() != declaration {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            // A notification between two pings is kept for the next wait.
            () = self.identity_rejected.notified() => {}
            _ = needs_peers.wait_for(|is_needed| *is_needed) => {}
            () = sleep(sys::align_period(interval)) => {}
            () = urgent => {}
        }
    }
}
