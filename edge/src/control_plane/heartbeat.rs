//! Heartbeats: the edge sends them to every control replica, so each replica has its own evidence.
//!
//! Their errors are ignored: the edge learns from pings (`register`) whether it must register
//! again and how stale it may be. A replica that does not know the edge yet soon learns of it from
//! the others. The replica that gets the pings needs no heartbeats, since a ping has the same
//! content.
//!
//! An AP replica that cannot reach another one responds with its cursor. A stream that does not
//! get there moves to the next replica.
//!
//! # Invariants
//! - An unresponsive replica does not delay the heartbeats to the others.
//! - A failed heartbeat is not retried: the next one contains newer data.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_control_node::sys::{self, handover};
use meridian_control_wire::Ping;
use meridian_control_wire::limits::{LimitReport, LimitResponse};
use meridian_control_wire::operation::Pong;
use meridian_edge_proxy::handover::has_handed_over;
use meridian_edge_proxy::state::Edge;
use meridian_edge_upstream::resilience::breaker::BreakerPhase;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::control_plane::limit_exchange::{ExchangeProgress, LimitExchange};
use crate::control_plane::origin_probes::OriginProbes;
use crate::control_plane::replica_connection::{
    EdgeCredentials, Replica, ReplicaConnection, ReplicaError, body_excerpt,
};
use crate::control_plane::replica_distances::ReplicaDistances;
use crate::control_plane::site_updates::SiteRegistry;

const CATCH_UP_POLL: Duration = Duration::from_millis(5);

/// An AP replica that is in touch with all others lags behind them by less than this.
const MAX_CONNECTED_STALE_MS: u64 = 2_000;

/// The interval for what cannot wait for a long `heartbeat_interval`.
pub(crate) const QUICK_INTERVAL: Duration = Duration::from_millis(250);

/// The contact with one replica, as heartbeats and pings both see it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Contact {
    /// Whether its last heartbeat or ping succeeded.
    pub(crate) is_reachable: bool,
    /// Until when a ping takes the place of heartbeats.
    pub(crate) covered_until: Option<Instant>,
}

/// Shared state of the heartbeat tasks.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    pub(crate) edge: Arc<Edge>,
    pub(crate) registry: Arc<SiteRegistry>,
    pub(crate) replicas: Arc<[Replica]>,
    /// The sequence number of the last heartbeat. Replicas ignore lower numbers, so it must survive
    /// a change of `replicas`.
    pub(crate) sequence: Arc<AtomicU64>,
    /// `None`: not registered yet.
    pub(crate) identity: watch::Receiver<Option<Arc<EdgeCredentials>>>,
    /// Max interval between heartbeats.
    pub(crate) interval: Duration,
    /// Rate limits shared by all edges of the region.
    pub(crate) limits: Arc<LimitExchange>,
    pub(crate) origin_probes: Arc<OriginProbes>,
    pub(crate) distances: Arc<ReplicaDistances>,
    /// By the name of the replica.
    pub(crate) contacts: Arc<Mutex<BTreeMap<String, Contact>>>,
}

/// Whether the edge is still catching up, so that the control plane must not steer clients to it
/// yet. `false` after an upgrade, because clients queue at the listeners that this process
/// inherits.
pub(crate) fn is_catching_up(edge: &Edge) -> bool {
    !edge.is_attached() && !handover::has_predecessor()
}

