//! `meridian load plan`: simulates the hit ratio of a trace with caches of other sizes, with other
//! TTLs and policies, in one or two tiers. Sends no requests.
//!
//! A trace of up to [`MAX_REQUESTS`] requests is simulated completely; longer ones are sampled by
//! object, as described in [`crate::requests`].

use std::collections::HashMap;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::Cache;
use meridian_config::units::{ByteSize, Region};
use meridian_origin_trace::reader::{Reader, SkippedLines};
use meridian_origin_trace::summary::Summary;

use crate::error::LoadError;
use crate::format::{format_bytes, format_count};
use crate::hash::hash;
use crate::options::{CacheSettings, RegionTarget};
use crate::placement::{Placement, select_entry};
use crate::plan::caching::{MIN_UNIX_TIME, SiteRules, TraceClock, TtlSources};
use crate::plan::document::describe_short_log;
use crate::plan::forecast::Forecaster;
use crate::plan::grid::{MIN_BYTES, list_round_sizes};
use crate::plan::results::{Plan, PlanView, RegionResult, Unit};
use crate::plan::simulation::Simulation;
use crate::policies::Policy;
use crate::region_cache::find_owner;
use crate::region_shares::RegionShares;
use crate::requests::{Arrival, Request, SampledTrace, TraceBuilder, limit_sample};
use crate::simulated_cache::{SimulatedCache, Strategy};
use crate::slices::Slicing;

pub mod caching;
pub mod document;
mod forecast;
mod grid;
pub mod results;
pub(crate) mod simulation;
mod tables;

/// Parameters of a plan.
#[derive(Debug, Clone)]
pub struct Options {
    /// The trace, or the parts of a log; `-` is standard input.
    pub traces: Vec<PathBuf>,
    /// The policies. Empty: all.
    pub policies: Vec<Policy>,
    /// Memory sizes of each cache. The forecast is for the first. Empty: up to the size of all
    /// objects, and a forecast for the default of an edge.
    pub memory: Vec<MemorySize>,
    /// The target hit ratio for which the memory is computed, from 0 to 1.
    pub goal: Option<f64>,
    /// How much is simulated.
    pub scope: Scope,
    /// Traffic shares of the regions, each with its own cache, unless the trace assigns regions.
    /// Empty: one cache for all.
    pub shares: RegionShares,
    /// The edges of each region, which act as one cache. Clients reach any of them at random. Memory
    /// and disk sizes are those of each edge.
    pub edges: NonZeroU8,
    /// Memory of a shield between all caches and the origin.
    pub shield: Option<MemorySize>,
    /// Sizes of each cache's disk tier. Empty: no disk is simulated.
    pub disk: Vec<MemorySize>,
    /// Default size for objects that have none in the trace.
    pub size: Option<u64>,
    /// Memory that each object needs in addition to its body.
    pub overhead: u64,
    /// Traces with more requests than this are sampled.
    pub max_requests: usize,
    /// Default origin TTL for objects that have none in the trace.
    pub ttl: Option<Duration>,
    /// Decides cache keys, TTLs and what is cacheable.
    pub site: Option<Arc<dyn SiteRules>>,
}

/// The parts of a plan that its reader will see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// No curves of policies, regions or peers.
    Answer,
    /// All curves, at round sizes.
    Details,
    /// All curves, at fixed shares of all objects.
    Json,
}

/// Max requests without sampling: a few seconds on a laptop.
pub const MAX_REQUESTS: usize = 2_000_000;

/// Memory of a cache: `64MiB`, `10%` of the size of all objects, or a number of objects if sizes
/// are unknown.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MemorySize {
    /// Bytes or objects.
    Amount(u64),
    /// A share of all objects, from 0 to 1.
    Share(f64),
}

impl FromStr for MemorySize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(percent) = text.strip_suffix('%') else {
            let size: ByteSize = text.parse().map_err(|rule| format!("{text:?} {rule}, or 10%"))?;
            return Ok(Self::Amount(size.get()));
        };
        match percent.trim().parse::<f64>() {
            Ok(percent) if percent > 0.0 && percent <= 100.0 => Ok(Self::Share(percent / 100.0)),
            _ => Err(format!("{text:?} is not a share above 0% and up to 100%")),
        }
    }
}

