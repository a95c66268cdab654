//! Schedules seed orders: which URLs each edge still has to fetch. Pure state of the leader, or
//! of an edge without a control plane.
//!
//! An edge requests work, and reports the results of all earlier tasks in the same request. Tasks
//! that it does not mention were lost, and are assigned again. Nothing is on disk: a new leader
//! starts again, and edges immediately report what they have already cached.
//!
//! # Invariants
//! - Reads no clock.
//! - An order ends only when every live edge of its regions has stored or given up every URL.
//! - Results apply only to the registration under which they were reported, because a restarted
//!   edge is empty.
//! - Memory grows with orders, edges and failures, but not with URLs times edges.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::units::{NodeName, Region};
use meridian_control_node::backoff::Backoff;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::seed::{
    Digest, MAX_TASKS, SeedFailure, SeedOrder, SeedOutcome, SeedProgress, SeedResult, SeedState,
    SeedTask, SeedView, Timestamp,
};

/// Seeds that are remembered. Beyond that, the oldest finished ones are removed.
pub const MAX_SEEDS: usize = 100;

/// How often an edge tries a URL: enough for half a minute without the origin.
pub const MAX_ATTEMPTS: u32 = 10;

/// With a rate, an edge gets the tasks for this time, so that progress shows and a cancellation applies soon.
const BATCH_TIME: Duration = Duration::from_secs(2);

/// Max failures and differences reported for a seed order.
const MAX_REPORTED: usize = 100;

/// Max total length of the URLs in one response, in bytes.
const MAX_URL_BYTES: usize = 32 << 10;

/// Initial backoff of an edge after a batch without success; it doubles each time.
const MIN_BACKOFF: Duration = Duration::from_millis(250);

const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// A running seed order.
#[derive(Debug, Clone, PartialEq)]
pub struct SeedJob {
    /// The id of the seed.
    pub id: String,
    /// The revision of its register.
    pub revision: u64,
    /// What to do.
    pub order: SeedOrder,
    /// Name of the token that created the seed.
    pub by: String,
    /// When it was accepted.
    pub at: Timestamp,
}

/// An edge that can work on seed orders.
#[derive(Debug, Clone, PartialEq)]
pub struct Worker {
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// Identifies the edge's registration.
    pub secret: Fingerprint,
    /// The edge has been silent for so long that seed orders no longer wait for it.
    pub is_lost: bool,
}

/// All running seed orders.
#[derive(Debug, Default)]
pub struct SeedScheduler {
    /// The jobs, oldest first.
    jobs: Vec<JobState>,
}

/// A seed order and its progress.
#[derive(Debug)]
struct JobState {
    job: Arc<SeedJob>,
    edges: BTreeMap<NodeName, EdgeTasks>,
    /// The digest that the first edge reported for each URL.
    digests: BTreeMap<u32, Digest>,
    /// URLs for which another edge reported a different digest.
    differing: BTreeSet<u32>,
}

/// The tasks of one edge for one seed order.
#[derive(Debug)]
struct EdgeTasks {
    region: Region,
    secret: Fingerprint,
    is_lost: bool,
    /// Index of the first URL that was never assigned.
    next: u32,
    /// URLs that are assigned but have no result yet.
    in_flight: BTreeSet<u32>,
    /// URLs to assign again.
    retries: VecDeque<u32>,
    /// Number of temporary failures by URL.
    attempts: BTreeMap<u32, u32>,
    /// The first `MAX_REPORTED` URLs that failed permanently, with the reasons.
    failures: Vec<(u32, String)>,
    failed: u64,
    stored: u64,
    fetched: u64,
    bytes: u64,
    backoff: Backoff,
    backoff_until: Option<Instant>,
}

impl EdgeTasks {
    fn new(worker: &Worker) -> Self {
        Self {
            region: worker.region.clone(),
            secret: worker.secret,
            is_lost: worker.is_lost,
            next: 0,
            in_flight: BTreeSet::new(),
            retries: VecDeque::new(),
            attempts: BTreeMap::new(),
            failures: Vec::new(),
            failed: 0,
            stored: 0,
            fetched: 0,
            bytes: 0,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            backoff_until: None,
        }
    }

    fn is_finished(&self, urls: usize) -> bool {
        self.has_assigned_all(urls) && self.in_flight.is_empty()
    }

    fn has_assigned_all(&self, urls: usize) -> bool {
        self.retries.is_empty() && usize::try_from(self.next).is_ok_and(|next| next >= urls)
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        self.backoff_until.is_some_and(|until| now < until)
    }

