//! The origin takes 30 s for each response, which is worse than an outage. Requests for cached
//! responses are not affected, no client waits longer than the deadline, and all resources stay
//! within their limits.
//!
//! Clients and edges share a machine, and many new connections alone keep it busy. So the same
//! burst of clients comes three times: with a fast origin, to measure this effect on requests for
//! cached responses; with a slow origin, spread over a few seconds; and with a slow origin all at
//! once.

use std::cell::Cell;
use std::time::Duration;

use meridian_load::arrivals::{ClientResult, run_burst, unique_paths};
use serde_json::json;

use crate::commands::demo::cluster::{ClusterOptions, ClusterRef, DemoCluster};
use crate::commands::demo::edge_stats::EdgeStats;
use crate::commands::demo::load::{CACHED_PATHS, Load, Paths, Phase, UNIQUE_SHARE};
use crate::commands::demo::report::{Bound, Report, Sample, milliseconds};
use crate::commands::demo::wait::{TIMEOUT, repeat_until};
use crate::error::CommandError;
use crate::table::Table;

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

pub(crate) async fn run(
    running: Option<&DemoCluster>,
    report: &mut Report,
) -> Result<(), CommandError> {
    let seconds = report.seconds;
    let is_long = report.is_long();
    let (rate, clients, private) = if is_long { (200.0, 2_000, LARGE) } else { (60.0, 200, SMALL) };
    let limits = if running.is_some() { DEFAULTS } else { private };
    let unlimited = Limits { max_requests: 10_000, max_queue: 10_000, ..private };
    let settings = if report.broken { unlimited } else { private }.settings();
    let options = ClusterOptions { settings, ..ClusterOptions::new("fra") };
    let cluster = ClusterRef::reuse_or_start(running, &options).await?;
    let paths = Paths::discover(&cluster).await?;
    paths.warm(&cluster).await?;

    report.begin_phase(
        "normal",
        &format!(
            "{CACHED_PATHS} paths are cached. {rate} requests arrive each second, one in five of \
         them for a path that is not cached."
        ),
    )?;
    let timeout = limits.deadline + TIMEOUT;
    let mut load = Load::start(&cluster, &paths, rate, UNIQUE_SHARE, timeout).await?;
    let normal = load.measure_for(report, seconds.div_ceil(2)).await?;
    let burst = Burst { paths: &paths, clients, timeout, seconds };
    let spread_over = Duration::from_secs(if is_long { 4 } else { 1 });

    report.begin_phase(
        "crowd",
        &format!(
            "The origin is fast, and {clients} more clients come within {} s, each with its own \
         connection and for a path that is not cached: this measures the effect of the new \
         connections alone.",
            spread_over.as_secs()
        ),
    )?;
    let fast = burst.run(&mut load, report, spread_over).await?;

    let slow = json!([{ "delay": format!("{}s", DELAY.as_secs()) }]);
    cluster.set_faults(&slow).await?;
    report.begin_phase("slow", &format!(
        "The origin now takes 30 s for each response, and {clients} more clients come in the same way."
    ))?;
    let spread = burst.run(&mut load, report, spread_over).await?;
    let mut has_closed = recover(&cluster, &mut load, report).await?;

    cluster.set_faults(&slow).await?;
    report.begin_phase(
        "spike",
        &format!("The same again, but all {clients} clients come at once."),
    )?;
    let spike = burst.run(&mut load, report, Duration::ZERO).await?;
    has_closed &= recover(&cluster, &mut load, report).await?;

    report.begin_phase("after", "Everything works again without a restart.")?;
    let mut after = load.measure_for(report, seconds.div_ceil(2)).await?;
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
    results.print(report)?;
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
        let (mut phase, _) = observed?;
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
    report
        .begin_phase("back", "The origin is fast again. Probes succeed, and the breakers close.")?;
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

/// The resources of an edge.
const RESOURCES: [(&str, Metric); 7] = [
    ("client connections", |sample| sample.connections),
    ("client requests in flight", |sample| sample.clients),
    ("requests in flight to the origin", |sample| sample.in_flight),
    ("requests waiting for the origin", |sample| sample.queue),
    ("tasks", |sample| sample.tasks),
    ("open files", |sample| sample.files),
    ("memory in MiB", |sample| sample.memory_mib.unwrap_or_default()),
];

impl Results {
    /// Prints the resources before, during and after the bursts.
    fn print(&self, report: &Report) -> Result<(), CommandError> {
        let mut table = Table::default()
            .text_col("peak")
            .num_col("before")
            .num_col("crowd")
            .num_col("slow")
            .num_col("spike")
            .num_col("after");
        let [fast, spread, spike] =
            [&self.fast, &self.spread, &self.spike].map(|burst| &burst.phase);
        let phases = [&self.normal, fast, spread, spike, &self.after];
        for (name, metric) in RESOURCES {
            let [before, fast, slow, spike, after] =
                phases.map(|phase| phase.max(metric).to_string());
            table.add_row([name.to_owned(), before, fast, slow, spike, after]);
        }
        let p99 = |phase: &Phase| {
            let p99 = phase.traffic.cached.latency(0.99);
            p99.map_or("-".to_owned(), |time| format!("{:.1}", milliseconds(time)))
        };
        let [before, fast, slow, spike, after] = phases.map(p99);
        table.add_row(["p99 of cached paths in ms".to_owned(), before, fast, slow, spike, after]);
        report.print(&format!("\n{table}"))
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
        let [client_connections, _, in_flight, queue, tasks, _, memory] =
            RESOURCES.map(|(_, metric)| max(metric));
        report.check_count(
            "slow: client connections",
            client_connections,
            Bound::AtMost(connections.floor()),
        );
        let claim = "slow: requests in flight to the origin";
        report.check_count(claim, in_flight, at_most(self.limits.max_requests));
        let claim = "slow: requests waiting for the origin";
        report.check_count(claim, queue, at_most(self.limits.max_queue));
        let bound = connections * TASKS_PER_CONNECTION as f64 + BASE_TASKS as f64;
        report.check_count("slow: tasks", tasks, Bound::AtMost(bound.floor()));
        let before = self.normal.max(|sample| sample.memory_mib.unwrap_or_default());
        let bound = before + self.clients as f64 * MEMORY_PER_CLIENT + BASE_MEMORY;
        let claim = "slow: memory of the edges";
        report.check_amount(claim, memory, "MiB", Bound::AtMost(bound));
    }
}
