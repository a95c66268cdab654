//! A complete run: checks, requests, report.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_control_node::sys::platform::read_cpu_wait;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::{HttpVersion, connect};
use crate::error::LoadError;
use crate::estimate::fetch_estimates;
use crate::job_queue::JobQueue;
use crate::options::{CacheSettings, Entrance, Options, Workload};
use crate::origin_series::OriginSeries;
use crate::predict::{Observed, RealPace, SimulatedRun, simulate, simulate_real_pace};
use crate::progress::Progress;
use crate::report::Report;
use crate::summary::{Measurements, UpstreamTotals, build_report};
use crate::timeline::Timeline;
use crate::upstream_counts::{self, CounterSource, fetch_cache_settings};
use crate::visitors::crowd::Crowd;
use crate::visitors::spawn_visitors;
use crate::workers::{RunCounters, RunLength, WorkerPool, run_workers};
use crate::workload::{JobSource, Survey, plan_requests, scan_trace};

/// Runs the load and returns a report. Once `stop` is cancelled, sends no more requests and reports
/// the results so far. Fails only if the run is impossible; failed requests are just counted.
/// Dropping the future cancels everything immediately.
pub async fn run(
    mut options: Options,
    progress: &dyn Progress,
    stop: CancellationToken,
) -> Result<Report, LoadError> {
    options.validate()?;
    upstream_counts::select_counted_edges(&mut options).await;
    let options = Arc::new(options);
    let survey = survey_workload(&options).await?;
    let planned = survey.requests;
    let is_repeated = options.repeats_visits && options.has_visitors();
    let mut warm_up = if is_repeated { 0 } else { options.warm_up };
    if warm_up >= planned {
        let rule = format!("{warm_up} of {planned} requests are warm-up: none is left to measure");
        return Err(LoadError::Options { rule });
    }
    check_reachable(&options).await?;
    let reported =
        if options.caches.is_none() { fetch_cache_settings(&options).await } else { None };
    let source = CounterSource::from_options(&options);

    let mut clients = Clients::new(&options, &survey)?;
    let mut observed = Observed::default();
    let requests = if planned == u64::MAX { planned } else { planned - warm_up };
    let length = RunLength { requests, duration: options.duration };
    if warm_up > 0 || is_repeated {
        let unmeasured = RunCounters::new(&options);
        if is_repeated {
            clients.send_requests(&unmeasured, length, 0, progress, &stop).await?;
            warm_up = unmeasured.progress().0;
        } else {
            let length = RunLength { requests: warm_up, duration: None };
            clients
                .send_requests(&unmeasured, length, FIRST_WARM_UP_VISIT, progress, &stop)
                .await?;
        }
        if stop.is_cancelled() {
            return Err(LoadError::options("stopped during warm-up: nothing was measured"));
        }
        unmeasured.collect_objects(&mut observed);
    }
    let before = if warm_up > 0 { source.read_settled().await? } else { source.read().await? };

    let counters = RunCounters::new(&options);
    let purges = upstream_counts::fetch_purge_count(&options).await;
    let causes = upstream_counts::read_miss_causes(&options).await;
    let started_at = SystemTime::now();
    let started = Instant::now();
    let cpu_time = processor_time();
    let cpu_wait = read_cpu_wait();
    let running = clients.send_requests(&counters, length, 0, progress, &stop);
    let (result, series) = OriginSeries::record_during(running, &source, &before).await;
    let timeline = result?;
    let duration = started.elapsed();
    let cpu_time = processor_time().saturating_sub(cpu_time);
    let cpu_wait = read_cpu_wait().saturating_sub(cpu_wait);
    let counted = UpstreamTotals::finish(source, before, duration, series).await;
    observed.sent = warm_up + counters.progress().0;
    let visitors = match &clients {
        Clients::Visitors(crowd) => Some(crowd.counters.lock().build_stats(is_repeated)),
        Clients::Workers(..) => None,
    };
    let shields = list_used_shields(&options, &counters).await;
    observed.shields.clone_from(&shields);
    counters.collect_objects(&mut observed);
    let caches = options.caches.or(reported.map(|(caches, _)| caches));
    // Requests that depend on responses cannot be generated again for a simulation.
    let (simulated, real_pace) = if visitors.is_some() || counters.has_followed_redirects() {
        (None, None)
    } else {
        run_predictions(&options, caches, survey.clone(), observed).await?
    };
    let measured = Measurements {
        estimated: fetch_estimates(&options).await,
        counters: &counters,
        started_at,
        duration,
        timeline,
        cpu_time,
        cpu_wait,
        purges: upstream_counts::fetch_purge_count(&options).await.saturating_sub(purges),
        threads: Handle::current().metrics().num_workers(),
        stopped: stop.is_cancelled(),
        was_warm: warm_up == 0
            && reported.is_some_and(|(_, is_warm)| is_warm)
            && counters.has_earlier_content(!shields.is_empty()),
        warm_up,
        caches,
        shields,
    };
    let mut report = build_report(&options, &measured, counted, simulated);
    report.misses_by_cause = upstream_counts::count_causes_since(&options, causes).await;
    report.notes.extend(survey.skipped.notes());
    report.input = survey.input;
    report.real_pace = real_pace;
    report.visitors = visitors;
    Ok(report)
}

