//! Simulates the sent requests to predict the hit ratio, and to explain the requests to the origin.
//!
//! The stream is generated again after the run, so the simulation does not affect the measurement.
//! It ignores TTLs, variants and concurrency; their effects are derived from `Cache-Status` in the
//! responses. A second simulation has the times of a trace and the TTLs of the responses, because
//! little expires in a replay that takes seconds.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::cache_status::ForwardReason;
use crate::counters::EdgeCounters;
use crate::error::LoadError;
use crate::expiry::Freshness;
use crate::hash::hash;
use crate::options::{CacheSettings, Options, RegionTarget};
use crate::plan::results::{HitRatios, SimulationResult};
use crate::plan::simulation::Simulation;
use crate::plan::{DEFAULT_SHARES, MemorySize};
use crate::policies::Policy;
use crate::region_cache::find_owner;
use crate::requests::{Arrival, Request, SampledTrace, TraceBuilder, Traffic, limit_sample};
use crate::simulated_cache::{SimulatedCache, Strategy};
use crate::workload::{JobSource, ObjectKind, Survey};

/// What a run has shown of its objects, by their keys.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The number of requests, including the warm-up.
    pub(crate) sent: u64,
    /// Only where the workload does not state them.
    pub(crate) sizes: HashMap<u64, u64>,
    pub(crate) ttls: HashMap<u64, u32>,
    /// The names of the shields that were used.
    pub(crate) shields: Vec<String>,
}

/// The simulated result of a trace at its own pace.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct RealPace {
    /// The time that the trace covers.
    pub duration_seconds: f64,
    /// Whether the responses had TTLs. If not, the ratios are upper limits.
    pub models_expiry: bool,
    /// The hit ratios, for caches that start empty.
    #[serde(flatten)]
    pub ratios: HitRatios,
}

/// Results of the simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Prediction {
    /// The assumed eviction policy.
    pub policy: Policy,
    /// Memory of each cache; absent if unlimited.
    pub memory: Option<u64>,
    /// Size of each cache's disk; absent without one.
    #[serde(default)]
    pub disk: Option<u64>,
    /// Assumed memory per object in addition to its body.
    pub overhead: u64,
    /// The predicted hit ratios, of memory and disk together.
    #[serde(flatten)]
    pub ratios: HitRatios,
    /// The share of all requests that hit only on disk; absent without a disk.
    #[serde(default)]
    pub disk_hit_ratio: Option<f64>,
    /// Predictions for caches of other sizes.
    pub outlook: SimulationResult,
}

/// Requests to the origin with a common cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseCount {
    /// The cause.
    pub cause: Cause,
    /// Number of requests.
    pub requests: i64,
}

/// Causes of requests to the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The first request for an object at its cache, which no cache can avoid.
    First,
    /// The object was evicted, as in the simulation.
    Capacity,
    /// The object was not admitted, as in the simulation, because others have a higher score.
    Admission,
    /// Another fetch for the object was running, and the cache did not collapse them.
    Together,
    /// The cached response was stale.
    Lifetime,
    /// No cached variant matched.
    Variant,
    /// The response must not be cached.
    Passed,
    /// Caused by the edge itself: refreshes, retries, health checks.
    EdgeItself,
    /// Not predicted: purges, another order of requests, another policy.
    Unexplained,
}

impl Cause {
    /// A short label for reports.
    pub fn description(self) -> &'static str {
        match self {
            Self::First => "first requests",
            Self::Capacity => "evicted",
            Self::Admission => "not admitted",
            Self::Together => "concurrent with another",
            Self::Lifetime => "TTL expired",
            Self::Variant => "other variants",
            Self::Passed => "not cacheable",
            Self::EdgeItself => "requested by the edge itself",
            Self::Unexplained => "not expected",
        }
    }
}

/// Data for the prediction and the causes.
pub(crate) struct SimulatedRun {
    pub(crate) prediction: Prediction,
    /// Predicted compulsory misses. `missed` counts all predicted misses.
    first: f64,
    missed: f64,
    /// Misses of objects that were not admitted.
    rejected: f64,
}

/// Max requests without sampling.
const MAX_SAMPLE: usize = 1_000_000;