/// The current load of the edge.
fn collect_load(edge: &Edge) -> Ping {
    let counts = edge.store.stats();
    let clients = edge.count_clients();
    let now = edge.clock.mono();
    let settings = edge.settings();
    let upstreams = edge.list_upstreams();
    let origins = || upstreams.iter().filter(|upstream| !upstream.is_shield);
    let breakers = |phase| {
        let matching = origins().filter(|origin| origin.guard.breaker(now).phase == phase);
        u32::try_from(matching.count()).unwrap_or(u32::MAX)
    };
    Ping {
        active_requests: edge.loads.iter().map(|load| load.request_count()).sum(),
        requests_total: clients.requests,
        hits_total: clients.hits,
        stale_total: clients.stale,
        errors_total: clients.errors,
        attempts_total: origins()
            .map(|origin| origin.counters.requests.load(Ordering::Relaxed))
            .sum(),
        breakers_open: breakers(BreakerPhase::Open),
        breakers_half_open: breakers(BreakerPhase::HalfOpen),
        catching_up: is_catching_up(edge),
        keeps_immutable: true,
        store_bytes: counts.bytes,
        store_entries: counts.urls,
        store_capacity: settings.cache.capacity.get(),
        pin_capacity: settings.pin_capacity,
        disk: edge.journal.history(),
        handed_over: has_handed_over(edge),
        ..Ping::default()
    }
}

impl Heartbeats {
    /// Sends heartbeats to every replica until it is dropped.
    pub(crate) async fn send_to_all(&self) -> ! {
        let mut tasks = JoinSet::new();
        for index in 0..self.replicas.len() {
            let heartbeats = self.clone();
            tasks.spawn(async move { heartbeats.run_for_replica(index).await });
        }
        while let Some(result) = tasks.join_next().await {
            if let Err(error) = result {
                tracing::error!(%error, "heartbeat task failed");
            }
        }
        std::future::pending().await
    }

    /// What a heartbeat reports.
    pub(crate) fn build_report(&self, sequence: u64) -> Ping {
        let problems = self.edge.counters.problems.summary.lock().clone();
        let rollouts =
            self.registry.reports.lock().collect(&self.edge.sites.load(), self.edge.clock.mono());
        let origin_probe = self.origin_probes.result.lock().clone();
        Ping { sequence, problems, rollouts, origin_probe, ..collect_load(&self.edge) }
    }

    pub(crate) fn contact(&self, replica: &Replica) -> Contact {
        self.contacts.lock().get(&replica.name).copied().unwrap_or_default()
    }

    pub(crate) fn set_contact(&self, replica: &Replica, contact: Contact) {
        self.contacts.lock().insert(replica.name.clone(), contact);
    }

    /// Records a ping that `replica` has answered itself, and counted as a heartbeat. The next one
    /// is due after `interval`; a heartbeat follows if it is late.
    pub(crate) fn record_ping(
        &self,
        replica: &Replica,
        pong: &Pong,
        sent_at: Instant,
        interval: Duration,
    ) {
        let covered_until = Some(sys::now() + interval + interval / 4);
        self.set_contact(replica, Contact { is_reachable: true, covered_until });
        let time = self.edge.clock.mono().saturating_duration_since(sent_at);
        self.distances.record_answer(&replica.name, time, pong.stale_ms < MAX_CONNECTED_STALE_MS);
        self.distances.set_leader(&replica.name);
    }

