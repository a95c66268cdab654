//! Computes the report from all counters.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use crate::counters::EdgeCounters;
use crate::estimate::Estimate;
use crate::format::{format_count, format_thousands};
use crate::machine::Machine;
use crate::options::CacheSettings;
use crate::options::{
    EdgeIndex, EdgeTarget, Objects, Options, Pacing, Protocol, RegionTarget, Workload,
};
use crate::origin_series::OriginSeries;
use crate::predict::SimulatedRun;
use crate::report::{
    CountedBy, EdgeStats, GeneratorLoad, LatencyDistribution, RegionStats, Report, TrafficStats,
};
use crate::timeline::{Timeline, steady_since};
use crate::upstream_counts::{CounterSnapshot, CounterSource, UpstreamCount};
use crate::visitors::visit::PAGES_PER_VISIT;
use crate::workers::RunCounters;

/// Upstream requests during the run, if they were counted.
pub(crate) struct UpstreamTotals {
    counted_by: CountedBy,
    snapshots: Option<(CounterSnapshot, CounterSnapshot)>,
    series: OriginSeries,
    notes: Vec<String>,
}

impl UpstreamTotals {
    pub(crate) async fn finish(
        source: CounterSource,
        before: CounterSnapshot,
        duration: Duration,
        mut series: OriginSeries,
    ) -> Self {
        let counted_by = match source {
            CounterSource::Origins(..) => CountedBy::Origin,
            CounterSource::Edges(_) => CountedBy::Edges,
            CounterSource::Unavailable => CountedBy::Nobody,
        };
        let mut notes = Vec::new();
        let snapshots = match (counted_by, source.read_settled().await) {
            (CountedBy::Nobody, _) => None,
            (_, Ok(after)) => {
                series.push_snapshot(duration.as_secs_f64(), &before, &after);
                if series.was_reset {
                    let text =
                        "hit ratios are not measured: the counters were reset during the run";
                    notes.push(text.to_owned());
                }
                (!series.was_reset).then_some((before, after))
            }
            (_, Err(error)) => {
                notes.push(format!("hit ratios are not measured: {error}"));
                None
            }
        };
        Self { counted_by, snapshots, series, notes }
    }

    /// `is_used`: the edge has served requests of the run, or is a shield.
    fn for_edge(
        &self,
        options: &Options,
        edge: &EdgeTarget,
        is_used: bool,
    ) -> Option<UpstreamCount> {
        let (before, after) = self.snapshots.as_ref()?;
        if is_used && self.counted_by == CountedBy::Edges && edge.admin.is_none() {
            return None;
        }
        if !options.is_third_party {
            return after.edge_since(before, edge.name.as_str());
        }
        // Only a total was counted, so it can be attributed only if there is a single edge.
        let edges: usize = options.regions.iter().map(|region| region.edges.len()).sum();
        self.total().filter(|_| edges == 1)
    }

    fn total(&self) -> Option<UpstreamCount> {
        let (before, after) = self.snapshots.as_ref()?;
        after.total_since(before)
    }

    fn count_others(&self, edges: &[&str]) -> u64 {
        let snapshots = self.snapshots.as_ref();
        snapshots.map_or(0, |(before, after)| after.others_since(before, edges))
    }
}

/// Everything that the run measured.
pub(crate) struct Measurements<'a> {
    pub(crate) counters: &'a RunCounters,
    pub(crate) started_at: SystemTime,
    pub(crate) duration: Duration,
    pub(crate) timeline: Timeline,
    /// Processor time of this process.
    pub(crate) cpu_time: Duration,
    /// Time spent waiting for a processor.
    pub(crate) cpu_wait: Duration,
    /// Purges applied by the edges.
    pub(crate) purges: u64,
    pub(crate) threads: usize,
    /// The run was stopped early.
    pub(crate) stopped: bool,
    /// The edges' hit ratio estimates for other memory sizes, and for other disk sizes.
    pub(crate) estimated: [Option<Estimate>; 2],
    /// The caches had URLs of this run at its start.
    pub(crate) was_warm: bool,
    /// The number of requests before the measurement.
    pub(crate) warm_up: u64,
    /// The settings of each edge, if they are known.
    pub(crate) caches: Option<CacheSettings>,
    /// The names of the shields that were used.
    pub(crate) shields: Vec<String>,
}

