//! Fetches URLs that the control plane wants in the store, and reports the results.
//!
//! The pong of a ping says whether there are tasks; any replica hands them out. The edge finishes
//! all tasks that it gets, and reports them with its next request. A lost report only costs a
//! second lookup in the store.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::seeding::Seeding;
use meridian_control_node::backoff::Backoff;
use meridian_control_wire::seed::{SeedReport, SeedResult, SeedTask, SeedWork};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tracing::debug;

use crate::control_plane::purge_stream::Access;
use crate::control_plane::replica_connection::{
    CallError, Identity, Replica, ReplicaConnection, lossy,
};
use crate::control_plane::replica_rotation::Ring;
use crate::seeding::error_page::PageRequest;
use crate::seeding::pull;
use crate::seeding::push;
use crate::state::seed_queue::{SeedOrder, Work};
use crate::state::{Core, Edge};

/// Between attempts at two replicas.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));

/// See the module.
pub(crate) struct Seeder {
    edge: Arc<Edge>,
    /// Notified when there are tasks.
    wake: Notify,
    most: usize,
    /// Pause between the starts of two fetches.
    pace: Duration,
}

impl Seeder {
    pub(crate) fn new(edge: Arc<Edge>, config: &Seeding) -> Self {
        let pace = Duration::from_secs(1) / config.rate.get();
        Self { edge, wake: Notify::new(), most: usize::from(config.max_requests.get()), pace }
    }

    /// Reports that there are tasks.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Fetches whenever there are tasks. Cancel-safe.
    pub(crate) async fn work(&self, access: Access<'_>) -> Infallible {
        let mut ring = Ring::new(access.replicas.len(), BACKOFF, &mut rand::rng());
        loop {
            self.wake.notified().await;
            let Some(replica) = access.replicas.get(ring.at()) else { return pending().await };
            let Some(identity) = access.identity.borrow().clone() else { continue };
            match self.work_off(replica, &identity).await {
                Ok(()) => ring.answered(),
                Err(error) => {
                    debug!(replica = replica.name, %error, "cannot get seed tasks");
                    let pause = ring.failed(&mut rand::rng());
                    sleep(pause).await; // the next pong wakes this task again
                }
            }
        }
    }

    async fn work_off(&self, replica: &Replica, identity: &Identity) -> Result<(), CallError> {
        let path = format!("/v1/edge/{}/seeds", identity.id);
        let mut report = SeedReport::default();
        loop {
            let text = serde_json::to_vec(&report)
                .map_err(|error| CallError::Unreadable(error.to_string()))?;
            // A new connection each time: replicas close idle ones, and the fetches may take
            // longer.
            let mut connection = ReplicaConnection::open(replica).await?;
            let (status, body) = connection.call(&path, &identity.secret, text.into()).await?;
            if !status.is_success() {
                return Err(CallError::Refused { status, body: lossy(&body) });
            }
            let work: SeedWork = serde_json::from_slice(&body)
                .map_err(|error| CallError::Unreadable(error.to_string()))?;
            if work.tasks.is_empty() {
                return Ok(());
            }
            report.results = self.fetch(work.tasks).await;
        }
    }

    /// Fetches all of `tasks`, several at a time.
    async fn fetch(&self, tasks: Vec<SeedTask>) -> Vec<SeedResult> {
        let (mut results, mut running) = (Vec::with_capacity(tasks.len()), JoinSet::new());
        let mut next = self.edge.clock.mono();
        for task in tasks {
            if running.len() >= self.most {
                results.extend(running.join_next().await.and_then(Result::ok));
            }
            sleep_until(next.into()).await;
            next += self.pace;
            let edge = Arc::clone(&self.edge);
            running.spawn(async move {
                let (seed, number) = (task.seed.clone(), task.number);
                let outcome = edge.pulls.order(Work::Fetch(task)).await;
                SeedResult { seed, number, outcome }
            });
        }
        results.extend(running.join_all().await);
        results
    }
}

/// Makes `core` process the seed queue, unless another core does. One core reuses its upstream
/// connections.
pub(crate) fn serve(core: &Arc<Core>) {
    let Some(mut waiting) = core.edge.pulls.take() else { return };
    let core = Arc::clone(core);
    drop(core.tasks.clone().spawn(async move {
        while let Some(SeedOrder { work, to }) = waiting.recv().await {
            let core_ = Arc::clone(&core);
            drop(core.tasks.spawn(async move {
                let outcome = match work {
                    Work::Fetch(task) => pull::pull(&core_, &task).await,
                    Work::Keep(push) => push::keep(&core_, *push).await,
                    Work::ErrorPage(site, path) => {
                        let refresh =
                            async { PageRequest::new(&core_, &site, &path)?.refresh().await };
                        refresh.await.unwrap_or_else(|failed| failed)
                    }
                };
                drop(to.send(outcome)); // the order may have been cancelled
            }));
        }
    }));
}
