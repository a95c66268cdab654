//! Which URLs of which order each edge still has to fetch. Pure state of the leader.
//!
//! An edge asks for work, and reports the results of all earlier tasks in the same request. Tasks
//! that it does not mention were lost, and are assigned again. Nothing is on disk: a new leader
//! starts again, and edges report at once what they already have.
//!
//! # Invariants
//! - Reads no clock.
//! - An order ends only when every live edge of its regions has stored or given up every URL.
//! - Results count only for the registration under which they were reported, because a restarted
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
    Digest, MAX_TASKS, Moment, SeedFailure, SeedOrder, SeedOutcome, SeedProgress, SeedResult,
    SeedState, SeedTask, SeedView,
};

/// Limit of failures and differences reported for an order.
const TOLD: usize = 100;

/// Limit for the text of URLs in one answer, in bytes.
const MAX_TEXT: usize = 32 << 10;

/// First pause of an edge after a batch without success; it doubles each time.
const FIRST_REST: Duration = Duration::from_millis(250);

/// The longest pause.
const LONGEST_REST: Duration = Duration::from_secs(10);

/// A running order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Job {
    pub(crate) id: String,
    /// The revision of its register.
    pub(crate) revision: u64,
    pub(crate) order: SeedOrder,
    /// Name of the token.
    pub(crate) by: String,
    pub(crate) at: Moment,
}

/// An edge that can work on orders.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Worker {
    pub(crate) name: NodeName,
    pub(crate) region: Region,
    /// Identifies its registration.
    pub(crate) secret: Fingerprint,
    /// Silent for so long that orders no longer wait for it.
    pub(crate) lost: bool,
}

/// All running orders.
#[derive(Debug, Default)]
pub(crate) struct Desk {
    /// The oldest first.
    files: Vec<File>,
}

/// An order and its progress.
#[derive(Debug)]
struct File {
    job: Arc<Job>,
    shares: BTreeMap<NodeName, Share>,
    /// The digest that the first edge reported for each URL.
    sums: BTreeMap<u32, Digest>,
    /// URLs for which another edge reported a different digest.
    differing: BTreeSet<u32>,
}

/// The tasks of one edge for one order.
#[derive(Debug)]
struct Share {
    region: Region,
    secret: Fingerprint,
    lost: bool,
    /// URLs from this one on were never assigned.
    next: u32,
    /// Assigned and not reported yet.
    given: BTreeSet<u32>,
    /// To be assigned again.
    again: VecDeque<u32>,
    /// Number of temporary failures by URL.
    setbacks: BTreeMap<u32, u32>,
    /// The first URLs that were given up.
    failures: Vec<(u32, String)>,
    failed: u64,
    stored: u64,
    fetched: u64,
    bytes: u64,
    backoff: Backoff,
    rests_until: Option<Instant>,
}

impl Share {
    fn of(worker: &Worker) -> Self {
        Self {
            region: worker.region.clone(),
            secret: worker.secret,
            lost: worker.lost,
            next: 0,
            given: BTreeSet::new(),
            again: VecDeque::new(),
            setbacks: BTreeMap::new(),
            failures: Vec::new(),
            failed: 0,
            stored: 0,
            fetched: 0,
            bytes: 0,
            backoff: Backoff::new(FIRST_REST, LONGEST_REST),
            rests_until: None,
        }
    }

    fn is_finished(&self, urls: usize) -> bool {
        self.has_given_all(urls) && self.given.is_empty()
    }

    fn has_given_all(&self, urls: usize) -> bool {
        self.again.is_empty() && usize::try_from(self.next).is_ok_and(|next| next >= urls)
    }

    fn rests(&self, now: Instant) -> bool {
        self.rests_until.is_some_and(|until| now < until)
    }

    /// Records the results of the last tasks.
    fn record_results(&mut self, results: &[&SeedResult], tries: u32, now: Instant) {
        let (mut won, mut lost) = (false, false);
        for result in results {
            if !self.given.remove(&result.number) {
                continue; // reported twice, or never assigned
            }
            match &result.outcome {
                SeedOutcome::Stored { fetched, bytes, .. } => {
                    won = true;
                    self.setbacks.remove(&result.number);
                    self.stored = self.stored.saturating_add(1);
                    self.fetched = self.fetched.saturating_add(u64::from(*fetched));
                    self.bytes = self.bytes.saturating_add(*bytes);
                }
                SeedOutcome::Failed { why, again } => {
                    let setbacks = self.setbacks.entry(result.number).or_default();
                    *setbacks = setbacks.saturating_add(1);
                    if *again && *setbacks < tries {
                        lost = true;
                        self.again.push_back(result.number);
                    } else {
                        self.setbacks.remove(&result.number);
                        self.failed = self.failed.saturating_add(1);
                        if self.failures.len() < TOLD {
                            self.failures.push((result.number, why.clone()));
                        }
                    }
                }
            }
        }
        self.again.extend(std::mem::take(&mut self.given));
        if won {
            self.backoff.reset();
        } else if lost {
            self.rests_until = Some(now + self.backoff.next_delay());
        }
    }

    /// The next URL to assign.
    fn take(&mut self, urls: usize) -> Option<u32> {
        // New URLs come before failed ones, which gives the origin time to recover.
        let number = if usize::try_from(self.next).is_ok_and(|next| next < urls) {
            let number = self.next;
            self.next = self.next.saturating_add(1);
            number
        } else {
            self.again.pop_front()?
        };
        self.given.insert(number);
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
            heard: !self.lost,
        }
    }
}

impl File {
    fn urls(&self) -> usize {
        self.job.order.urls.len()
    }