impl Measurements<'_> {
    fn is_used(&self, index: EdgeIndex, edge: &EdgeTarget) -> bool {
        self.counters.has_served(index)
            || self.shields.iter().any(|name| name == edge.name.as_str())
    }

    /// The regions of the clients, and the others that took part, each with its index.
    fn list_regions<'o>(&self, options: &'o Options) -> Vec<(usize, &'o RegionTarget)> {
        let used = options.list_edges().filter(|(index, edge)| self.is_used(*index, edge));
        let used: HashSet<usize> = used.map(|(index, _)| index.region).collect();
        let all = options.list_regions().enumerate();
        all.filter(|(index, _)| *index < options.regions.len() || used.contains(index)).collect()
    }
}

pub(crate) fn build_report(
    options: &Options,
    measured: &Measurements<'_>,
    mut upstream: UpstreamTotals,
    simulated: Option<SimulatedRun>,
) -> Report {
    // Measure no hit ratios for the edge's own redirects, which would all count as hits.
    if has_only_own_redirects(options, measured.counters) {
        upstream.snapshots = None;
        upstream.series = OriginSeries::default();
        let text = "hit ratios are not measured: every response was a redirect. If the site \
                    requires HTTPS, use --target https://HOST";
        upstream.notes.push(text.to_owned());
    }
    let seconds = measured.duration.as_secs_f64();
    let mut total = EdgeSum::new();
    let mut regions = Vec::new();
    let mut urls = HashSet::<u64>::new();
    let has_shields = !measured.shields.is_empty();
    for (region_index, region) in measured.list_regions(options) {
        let mut sum = EdgeSum::new();
        let mut edges = Vec::new();
        let mut region_paths = HashSet::new();
        for (edge_index, edge) in region.edges.iter().enumerate() {
            let index = EdgeIndex { region: region_index, edge: edge_index };
            let origin = upstream.for_edge(options, edge, measured.is_used(index, edge));
            measured.counters.with_edge(region_index, edge_index, |counters| {
                urls.extend(&counters.paths);
                let distinct = counters.paths.len() as u64;
                let mut stats = TrafficStats::new(counters, distinct, origin, seconds);
                if has_shields || region.is_one_cache() {
                    stats = stats.without_measured_ratios();
                }
                edges.push(EdgeStats { edge: edge.name.clone(), figures: stats });
                let added = if region.is_one_cache() {
                    counters.paths.iter().filter(|path| region_paths.insert(**path)).count() as u64
                } else {
                    distinct
                };
                for sum in [&mut sum, &mut total] {
                    sum.add(counters, added, origin);
                }
            });
        }
        let region = region.name.clone();
        let mut stats = sum.stats(seconds);
        if has_shields {
            stats = stats.without_measured_ratios();
        }
        regions.push(RegionStats { region, figures: stats, edges });
    }
    if options.is_third_party {
        total.origin = upstream.total();
    }
    let generator = generator_load(measured, &total.counters);
    let timeline = measured.timeline.steps(&upstream.series);
    let [estimated, estimated_by_disk] = measured.estimated;
    // The simulation assumes empty caches and no failures; otherwise its causes would be wrong.
    let is_clean = !measured.was_warm && !has_many_failures(&total.counters);
    let causes = simulated.as_ref().zip(total.origin).filter(|_| is_clean);
    let causes = causes
        .map(|(simulated, origin)| simulated.attribute_causes(&total.counters, origin.requests));
    Report {
        version: 1,
        site: options.find_site().1.to_owned(),
        started_at: humantime::format_rfc3339_seconds(measured.started_at).to_string(),
        assumes_popularity: matches!(
            &options.workload,
            Workload::Zipf { objects: Objects::Listed(list), alpha } if list.len() > 1 && alpha.get() > 0.0
        ),
        visitors: None,
        failed_thresholds: Vec::new(),
        workload: describe_workload(&options.workload),
        input: Vec::new(),
        real_pace: None,
        ttl_seconds: total.counters.ttl_range,
        cache_bytes: measured.caches.map(|caches| [caches.memory, caches.disk]).unwrap_or_default(),
        seed: options.seed,
        pace: describe_pacing(options.pacing),
        protocol: describe_protocol(options.protocol),
        shields: measured.shields.clone(),
        warm_up: measured.warm_up,
        connections: options.connections.get(),
        stopped: measured.stopped,
        duration_seconds: seconds,
        counted_by: upstream.counted_by,
        notes: build_notes(options, upstream, &total, measured, &generator),
        predicted: simulated.map(|simulated| simulated.prediction),
        estimated,
        estimated_by_disk,
        causes: causes.unwrap_or_default(),
        misses_by_cause: None,
        steady_since_seconds: steady_since(&timeline),
        timeline,
        latency: LatencyDistribution::by_outcome(&total.counters),
        tool: generator,
        machine: Machine::detect(),
        urls: urls.len() as u64,
        total: total.stats(seconds),
        regions,
    }
}

