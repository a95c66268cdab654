//! Sends the stream of requests over many connections.
//!
//! # Invariants
//! - A connection has one request at a time, and then takes the next one of its region.
//! - A scheduled request is never sent early, and its latency counts from when it was due, however
//!   late it is sent. So an overloaded server cannot slow down its own measurement.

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

use crate::cache_status::{CacheClaim, hash_name};
use crate::client::{Client, RequestError, ResponseSummary, SharedHttp2};
use crate::counters::{EdgeCounters, Exchange, RequestTiming, WindowCounters};
use crate::error::LoadError;
use crate::hash::hash;
use crate::job_queue::JobQueue;
use crate::options::{EdgeIndex, Options, Pacing, Protocol, RegionTarget};
use crate::predict::Observed;
use crate::progress::Progress;
use crate::redirects::{MAX_REDIRECTS, Redirect, resolve_redirect};
use crate::timeline::{Step, Timeline};
use crate::workload::Job;

/// Interval of progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Length of a step in the timeline.
const TIMELINE_STEP: Duration = Duration::from_secs(1);

/// How long requests may continue after `stop`.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// Pause after a refused connection, so that an edge that is down for a second fails only that
/// second's share of the workload.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// The counters of all edges, by region and edge as in the options.
#[derive(Clone)]
pub(crate) struct RunCounters(Arc<Vec<Vec<Mutex<EdgeCounters>>>>);

impl RunCounters {
    pub(crate) fn new(options: &Options) -> Self {
        let for_region = |region: &RegionTarget| {
            region.edges.iter().map(|_| Mutex::new(EdgeCounters::new())).collect()
        };
        Self(Arc::new(options.list_regions().map(for_region).collect()))
    }

    /// Locks the counters of one edge while `action` runs.
    pub(crate) fn with_edge<T>(
        &self,
        region: usize,
        edge: usize,
        action: impl FnOnce(&mut EdgeCounters) -> T,
    ) -> Option<T> {
        let edge_counters = self.0.get(region)?.get(edge)?;
        Some(action(&mut edge_counters.lock()))
    }

    pub(crate) fn record(&self, exchange: Exchange) {
        let Exchange { job, timing, outcome } = exchange;
        self.with_edge(job.region, job.edge, |edge| edge.record(&job, timing, outcome));
    }

    pub(crate) fn has_served(&self, index: EdgeIndex) -> bool {
        self.with_edge(index.region, index.edge, |edge| edge.served > 0).unwrap_or_default()
    }

    pub(crate) fn has_followed_redirects(&self) -> bool {
        self.0.iter().flatten().any(|edge| edge.lock().followed_redirects > 0)
    }

    fn for_each_edge(&self, mut action: impl FnMut(&mut EdgeCounters)) {
        for edge in self.0.iter().flatten() {
            action(&mut edge.lock());
        }
    }

    /// Number of finished requests, and of failures.
    pub(crate) fn progress(&self) -> (u64, u64) {
        let mut done = 0;
        let mut failed = 0;
        self.for_each_edge(|edge| {
            done += edge.requests;
            failed += edge.failed();
        });
        (done, failed)
    }

    /// Adds the sizes and TTLs of the responses to `observed`.
    pub(crate) fn collect_objects(&self, observed: &mut Observed) {
        self.for_each_edge(|edge| {
            observed.sizes.extend(&edge.sizes);
            observed.ttls.extend(&edge.ttls);
        });
    }

    /// Whether a response came from a cache that no request of this run had filled.
    pub(crate) fn has_earlier_content(&self, has_shields: bool) -> bool {
        // With a shield, a request in one region fills a cache for all.
        let regions_per_cache = if has_shields { self.0.len() } else { 1 };
        self.0.chunks(regions_per_cache.max(1)).any(|regions| {
            let edges = Vec::from_iter(regions.iter().flatten().map(Mutex::lock));
            let mut found = edges.iter().flat_map(|edge| &edge.found);
            found.any(|key| !edges.iter().any(|edge| edge.fetched_at.contains_key(key)))
        })
    }