/// Generates the stream again, and simulates the caches of the edges. Blocks.
pub(crate) fn simulate(
    options: &Options,
    caches: CacheSettings,
    survey: &Survey,
    observed: &Observed,
) -> Result<SimulatedRun, LoadError> {
    let requests = collect_requests(options, caches.overhead, survey, observed, false)?;
    // The memory limit cannot be applied without object sizes.
    let limit = caches.memory.filter(|_| requests.is_sized);
    let disk = caches.disk.filter(|size| *size > 0 && requests.is_sized);
    let build_caches = |disk| -> Vec<SimulatedCache<'_>> {
        let all = requests.caches.iter().map(|stream| SimulatedCache::new(&requests, stream));
        all.map(|cache| cache.with_disk(caches.policy, disk)).collect()
    };
    let simulated = build_caches(disk);
    let total_size = requests.upscaled(requests.weights.iter().sum());
    let mut memory: Vec<u64> =
        DEFAULT_SHARES.iter().map(|share| MemorySize::Share(*share).resolve(total_size)).collect();
    memory.extend(limit);
    memory.sort_unstable();
    memory.dedup();
    let strategy = Strategy::Policy(caches.policy);
    let mut strategies = vec![strategy];
    if options.compares_policies {
        strategies = Strategy::list_with_bound(&Policy::ALL);
    }
    let simulation = Simulation {
        requests: &requests,
        caches: &simulated,
        strategies: &strategies,
        memory: &memory,
    };
    let all: Vec<usize> = (0..simulated.len()).collect();
    let outlook = simulation.build_result(&simulation.simulate_hits(), &all);

    let total = requests.total().requests;
    let sum = |caches: &[SimulatedCache<'_>], memory| {
        Traffic::sum(caches.iter().map(|cache| cache.hits(strategy, memory)))
    };
    let hits = |memory| sum(&simulated, memory);
    let expected = hits(limit.unwrap_or(u64::MAX));
    let on_disk = disk.map(|_| expected.minus(sum(&build_caches(None), limit.unwrap_or(u64::MAX))));
    let prediction = Prediction {
        policy: caches.policy,
        memory: limit,
        disk,
        overhead: caches.overhead,
        ratios: simulation.ratios(expected, requests.total()),
        disk_hit_ratio: on_disk.map(|hits| simulation.ratios(hits, requests.total()).hit_ratio),
        outlook,
    };
    let first = total - hits(u64::MAX).requests;
    let missed = total - expected.requests;
    let count_rejected = |cache: &SimulatedCache<'_>| {
        limit.map_or(0.0, |limit| cache.count_rejected(caches.policy, limit))
    };
    let rejected = simulated.iter().map(count_rejected).sum();
    Ok(SimulatedRun { prediction, first, missed, rejected })
}

/// Simulates a trace with its own times and writes. `None` if it has no times. Blocks.
pub(crate) fn simulate_real_pace(
    options: &Options,
    caches: Option<CacheSettings>,
    survey: &Survey,
    observed: &Observed,
) -> Result<Option<RealPace>, LoadError> {
    let has_responses = !observed.sizes.is_empty() || !observed.ttls.is_empty();
    let Some(duration_seconds) = survey.seconds.filter(|_| has_responses) else { return Ok(None) };
    let overhead = caches.map_or(0, |caches| caches.overhead);
    let requests = collect_requests(options, overhead, survey, observed, true)?;
    let caches = caches.filter(|_| requests.is_sized);
    let policy = caches.map_or(Policy::Lru, |caches| caches.policy);
    let memory = caches.and_then(|caches| caches.memory).unwrap_or(u64::MAX);
    let disk = caches.and_then(|caches| caches.disk).filter(|size| *size > 0);
    let hits = requests.caches.iter().map(|stream| {
        let cache = SimulatedCache::new(&requests, stream).with_disk(policy, disk);
        cache.hits(Strategy::Policy(policy), memory)
    });
    let simulation = Simulation { requests: &requests, caches: &[], strategies: &[], memory: &[] };
    let ratios = simulation.ratios(Traffic::sum(hits), requests.total());
    Ok(Some(RealPace { duration_seconds, models_expiry: !observed.ttls.is_empty(), ratios }))
}

fn collect_requests(
    options: &Options,
    overhead: u64,
    survey: &Survey,
    observed: &Observed,
    is_real_pace: bool,
) -> Result<SampledTrace, LoadError> {
    let mut source = JobSource::from_survey(options, survey)?;
    let shared = options.regions.iter().filter(|region| region.is_one_cache());
    let max_edges = shared.map(|region| region.edges.len()).max().unwrap_or(1);
    let max_edges = max_edges.max(observed.shields.len());
    let mut builder = TraceBuilder::new(limit_sample(MAX_SAMPLE, max_edges));
    let count_caches =
        |region: &RegionTarget| if region.is_one_cache() { 1 } else { region.edges.len() };
    let before = |region: usize| options.regions.iter().take(region).map(count_caches).sum();
    let first: Vec<usize> = (0..options.regions.len()).map(before).collect();
    let mut time = f64::NEG_INFINITY;
    for number in 0..observed.sent {
        if number == options.warm_up {
            builder.end_warm_up();
        }
        let Some(job) = source.next_job()? else { break };
        let first = first.get(job.region).copied().unwrap_or(0);
        let to_cache = |index| u16::try_from(index).unwrap_or(u16::MAX);
        let arrival = match options.regions.get(job.region) {
            // Only what the shields lack reaches the origin, so they stand for all caches.
            _ if !observed.shields.is_empty() => {
                let owner = find_owner(&observed.shields, job.path.as_str());
                Arrival::in_region(0, observed.shields.len(), owner, owner)
            }
            Some(region) if region.is_one_cache() => {
                let owner = source.find_owner(&job);
                Arrival::in_region(to_cache(first), region.edges.len(), job.edge, owner)
            }
            _ => to_cache(first + job.edge).into(),
        };
        // An uncacheable object is treated as new at each request.
        let key = if job.kind == ObjectKind::Private { hash(&(job.key, number)) } else { job.key };
        let size = job.size.or_else(|| observed.sizes.get(&job.key).copied());
        let part = job.logged.as_ref().and_then(|logged| logged.part);
        let mut reuse = Freshness::FOREVER;
        if let Some(logged) = job.logged.filter(|_| is_real_pace) {
            time = logged.time.unwrap_or(time);
            reuse.ttl = observed.ttls.get(&key).map_or(reuse.ttl, |ttl| f64::from(*ttl));
            // A cache that reports TTLs omits them only for what it does not cache.
            reuse.is_cacheable = observed.ttls.is_empty() || observed.ttls.contains_key(&key);
            if logged.follows_write {
                builder.add_write(arrival.cache, key, time);
            }
        }
        builder
            .add_request(arrival, Request { key, url: key, size, part, time, reuse, logged: None });
    }
    builder.sort_by_time();
    Ok(builder.finish(None, overhead))
}