fn has_only_own_redirects(options: &Options, counters: &RunCounters) -> bool {
    let (mut responses, mut redirects) = (0, 0);
    for (index, _) in options.list_edges() {
        counters.with_edge(index.region, index.edge, |counters| {
            responses += counters.responses;
            redirects += counters.own_redirects;
        });
    }
    responses > 0 && redirects == responses
}

fn generator_load(measured: &Measurements<'_>, counters: &EdgeCounters) -> GeneratorLoad {
    let available = measured.duration.as_secs_f64() * measured.threads as f64;
    let share = |time: Duration| if available > 0.0 { time.as_secs_f64() / available } else { 0.0 };
    GeneratorLoad {
        threads: measured.threads,
        busy: share(measured.cpu_time),
        waited: share(measured.cpu_wait),
        lag_p99_seconds: counters.lag.value_at_quantile(0.99) as f64 / 1e6,
        queued: counters.queued,
    }
}

/// The sum of several edges.
struct EdgeSum {
    counters: EdgeCounters,
    distinct: u64,
    /// Absent if an edge's upstream requests were not counted.
    origin: Option<UpstreamCount>,
}

impl EdgeSum {
    fn new() -> Self {
        Self { counters: EdgeCounters::new(), distinct: 0, origin: Some(UpstreamCount::default()) }
    }

    fn add(&mut self, counters: &EdgeCounters, distinct: u64, origin: Option<UpstreamCount>) {
        self.counters.merge(counters);
        self.distinct += distinct;
        self.origin = self.origin.zip(origin).map(|(sum, more)| sum.plus(more));
    }

    fn stats(&self, seconds: f64) -> TrafficStats {
        TrafficStats::new(&self.counters, self.distinct, self.origin, seconds)
    }
}

/// Whether more than 1 % of the requests failed, so that the other results mean little.
fn has_many_failures(counters: &EdgeCounters) -> bool {
    counters.failed() * 100 > counters.requests
}

/// Above this CPU utilisation the load generator may be the bottleneck.
const MAX_BUSY: f64 = 0.9;

/// The load generator may also be the bottleneck if it waits for a CPU for this share of its time.
/// Some waiting is normal if it shares a laptop with the server.
const MAX_CPU_WAIT: f64 = 0.5;

/// The load of the generator is not checked in shorter runs.
const MIN_CHECKED_RUN: Duration = Duration::from_secs(1);

/// Max send delay in seconds; requests sent later appear slower than they are.
const MAX_LAG: f64 = 0.005;