    /// Counts since the last call.
    fn take_window(&self) -> WindowCounters {
        let mut all = WindowCounters::default();
        self.for_each_edge(|edge| all.drain_from(&mut edge.window));
        all
    }
}

/// All workers with their connections.
pub(crate) struct WorkerPool(pub(crate) Vec<Worker>);

/// Sends requests sequentially, to any edge of its region.
pub(crate) struct Worker {
    region: usize,
    /// One client per edge.
    clients: Vec<Client>,
    members: Members,
    /// Timer for scheduled requests and pauses.
    alarm: Option<Alarm>,
    /// Average pause between two requests.
    think_time: Duration,
    random: ChaCha8Rng,
}

/// The caches behind the client's edge whose hits count as its own.
pub(crate) enum Members {
    /// The hashed names of the cluster's edges: each may be an owner or a shield.
    Named(Vec<u64>),
    /// Any, because the names of external targets are unknown.
    Any,
    None,
}

impl Members {
    pub(crate) fn new(options: &Options, region: &RegionTarget) -> Self {
        if options.is_third_party {
            return if region.is_one_cache() { Self::Any } else { Self::None };
        }
        let names = options.list_edges().map(|(_, edge)| edge.name.as_str().as_bytes());
        Self::Named(names.map(hash_name).collect())
    }

    /// Replaces the claim of the client's edge by that of the member that the response is from.
    pub(crate) fn apply_source_claim(&self, mut response: ResponseSummary) -> ResponseSummary {
        let source = response.upstream.filter(|upstream| match self {
            Self::Named(names) => names.contains(&upstream.name),
            Self::Any => true,
            Self::None => false,
        });
        if let Some(source) = source {
            response.claim = source.claim;
            response.relayed &= source.is_relay;
        }
        // In a cluster, an error without a cache status is that of a rule or of the front door.
        if matches!(self, Self::Named(_)) && response.claim == CacheClaim::Unknown {
            response.relayed = false;
        }
        response
    }
}

impl WorkerPool {
    /// Connections are opened on demand.
    pub(crate) fn new(options: &Options) -> Result<Self, LoadError> {
        let (connection_count, stream_count) = match options.protocol {
            Protocol::Http1 => (options.connections.get(), 1),
            Protocol::Http2 { streams } => (options.connections.get(), streams.get()),
        };
        let is_shared = matches!(options.protocol, Protocol::Http2 { .. });
        let mut workers = Vec::new();
        for (region, target) in options.regions.iter().enumerate() {
            for _ in 0..connection_count {
                let connections: Vec<SharedHttp2> =
                    target.edges.iter().map(|_| SharedHttp2::default()).collect();
                for _ in 0..stream_count {
                    let connections = is_shared.then_some(connections.as_slice());
                    let number = workers.len() as u64;
                    workers.push(Worker::new(options, region, target, connections, number)?);
                }
            }
        }
        Ok(Self(workers))
    }

    pub(crate) fn spawn_workers(
        self,
        queue: &Arc<JobQueue>,
        context: &RunContext,
    ) -> JoinSet<Worker> {
        self.0.into_iter().map(|worker| worker.run(Arc::clone(queue), context.clone())).collect()
    }
}

impl Worker {
    fn new(
        options: &Options,
        region: usize,
        target: &RegionTarget,
        connections: Option<&[SharedHttp2]>,
        number: u64,
    ) -> Result<Self, LoadError> {
        let client = |(index, edge): (usize, &crate::options::EdgeTarget)| {
            let host = options.host.as_deref().or(options.default_host.as_deref());
            let host = host.unwrap_or_else(|| edge.url.host());
            let bad_host = || LoadError::options(format!("host {host:?} cannot be sent"));
            let value = HeaderValue::try_from(host).ok().ok_or_else(bad_host)?;
            match connections.and_then(|connections| connections.get(index)) {
                Some(shared) => {
                    let shared = shared.clone();
                    let client = Client::with_http2(&edge.url, &value, options.timeout, shared);
                    client.map(|client| client.with_headers(&options.headers)).ok_or_else(bad_host)
                }
                None => {
                    Ok(Client::new(&edge.url, &value, options.timeout)
                        .with_headers(&options.headers))
                }
            }
        };
        let think_time = options.pacing.think_time();
        let is_timed =
            !matches!(options.pacing, Pacing::ClosedLoop { .. }) || !think_time.is_zero();
        let alarm = is_timed.then(Alarm::new).transpose().map_err(LoadError::Timer)?;
        Ok(Self {
            region,
            clients: target.edges.iter().enumerate().map(client).collect::<Result<_, _>>()?,
            members: Members::new(options, target),
            alarm,
            think_time,
            random: ChaCha8Rng::seed_from_u64(options.seed.wrapping_add(number)),
        })
    }

