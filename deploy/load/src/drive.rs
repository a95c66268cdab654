//! Sends the stream of requests over many connections.
//!
//! # Invariants
//! - A connection has one request at a time, and then takes the next one of its region.
//! - A scheduled request is never sent early, and its latency counts from when it was due, however
//!   late it is sent. So an overloaded server cannot slow down its own measurement.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::header::HeaderValue;
use meridian_control_node::sys::platform::Alarm;
use parking_lot::Mutex;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{Client, Failure, Shared};
use crate::error::LoadError;
use crate::feed::Feed;
use crate::options::{Options, Pace, Protocol, RegionTarget};
use crate::progress::Progress;
use crate::tally::{Tally, Times, Window};
use crate::timeline::{Step, Timeline};

/// Interval of progress reports.
const PROGRESS_STEP: Duration = Duration::from_millis(100);

/// Length of a step in the timeline.
const STEP: Duration = Duration::from_secs(1);

/// How long requests may continue after `stop`.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// Pause after a refused connection: an edge that is down for a second should cost only that second
/// of the workload.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// The counters of all edges, by region and edge as in the options.
#[derive(Clone)]
pub(crate) struct Tallies(Arc<Vec<Vec<Mutex<Tally>>>>);

impl Tallies {
    pub(crate) fn new(regions: &[RegionTarget]) -> Self {
        let of =
            |region: &RegionTarget| region.edges.iter().map(|_| Mutex::new(Tally::new())).collect();
        Self(Arc::new(regions.iter().map(of).collect()))
    }

    /// Locks the counters of one edge for the duration of `work`.
    pub(crate) fn with<T>(
        &self,
        region: usize,
        edge: usize,
        act: impl FnOnce(&mut Tally) -> T,
    ) -> Option<T> {
        let tally = self.0.get(region)?.get(edge)?;
        Some(act(&mut tally.lock()))
    }

    fn all(&self, mut act: impl FnMut(&mut Tally)) {
        for tally in self.0.iter().flatten() {
            act(&mut tally.lock());
        }
    }

    /// Number of finished requests, and of failures.
    pub(crate) fn so_far(&self) -> (u64, u64) {
        let (mut done, mut failed) = (0, 0);
        self.all(|tally| {
            done += tally.requests;
            failed += tally.failed();
        });
        (done, failed)
    }

    /// Observed sizes by path, where the workload does not state them.
    pub(crate) fn sizes(&self) -> HashMap<u64, u64> {
        let mut sizes = HashMap::new();
        self.all(|tally| sizes.extend(tally.sizes.iter().map(|(key, size)| (*key, *size))));
        sizes
    }

    /// Counts since the last call.
    fn window(&self) -> Window {
        let mut all = Window::default();
        self.all(|tally| all.take(&mut tally.window));
        all
    }
}

/// All workers with their connections.
pub(crate) struct Crew(Vec<Worker>);

/// Sends one request after the other, to any edge of its region.
struct Worker {
    region: usize,
    /// One for each edge.
    clients: Vec<Client>,
    /// Needed for scheduled requests and pauses.
    alarm: Option<Alarm>,
    /// Average pause between two requests.
    think: Duration,
    random: ChaCha8Rng,
}

impl Crew {
    /// Connections are opened on demand.
    pub(crate) fn new(options: &Options) -> Result<Self, LoadError> {
        let (groups, members) = match options.protocol {
            Protocol::Http1 => (options.connections.get(), 1),
            Protocol::Http2 { streams } => (options.connections.get(), streams.get()),
        };
        let is_shared = matches!(options.protocol, Protocol::Http2 { .. });
        let mut workers = Vec::new();
        for (region, target) in options.regions.iter().enumerate() {
            for _ in 0..groups {
                let connections: Vec<Shared> =
                    target.edges.iter().map(|_| Shared::default()).collect();
                for _ in 0..members {
                    let connections = is_shared.then_some(connections.as_slice());
                    let number = workers.len() as u64;
                    workers.push(Worker::new(options, region, target, connections, number)?);
                }
            }
        }
        Ok(Self(workers))
    }
}