/// The visits of `--warm-up` start at this number, so that they differ from the measured ones.
const FIRST_WARM_UP_VISIT: u64 = 1 << 62;

/// The shields that the serving edges have sent requests to.
async fn list_used_shields(options: &Options, counters: &RunCounters) -> Vec<String> {
    let edges = options.list_edges().filter(|(index, _)| counters.has_served(*index));
    let edges = Vec::from_iter(edges.map(|(_, edge)| edge));
    let shields = upstream_counts::fetch_shields(&edges).await;
    shields.into_iter().filter(|(_, attempts)| *attempts > 0).map(|(name, _)| name).collect()
}

/// Who sends the requests.
enum Clients {
    Workers(WorkerPool, Arc<JobQueue>),
    Visitors(Arc<Crowd>),
}

impl Clients {
    fn new(options: &Arc<Options>, survey: &Survey) -> Result<Self, LoadError> {
        if let Workload::Visitors { count, .. } = options.workload {
            return Ok(Self::Visitors(Arc::new(Crowd::new(options, count)?)));
        }
        let allowed = if options.warm_up == 0 { u64::MAX } else { options.warm_up };
        let queue = JobQueue::new(JobSource::from_survey(options, survey)?, allowed);
        Ok(Self::Workers(WorkerPool::new(options)?, Arc::new(queue)))
    }

    /// Runs the warm-up, or the measurement.
    async fn send_requests(
        &mut self,
        counters: &RunCounters,
        length: RunLength,
        first_visit: u64,
        progress: &dyn Progress,
        stop: &CancellationToken,
    ) -> Result<Timeline, LoadError> {
        match self {
            Self::Visitors(crowd) => {
                let spawn = |context: &_| spawn_visitors(crowd, context, first_visit);
                Ok(run_workers(spawn, counters, length, progress, stop).await?.1)
            }
            Self::Workers(pool, queue) => {
                let idle = WorkerPool(std::mem::take(&mut pool.0));
                let spawn = |context: &_| idle.spawn_workers(queue, context);
                let (finished, timeline) =
                    run_workers(spawn, counters, length, progress, stop).await?;
                pool.0 = finished;
                queue.resume();
                queue.take_error().map_or(Ok(timeline), Err)
            }
        }
    }
}

/// Checks that the front door accepts connections, or else every edge that must get requests.
async fn check_reachable(options: &Options) -> Result<(), LoadError> {
    if options.is_steered() {
        if let Entrance::FrontDoor(url) = &options.entrance
            && let Err(source) = connect(url, HttpVersion::Http1).await
        {
            return Err(LoadError::NoFrontDoor { url: url.clone(), source });
        }
        return Ok(());
    }
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        if let Err(source) = connect(&edge.url, HttpVersion::Http1).await {
            let (edge, url) = (edge.name.clone(), edge.url.clone());
            return Err(LoadError::Unreachable { edge, url, source });
        }
    }
    Ok(())
}

/// Processor time of this process.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Reads an entire trace, on a blocking thread.
async fn survey_workload(options: &Arc<Options>) -> Result<Survey, LoadError> {
    let Workload::Trace { file } = &options.workload else {
        return Ok(Survey { requests: plan_requests(options), ..Survey::default() });
    };
    let file = file.clone();
    let options = Arc::clone(options);
    let scanned = spawn_blocking(move || scan_trace(&file, &options)).await;
    scanned.map_err(LoadError::Panicked).flatten()
}

async fn run_predictions(
    options: &Arc<Options>,
    caches: Option<CacheSettings>,
    survey: Survey,
    observed: Observed,
) -> Result<(Option<SimulatedRun>, Option<RealPace>), LoadError> {
    let options = Arc::clone(options);
    let simulated = spawn_blocking(move || {
        let run =
            caches.map(|caches| simulate(&options, caches, &survey, &observed)).transpose()?;
        Ok((run, simulate_real_pace(&options, caches, &survey, &observed)?))
    });
    simulated.await.map_err(LoadError::Panicked).flatten()
}