    async fn run_for_replica(mut self, index: usize) {
        let replicas = Arc::clone(&self.replicas);
        let Some(replica) = replicas.get(index) else { return };
        let mut connection = None;
        let mut progress = ExchangeProgress::default();
        let mut due = sys::now();
        let mut was_catching_up = true;
        let mut has_cursor = false;
        loop {
            let current = self.identity.borrow_and_update().clone();
            let Some(identity) = current else {
                if self.identity.changed().await.is_err() {
                    return; // the registrar has ended: the edge is stopping
                }
                continue;
            };
            let interval = self.interval.min(identity.heartbeat_interval);
            let now = sys::now();
            due = due.max(self.contact(replica).covered_until.unwrap_or(due));
            if now >= due || (was_catching_up && !is_catching_up(&self.edge)) {
                was_catching_up = is_catching_up(&self.edge);
                due = now + sys::align_period(interval);
                let sent = self.send_heartbeat(replica, &identity, &mut connection).await;
                self.set_contact(
                    replica,
                    Contact { is_reachable: sent.is_ok(), covered_until: None },
                );
                let pong = sent.as_ref().ok().and_then(Option::as_ref);
                if let Some(pong) = pong {
                    self.edge.staleness().on_replica_cursor(&pong.cursor, self.edge.clock.mono());
                } else if has_cursor {
                    self.edge.staleness().forget_replica_cursor();
                }
                has_cursor = pong.is_some();
                if let Err(error) = sent {
                    debug!(replica = replica.name, %error, "heartbeat failed");
                }
            }
            if self.contact(replica).covered_until.is_some() && !LimitExchange::is_used(&self.edge)
            {
                connection = None; // the replica would close it before it is needed again
            }
            let mut wait = due.saturating_duration_since(sys::now());
            if self.contact(replica).is_reachable
                && let Some(report) = self.limits.build_report(&self.edge, progress)
            {
                match Self::exchange_limits(replica, &identity, &mut connection, &report).await {
                    Ok(response) => {
                        progress =
                            self.limits.apply_response(&self.edge, progress, &report, response);
                    }
                    Err(error) => {
                        debug!(replica = replica.name, %error, "cannot exchange rate limit counters");
                    }
                }
                wait = due.saturating_duration_since(sys::now()).min(interval.min(QUICK_INTERVAL));
            }
            self.wait_for_next(wait, was_catching_up).await;
        }
    }

    /// Waits for `interval`, or until the edge has caught up: it gets clients only after a
    /// heartbeat has reported that.
    async fn wait_for_next(&self, interval: Duration, was_catching_up: bool) {
        if !was_catching_up {
            return sleep(interval).await;
        }
        let caught_up = async {
            while is_catching_up(&self.edge) {
                sleep(CATCH_UP_POLL).await;
            }
        };
        drop(timeout(interval, caught_up).await);
    }

    async fn send_heartbeat(
        &self,
        replica: &Replica,
        identity: &EdgeCredentials,
        connection: &mut Option<ReplicaConnection>,
    ) -> Result<Option<Pong>, ReplicaError> {
        let report = self.build_report(self.sequence.fetch_add(1, Ordering::Relaxed) + 1);
        let report = serde_json::to_vec(&report).map_err(invalid_json)?;
        let sent_at = sys::now();
        let body = post_report(replica, identity, connection, "beat", report).await;
        let body = body.inspect_err(|_| self.distances.record_failure(&replica.name))?;
        let pong: Option<Pong> = serde_json::from_slice(&body).ok();
        let time = sys::now().saturating_duration_since(sent_at);
        self.distances.record_answer(&replica.name, time, pong.is_none());
        Ok(pong)
    }

    /// Sends this edge's rate limit counts to a replica, and receives those of the other edges.
    async fn exchange_limits(
        replica: &Replica,
        identity: &EdgeCredentials,
        connection: &mut Option<ReplicaConnection>,
        report: &LimitReport,
    ) -> Result<LimitResponse, ReplicaError> {
        let report = serde_json::to_vec(report).map_err(invalid_json)?;
        let body = post_report(replica, identity, connection, "limits", report).await?;
        serde_json::from_slice(&body).map_err(invalid_json)
    }
}

fn invalid_json(error: impl Display) -> ReplicaError {
    ReplicaError::InvalidResponse(error.to_string())
}

/// Posts to one of this edge's resources, and keeps the connection if it leads to `replica`.
async fn post_report(
    replica: &Replica,
    identity: &EdgeCredentials,
    connection: &mut Option<ReplicaConnection>,
    resource: &str,
    report: Vec<u8>,
) -> Result<Bytes, ReplicaError> {
    let mut conn = match connection.take() {
        Some(conn) => conn,
        None => ReplicaConnection::open(replica).await?,
    };
    let path = format!("/v1/edge/{}/{resource}", identity.id);
    let (status, body) = conn.post(&path, &identity.secret, report.into()).await?;
    if !conn.is_misdirected {
        *connection = Some(conn);
    }
    if status.is_success() {
        Ok(body)
    } else {
        Err(ReplicaError::Rejected { status, body: body_excerpt(&body) })
    }
}
