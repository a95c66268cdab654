//! Background traffic at a fixed rate. Its results and the edges' counters are sampled each second.
//!
//! # Invariants
//! - The clients have their own threads and runtime, so measurements and additional clients do not
//!   delay them. But they share the machine with the cluster.
//! - Each request is counted in exactly one [`Phase`], the one in which it ended.
//! - Dropping a [`Load`] stops its clients.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_load::arrivals::{ArrivalOptions, run_burst, run_open_loop};
use meridian_load::catalogue::list_origin;
use meridian_load::client_stats::{ClientStats, SharedStats};
use meridian_load::error::LoadError;
use meridian_load::options::ListedObject;
use meridian_support::error::CommandError;
use meridian_support::runtime::runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::DemoCluster;
use crate::edge_stats::EdgeStats;
use crate::report::{Report, Sample, milliseconds};
use crate::wait::{TIMEOUT, wait_until};

/// Max size of a file that clients request. With larger ones, the results would depend on the speed
/// of the machine.
const MAX_FILE_SIZE: u64 = 64 << 10;

pub(crate) const CACHED_PATHS: usize = 40;

/// One in five requests is for a path that is not cached.
pub(crate) const UNIQUE_SHARE: f64 = 0.2;

/// Max seconds to wait for a breaker state: several cool-downs and a ramp-up.
const MAX_SECONDS: u32 = 120;

/// Min time between two measurements, also after a late one.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// The paths that clients request.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    pub(crate) cached: Vec<PathAndQuery>,
    pub(crate) unique: PathAndQuery,
}

impl Paths {
    /// Builds the paths from the origin's files: unique queries turn a few files into many URLs.
    pub(crate) async fn discover(cluster: &DemoCluster) -> Result<Self, CommandError> {
        let listed = list_origin(&cluster.origin_admin()?).await?;
        let is_small =
            |listed: &&ListedObject| listed.size.is_none_or(|size| size <= MAX_FILE_SIZE);
        let files: Vec<_> = listed.iter().filter(is_small).map(|listed| &listed.path).collect();
        let missing = || CommandError::Failed("the origin lists no small file".to_owned());
        let unique = (*files.first().ok_or_else(missing)?).clone();
        let cached = files.iter().cycle().take(CACHED_PATHS).enumerate().map(|(number, path)| {
            PathAndQuery::try_from(format!("{}?stored={number}", path.path()))
                .map_err(|error| CommandError::Failed(error.to_string()))
        });
        Ok(Self { cached: cached.collect::<Result<_, _>>()?, unique })
    }

    /// Requests every path of `cached` from every edge.
    pub(crate) async fn warm(&self, cluster: &DemoCluster) -> Result<(), CommandError> {
        for edge in cluster.edge_endpoints()? {
            let results =
                run_burst(&[edge], &self.cached, self.cached.len(), Duration::ZERO, TIMEOUT)
                    .await?;
            if results.iter().any(|result| result.status != Some(200)) {
                let text = format!("a path was not cached before the demo: {results:?}");
                return Err(CommandError::Failed(text));
            }
        }
        Ok(())
    }
}

pub(crate) fn describe_load(rate: f64) -> String {
    format!("{rate} requests arrive each second, four in five of them for a cached page.")
}

/// Running clients and their measurements.
#[derive(Debug)]
pub(crate) struct Load<'a> {
    pub(crate) cluster: &'a DemoCluster,
    arrivals: ArrivalOptions,
    recorder: Arc<SharedStats>,
    generator: Generator,
    last_stats: EdgeStats,
    next_sample: Instant,
}

/// The thread that sends the requests.
#[derive(Debug)]
struct Generator {
    stop: CancellationToken,
    done: oneshot::Receiver<Result<(), LoadError>>,
    /// Aborts the requests in flight on drop.
    _guard: DropGuard,
}

impl Generator {
    fn start(arrivals: &ArrivalOptions, recorder: &Arc<SharedStats>) -> Result<Self, CommandError> {
        let arrivals = ArrivalOptions { seed: rand::random(), ..arrivals.clone() };
        let stop = CancellationToken::new();
        let abort = CancellationToken::new();
        let (sender, done) = oneshot::channel();
        let generator = Self { stop: stop.clone(), done, _guard: abort.clone().drop_guard() };
        let recorder = Arc::clone(recorder);
        let runtime = runtime(1)?;
        thread::spawn(move || {
            let result = runtime
                .block_on(abort.run_until_cancelled(run_open_loop(&arrivals, &recorder, &stop)));
            runtime.shutdown_timeout(Duration::ZERO);
            // Sending fails only if the `Load` was dropped.
            drop(result.map(|result| sender.send(result)));
        });
        Ok(generator)
    }

    /// Sends no more requests, and waits for those in flight.
    async fn finish(&mut self) -> Result<(), CommandError> {
        self.stop.cancel();
        let result = (&mut self.done).await;
        Ok(result.map_err(|_closed| CommandError::Failed("the clients panicked".to_owned()))??)
    }
}

/// Measurements of one phase.
#[derive(Debug, Default)]
pub(crate) struct Phase {
    pub(crate) traffic: ClientStats,
    pub(crate) samples: Vec<Sample>,
    pub(crate) last_stats: EdgeStats,
    /// First attempts at the origin in the last second that were not probes.
    admitted: u64,
}