    /// Sends requests until the stream ends or `stop` is cancelled.
    async fn run(mut self, queue: Arc<JobQueue>, context: RunContext) -> Self {
        let RunContext { counters, started_at, stop, .. } = context;
        while let Some(Some(job)) = stop.run_until_cancelled(queue.next_job(self.region)).await {
            let dequeued_at = Instant::now();
            let due = job.due.map(|after| started_at + after);
            if let (Some(due), Some(alarm)) = (due, &mut self.alarm)
                && due > dequeued_at
                && !matches!(stop.run_until_cancelled(alarm.wait_until(due)).await, Some(Ok(())))
            {
                break;
            }
            let Some(exchange) = self.send_job(job, dequeued_at, due).await else { break };
            let refused = matches!(exchange.outcome, Err(RequestError::Connect(_)));
            if exchange.find_location().is_some() {
                let chain = self.follow_redirects(exchange).await;
                chain.into_iter().for_each(|exchange| counters.record(exchange));
            } else {
                counters.record(exchange);
            }
            // Scheduled requests need no extra pause after a refused connection.
            let pause = if refused && due.is_none() {
                REFUSED_PAUSE
            } else {
                draw_pause(self.think_time, &mut self.random)
            };
            let continues = match &mut self.alarm {
                _ if pause.is_zero() => true,
                Some(alarm) => {
                    let until = alarm.wait_until(Instant::now() + pause);
                    matches!(stop.run_until_cancelled(until).await, Some(Ok(())))
                }
                None => timeout(pause, stop.cancelled()).await.is_err(),
            };
            if !continues {
                break;
            }
        }
        self
    }

    /// `None` if the job names no edge of the region.
    async fn send_job(
        &mut self,
        job: Job,
        dequeued_at: Instant,
        due: Option<Instant>,
    ) -> Option<Exchange> {
        let client = self.clients.get_mut(job.edge)?;
        let sent_at = if due.is_some() { Instant::now() } else { dequeued_at };
        let headers = job.logged.as_ref().map(|logged| &logged.headers);
        let outcome = client.get_since(&job.path, headers, sent_at).await;
        let outcome = outcome.map(|response| self.members.apply_source_claim(response));
        let from = due.unwrap_or(sent_at);
        let ended = Instant::now();
        let timing = RequestTiming {
            sent_at,
            response_time: ended - sent_at,
            latency: ended.saturating_duration_since(from),
            lag: sent_at.saturating_duration_since(from.max(dequeued_at)),
            queued: due.is_some_and(|due| due < dequeued_at),
        };
        Some(Exchange { job, timing, outcome })
    }

    /// Returns the whole chain, which starts with `first`.
    async fn follow_redirects(&mut self, first: Exchange) -> Vec<Exchange> {
        let mut chain = vec![first];
        while let Some(last) = chain.last_mut()
            && let Some(next) = self.build_next_job(last)
        {
            last.mark_redirect(Redirect::Followed);
            // Without cookies, a URL that comes again will redirect again.
            if chain.len() > MAX_REDIRECTS || chain.iter().any(|hop| hop.job.path == next.path) {
                chain.iter_mut().for_each(|hop| hop.mark_redirect(Redirect::Endless));
                break;
            }
            chain.extend(self.send_job(next, Instant::now(), None).await);
        }
        chain
    }