/// Notes that help to interpret the results.
fn build_notes(
    options: &Options,
    upstream: UpstreamTotals,
    total: &EdgeSum,
    measured: &Measurements<'_>,
    generator: &GeneratorLoad,
) -> Vec<String> {
    let edges = measured.list_regions(options).into_iter().flat_map(|(_, region)| &region.edges);
    let edges = Vec::from_iter(edges.map(|edge| edge.name.as_str()));
    let others = if options.is_third_party { 0 } else { upstream.count_others(&edges) };
    let lost = upstream.snapshots.is_some() && total.origin.is_none();
    let counters = &total.counters;
    let unanswered = counters.requests.saturating_sub(counters.responses);
    let queued = counters.queued * 100 > counters.requests;
    let stats = total.stats(1.0);
    let excess = stats.hit_ratio.zip(stats.claimed_hit_ratio).map(|(hit, claimed)| hit - claimed);
    let reported = [
        (
            options.is_third_party && counters.unclaimed == 0 && excess.is_some_and(|more| more > 0.05),
            "the responses claim fewer hits than were measured: perhaps --origin-stats does not \
             belong to the origin of this cache"
                .to_owned(),
        ),
        (
            measured.purges > 0,
            format!(
                "{} purges were applied during the run: the simulation does not include the additional \
                 fetches",
                measured.purges
            ),
        ),
        (
            queued,
            format!(
                "{} requests were due while every connection was busy, which adds to their latency: \
                 try more connections to see whether the server is the cause",
                counters.queued
            ),
        ),
        (
            total.origin.is_some_and(|origin| origin.unsent > 0),
            "the origin refused or closed connections: copies that were served instead count as hits"
                .to_owned(),
        ),
        (
            stats.errors.get("status-421").is_some_and(|count| count * 2 > stats.requests),
            "no site has the host of these requests: name one with --host".to_owned(),
        ),
        (lost, "some hit ratios are not measured: an edge was down, or restarted".to_owned()),
        (
            others > 0,
            format!("{others} more requests reached the origin by other ways than these edges"),
        ),
        (
            measured.was_warm,
            "the caches were not empty at the start, so a cold run may have fewer hits".to_owned(),
        ),
        (
            unanswered > 0,
            format!(
                "{unanswered} requests got no response: what they cost the origin lowers the measured ratios"
            ),
        ),
    ];
    let all = list_generator_notes(options, total, measured, generator).into_iter().chain(reported);
    let reported = all.filter(|(applies, _)| *applies).map(|(_, text)| text);
    let notes = upstream.notes.into_iter().chain(reported);
    let notes = notes.chain(list_response_notes(options, counters, &stats));
    notes.chain(explain_missing(options, &stats)).collect()
}

/// Remarks on responses whose share of the hit ratio is not obvious.
fn list_response_notes(
    options: &Options,
    counters: &EdgeCounters,
    stats: &TrafficStats,
) -> Vec<String> {
    let mut notes = Vec::new();
    let is_frequent = |count: u64| count * 100 > counters.responses;
    let format_part = |count| {
        format!("{} of {}", format_thousands(count), format_count(counters.responses, "response"))
    };
    if is_frequent(counters.unclaimed)
        && stats.hit_ratio.is_none()
        && stats.claimed_hit_ratio.is_some()
    {
        let part = format_part(counters.unclaimed);
        notes.push(format!("{part} had no cache header, and count as misses"));
    }
    if is_frequent(counters.followed_redirects) && !options.has_visitors() {
        let part = format_part(counters.followed_redirects);
        notes.push(format!("{part} were redirects, each of which added a request to the run"));
    }
    if is_frequent(counters.outbound_redirects)
        && let Some(path) = &counters.outbound_example
    {
        notes.push(format!(
            "{} were redirects to another host or to HTTPS, such as that for {path}: their targets \
             were not measured",
            format_part(counters.outbound_redirects)
        ));
    }
    notes
}