impl Phase {
    /// Whether all breakers are open, and let only probes through in the last second.
    pub(crate) fn is_only_probing(&self) -> bool {
        let had_failures = self.samples.last().is_some_and(|sample| sample.errors > 0);
        had_failures && self.admitted == 0 && self.last_stats.all_open()
    }

    /// The maximum over all samples.
    pub(crate) fn max(&self, metric: impl Fn(&Sample) -> u64) -> f64 {
        self.samples.iter().map(metric).max().unwrap_or(0) as f64
    }
}

impl<'a> Load<'a> {
    pub(crate) async fn start(
        cluster: &'a DemoCluster,
        paths: &Paths,
        rate: f64,
        unique_share: f64,
        timeout: Duration,
    ) -> Result<Self, CommandError> {
        // Without a limit, a machine that is too slow for the rate would queue requests until they
        // time out. The timeouts of a running cluster keep more requests in flight.
        #[expect(clippy::cast_possible_truncation, reason = "rates are small whole numbers")]
        let max_in_flight = if cluster.is_private() { 2 * rate as usize } else { 4_000 };
        let arrivals = ArrivalOptions {
            servers: cluster.edge_endpoints()?,
            cached: paths.cached.clone(),
            unique: paths.unique.clone(),
            unique_share,
            rate,
            max_in_flight,
            timeout,
            seed: 0, // `Generator::start` picks a random seed
        };
        let recorder = Arc::new(SharedStats::default());
        let last_stats = cluster.edge_stats().await;
        let generator = Generator::start(&arrivals, &recorder)?;
        Ok(Self { cluster, arrivals, recorder, generator, last_stats, next_sample: Instant::now() })
    }

    /// Waits until the next sample is due, about a second after the last one.
    async fn take_sample(&mut self, report: &mut Report, phase: &mut Phase) {
        self.next_sample =
            (self.next_sample + Duration::from_secs(1)).max(Instant::now() + MIN_INTERVAL);
        sleep_until(self.next_sample).await;
        let stats = self.cluster.edge_stats().await;
        let traffic = self.recorder.take();
        let all = traffic.total();
        let sample = Sample {
            at: report.elapsed_seconds(),
            phase: report.marks.last().map(|step| step.phase.clone()).unwrap_or_default(),
            requests: all.requests,
            hits: all.hits,
            stale: all.stale,
            errors: all.errors,
            stored_errors: traffic.cached.errors,
            p50_ms: all.latency(0.5).map(milliseconds),
            p99_ms: all.latency(0.99).map(milliseconds),
            stored_p99_ms: traffic.cached.latency(0.99).map(milliseconds),
            unsent: traffic.unsent,
            attempts: stats.attempts.saturating_sub(self.last_stats.attempts),
            breaker: stats.worst_breaker_state().to_owned(),
            in_flight: stats.in_flight,
            queue: stats.queue,
            connections: stats.connections,
            clients: stats.clients,
            tasks: stats.tasks,
            files: stats.files,
            memory_mib: stats.memory_mib,
        };
        phase.traffic.merge(&traffic);
        phase.samples.push(sample.clone());
        phase.admitted = stats.admitted_since(&self.last_stats);
        phase.last_stats = stats.clone();
        self.last_stats = stats;
        report.timeline.push(sample);
    }

    pub(crate) async fn measure_for(&mut self, report: &mut Report, seconds: u32) -> Phase {
        let mut phase = Phase::default();
        for _ in 0..seconds {
            self.take_sample(report, &mut phase).await;
        }
        phase
    }

    /// Takes samples until `is_done`, for at most [`MAX_SECONDS`]. Also returns whether `is_done`
    /// became true.
    pub(crate) async fn measure_until(
        &mut self,
        report: &mut Report,
        is_done: impl Fn(&Phase) -> bool,
    ) -> (Phase, bool) {
        let mut phase = Phase::default();
        for _ in 0..MAX_SECONDS {
            self.take_sample(report, &mut phase).await;
            if is_done(&phase) {
                return (phase, true);
            }
        }
        (phase, false)
    }

    /// Measures until all breakers are closed and nothing from before is in flight. Returns whether
    /// they closed.
    pub(crate) async fn measure_recovery(
        &mut self,
        report: &mut Report,
    ) -> Result<(Phase, bool), CommandError> {
        let mut phase = Phase::default();
        for _ in 0..MAX_SECONDS {
            self.take_sample(report, &mut phase).await;
            if phase.last_stats.all_closed() {
                phase.traffic.merge(&self.drain().await?);
                // The last failures may have reopened a breaker.
                if self.cluster.edge_stats().await.all_closed() {
                    return Ok((phase, true));
                }
            }
        }
        Ok((phase, false))
    }

    /// Pauses the clients until nothing is in flight, so that no late result is attributed to the
    /// next phase. Returns the results since the last sample.
    pub(crate) async fn drain(&mut self) -> Result<ClientStats, CommandError> {
        self.generator.finish().await?;
        // Waits for background fetches; other clients of a running cluster may keep it busy.
        wait_until(async || self.cluster.edge_stats().await.in_flight == 0).await;
        let traffic = self.recorder.take();
        self.generator = Generator::start(&self.arrivals, &self.recorder)?;
        self.next_sample = Instant::now();
        Ok(traffic)
    }

    /// Stops the clients. Returns the results since the last sample.
    pub(crate) async fn stop(mut self) -> Result<ClientStats, CommandError> {
        self.generator.finish().await?;
        Ok(self.recorder.take())
    }
}