impl MemorySize {
    #[expect(clippy::cast_possible_truncation, reason = "a share of a size is no larger")]
    pub(crate) fn resolve(self, total: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Share(share) => (total as f64 * share).round() as u64,
        }
    }
}

/// A comma-separated list of sizes.
#[derive(Debug, Clone, PartialEq)]
pub struct MemoryList {
    /// The sizes.
    pub sizes: Vec<MemorySize>,
    /// The error to report if the sizes are bytes: a comma may then be part of a number.
    pub ambiguity: Option<String>,
}

impl FromStr for MemoryList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts: Vec<&str> = text.split(',').map(str::trim).collect();
        let count_digits = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count();
        let mut ambiguity = None;
        for (before, after) in parts.iter().zip(parts.iter().skip(1)) {
            let digits = count_digits(after);
            if !(1..=3).contains(&before.len()) || count_digits(before) < before.len() {
                continue;
            }
            let cause = format!(
                "\"{before},{after}\" may be one size or two: commas separate sizes, so write \
                 numbers as 1500 or 1.5GiB, or repeat the option for each size"
            );
            let has_unit = after.ends_with(char::is_alphabetic);
            let is_thousands = digits == 3 && (before.len() == 1 || after.starts_with('0'));
            if digits > 0 && has_unit || is_thousands {
                return Err(cause);
            }
            ambiguity = ambiguity.or((digits == 3 || after.ends_with('%')).then_some(cause));
        }
        Ok(Self { sizes: parts.into_iter().map(str::parse).collect::<Result<_, _>>()?, ambiguity })
    }
}

/// Default memory sizes, as shares of all objects.
pub(crate) const DEFAULT_SHARES: [f64; 8] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0];

/// Reads the trace and runs all simulations, on all processors. `progress` receives a text for each
/// step. Blocks.
pub fn plan_capacity(options: &Options, progress: &dyn Fn(String)) -> Result<Plan, LoadError> {
    let mut ttls = TtlSources::new(options.ttl, options.site.as_deref());
    let mut clock = TraceClock::default();
    let Input { requests, names, skipped, summary } =
        read_traces(options, &mut ttls, &mut clock, progress)?;
    let caches: Vec<SimulatedCache<'_>> =
        requests.caches.iter().map(|stream| SimulatedCache::new(&requests, stream)).collect();
    let total_size = requests.upscaled(requests.weights.iter().sum());
    let sizes = select_sizes(options, total_size, requests.is_sized);
    let policies = if options.policies.is_empty() { &Policy::ALL[..] } else { &options.policies };
    let has_curves = options.scope != Scope::Answer;
    let strategies = if has_curves { Strategy::list_with_bound(policies) } else { Vec::new() };

    let simulation = Simulation {
        requests: &requests,
        caches: &caches,
        strategies: &strategies,
        memory: &sizes.curves,
    };
    progress("simulating eviction policies".to_owned());
    let hits = simulation.simulate_hits();
    let all: Vec<usize> = (0..caches.len()).collect();
    let regions = names.iter().enumerate().filter(|_| names.len() > 1);
    let region = |(index, region): (usize, &String)| RegionResult {
        region: region.clone(),
        outlook: simulation.build_result(&hits, &[index]),
    };
    let has_edge_policy = policies.contains(&CacheSettings::EDGE_POLICY);
    let forecaster = Forecaster {
        simulation: &simulation,
        policy: policies
            .first()
            .copied()
            .filter(|_| !has_edge_policy)
            .unwrap_or(CacheSettings::EDGE_POLICY),
        memory: sizes.forecast,
        has_ttls: ttls.has_any(),
        has_times: clock.has_times(),
    };
    let mut assumptions = ttls.list_assumptions(clock.has_times());
    assumptions.extend(list_assumptions(options, &requests, &summary));
    progress(format!("simulating {} sizes with each TTL", sizes.grid.len()));
    let (forecast, grid) = forecaster.build_forecast(&sizes.grid, total_size, &summary);
    let build_notes = |skipped: &SkippedLines| {
        let notes = describe_sampling(&requests).into_iter().chain(skipped.notes());
        Vec::from_iter(notes.chain(clock.describe_gaps()))
    };
    // The answer itself accounts for the ignored lines.
    let mut doubts = build_notes(&SkippedLines { ignored: 0, ..skipped.clone() });
    doubts.extend(summary.list_doubts());
    doubts.extend(check_overhead(options, &requests, total_size));
    let mut notes = build_notes(&skipped);
    notes.extend(describe_short_log(clock.measure_duration()));
    let edges = options.edges.get();
    Ok(Plan {
        version: 1,
        trace: describe_traces(&options.traces),
        input: summary.describe(),
        duration_seconds: clock.measure_duration(),
        unit: if requests.is_sized { Unit::Bytes } else { Unit::Objects },
        sampled: (requests.sample_shift > 0).then(|| 1.0 / requests.scale()),
        notes,
        goal: options
            .goal
            .map(|goal| simulation.solve_goal(&hits, goal, total_size))
            .unwrap_or_default(),
        total: simulation.build_result(&hits, &all),
        regions: regions.map(region).collect(),
        shield: options
            .shield
            .map(|memory| simulation.simulate_shield(policies, memory.resolve(total_size))),
        region_cache: (edges > 1)
            .then(|| simulation.simulate_peers(&hits, forecaster.policy, edges)),
        disk: simulation.simulate_disks(&resolve_sizes(&options.disk, total_size)),
        forecast,
        assumptions,
        other_requests: summary.other_requests,
        recommendation: grid.recommend_settings(),
        view: PlanView { grid, ttl_seconds: forecaster.find_common_ttl(), edges, doubts },
    })
}