/// Says how to serve the objects of the workload, if most of them were not found.
fn explain_missing(options: &Options, stats: &TrafficStats) -> Option<String> {
    stats.errors.get("status-404").filter(|count| **count * 2 > stats.requests)?;
    match &options.workload {
        Workload::Trace { file } => Some(format!(
            "the origin lacks the URLs of the trace: serve them with `meridian up --fresh --trace {}`",
            file.display()
        )),
        Workload::Zipf { objects: Objects::Numbered { count, .. }, .. } => Some(format!(
            "the origin lacks /o/1 to /o/{count}: omit --objects to request the site's URLs, or run \
             `meridian load objects objects.csv --objects {count}` and `meridian up --fresh --trace objects.csv`"
        )),
        Workload::Zipf { .. } | Workload::Visitors { .. } => None,
    }
}

/// Remarks on failed requests and on the load generator itself, each with whether it applies.
fn list_generator_notes(
    options: &Options,
    total: &EdgeSum,
    measured: &Measurements<'_>,
    generator: &GeneratorLoad,
) -> [(bool, String); 4] {
    let counters = &total.counters;
    let is_late =
        generator.lag_p99_seconds > MAX_LAG && !matches!(options.pacing, Pacing::ClosedLoop { .. });
    let is_long = measured.duration >= MIN_CHECKED_RUN;
    [
        (
            counters.failed() > 0,
            format!(
                "{} of {} requests failed: hit ratios and latencies are those of the others",
                counters.failed(),
                counters.requests
            ),
        ),
        (
            is_long && generator.busy > MAX_BUSY,
            format!(
                "the load generator was at its limit: {} threads, {:.0} % busy; the server may be even faster",
                generator.threads,
                generator.busy * 100.0
            ),
        ),
        (
            is_long && generator.waited > MAX_CPU_WAIT,
            format!(
                "the machine is busy: the tool waited for a processor in {:.0} % of its time, so the \
                 real latencies may be lower",
                generator.waited * 100.0
            ),
        ),
        (
            is_late,
            format!(
                "requests were sent up to {:.1} ms late: latencies are too long by as much",
                generator.lag_p99_seconds * 1e3
            ),
        ),
    ]
}

fn describe_pacing(pacing: Pacing) -> String {
    match pacing {
        Pacing::ClosedLoop { think_time } if think_time.is_zero() => "closed loop".to_owned(),
        Pacing::ClosedLoop { think_time } => format!("closed loop, pauses of {think_time:?}"),
        Pacing::Rate { per_second, day: None } => format!("open loop, {per_second} requests/s"),
        Pacing::Rate { per_second, day: Some(day) } => {
            format!("open loop, {per_second} requests/s on average, a day in {day:?}")
        }
        Pacing::Trace { speed } => format!("open loop, the trace at {speed} times its speed"),
    }
}

fn describe_protocol(protocol: Protocol) -> String {
    match protocol {
        Protocol::Http1 => "HTTP/1.1".to_owned(),
        Protocol::Http2 { streams } => format!("HTTP/2, {streams} streams each"),
    }
}

fn describe_workload(workload: &Workload) -> String {
    match workload {
        Workload::Trace { file } => format!("trace {}", file.display()),
        Workload::Visitors { count, visits } if visits.is_empty() => {
            format!("{count} visitors at a time, {PAGES_PER_VISIT} pages each")
        }
        Workload::Visitors { count, visits } => {
            let names = Vec::from_iter(visits.iter().map(|visit| visit.name.as_str()));
            format!("{count} visitors at a time, who repeat {}", names.join(" and "))
        }
        Workload::Zipf { objects: Objects::Listed(list), alpha } => {
            format!("zipf over {} listed objects, alpha {alpha}", list.len())
        }
        Workload::Zipf { objects: Objects::Numbered { count, sizes }, alpha } => {
            let sizes = sizes.as_ref().map(|sizes| format!(", sizes {sizes}")).unwrap_or_default();
            format!("zipf over {count} numbered objects{sizes}, alpha {alpha}")
        }
    }
}
