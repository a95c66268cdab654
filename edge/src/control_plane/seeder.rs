//! Fetches the URLs that the control plane wants cached, and reports the results.
//!
//! A ping response indicates whether there are tasks; any replica hands them out. The edge finishes
//! all tasks that it gets, and reports them with its next request. A lost report only costs a
//! second cache lookup.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::edge::seeding::Seeding;
use meridian_control_node::backoff::Backoff;
use meridian_control_wire::seed::{SeedReport, SeedResult, SeedTask, SeedWork};
use meridian_edge_proxy::seeding::download::download_page;
use meridian_edge_proxy::seeding::error_page::PageRequest;
use meridian_edge_proxy::seeding::task::run_task;
use meridian_edge_proxy::seeding::upload;
use meridian_edge_proxy::state::seed_queue::{SeedJob, SeedOrder};
use meridian_edge_proxy::state::{Core, Edge, RequestSource};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tracing::debug;

use crate::control_plane::purge_stream::ControlAccess;
use crate::control_plane::replica_connection::{
    EdgeCredentials, Replica, ReplicaConnection, ReplicaError, body_excerpt,
};
use crate::control_plane::replica_rotation::ReplicaRing;

/// Backoff before trying the next replica.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));

/// A fetch may start this much before its turn. Starting several at once wakes each thread only once.
const MAX_HEAD_START: Duration = Duration::from_millis(20);

/// After fetches that took longer, the replica may be about to close the idle connection.
const MAX_IDLE: Duration = Duration::from_secs(1);

pub(crate) struct Seeder {
    edge: Arc<Edge>,
    /// Notified when there are tasks.
    wake: Notify,
    max_concurrent: usize,
    /// The average interval between the starts of two fetches.
    interval: Duration,
}

impl Seeder {
    pub(crate) fn new(edge: Arc<Edge>, config: &Seeding) -> Self {
        let interval = Duration::from_secs(1) / config.rate.get();
        Self {
            edge,
            wake: Notify::new(),
            max_concurrent: usize::from(config.max_requests.get()),
            interval,
        }
    }

    /// Wakes the seeder, because the control plane has tasks.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    pub(crate) async fn wait_for_tasks(&self) {
        self.wake.notified().await;
    }

    /// Fetches whenever there are tasks. Cancel-safe.
    pub(crate) async fn run(&self, access: ControlAccess<'_>) -> ! {
        let mut ring = ReplicaRing::new(access.replicas.len(), BACKOFF, &mut rand::rng());
        loop {
            self.wait_for_tasks().await;
            let Some(replica) = access.replicas.get(ring.index()) else { pending::<!>().await };
            let Some(identity) = access.identity.borrow().clone() else { continue };
            match self.process_tasks(replica, &identity).await {
                Ok(()) => ring.record_success(),
                Err(error) => {
                    debug!(replica = replica.name, %error, "cannot get seed tasks");
                    let delay = ring.record_failure(&mut rand::rng());
                    sleep(delay).await; // the next pong wakes this task again
                }
            }
        }
    }

    async fn process_tasks(
        &self,
        replica: &Replica,
        identity: &EdgeCredentials,
    ) -> Result<(), ReplicaError> {
        let path = format!("/v1/edge/{}/seeds", identity.id);
        let mut report = SeedReport::default();
        let mut connection = ReplicaConnection::open(replica).await?;
        let mut next_turn = self.edge.clock.mono();
        loop {
            let json = serde_json::to_vec(&report)
                .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
            let (status, body) = connection.post(&path, &identity.secret, json.into()).await?;
            if !status.is_success() {
                return Err(ReplicaError::Rejected { status, body: body_excerpt(&body) });
            }
            let work: SeedWork = serde_json::from_slice(&body)
                .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
            if work.tasks.is_empty() {
                return Ok(());
            }
            let started_at = self.edge.clock.mono();
            next_turn = next_turn.max(started_at);
            report.results = self.fetch_all(work.tasks, &mut next_turn).await;
            if self.edge.clock.mono().saturating_duration_since(started_at) > MAX_IDLE {
                connection = ReplicaConnection::open(replica).await?;
            }
        }
    }

    /// Fetches all of `tasks`, several at a time. `next_turn` is when the rate allows the next one.
    pub(crate) async fn fetch_all(
        &self,
        tasks: Vec<SeedTask>,
        next_turn: &mut Instant,
    ) -> Vec<SeedResult> {
        let mut results = Vec::with_capacity(tasks.len());
        let mut running = JoinSet::new();
        for task in tasks {
            if running.len() >= self.max_concurrent {
                results.extend(running.join_next().await.and_then(Result::ok));
            }
            if *next_turn > self.edge.clock.mono() + MAX_HEAD_START {
                sleep_until((*next_turn).into()).await;
            }
            *next_turn += self.interval;
            let edge = Arc::clone(&self.edge);
            running.spawn(async move {
                let seed = task.seed.clone();
                let number = task.number;
                let outcome = edge.seed_queue.submit(SeedJob::Fetch(task)).await;
                SeedResult { seed, number, outcome }
            });
        }
        results.extend(running.join_all().await);
        results
    }
}

/// Makes `core` process the seed queue, unless another core already does. Using a single core lets
/// the fetches reuse its upstream connections.
pub(crate) fn spawn_seed_worker(core: &Arc<Core>) {
    let Some(mut queue) = core.edge.seed_queue.take_receiver() else { return };
    // In a region cache, this also makes the edge keep responses that it does not own.
    let core = core.with_source(RequestSource::Seeding);
    drop(core.tasks.clone().spawn(async move {
        while let Some(SeedOrder { job, reply }) = queue.recv().await {
            let task_core = Arc::clone(&core);
            drop(core.tasks.spawn(async move {
                let outcome = match job {
                    SeedJob::Fetch(task) => run_task(&task_core, &task).await,
                    SeedJob::Upload(upload) => upload::store_upload(&task_core, *upload).await,
                    SeedJob::ErrorPage(site, path) => {
                        let refresh =
                            async { PageRequest::new(&task_core, &site, &path)?.refresh().await };
                        refresh.await.unwrap_or_else(|failed| failed)
                    }
                    SeedJob::Download(url, sender) => {
                        return drop(sender.send(download_page(&task_core, url).await));
                    }
                };
                drop(reply.send(outcome)); // the requester may have been cancelled
            }));
        }
    }));
}