impl Worker {
    fn new(
        options: &Options,
        region: usize,
        target: &RegionTarget,
        connections: Option<&[Shared]>,
        number: u64,
    ) -> Result<Self, LoadError> {
        let client = |(at, edge): (usize, &crate::options::EdgeTarget)| {
            let host = options.host.as_deref().unwrap_or_else(|| edge.url.address());
            let unusable = || LoadError::options(format!("host {host:?} cannot be sent"));
            let value = HeaderValue::try_from(host).ok().ok_or_else(unusable)?;
            match connections.and_then(|connections| connections.get(at)) {
                Some(shared) => {
                    let shared = shared.clone();
                    let client = Client::sharing(&edge.url, &value, options.timeout, shared);
                    client.ok_or_else(unusable)
                }
                None => Ok(Client::new(&edge.url, &value, options.timeout)),
            }
        };
        let think = if let Pace::Closed { think } = options.pace { think } else { Duration::ZERO };
        let is_timed = !matches!(options.pace, Pace::Closed { .. }) || !think.is_zero();
        let alarm = is_timed.then(Alarm::new).transpose().map_err(LoadError::Timer)?;
        Ok(Self {
            region,
            clients: target.edges.iter().enumerate().map(client).collect::<Result<_, _>>()?,
            alarm,
            think,
            random: ChaCha8Rng::seed_from_u64(options.seed.wrapping_add(number)),
        })
    }

    /// Sends requests until the stream ends or `stop`.
    async fn work(mut self, shift: Shift) -> Self {
        let Shift { feed, tallies, begun, stop } = shift;
        while let Some(Some(job)) = stop.run_until_cancelled(feed.next(self.region)).await {
            let taken = Instant::now();
            let due = job.due.map(|after| begun + after);
            if let (Some(due), Some(alarm)) = (due, &mut self.alarm)
                && due > taken
                && !matches!(stop.run_until_cancelled(alarm.wait_until(due)).await, Some(Ok(())))
            {
                break;
            }
            let Some(client) = self.clients.get_mut(job.edge) else { break };
            let sent = if due.is_some() { Instant::now() } else { taken };
            let outcome = client.get_since(&job.path, sent).await;
            let (from, ended) = (due.unwrap_or(sent), Instant::now());
            let times = Times {
                sent,
                answered: ended - sent,
                took: ended.saturating_duration_since(from),
                lag: sent.saturating_duration_since(from.max(taken)),
                queued: due.is_some_and(|due| due < taken),
            };
            let refused = matches!(outcome, Err(Failure::Connect(_)));
            tallies.with(self.region, job.edge, |tally| tally.record(&job, times, outcome));
            // Scheduled requests need no extra pause after a refusal.
            let pause = if refused && due.is_none() { REFUSED_PAUSE } else { self.pause() };
            let goes_on = match &mut self.alarm {
                _ if pause.is_zero() => true,
                Some(alarm) => {
                    let until = alarm.wait_until(Instant::now() + pause);
                    matches!(stop.run_until_cancelled(until).await, Some(Ok(())))
                }
                None => timeout(pause, stop.cancelled()).await.is_err(),
            };
            if !goes_on {
                break;
            }
        }
        self
    }

    /// Random pause before the next request, exponentially distributed.
    fn pause(&mut self) -> Duration {
        if self.think.is_zero() {
            return Duration::ZERO;
        }
        self.think.mul_f64(-(1.0 - self.random.random::<f64>()).ln())
    }
}

/// State shared by all workers.
#[derive(Clone)]
struct Shift {
    feed: Arc<Feed>,
    tallies: Tallies,
    begun: Instant,
    stop: CancellationToken,
}

/// Runs all workers until the stream ends, and reports progress. After `stop` it waits at most
/// [`STOP_GRACE`] for requests in flight; workers that are late are not returned.
pub(crate) async fn drive(
    crew: Crew,
    feed: &Arc<Feed>,
    tallies: &Tallies,
    progress: (&dyn Progress, u64),
    stop: &CancellationToken,
) -> Result<(Crew, Timeline), LoadError> {
    let begun = Instant::now();
    let shift =
        Shift { feed: Arc::clone(feed), tallies: tallies.clone(), begun, stop: stop.clone() };
    let mut working = JoinSet::new();
    for worker in crew.0 {
        working.spawn(worker.work(shift.clone()));
    }
    let (mut free, mut timeline, mut next) = (Vec::new(), Timeline::default(), begun + STEP);
    let mut pace = interval(PROGRESS_STEP);
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let tell = || {
        let (done, failed) = tallies.so_far();
        progress.0.advance(done, failed, progress.1);
    };
    loop {
        tokio::select! { // cancel safe
            ended = working.join_next() => match ended {
                Some(ended) => free.push(ended.map_err(LoadError::Panicked)?),
                None => break,
            },
            now = pace.tick() => {
                tell();
                if now >= next {
                    let (seconds, window) = (begun.elapsed().as_secs_f64(), tallies.window());
                    progress.0.step(&Step::new(seconds, &window, None));
                    timeline.add(seconds, window);
                    next += STEP;
                }
            }
            () = stop.cancelled() => {
                let rest = async { while working.join_next().await.is_some() {} };
                if timeout(STOP_GRACE, rest).await.is_err() {
                    working.shutdown().await;
                }
                break;
            }
        }
    }
    tell();
    timeline.add(begun.elapsed().as_secs_f64(), tallies.window());
    Ok((Crew(free), timeline))
}