    /// The request that a redirect on the site leads to. It goes to the same edge.
    fn build_next_job(&self, redirect: &Exchange) -> Option<Job> {
        let job = &redirect.job;
        let location = redirect.find_location()?;
        let headers = job.logged.as_ref().map(|logged| &logged.headers);
        let site = self.clients.get(job.edge)?.find_site(headers)?;
        let path = resolve_redirect(&site, job.path.as_str(), location)?;
        let key = match headers.and_then(|headers| headers.host.as_ref()) {
            Some(host) => hash(&(host.as_str(), path.as_str())),
            None => hash(path.as_str()),
        };
        Some(Job { path: path.parse().ok()?, size: None, key, due: None, ..job.clone() })
    }
}

/// A random pause, exponentially distributed.
pub(crate) fn draw_pause(average: Duration, random: &mut ChaCha8Rng) -> Duration {
    if average.is_zero() {
        return Duration::ZERO;
    }
    average.mul_f64(-(1.0 - random.random::<f64>()).ln())
}

/// State shared by all workers or visitors.
#[derive(Clone)]
pub(crate) struct RunContext {
    pub(crate) counters: RunCounters,
    pub(crate) length: RunLength,
    started_at: Instant,
    pub(crate) stop: CancellationToken,
}

/// When a run ends: at whichever of these comes first.
#[derive(Clone, Copy)]
pub(crate) struct RunLength {
    /// `u64::MAX` if there is no limit.
    pub(crate) requests: u64,
    pub(crate) duration: Option<Duration>,
}

impl RunLength {
    /// The requests of the whole run, if it goes on at its rate so far.
    fn estimate_requests(self, done: u64, elapsed: Duration) -> u64 {
        let Some(duration) = self.duration else {
            return if self.requests == u64::MAX { done } else { self.requests };
        };
        let total = u128::from(done) * duration.as_millis() / elapsed.as_millis().max(1);
        u64::try_from(total).unwrap_or(u64::MAX).min(self.requests).max(done)
    }
}

/// Runs all workers until the run ends, and reports progress. After `stop` it waits at most
/// [`STOP_GRACE`] for requests in flight; workers that are still running then are not returned.
pub(crate) async fn run_workers<T: 'static>(
    spawn: impl FnOnce(&RunContext) -> JoinSet<T>,
    counters: &RunCounters,
    length: RunLength,
    progress: &dyn Progress,
    stop: &CancellationToken,
) -> Result<(Vec<T>, Timeline), LoadError> {
    let started_at = Instant::now();
    let context =
        RunContext { counters: counters.clone(), length, started_at, stop: stop.child_token() };
    let mut tasks = spawn(&context);
    let mut finished = Vec::new();
    let mut timeline = Timeline::default();
    let mut next = started_at + TIMELINE_STEP;
    let mut ticker = interval(PROGRESS_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let report_progress = || {
        let (done, failed) = counters.progress();
        progress.advance(done, failed, length.estimate_requests(done, started_at.elapsed()));
    };
    loop {
        tokio::select! { // cancel safe
            ended = tasks.join_next() => match ended {
                Some(ended) => finished.push(ended.map_err(LoadError::Panicked)?),
                None => break,
            },
            now = ticker.tick() => {
                report_progress();
                if length.duration.is_some_and(|duration| started_at.elapsed() >= duration) {
                    context.stop.cancel(); // unlike `stop`, this lets slow requests finish
                }
                if now >= next {
                    let (seconds, window) = (started_at.elapsed().as_secs_f64(), counters.take_window());
                    progress.report_step(&Step::new(seconds, &window, None));
                    timeline.add(seconds, window);
                    next += TIMELINE_STEP;
                }
            }
            () = stop.cancelled() => {
                let rest = async { while tasks.join_next().await.is_some() {} };
                if timeout(STOP_GRACE, rest).await.is_err() {
                    tasks.shutdown().await;
                }
                break;
            }
        }
    }
    report_progress();
    timeline.add(started_at.elapsed().as_secs_f64(), counters.take_window());
    Ok((finished, timeline))
}
