//! The seeds of an edge without a control plane. It schedules them as a leader would, for itself
//! alone. They end with its process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_steering::seed_schedule::{
    MAX_ATTEMPTS, MAX_SEEDS, SeedJob, SeedScheduler, Worker,
};
use meridian_control_wire::seed::{
    SeedOrder, SeedResult, SeedState, SeedTask, SeedView, Timestamp,
};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::unix_time;
use parking_lot::Mutex;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_128;

use crate::control_plane::seeder::Seeder;

/// How often a seed that waits after failures is looked at.
const BACKOFF_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct LocalSeeds {
    edge: Arc<Edge>,
    seeder: Seeder,
    pub(crate) worker: Worker,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    scheduler: SeedScheduler,
    /// The oldest first.
    seeds: VecDeque<Seed>,
    count: u64,
}

struct Seed {
    id: String,
    /// Recognizes a repeated request.
    order_hash: u128,
    /// `None` while it runs.
    result: Option<SeedView>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("this Idempotency-Key was used for another seed")]
    OtherOrder,
    #[error("{MAX_SEEDS} seeds are running: wait for them, or cancel some")]
    TooMany,
}

impl State {
    fn find_view(&self, id: &str) -> Option<SeedView> {
        let seed = self.seeds.iter().find(|seed| seed.id == id)?;
        seed.result.clone().or_else(|| self.scheduler.view(id))
    }

    fn end_seed(&mut self, view: SeedView) {
        self.scheduler.remove_job(&view.id);
        tracing::info!(seed = view.id, state = view.state.as_str(), "seed ended");
        if let Some(seed) = self.seeds.iter_mut().find(|seed| seed.id == view.id) {
            seed.result = Some(view);
        }
    }
}

impl LocalSeeds {
    pub(crate) fn new(edge: &Arc<Edge>, config: &EdgeConfig) -> Self {
        let worker = Worker {
            name: config.name.clone(),
            region: config.region.clone(),
            secret: Fingerprint::from_secret(""), // it never registers
            is_lost: false,
        };
        let seeder = Seeder::new(Arc::clone(edge), &config.seeding);
        Self { edge: Arc::clone(edge), seeder, worker, state: Mutex::default() }
    }

    /// Starts the seed `id`, unless it exists. `by` is the name of the token.
    pub(crate) fn start_seed(
        &self,
        id: &str,
        order: SeedOrder,
        by: String,
    ) -> Result<SeedView, StartError> {
        let order_hash = xxh3_128(&serde_json::to_vec(&order).unwrap_or_default());
        let mut state = self.state.lock();
        if state.seeds.iter().any(|seed| seed.id == id && seed.order_hash != order_hash) {
            return Err(StartError::OtherOrder);
        }
        if let Some(view) = state.find_view(id) {
            return Ok(SeedView { replayed: true, ..view });
        }
        if state.seeds.len() >= MAX_SEEDS {
            let oldest = state.seeds.iter().position(|seed| seed.result.is_some());
            state.seeds.remove(oldest.ok_or(StartError::TooMany)?);
        }
        tracing::info!(token = by, seed = id, urls = order.urls.len(), "seed accepted");
        state.count += 1;
        let at = Timestamp::from_unix(unix_time(self.edge.clock.now().wall));
        let job = SeedJob { id: id.to_owned(), revision: state.count, order, by, at };
        state.scheduler.add_job(Arc::new(job));
        state.scheduler.set_workers(std::slice::from_ref(&self.worker));
        state.seeds.push_back(Seed { id: id.to_owned(), order_hash, result: None });
        self.seeder.wake();
        Ok(state.find_view(id).expect("it was just added"))
    }

    pub(crate) fn find_seed(&self, id: &str) -> Option<SeedView> {
        self.state.lock().find_view(id)
    }

    /// The newest first.
    pub(crate) fn list_seeds(&self) -> Vec<SeedView> {
        let state = self.state.lock();
        state.seeds.iter().rev().filter_map(|seed| state.find_view(&seed.id)).collect()
    }

    /// The edge finishes its current tasks, and gets no more.
    pub(crate) fn cancel_seed(&self, id: &str) -> Option<SeedView> {
        let mut state = self.state.lock();
        if let Some(view) = state.scheduler.view(id) {
            state.end_seed(SeedView { state: SeedState::Cancelled, ..view });
        }
        state.find_view(id)
    }

    /// Works on all seeds. Cancel-safe.
    pub(crate) async fn run(&self) -> ! {
        let mut results = Vec::new();
        let mut next_turn = self.edge.clock.mono();
        loop {
            let tasks = self.exchange_tasks(&std::mem::take(&mut results));
            let is_running = self.state.lock().seeds.iter().any(|seed| seed.result.is_none());
            if !tasks.is_empty() {
                next_turn = next_turn.max(self.edge.clock.mono());
                results = self.seeder.fetch_all(tasks, &mut next_turn).await;
            } else if is_running {
                timeout(BACKOFF_POLL_INTERVAL, self.seeder.wait_for_tasks()).await.ok();
            } else {
                self.seeder.wait_for_tasks().await;
            }
        }
    }

    fn exchange_tasks(&self, results: &[SeedResult]) -> Vec<SeedTask> {
        let now = self.edge.clock.now();
        let wall = unix_time(now.wall);
        let mut state = self.state.lock();
        let tasks = state.scheduler.exchange_tasks(
            &self.worker.name,
            results,
            MAX_ATTEMPTS,
            now.mono,
            wall,
        );
        for (_, view) in state.scheduler.finished_jobs() {
            state.end_seed(view);
        }
        tasks
    }
}