/// The memory sizes of a plan. Lists are in ascending order.
struct Sizes {
    forecast: u64,
    /// The candidates for the recommendation, including `forecast`.
    grid: Vec<u64>,
    /// For policies, regions, the shield and disks.
    curves: Vec<u64>,
}

fn select_sizes(options: &Options, total_size: u64, is_sized: bool) -> Sizes {
    let default = if is_sized { Cache::default().capacity.get() } else { total_size };
    let forecast = options.memory.first().map_or(default, |memory| memory.resolve(total_size));
    let round = list_round_sizes(total_size, is_sized).into_iter().chain([forecast]);
    let grid = Vec::from_iter(round.map(MemorySize::Amount).chain(options.memory.clone()));
    let grid = resolve_sizes(&grid, total_size);
    let curves = if !options.memory.is_empty() {
        resolve_sizes(&options.memory, total_size)
    } else if options.scope == Scope::Json {
        resolve_sizes(&DEFAULT_SHARES.map(MemorySize::Share), total_size)
    } else {
        grid.clone()
    };
    Sizes { forecast, grid, curves }
}

fn list_assumptions(options: &Options, requests: &SampledTrace, summary: &Summary) -> Vec<String> {
    let mut assumptions = vec![describe_memory(options, requests.is_sized)];
    assumptions.extend(summary.has_several_hosts().then(|| describe_hosts(options).to_owned()));
    if let Some(slicing) = requests.slicing {
        assumptions.push(describe_slicing(slicing));
        if slicing.skip < slicing.above {
            let skip = format_bytes(slicing.skip);
            assumptions.push(format!(
                "until a whole file is fetched, a seek beyond {skip} fetches only its range"
            ));
        }
        assumptions.push(
            "fetches take no time, so seeks into a file that is still loading count as hits"
                .to_owned(),
        );
    }
    let edges = options.edges.get();
    if edges > 1 {
        assumptions.push(format!(
            "{edges} edges act as one cache, and clients reach them at random; sizes are per edge"
        ));
    }
    assumptions
}

fn describe_hosts(options: &Options) -> &'static str {
    if options.site.as_ref().is_some_and(|site| !site.separates_hosts()) {
        return "all hosts share their objects, as the site has neither hosts nor preserve_host";
    }
    "each host has its own objects"
}

