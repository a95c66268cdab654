//! The origin takes 30 s for each response, which is worse than an outage. Requests for cached
//! responses are not affected, no client waits longer than the deadline, and all resources stay
//! within their limits.
//!
//! Clients and edges share a machine, and many new connections alone keep it busy. So the same
//! burst of clients comes three times: with a fast origin, to measure this effect on requests for
//! cached responses; with a slow origin, spread over a few seconds; and with a slow origin all at
//! once.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use meridian_load::arrivals::{ClientResult, run_burst, unique_paths};
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::edge_stats::EdgeStats;
use crate::load::{Load, Paths, Phase, UNIQUE_SHARE, describe_load};
use crate::report::{Bound, Report, Sample};
use crate::results::{format_served, format_time};
use crate::wait::{TIMEOUT, repeat_until};

#[derive(Debug, Clone, Copy)]
struct Limits {
    deadline: Duration,
    max_requests: u64,
    max_queue: u64,
}

/// The default limits, on a machine with plenty of memory and open files.
const DEFAULTS: Limits =
    Limits { deadline: Duration::from_secs(65), max_requests: 8_192, max_queue: 8_192 };

/// The limits for a long demo: a shorter deadline, so that it takes a minute instead of five.
const LARGE: Limits =
    Limits { deadline: Duration::from_secs(5), max_requests: 256, max_queue: 1_024 };

/// The limits for a short demo: low enough that its small burst also reaches them.
const SMALL: Limits = Limits { max_requests: 64, max_queue: 64, ..LARGE };

impl Limits {
    fn settings(self) -> String {
        let Self { deadline, max_requests, max_queue } = self;
        format!(
            "connect_timeout = \"4s\"\nqueue_timeout = \"4s\"\n\
             first_byte_timeout = \"4s\"\ntotal_timeout = \"{}s\"\n\
             max_requests = {max_requests}\nmax_queue = {max_queue}\n\
             [breaker]\nslow_call = \"3s\"\ncool_down_max = \"2s\"\nramp_up = \"2s\"\n",
            deadline.as_secs()
        )
    }
}

/// The delay of the slow origin.
const DELAY: Duration = Duration::from_secs(30);

/// Margin for the random number of background clients that wait at one time.
const MARGIN: f64 = 1.5;

/// Allowed memory per waiting client, in MiB. `BASE_MEMORY` is the fixed allowance.
const MEMORY_PER_CLIENT: f64 = 0.125;
const BASE_MEMORY: f64 = 64.0;

/// A connection has a task, and so has its queued or running fetch.
const TASKS_PER_CONNECTION: u64 = 2;
/// Allowance for the tasks of listeners, idle origin connections and maintenance.
const BASE_TASKS: u64 = 128;

struct BurstResult {
    phase: Phase,
    results: Vec<ClientResult>,
}

impl BurstResult {
    /// The p99 latency of requests for cached paths.
    fn p99(&self) -> Duration {
        self.phase.traffic.cached.latency(0.99).unwrap_or_default()
    }

    /// The longest wait of its clients.
    fn slowest(&self) -> Duration {
        self.results.iter().map(|result| result.elapsed).max().unwrap_or_default()
    }
}

