//! Distributes the stream of requests to the connections of each region, in order.
//!
//! # Invariants
//! - Every request is handed out once, and within a region in the order of the stream.
//! - At most [`READ_AHEAD`] requests wait per region: a slow region delays the whole stream, so
//!   that the order is kept.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::error::LoadError;
use crate::workload::{Job, JobSource};

/// Max queued requests per region: absorbs short delays, but keeps all regions at about the same
/// position in a trace.
const READ_AHEAD: usize = 1_024;

/// The request stream, shared by all connections.
pub(crate) struct JobQueue {
    state: Mutex<QueueState>,
    /// Wakes waiting connections after a change.
    changed: Notify,
}

struct QueueState {
    source: JobSource,
    /// How many more requests may be dequeued before [`JobQueue::resume`].
    budget: u64,
    waiting: Vec<VecDeque<Job>>,
    /// The next request, whose region has a full queue.
    blocked: Option<Job>,
    stream_state: StreamState,
}

enum StreamState {
    Open,
    Ended,
    Failed(Option<LoadError>),
}

enum NextJob {
    Job(Job),
    Done,
    /// Another region's queue is full and must drain first.
    Full,
}

impl JobQueue {
    /// Yields the first `budget` requests, and then reports the end.
    pub(crate) fn new(source: JobSource, budget: u64) -> Self {
        let waiting = (0..source.region_count()).map(|_| VecDeque::new()).collect();
        let state =
            QueueState { source, budget, waiting, blocked: None, stream_state: StreamState::Open };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    /// Releases the remaining requests after the warm-up. Their schedule starts now.
    pub(crate) fn resume(&self) {
        let mut state = self.state();
        state.budget = u64::MAX;
        state.source.restart_schedule();
    }

    /// The next request of a region, or `None` at the end. Cancel safe.
    pub(crate) async fn next_job(&self, region: usize) -> Option<Job> {
        loop {
            // Created before the queue is checked, so that no wakeup is missed.
            let changed = self.changed.notified();
            let (next, wake) = self.state().pop_job(region);
            if wake {
                self.changed.notify_waiters();
            }
            match next {
                NextJob::Job(job) => return Some(job),
                NextJob::Done => return None,
                NextJob::Full => changed.await,
            }
        }
    }

    /// The error that ended the stream, if any.
    pub(crate) fn take_error(&self) -> Option<LoadError> {
        match &mut self.state().stream_state {
            StreamState::Failed(error) => error.take(),
            StreamState::Open | StreamState::Ended => None,
        }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        // A panic ends the run anyway, through its task.
        self.state.lock()
    }
}

impl QueueState {
    /// The next request of the region, and whether waiting connections should be woken.
    fn pop_job(&mut self, region: usize) -> (NextJob, bool) {
        let Some(jobs) = self.waiting.get_mut(region) else { return (NextJob::Done, false) };
        if let Some(job) = jobs.pop_front() {
            return (NextJob::Job(job), jobs.len() + 1 == READ_AHEAD);
        }
        loop {
            let job = match self.blocked.take().map_or_else(|| self.read_job(), Some) {
                Some(job) if job.region == region => return (NextJob::Job(job), true),
                Some(job) => job,
                None => return (NextJob::Done, true),
            };
            match self.waiting.get_mut(job.region) {
                Some(queue) if queue.len() < READ_AHEAD => queue.push_back(job),
                _ => {
                    self.blocked = Some(job);
                    return (NextJob::Full, false);
                }
            }
        }
    }

    fn read_job(&mut self) -> Option<Job> {
        if !matches!(self.stream_state, StreamState::Open) || self.budget == 0 {
            return None;
        }
        self.budget -= 1;
        match self.source.next_job() {
            Ok(Some(job)) => return Some(job),
            Ok(None) => self.stream_state = StreamState::Ended,
            Err(error) => self.stream_state = StreamState::Failed(Some(error)),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::num::NonZeroU32;
    use std::sync::Arc;
    use std::time::Duration;

    use super::{JobQueue, READ_AHEAD};
    use crate::mix::RequestMix;
    use crate::options::{EdgeTarget, Options, Pacing, Protocol, RegionTarget, Workload};
    use crate::region_shares::RegionShares;
    use crate::workload::JobSource;

    fn feed(rows: impl Iterator<Item = (&'static str, usize)>) -> JobQueue {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "region,key").unwrap();
        for (region, key) in rows {
            writeln!(file, "{region},{key}").unwrap();
        }
        let region = |name: &str| RegionTarget {
            name: name.parse().unwrap(),
            edges: vec![EdgeTarget {
                name: name.parse().unwrap(),
                url: "http://127.0.0.1:1".parse().unwrap(),
                admin: None,
                is_member: false,
            }],
        };
        let options = Options {
            regions: vec![region("fra"), region("iad")],
            other_regions: Vec::new(),
            entrance: crate::options::Entrance::Edges,
            origins: Vec::new(),
            is_third_party: false,
            caches: None,
            host: None,
            workload: Workload::Trace { file: file.path().into() },
            mix: RequestMix::default(),
            requests: None,
            duration: None,
            default_host: None,
            headers: http::HeaderMap::new(),
            compares_policies: true,
            warm_up: 0,
            repeats_visits: false,
            pacing: Pacing::ClosedLoop { think_time: Duration::ZERO },
            connections: NonZeroU32::MIN,
            protocol: Protocol::Http1,
            shares: RegionShares::default(),
            seed: 0,
            timeout: Duration::from_secs(1),
        };
        JobQueue::new(JobSource::new(&options, u64::MAX).unwrap(), u64::MAX)
    }

    async fn drain(feed: &JobQueue, region: usize) -> Vec<String> {
        let mut found = Vec::new();
        while let Some(job) = feed.next_job(region).await {
            found.push(job.path.to_string());
        }
        found
    }

    #[tokio::test]
    async fn regions_get_their_requests_in_order() {
        let feed = feed((0..100).map(|at| (if at % 3 == 0 { "fra" } else { "iad" }, at)));
        let fra = drain(&feed, 0).await;
        let iad = drain(&feed, 1).await;
        let want = |keep: fn(&usize) -> bool| {
            (0..100).filter(keep).map(|at| format!("/o/{at}")).collect::<Vec<_>>()
        };
        assert_eq!(fra, want(|at| at % 3 == 0));
        assert_eq!(iad, want(|at| at % 3 != 0));
    }

    #[tokio::test]
    async fn a_stalled_region_delays_the_stream_without_losses() {
        // More requests for iad than may wait, then one for fra.
        let rows = (0..READ_AHEAD + 50).map(|at| ("iad", at)).chain([("fra", 9_999)]);
        let feed = Arc::new(feed(rows));
        let mut tasks = tokio::task::JoinSet::new();
        let fra = Arc::clone(&feed);
        tasks.spawn(async move { drain(&fra, 0).await });
        tokio::task::yield_now().await; // fra now waits, as there is only one thread
        let iad = drain(&feed, 1).await;
        assert_eq!(iad.len(), READ_AHEAD + 50);
        assert_eq!(tasks.join_next().await.unwrap().unwrap(), ["/o/9999"]);
    }

    #[tokio::test]
    async fn invalid_rows_end_the_stream_with_an_error() {
        let feed = feed([("fra", 1), ("sfo", 2), ("fra", 3)].into_iter());
        assert_eq!(drain(&feed, 0).await, ["/o/1"]);
        assert!(drain(&feed, 1).await.is_empty());
        let failure = feed.take_error().unwrap().to_string();
        assert!(failure.ends_with(":3: region \"sfo\" is not one of fra, iad"), "{failure}");
    }
}