    /// Records the results of the last tasks.
    fn record_results(&mut self, results: &[&SeedResult], max_attempts: u32, now: Instant) {
        let mut has_success = false;
        let mut has_retry = false;
        for result in results {
            if !self.in_flight.remove(&result.number) {
                continue; // reported twice, or never assigned
            }
            match &result.outcome {
                SeedOutcome::Stored { fetched, bytes, .. } => {
                    has_success = true;
                    self.attempts.remove(&result.number);
                    self.stored = self.stored.saturating_add(1);
                    self.fetched = self.fetched.saturating_add(u64::from(*fetched));
                    self.bytes = self.bytes.saturating_add(*bytes);
                }
                SeedOutcome::Failed { why: reason, again: can_retry } => {
                    let attempts = self.attempts.entry(result.number).or_default();
                    *attempts = attempts.saturating_add(1);
                    if *can_retry && *attempts < max_attempts {
                        has_retry = true;
                        self.retries.push_back(result.number);
                    } else {
                        self.attempts.remove(&result.number);
                        self.failed = self.failed.saturating_add(1);
                        if self.failures.len() < MAX_REPORTED {
                            self.failures.push((result.number, reason.clone()));
                        }
                    }
                }
            }
        }
        // Tasks that the edge did not report on were lost.
        self.retries.extend(std::mem::take(&mut self.in_flight));
        if has_success {
            self.backoff.reset();
        } else if has_retry {
            self.backoff_until = Some(now + self.backoff.next_delay());
        }
    }

    /// The next URL to assign.
    fn assign_next(&mut self, urls: usize) -> Option<u32> {
        // New URLs come before failed ones, which gives the origin time to recover.
        let number = if usize::try_from(self.next).is_ok_and(|next| next < urls) {
            let number = self.next;
            self.next = self.next.saturating_add(1);
            number
        } else {
            self.retries.pop_front()?
        };
        self.in_flight.insert(number);
        Some(number)
    }

    fn progress(&self, edge: &NodeName, urls: u64) -> SeedProgress {
        SeedProgress {
            edge: edge.clone(),
            region: self.region.clone(),
            stored: self.stored,
            fetched: self.fetched,
            failed: self.failed,
            left: urls.saturating_sub(self.stored).saturating_sub(self.failed),
            bytes: self.bytes,
            heard: !self.is_lost,
        }
    }
}

impl JobState {
    fn urls(&self) -> usize {
        self.job.order.urls.len()
    }

    fn targets_region(&self, region: &Region) -> bool {
        self.job.order.regions.is_empty() || self.job.order.regions.contains(region)
    }

    /// Records the digests of an edge, and notes differences between edges.
    fn compare_digests(&mut self, results: &[&SeedResult]) {
        if self.job.order.for_outage_seconds.is_some() {
            return; // a page that is never cached usually has a token or a time
        }
        for result in results {
            if let SeedOutcome::Stored { sha256, .. } = &result.outcome
                && *self.digests.entry(result.number).or_insert(*sha256) != *sha256
            {
                self.differing.insert(result.number);
            }
        }
    }

    /// The min time between two requests of one edge.
    fn compute_interval(&self) -> Option<Duration> {
        let edges = self.edges.values().filter(|edge| !edge.is_lost).count().max(1);
        Duration::try_from_secs_f64(edges as f64 / self.job.order.rate?).ok()
    }

    fn url(&self, number: u32) -> String {
        let index = usize::try_from(number).ok();
        index
            .and_then(|index| self.job.order.urls.get(index))
            .map_or_else(String::new, |u| u.url.clone())
    }

    fn view(&self) -> SeedView {
        let urls = u64::try_from(self.urls()).unwrap_or(u64::MAX);
        let failure = |edge: &NodeName, (number, reason): &(u32, String)| SeedFailure {
            edge: edge.clone(),
            url: self.url(*number),
            why: reason.clone(),
        };
        let failures = self.edges.iter().flat_map(|(edge, edge_tasks)| {
            edge_tasks.failures.iter().map(move |entry| failure(edge, entry))
        });
        SeedView {
            id: self.job.id.clone(),
            state: SeedState::Running,
            by: self.job.by.clone(),
            at: self.job.at,
            urls,
            regions: self.job.order.regions.clone(),
            pin_until: self.job.order.pin_until,
            replayed: false,
            edges: self
                .edges
                .iter()
                .map(|(edge, edge_tasks)| edge_tasks.progress(edge, urls))
                .collect(),
            failures: failures.take(MAX_REPORTED).collect(),
            differing: self
                .differing
                .iter()
                .take(MAX_REPORTED)
                .map(|number| self.url(*number))
                .collect(),
        }
    }
}

impl SeedScheduler {
    /// Whether this revision of the seed order is scheduled.
    pub fn has_job(&self, id: &str, revision: u64) -> bool {
        self.jobs.iter().any(|state| state.job.id == id && state.job.revision == revision)
    }