fn describe_slicing(slicing: Slicing) -> String {
    let size = format_bytes(slicing.size);
    match slicing.above {
        u64::MAX => "a range fetches its whole file".to_owned(),
        0 => format!("a range fetches slices of {size}"),
        above => format!(
            "a range fetches its whole file, or slices of {size} of a file above {}",
            format_bytes(above)
        ),
    }
}

/// Describes how much memory each object is assumed to take.
fn describe_memory(options: &Options, is_sized: bool) -> String {
    match options.overhead {
        _ if !is_sized => "memory is a number of objects (set their size with --size)".to_owned(),
        0 => format!(
            "only bodies take memory (an edge needs about {}B more for each: --overhead)",
            CacheSettings::EDGE_OVERHEAD
        ),
        overhead => format!("each object takes {overhead}B in addition to its body"),
    }
}

/// Resolves the sizes, then sorts and deduplicates them.
fn resolve_sizes(sizes: &[MemorySize], total_size: u64) -> Vec<u64> {
    let mut sizes: Vec<u64> = sizes.iter().map(|size| size.resolve(total_size)).collect();
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

fn describe_sampling(requests: &SampledTrace) -> Option<String> {
    (requests.sample_shift > 0).then(|| {
        format!(
            "only one of {} objects was simulated: expect errors of one point in the ratios, and \
             of two or three for the smallest caches",
            requests.scale()
        )
    })
}

/// A doubt if objects are so small that their headers would add a quarter to the memory.
fn check_overhead(options: &Options, requests: &SampledTrace, total_size: u64) -> Option<String> {
    let each = CacheSettings::EDGE_OVERHEAD;
    let overhead = requests.upscaled(requests.sizes.len() as u64).saturating_mul(each);
    let matters = requests.is_sized && overhead > total_size.max(MIN_BYTES) / 4;
    (matters && options.overhead == 0)
        .then(|| format!("the objects are small, so count their headers too: `--overhead {each}B`"))
}

/// The first file, and how many more there are.
fn describe_traces(traces: &[PathBuf]) -> String {
    let first = traces.first().map(|file| file.display().to_string()).unwrap_or_default();
    match traces.len() {
        0 | 1 => first,
        count => format!("{first} and {} more", count - 1),
    }
}

/// The content of all traces.
struct Input {
    requests: SampledTrace,
    /// The names of the regions.
    names: Vec<String>,
    skipped: SkippedLines,
    summary: Summary,
}

fn read_traces(
    options: &Options,
    ttls: &mut TtlSources<'_>,
    clock: &mut TraceClock,
    progress: &dyn Fn(String),
) -> Result<Input, LoadError> {
    let edges = options.edges.get();
    let mut builder = TraceBuilder::new(limit_sample(options.max_requests, edges.into()));
    builder.slicing = options.site.as_ref().map(|site| site.find_slicing()).unwrap_or_default();
    let mut summary = Summary::default();
    let mut assigner = CacheAssigner::new(&options.shares, edges)?;
    let mut number = 0_u64;
    let mut skipped = SkippedLines::default();
    let mut previous = None;
    for file in sort_log_files(&options.traces) {
        let mut reader = Reader::open_after(file, previous)?;
        while let Some(row) = reader.next_row_or_write()? {
            number += u64::from(!row.is_write);
            if number.is_multiple_of(10_000) {
                progress(format!("reading: {}", format_count(number, "request")));
            }
            let cache = assigner.select_cache(row.region.as_deref(), row.client.as_deref(), number);
            let (key, reuse) = ttls.classify_row(&row);
            let time = clock.read_time(&row, |cause| reader.row_error(cause).to_string());
            let cache = cache.map_err(|rule| reader.row_error(rule))?;
            let size = row.size.or(row.sent);
            let time = time.unwrap_or(f64::NEG_INFINITY);
            let request = Request {
                key: hash(&*key),
                size,
                part: row.part,
                time,
                reuse,
                logged: row.outcome,
                url: hash(&*row.format_url()),
            };
            if row.is_write {
                builder.add_write(cache, request.key, time);
            } else {
                builder.add_request(assigner.route_request(cache, &key, number), request);
            }
        }
        skipped.merge(reader.skipped());
        summary.merge(reader.summarize());
        previous = Some(reader);
    }
    if number == 0 {
        let last = previous.ok_or_else(|| LoadError::options("there is no trace to read"))?;
        return Err(last.no_requests_error().into());
    }
    if options.ttl.is_some() {
        clock.require_times()?;
    }
    if clock.has_times() {
        builder.sort_by_time();
    } else {
        builder.clear_times();
    }
    let requests = builder.finish(options.size, options.overhead);
    Ok(Input { requests, names: assigner.names, skipped, summary })
}

/// Sorts log files by their first request, because the names of rotated logs sort differently.
/// Files without dates keep their order, as do parts that cannot be read without their heading.
fn sort_log_files(files: &[PathBuf]) -> Vec<&PathBuf> {
    let given = files.iter().collect();
    // Pipes can be read only once.
    if files.len() < 2 || files.iter().any(|file| !file.is_file()) {
        return given;
    }
    let mut dated = Vec::new();
    for file in files {
        let Ok(first) = Reader::open(file).and_then(|mut reader| reader.next_row()) else {
            return given;
        };
        match first.map(|row| row.time.ok().filter(|time| *time > MIN_UNIX_TIME)) {
            Some(Some(time)) => dated.push((time, file)),
            Some(None) => return given,
            None => dated.push((0.0, file)), // an empty file
        }
    }
    dated.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    dated.into_iter().map(|(_, file)| file).collect()
}

/// Assigns requests to the caches of regions.
struct CacheAssigner {
    names: Vec<String>,
    placement: Option<Placement>,
    edges: u8,
    /// The names of each region's edges, as `meridian up` chooses them.
    edge_names: HashMap<u16, Vec<String>>,
}

/// More regions than this suggest that the trace's region column contains something else.
const MAX_REGIONS: usize = 1_000;

impl CacheAssigner {
    fn new(shares: &RegionShares, edges: u8) -> Result<Self, LoadError> {
        let target = |name: &Region| RegionTarget { name: name.clone(), edges: Vec::new() };
        let regions: Vec<RegionTarget> = shares.iter().map(|(name, _)| target(name)).collect();
        let names = regions.iter().map(|region| region.name.to_string()).collect();
        let placement =
            (!regions.is_empty()).then(|| Placement::new(&regions, shares)).transpose()?;
        Ok(Self { names, placement, edges, edge_names: HashMap::new() })
    }

    fn select_cache(
        &mut self,
        region: Option<&str>,
        client: Option<&str>,
        number: u64,
    ) -> Result<u16, String> {
        let index = match (region, client, &self.placement) {
            (Some(region), ..) => self.find_or_add(region),
            (None, Some(client), Some(placement)) => placement.region_for_client(client),
            (None, None, Some(placement)) => {
                placement.region_at(hash(&number) as f64 / u64::MAX as f64)
            }
            (None, _, None) => self.find_or_add("all"),
        };
        let index = u16::try_from(index).ok().filter(|index| usize::from(*index) < MAX_REGIONS);
        index.ok_or_else(|| format!("there are more than {MAX_REGIONS} regions"))
    }

    /// Chooses the edges for request `number`, which has this cache key.
    fn route_request(&mut self, cache: u16, key: &str, number: u64) -> Arrival {
        if self.edges == 1 {
            return cache.into();
        }
        let names = self.edge_names.entry(cache).or_insert_with(|| {
            let region = self.names.get(usize::from(cache)).map_or("", String::as_str);
            (1..=self.edges).map(|edge| format!("{region}-{edge}")).collect()
        });
        let owner = find_owner(names, key.rsplit(' ').next().unwrap_or(key));
        Arrival::in_region(cache, names.len(), select_entry(0, number, names.len()), owner)
    }

    fn find_or_add(&mut self, name: &str) -> usize {
        self.names.iter().position(|known| known == name).unwrap_or_else(|| {
            self.names.push(name.to_owned());
            self.names.len() - 1
        })
    }
}

#[cfg(test)]
mod tests;