    fn concerns(&self, region: &Region) -> bool {
        self.job.order.regions.is_empty() || self.job.order.regions.contains(region)
    }

    /// Records the digests of an edge, and notes differences between edges.
    fn compare(&mut self, results: &[&SeedResult]) {
        for result in results {
            if let SeedOutcome::Stored { sha256, .. } = &result.outcome
                && *self.sums.entry(result.number).or_insert(*sha256) != *sha256
            {
                self.differing.insert(result.number);
            }
        }
    }

    fn url(&self, number: u32) -> String {
        let at = usize::try_from(number).ok();
        at.and_then(|at| self.job.order.urls.get(at)).map_or_else(String::new, |u| u.url.clone())
    }

    fn view(&self) -> SeedView {
        let urls = u64::try_from(self.urls()).unwrap_or(u64::MAX);
        let failure = |edge: &NodeName, (number, why): &(u32, String)| SeedFailure {
            edge: edge.clone(),
            url: self.url(*number),
            why: why.clone(),
        };
        let failures = self
            .shares
            .iter()
            .flat_map(|(edge, share)| share.failures.iter().map(move |one| failure(edge, one)));
        SeedView {
            id: self.job.id.clone(),
            state: SeedState::Running,
            by: self.job.by.clone(),
            at: self.job.at,
            urls,
            regions: self.job.order.regions.clone(),
            pin_until: self.job.order.pin_until,
            replayed: false,
            edges: self.shares.iter().map(|(edge, share)| share.progress(edge, urls)).collect(),
            failures: failures.take(TOLD).collect(),
            differing: self.differing.iter().take(TOLD).map(|number| self.url(*number)).collect(),
        }
    }
}

impl Desk {
    /// Whether this revision of the order is known.
    pub(crate) fn knows(&self, id: &str, revision: u64) -> bool {
        self.files.iter().any(|file| file.job.id == id && file.job.revision == revision)
    }

    /// Adds an order.
    pub(crate) fn open(&mut self, job: Arc<Job>) {
        self.files.retain(|file| file.job.id != job.id);
        let (shares, sums, differing) = Default::default();
        self.files.push(File { job, shares, sums, differing });
        self.files.sort_by_key(|file| file.job.revision);
    }

    /// Forgets all orders except those in `live`, by id and revision.
    pub(crate) fn keep_only(&mut self, live: &BTreeMap<String, u64>) {
        self.files.retain(|file| live.get(&file.job.id) == Some(&file.job.revision));
    }

    /// Forgets everything when the leader changes.
    pub(crate) fn clear(&mut self) {
        self.files.clear();
    }

    /// Updates the list of edges.
    pub(crate) fn staff(&mut self, workers: &[Worker]) {
        for file in &mut self.files {
            let mut before = std::mem::take(&mut file.shares);
            let wanted = workers.iter().filter(|worker| file.concerns(&worker.region));
            let share = |worker: &Worker| {
                let known = before.remove(&worker.name);
                let mut share = known
                    .filter(|share| share.secret == worker.secret && share.region == worker.region)
                    .unwrap_or_else(|| Share::of(worker));
                share.lost = worker.lost;
                (worker.name.clone(), share)
            };
            file.shares = wanted.map(share).collect();
        }
    }

    /// Whether there is work for `edge` now.
    pub(crate) fn has_work(&self, edge: &NodeName, now: Instant) -> bool {
        self.files.iter().any(|file| {
            let share = file.shares.get(edge);
            share.is_some_and(|share| !share.is_finished(file.urls()) && !share.rests(now))
        })
    }

    /// Records the results of all tasks of `edge`, and assigns new ones. `wall` is the time since
    /// 1970.
    pub(crate) fn exchange(
        &mut self,
        edge: &NodeName,
        results: &[SeedResult],
        tries: u32,
        now: Instant,
        wall: Duration,
    ) -> Vec<SeedTask> {
        let (mut tasks, mut text) = (Vec::new(), 0);
        for file in &mut self.files {
            let reported: Vec<_> =
                results.iter().filter(|reported| reported.seed == file.job.id).collect();
            file.compare(&reported);
            let urls = file.urls();
            let Some(share) = file.shares.get_mut(edge) else { continue };
            share.record_results(&reported, tries, now);
            let pin_ms = file.job.order.pin_until.map(|until| Moment::at(until.after(wall)).ms);
            while tasks.len() < MAX_TASKS && text < MAX_TEXT && !share.rests(now) {
                let Some(number) = share.take(urls) else { break };
                let at = usize::try_from(number).ok();
                let Some(url) = at.and_then(|at| file.job.order.urls.get(at)) else { break };
                text += url.url.len();
                let (seed, url) = (file.job.id.clone(), url.clone());
                tasks.push(SeedTask { seed, number, url, pin_ms });
            }
        }
        tasks
    }

    /// The progress of an order.
    pub(crate) fn view(&self, id: &str) -> Option<SeedView> {
        self.files.iter().find(|file| file.job.id == id).map(File::view)
    }

    /// Finished orders with their results.
    pub(crate) fn ended(&self) -> Vec<(Arc<Job>, SeedView)> {
        let is_over = |file: &&File| {
            file.shares.values().all(|share| share.lost || share.is_finished(file.urls()))
        };
        let ended = self.files.iter().filter(is_over).map(|file| {
            let mut view = file.view();
            let whole = |edge: &SeedProgress| edge.left == 0 && edge.failed == 0;
            let is_done = !view.edges.is_empty() && view.edges.iter().all(whole);
            let is_done = is_done && view.differing.is_empty();
            view.state = if is_done { SeedState::Done } else { SeedState::Incomplete };
            (Arc::clone(&file.job), view)
        });
        ended.collect()
    }
}