impl SimulatedRun {
    /// Explains the requests to the origin, using the prediction and the counts in `counters`.
    pub(crate) fn attribute_causes(
        &self,
        counters: &EdgeCounters,
        origin_requests: u64,
    ) -> Vec<CauseCount> {
        let claimed = |reasons: &[ForwardReason]| -> i64 {
            reasons
                .iter()
                .filter_map(|fwd| counters.forwarded.get(fwd))
                .map(|count| round_count(*count as f64))
                .sum()
        };
        let private = round_count(counters.private as f64);
        let passed =
            claimed(&[ForwardReason::Bypass, ForwardReason::Method, ForwardReason::Request]);
        let stale = claimed(&[ForwardReason::Stale]);
        let varied = claimed(&[ForwardReason::VaryMiss]);
        let missed = claimed(&[
            ForwardReason::UriMiss,
            ForwardReason::Miss,
            ForwardReason::Partial,
            ForwardReason::Other,
        ]);
        let origin = round_count(origin_requests as f64);
        // If no response reported a cache status, use the origin's count.
        let all = if counters.unclaimed == counters.responses { origin } else { missed };
        let by_edge = origin - (all + stale + varied + passed);
        // The simulation counts each private request as a first request.
        let first = round_count(self.first) - private;
        let admission = round_count(self.rejected);
        let capacity = round_count(self.missed - self.first) - admission;
        let parts = [
            (Cause::First, first),
            (Cause::Capacity, capacity),
            (Cause::Admission, admission),
            (Cause::Together, round_count(counters.duplicate_fetches as f64)),
            (Cause::Lifetime, stale),
            (Cause::Variant, varied),
            (Cause::Passed, passed.max(private)),
            (Cause::EdgeItself, by_edge),
        ];
        fit_causes(&parts, origin)
    }
}

/// Makes the causes add up to the `origin` requests. They can explain too many, if a shield answered
/// some or the edge did better than the simulation. The least certain causes are then reduced.
fn fit_causes(parts: &[(Cause, i64)], origin: i64) -> Vec<CauseCount> {
    let mut causes: Vec<_> =
        parts.iter().map(|&(cause, requests)| CauseCount { cause, requests }).collect();
    let mut by_certainty: Vec<_> = causes.iter_mut().collect();
    by_certainty.sort_by_key(|part| matches!(part.cause, Cause::Capacity | Cause::Admission));
    let mut rest = origin;
    for part in by_certainty {
        part.requests = part.requests.clamp(0, rest);
        rest -= part.requests;
    }
    causes.push(CauseCount { cause: Cause::Unexplained, requests: rest });
    causes.retain(|part| part.requests > 0);
    causes
}

#[expect(clippy::cast_possible_truncation, reason = "a count of requests")]
fn round_count(count: f64) -> i64 {
    count.round() as i64
}

#[cfg(test)]
mod tests {
    use super::Cause::{Capacity, EdgeItself, First, Lifetime, Unexplained};
    use super::fit_causes;

    #[test]
    fn causes_are_positive_and_add_up() {
        let fit = |origin| -> Vec<_> {
            let causes =
                fit_causes(&[(First, 5), (Capacity, 3), (Lifetime, 2), (EdgeItself, -1)], origin);
            causes.into_iter().map(|part| (part.cause, part.requests)).collect()
        };
        assert_eq!(fit(4), [(First, 4)]);
        assert_eq!(fit(9), [(First, 5), (Capacity, 2), (Lifetime, 2)]);
        assert_eq!(fit(11), [(First, 5), (Capacity, 3), (Lifetime, 2), (Unexplained, 1)]);
    }
}
