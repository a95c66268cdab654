//! Heartbeats: the edge sends them to every control replica, so each replica has its own evidence.
//!
//! The answers change nothing: pings (`register`) tell the edge whether it must register again and
//! how stale it may be. A replica that does not know the edge yet learns of it from the others
//! shortly.
//!
//! # Invariants
//! - A replica that does not answer does not delay the heartbeats to the others.
//! - A failed heartbeat is not retried: the next one contains newer data.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::StatusCode;
use meridian_control_node::sys::handover;
use meridian_control_wire::Ping;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::control_plane::limit_exchange::{LimitExchange, Told};
use crate::control_plane::replica_connection::{
    CallError, Identity, Replica, ReplicaConnection, lossy,
};
use crate::control_plane::site_updates::SiteBook;
use crate::site::counters::SiteCounters;
use crate::state::Edge;
use crate::upstream::resilience::breaker::Phase;

const CATCH_UP_POLL: Duration = Duration::from_millis(5);

/// What the heartbeat tasks need.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    pub(crate) edge: Arc<Edge>,
    pub(crate) book: Arc<SiteBook>,
    pub(crate) replicas: Arc<[Replica]>,
    /// The number of the last heartbeat. Replicas ignore lower ones, so it outlasts a change of `replicas`.
    pub(crate) sequence: Arc<AtomicU64>,
    /// `None`: not registered yet.
    pub(crate) identity: watch::Receiver<Option<Arc<Identity>>>,
    /// The longest pause between two heartbeats.
    pub(crate) beat: Duration,
    /// Limits that all edges of the region count together.
    pub(crate) limits: Arc<LimitExchange>,
}

/// Whether the control plane must not steer clients to the edge yet. After an upgrade it may: they
/// wait at the listeners that this process takes over.
pub(crate) fn is_catching_up(edge: &Edge) -> bool {
    !edge.is_attached() && !handover::has_predecessor()
}

/// The current load of the edge.
pub(crate) fn load(edge: &Edge) -> Ping {
    let counts = edge.store.counts();
    let sites = edge.sites.load();
    let all = |read: fn(&SiteCounters) -> u64| -> u64 {
        sites.all().iter().flat_map(|site| site.counters.iter()).map(|core| read(core)).sum()
    };
    let now = edge.clock.mono();
    let (settings, upstreams) = (edge.settings(), edge.list_upstreams());
    let origins = || upstreams.iter().filter(|upstream| !upstream.is_shield);
    let breakers = |phase| {
        let there = origins().filter(|origin| origin.guard.breaker(now).phase == phase);
        u32::try_from(there.count()).ok()
    };
    Ping {
        active_requests: edge.loads.iter().map(|load| load.requests()).sum(),
        requests_total: all(SiteCounters::requests),
        hits_total: Some(all(SiteCounters::hits)),
        stale_total: Some(all(SiteCounters::stale)),
        errors_total: Some(all(|core| core.server_errors.load(Ordering::Relaxed))),
        attempts_total: Some(
            origins().map(|origin| origin.counters.requests.load(Ordering::Relaxed)).sum(),
        ),
        breakers_open: breakers(Phase::Open),
        breakers_half_open: breakers(Phase::HalfOpen),
        catching_up: is_catching_up(edge),
        store_bytes: counts.bytes,
        store_entries: counts.urls,
        store_capacity: settings.cache.capacity.get(),
        pin_capacity: settings.pinned,
        disk: edge.journal.history(),
        ..Ping::default()
    }
}

impl Heartbeats {
    /// Sends heartbeats to every replica until it is dropped.
    pub(crate) async fn send_to_all(&self) -> Infallible {
        let mut beating = JoinSet::new();
        for at in 0..self.replicas.len() {
            let heartbeats = self.clone();
            beating.spawn(async move { heartbeats.beat_at(at).await });
        }
        while let Some(ended) = beating.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "heartbeat task failed");
            }
        }
        std::future::pending().await
    }

    async fn beat_at(mut self, at: usize) {
        let replicas = Arc::clone(&self.replicas);
        let Some(replica) = replicas.get(at) else { return };
        let (mut connection, mut told) = (None, Told::default());
        loop {
            let known = self.identity.borrow_and_update().clone();
            let Some(identity) = known else {
                if self.identity.changed().await.is_err() {
                    return; // the registrar has ended: the edge is stopping
                }
                continue;
            };
            let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
            let was_catching_up = is_catching_up(&self.edge);
            if let Err(error) = self.once(replica, &identity, &mut connection, sequence).await {
                debug!(replica = replica.name, %error, "heartbeat failed");
            }
            if let Err(error) = self.share_limits(&identity, &mut connection, &mut told).await {
                debug!(replica = replica.name, %error, "cannot exchange rate limit counters");
            }
            self.pause(self.beat.min(identity.beat), was_catching_up).await;
        }
    }

    /// Waits for `interval`, or until the edge has caught up: it gets clients once replicas know.
    async fn pause(&self, interval: Duration, was_catching_up: bool) {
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

    async fn once(
        &self,
        replica: &Replica,
        identity: &Identity,
        connection: &mut Option<ReplicaConnection>,
        sequence: u64,
    ) -> Result<(), CallError> {
        let mut open = match connection.take() {
            Some(open) => open,
            None => ReplicaConnection::open(replica).await?,
        };
        let problems = Some(self.edge.counters.problems.summary.lock().clone());
        let rollouts =
            Some(self.book.reports.lock().collect(&self.edge.sites.load(), self.edge.clock.mono()));
        let ping = Ping { sequence, problems, rollouts, ..load(&self.edge) };
        let ping =
            serde_json::to_vec(&ping).map_err(|error| CallError::Unreadable(error.to_string()))?;
        let path = format!("/v1/edge/{}/beat", identity.id);
        let (status, body) = open.call(&path, &identity.secret, ping.into()).await?;
        *connection = Some(open);
        if status == StatusCode::NO_CONTENT {
            Ok(())
        } else {
            Err(CallError::Refused { status, body: lossy(&body) })
        }
    }

    /// Tells a replica who asks often here, and hears it of the other edges.
    async fn share_limits(
        &self,
        identity: &Identity,
        connection: &mut Option<ReplicaConnection>,
        told: &mut Told,
    ) -> Result<(), CallError> {
        let Some(mut open) = connection.take() else { return Ok(()) }; // the heartbeat has failed
        let Some(report) = self.limits.report(&self.edge, *told) else {
            *connection = Some(open);
            return Ok(());
        };
        let unreadable = |error: serde_json::Error| CallError::Unreadable(error.to_string());
        let text = serde_json::to_vec(&report).map_err(unreadable)?;
        let path = format!("/v1/edge/{}/limits", identity.id);
        let (status, body) = open.call(&path, &identity.secret, text.into()).await?;
        *connection = Some(open);
        if status != StatusCode::OK {
            return Err(CallError::Refused { status, body: lossy(&body) });
        }
        let news = serde_json::from_slice(&body).map_err(unreadable)?;
        *told = self.limits.hear(&self.edge, *told, &report, news);
        Ok(())
    }
}