    /// Schedules a seed order, in place of one with the same id.
    pub fn add_job(&mut self, job: Arc<SeedJob>) {
        self.remove_job(&job.id);
        let (edges, digests, differing) = Default::default();
        self.jobs.push(JobState { job, edges, digests, differing });
        self.jobs.sort_by_key(|state| state.job.revision);
    }

    /// Drops all jobs except those in `live`, by id and revision.
    pub fn retain_jobs(&mut self, live: &BTreeMap<String, u64>) {
        self.jobs.retain(|state| live.get(&state.job.id) == Some(&state.job.revision));
    }

    /// Drops a seed order.
    pub fn remove_job(&mut self, id: &str) {
        self.jobs.retain(|state| state.job.id != id);
    }

    /// Drops all jobs, when the leader changes.
    pub fn clear(&mut self) {
        self.jobs.clear();
    }

    /// Updates the list of edges.
    pub fn set_workers(&mut self, workers: &[Worker]) {
        for state in &mut self.jobs {
            let mut before = std::mem::take(&mut state.edges);
            let targeted = workers.iter().filter(|worker| state.targets_region(&worker.region));
            let edge_tasks = |worker: &Worker| {
                let existing = before.remove(&worker.name);
                let mut edge_tasks = existing
                    .filter(|edge_tasks| {
                        edge_tasks.secret == worker.secret && edge_tasks.region == worker.region
                    })
                    .unwrap_or_else(|| EdgeTasks::new(worker));
                edge_tasks.is_lost = worker.is_lost;
                (worker.name.clone(), edge_tasks)
            };
            state.edges = targeted.map(edge_tasks).collect();
        }
    }

    /// Whether there is work for `edge` now.
    pub fn has_work(&self, edge: &NodeName, now: Instant) -> bool {
        self.jobs.iter().any(|state| {
            let edge_tasks = state.edges.get(edge);
            edge_tasks.is_some_and(|edge_tasks| {
                !edge_tasks.is_finished(state.urls()) && !edge_tasks.is_backing_off(now)
            })
        })
    }

    /// Records the results of all tasks of `edge`, and assigns new ones. `wall` is the time since
    /// 1970.
    pub fn exchange_tasks(
        &mut self,
        edge: &NodeName,
        results: &[SeedResult],
        max_attempts: u32,
        now: Instant,
        wall: Duration,
    ) -> Vec<SeedTask> {
        let mut tasks = Vec::new();
        let mut url_bytes = 0;
        let mut time = Duration::ZERO;
        for state in &mut self.jobs {
            let reported: Vec<_> =
                results.iter().filter(|reported| reported.seed == state.job.id).collect();
            state.compare_digests(&reported);
            let urls = state.urls();
            let interval = state.compute_interval();
            let Some(edge_tasks) = state.edges.get_mut(edge) else { continue };
            edge_tasks.record_results(&reported, max_attempts, now);
            let pin_ms = state
                .job
                .order
                .pin_until
                .map(|until| Timestamp::from_unix(until.remaining(wall)).ms);
            while tasks.len() < MAX_TASKS
                && url_bytes < MAX_URL_BYTES
                && time < BATCH_TIME
                && !edge_tasks.is_backing_off(now)
            {
                let Some(number) = edge_tasks.assign_next(urls) else { break };
                let index = usize::try_from(number).ok();
                let Some(url) = index.and_then(|index| state.job.order.urls.get(index)) else {
                    break;
                };
                url_bytes += url.measure_json();
                time += interval.unwrap_or_default();
                tasks.push(SeedTask {
                    seed: state.job.id.clone(),
                    number,
                    url: url.clone(),
                    pin_ms,
                    for_outage_seconds: state.job.order.for_outage_seconds,
                    refresh: state.job.order.refresh,
                    interval_micros: interval.and_then(|it| it.as_micros().try_into().ok()),
                });
            }
        }
        tasks
    }

    /// The progress of a seed order.
    pub fn view(&self, id: &str) -> Option<SeedView> {
        self.jobs.iter().find(|state| state.job.id == id).map(JobState::view)
    }

    /// Finished seed orders with their results.
    pub fn finished_jobs(&self) -> Vec<(Arc<SeedJob>, SeedView)> {
        let is_finished = |state: &&JobState| {
            state
                .edges
                .values()
                .all(|edge_tasks| edge_tasks.is_lost || edge_tasks.is_finished(state.urls()))
        };
        let ended = self.jobs.iter().filter(is_finished).map(|state| {
            let mut view = state.view();
            let is_complete = |edge: &SeedProgress| edge.left == 0 && edge.failed == 0;
            let is_done = !view.edges.is_empty() && view.edges.iter().all(is_complete);
            let is_done = is_done && view.differing.is_empty();
            view.state = if is_done { SeedState::Done } else { SeedState::Incomplete };
            (Arc::clone(&state.job), view)
        });
        ended.collect()
    }
}