struct Results {
    limits: Limits,
    clients: usize,
    /// Requests per second of the background load.
    rate: f64,
    edges: u64,
    normal: Phase,
    fast: BurstResult,
    spread: BurstResult,
    spike: BurstResult,
    has_closed: bool,
    after: Phase,
    /// The status of the edges when all clients have left.
    idle: EdgeStats,
}

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let seconds = report.seconds;
    let is_long = report.is_long();
    let (rate, clients, private) = if is_long { (200.0, 2_000, LARGE) } else { (60.0, 200, SMALL) };
    let limits = if dir.is_some() { DEFAULTS } else { private };
    let unlimited = Limits { max_requests: 10_000, max_queue: 10_000, ..private };
    let settings = if report.broken { unlimited } else { private }.settings();
    let options = ClusterOptions { settings, ..ClusterOptions::new("fra") };
    let cluster = DemoCluster::open(dir, &options).await?;
    let paths = Paths::discover(&cluster).await?;
    paths.warm(&cluster).await?;

    report.begin_phase("normal", &describe_load(rate));
    let timeout = limits.deadline + TIMEOUT;
    let mut load = Load::start(&cluster, &paths, rate, UNIQUE_SHARE, timeout).await?;
    let normal = load.measure_for(report, seconds.div_ceil(2)).await;
    let burst = Burst { paths: &paths, clients, timeout, seconds };
    let spread_over = Duration::from_secs(if is_long { 4 } else { 1 });

    let text = format!("{clients} more clients request uncached pages within {spread_over:?}.");
    report.begin_phase("crowd", &text);
    let fast = burst.run(&mut load, report, spread_over).await?;

    let slow = json!([{ "delay": format!("{}s", DELAY.as_secs()) }]);
    cluster.set_faults(&slow).await?;
    report.begin_phase("slow", "The same crowd, but the origin takes 30 s for each response.");
    let spread = burst.run(&mut load, report, spread_over).await?;
    let mut has_closed = recover(&cluster, &mut load, report).await?;

    cluster.set_faults(&slow).await?;
    report.begin_phase("spike", "The origin is slow again, and the whole crowd comes at once.");
    let spike = burst.run(&mut load, report, Duration::ZERO).await?;
    has_closed &= recover(&cluster, &mut load, report).await?;

    report.begin_phase("after", "The requests continue.");
    let mut after = load.measure_for(report, seconds.div_ceil(2)).await;
    after.traffic.merge(&load.stop().await?);
    let edges = cluster.info.edges.len() as u64;
    let idle = wait_until_idle(&cluster, &normal).await;
    let results = Results {
        limits,
        clients,
        rate,
        edges,
        normal,
        fast,
        spread,
        spike,
        has_closed,
        after,
        idle,
    };
    results.show(report);
    results.check(report);
    Ok(())
}

/// The parameters of a burst of clients.
struct Burst<'a> {
    paths: &'a Paths,
    clients: usize,
    timeout: Duration,
    seconds: u32,
}

impl Burst<'_> {
    async fn run(
        &self,
        load: &mut Load<'_>,
        report: &mut Report,
        spread_over: Duration,
    ) -> Result<BurstResult, CommandError> {
        let Self { paths, clients, timeout, seconds } = *self;
        let burst_paths = unique_paths(&paths.unique, rand::random(), clients)?;
        let edges = load.cluster.edge_endpoints()?;
        let has_ended = Cell::new(false);
        let clients = async {
            let results = run_burst(&edges, &burst_paths, clients, spread_over, timeout).await;
            has_ended.set(true);
            results
        };
        let is_done = |phase: &Phase| has_ended.get() && phase.samples.len() >= seconds as usize;
        let (results, observed) = tokio::join!(clients, load.measure_until(report, is_done));
        let (mut phase, _) = observed;
        phase.traffic.merge(&load.drain().await?); // the longest waits are the last to end
        Ok(BurstResult { phase, results: results? })
    }
}

/// Makes the origin fast again. Returns whether all breakers close.
async fn recover(
    cluster: &DemoCluster,
    load: &mut Load<'_>,
    report: &mut Report,
) -> Result<bool, CommandError> {
    cluster.set_faults(&json!([])).await?;
    report.begin_phase("back", "The origin is fast again.");
    Ok(load.measure_recovery(report).await?.1)
}

/// Waits until the edges have noticed that all clients have left. Returns their last status.
async fn wait_until_idle(cluster: &DemoCluster, normal: &Phase) -> EdgeStats {
    let is_idle = |stats: &EdgeStats| {
        stats.in_flight + stats.queue + stats.clients == 0
            && stats.connections <= normal.last_stats.connections
    };
    repeat_until(async || cluster.edge_stats().await, is_idle).await
}

/// Reads one resource from a measurement.
type Metric = fn(&Sample) -> u64;

impl Results {
    fn show(&self, report: &mut Report) {
        let mut peak: f64 = 0.0;
        report.show("fast origin, crowd", "cached pages: p99", format_time(Some(self.fast.p99())));
        for (name, burst) in [("slow origin, crowd", &self.spread), ("all at once", &self.spike)] {
            let in_flight = burst.phase.max(|sample| sample.in_flight);
            peak = peak.max(in_flight);
            report.show(name, "open origin requests, peak", in_flight);
            report.show(name, "cached pages served", format_served(&burst.phase.traffic.cached));
            report.show(name, "cached pages: p99", format_time(Some(burst.p99())));
            report.show(name, "other pages: longest wait", format_time(Some(burst.slowest())));
        }
        report.show("afterwards", "requests served", format_served(&self.after.traffic.total()));
        let rest = format!(
            "requests at most were open at the slow origin when {} clients came",
            self.clients
        );
        report.set_answer(peak, &rest);
    }

    fn check(&self, report: &mut Report) {
        let Self { normal, spread, spike, after, idle, .. } = self;
        let zero = Bound::Exactly(0.0);
        let errors = spread.phase.traffic.cached.errors + spike.phase.traffic.cached.errors;
        report.check_count("slow: errors on cached paths", errors as f64, zero);
        // The burst itself costs latency, so compare it with the burst at a fast origin.
        report.record_time("crowd: p99 of cached paths", Some(self.fast.p99()));
        report.record_time("slow: p99 of cached paths", Some(spread.p99()));
        self.check_waits(report);
        self.check_resources(report);

        report.check("after: all breakers are closed", self.has_closed);
        report.check_count("after: failed requests", after.traffic.total().errors as f64, zero);
        let waiting = (idle.in_flight + idle.queue + idle.clients) as f64;
        report.check_count("after: requests in flight or waiting", waiting, zero);
        let max = Bound::AtMost(normal.last_stats.connections as f64);
        report.check_count("after: client connections", idle.connections as f64, max);
        // Idle connections to the origin have a task each.
        let max = normal.last_stats.tasks + self.limits.max_requests * self.edges + BASE_TASKS;
        report.check_count("after: tasks", idle.tasks as f64, Bound::AtMost(max as f64));
    }

    /// Checks the requests for paths that are not cached.
    fn check_waits(&self, report: &mut Report) {
        let results = self.spread.results.iter().chain(&self.spike.results);
        let zero = Bound::Exactly(0.0);
        let count =
            |status| results.clone().filter(|result| result.status == status).count() as f64;
        report.check_count("slow: clients without any response", count(None), zero);
        if self.limits.deadline < DELAY {
            report.check_count("slow: clients that waited for the origin", count(Some(200)), zero);
        }
        report.record_time(
            "slow: the longest wait",
            Some(self.spread.slowest().max(self.spike.slowest())),
        );
    }

    /// Max client connections: one per client of the burst, and one per waiting background client.
    /// Waiting clients are estimated as the arrival rate times the longest latency, separately for
    /// uncached and cached paths.
    fn max_connections(&self) -> f64 {
        let mut traffic = self.spread.phase.traffic.clone();
        traffic.merge(&self.spike.phase.traffic);
        let [origin, cached] = [&traffic.unique, &traffic.cached]
            .map(|class| class.latency(1.0).unwrap_or_default().as_secs_f64());
        let origin = origin.max(self.limits.deadline.as_secs_f64());
        let waiting = self.rate * (UNIQUE_SHARE * origin + (1.0 - UNIQUE_SHARE) * cached);
        self.normal.max(|sample| sample.connections) + self.clients as f64 + MARGIN * waiting
    }

    fn check_resources(&self, report: &mut Report) {
        let slow = [&self.spread.phase, &self.spike.phase];
        let max = |metric: Metric| slow.iter().map(|phase| phase.max(metric)).fold(0.0, f64::max);
        let at_most = |bound: u64| Bound::AtMost((bound * self.edges) as f64);
        let connections = self.max_connections();
        let bound = Bound::AtMost(connections.floor());
        report.check_count("slow: client connections", max(|sample| sample.connections), bound);
        let claim = "slow: requests in flight to the origin";
        report.check_count(
            claim,
            max(|sample| sample.in_flight),
            at_most(self.limits.max_requests),
        );
        let claim = "slow: requests waiting for the origin";
        report.check_count(claim, max(|sample| sample.queue), at_most(self.limits.max_queue));
        let bound = connections * TASKS_PER_CONNECTION as f64 + BASE_TASKS as f64;
        report.check_count("slow: tasks", max(|sample| sample.tasks), Bound::AtMost(bound.floor()));
        let memory: Metric = |sample| sample.memory_mib.unwrap_or_default();
        let bound = self.normal.max(memory) + self.clients as f64 * MEMORY_PER_CLIENT + BASE_MEMORY;
        let claim = "slow: memory of the edges";
        report.check_amount(claim, max(memory), "MiB", Bound::AtMost(bound));
    }
}
