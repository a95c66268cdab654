//! The main result of a plan: the hit ratio of one cache, the causes of its misses, and the gain
//! from a longer TTL or more memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_origin_trace::outcome::Outcome;
use meridian_origin_trace::summary::Summary;

use crate::expiry::{CacheOutcome, Freshness};
use crate::format::format_share;
use crate::plan::results::{Column, Forecast, Grid, HitRatios, Misses, Point, TtlCurve, TtlPoint};
use crate::plan::simulation::{Simulation, parallel_map};
use crate::policies::Policy;
use crate::requests::Traffic;
use crate::simulated_cache::{SimulatedCache, Strategy};

/// The TTLs to try, in seconds: from a minute to a week.
const TTLS: [u64; 5] = [60, 600, 3_600, 86_400, 604_800];

/// Min gain in hit ratio that is worth suggesting.
const MIN_GAIN: f64 = 0.01;

/// Max difference from the log's own hit ratio that needs no warning.
const MAX_DIFFERENCE: f64 = 0.02;

/// Simulates the cache for which the forecast is made.
pub(super) struct Forecaster<'a> {
    pub(super) simulation: &'a Simulation<'a>,
    pub(super) policy: Policy,
    pub(super) memory: u64,
    pub(super) has_ttls: bool,
    pub(super) has_times: bool,
}

impl Forecaster<'_> {
    /// The forecast, and the grid of `sizes`. `total_size` is the memory needed for all objects.
    pub(super) fn build_forecast(
        &self,
        sizes: &[u64],
        total_size: u64,
        log: &Summary,
    ) -> (Forecast, Grid) {
        let ttls = self.list_ttls();
        let rows = self.simulate_rows(&ttls, &[sizes, self.simulation.memory].concat());
        // Column 0 has the TTLs of the input.
        let read_cell = |column: usize, memory: u64| {
            rows.get(&memory).and_then(|row| row.get(column)).copied().unwrap_or_default()
        };
        let read_column = |column: usize, sizes: &[u64]| {
            sizes
                .iter()
                .map(|&memory| Point { memory, ratios: read_cell(column, memory) })
                .collect()
        };
        let mut other_ttls = Vec::new();
        let mut by_ttl = Vec::new();
        let mut columns = Vec::new();
        for (column, &ttl_seconds) in (1..).zip(&ttls) {
            other_ttls.push(TtlPoint { ttl_seconds, ratios: read_cell(column, self.memory) });
            by_ttl.push(TtlCurve {
                ttl_seconds,
                points: read_column(column, self.simulation.memory),
            });
            columns.push(Column {
                ttl_seconds: Some(ttl_seconds),
                points: read_column(column, sizes),
            });
        }
        // TTLs beyond the length of the log all give the same.
        while matches!(columns.as_slice(), [.., shorter, longest] if shorter.points == longest.points)
        {
            columns.pop();
        }
        let given = Column { ttl_seconds: None, points: read_column(0, sizes) };
        columns.insert(if self.has_ttls { 0 } else { columns.len() }, given);

        let ratios = read_cell(0, self.memory);
        let is_better = |other: &HitRatios| other.hit_ratio >= ratios.hit_ratio + MIN_GAIN;
        let longer_ttl = other_ttls.iter().find(|point| is_better(&point.ratios)).copied();
        let larger = [2, 4, 16].map(|factor| self.memory.saturating_mul(factor));
        let larger = larger.into_iter().filter(|memory| *memory < total_size).chain([total_size]);
        let more_memory = larger
            .filter(|memory| *memory > self.memory)
            .map(|memory| {
                let known = rows.get(&memory).and_then(|row| row.first().copied());
                Point { memory, ratios: known.unwrap_or_else(|| self.simulate_given_ttls(memory)) }
            })
            .find(|point| is_better(&point.ratios));
        let worst = self.simulate_worst_case();
        let has_logged_misses = self.simulation.requests.has_hitless_object
            || worst.hit_ratio + MIN_GAIN < ratios.hit_ratio;
        let misses = self.count_misses();
        let forecast = Forecast {
            policy: self.policy.to_string(),
            memory: self.memory,
            ratios,
            models_expiry: self.has_ttls && self.has_times,
            min_hit_ratio: has_logged_misses.then_some(worst.hit_ratio),
            min_byte_hit_ratio: worst.byte_hit_ratio,
            logged_hit_ratio: log.find_share(Outcome::is_hit),
            warning: explain_difference(ratios.hit_ratio, misses, log),
            misses,
            longer_ttl,
            more_memory,
            other_ttls,
            by_ttl,
        };
        (forecast, Grid { columns })
    }

    /// A log does not show whether a miss was due to the settings, or to cookies and headers.
    /// Nor does it show whether a response has a validator.
    fn simulate_worst_case(&self) -> HitRatios {
        let caches = self.simulation.caches.iter();
        let hits = caches.map(|cache| cache.count_min_hits(self.policy, self.memory));
        self.simulation.ratios(Traffic::sum(hits), self.simulation.requests.total())
    }

    /// The TTL of the input, if all cacheable objects have the same.
    pub(super) fn find_common_ttl(&self) -> Option<u64> {
        let mut cacheable =
            self.simulation.requests.reuse.iter().filter(|reuse| reuse.is_cacheable);
        let ttl = cacheable.next()?.ttl;
        if !self.has_times || cacheable.any(|reuse| reuse.ttl != ttl) {
            return None;
        }
        Some(Duration::try_from_secs_f64(ttl).ok()?.as_secs())
    }

    /// The candidate TTLs that would change the result.
    fn list_ttls(&self) -> Vec<u64> {
        let cacheable = self.simulation.requests.reuse.iter().filter(|reuse| reuse.is_cacheable);
        let shortest = cacheable.map(|reuse| reuse.ttl).fold(f64::INFINITY, f64::min);
        let differs = |ttl: &u64| !self.has_ttls || *ttl as f64 > shortest;
        TTLS.into_iter().filter(|_| self.has_times).filter(differs).collect()
    }

    /// For each size, the hit ratios with the TTLs of the input, and then with each of `ttls` as a
    /// minimum. If no TTL is known, all objects get that TTL.
    fn simulate_rows(&self, ttls: &[u64], sizes: &[u64]) -> BTreeMap<u64, Vec<HitRatios>> {
        let requests = self.simulation.requests;
        let mut variants = vec![requests.reuse.clone()];
        for ttl in ttls.iter().map(|ttl| *ttl as f64) {
            let change = |own: &Freshness| Freshness {
                ttl: if self.has_ttls { own.ttl.max(ttl) } else { ttl },
                ..*own
            };
            variants.push(requests.reuse.iter().map(change).collect());
        }
        let sizes = Vec::from_iter(BTreeSet::from_iter(sizes));
        let rows = parallel_map(&sizes, |&&memory| {
            let mut sums = vec![Traffic::default(); variants.len()];
            for cache in self.simulation.caches {
                let hits = cache.count_hits_by_ttl(self.policy, memory, &variants);
                for (sum, hits) in sums.iter_mut().zip(hits) {
                    sum.add(hits.requests, hits.bytes);
                }
            }
            let row = sums.into_iter().map(|hits| self.simulation.ratios(hits, requests.total()));
            (memory, row.collect())
        });
        rows.into_iter().collect()
    }

    fn simulate_given_ttls(&self, memory: u64) -> HitRatios {
        let hits = |cache: &SimulatedCache<'_>| cache.hits(Strategy::Policy(self.policy), memory);
        let hits = Traffic::sum(self.simulation.caches.iter().map(hits));
        self.simulation.ratios(hits, self.simulation.requests.total())
    }

    fn count_misses(&self) -> Misses {
        let requests = self.simulation.requests;
        let share = requests.scale() / requests.total().requests;
        let mut misses = Misses::default();
        for cache in self.simulation.caches {
            let memory = requests.scaled(self.memory);
            for (result, _, read) in cache.list_outcomes(self.policy, memory, &requests.reuse) {
                if !read.is_counted {
                    continue;
                }
                match result.outcome {
                    CacheOutcome::Hit => {}
                    CacheOutcome::Stale => misses.served_stale += share,
                    CacheOutcome::Expired => misses.expired += share,
                    CacheOutcome::First => misses.first += share,
                    CacheOutcome::Evicted => misses.evicted += share,
                    CacheOutcome::Invalidated => misses.invalidated += share,
                    CacheOutcome::Uncacheable => misses.uncacheable += share,
                }
            }
        }
        misses
    }
}

/// A warning if the log's own hit ratio is far from the `planned` one. It blames the kind of miss in
/// which the two differ most.
fn explain_difference(planned: f64, misses: Misses, log: &Summary) -> Option<String> {
    let logged = log.find_share(Outcome::is_hit)?;
    let difference = (planned - logged).abs();
    if difference <= MAX_DIFFERENCE {
        return None;
    }
    let share = |wanted: Outcome| log.find_share(|outcome| outcome == wanted).unwrap_or_default();
    let expired = share(Outcome::Expired) - misses.expired;
    let bypassed = share(Outcome::Bypass) - misses.uncacheable;
    let absent = share(Outcome::Miss) - misses.first - misses.invalidated;
    let causes = if planned > logged {
        vec![
            (
                share(Outcome::Variant),
                "responses vary by headers such as Cookie or Accept-Language",
            ),
            (bypassed, "requests bypassed the cache, for example those of logged-in users"),
            (expired, "responses had shorter TTLs than in the plan, or no-cache"),
            (
                absent - misses.evicted + bypassed.min(0.0),
                "responses were not cached (cookies, private, no TTL), or had other caches or query settings",
            ),
        ]
    } else {
        vec![
            (misses.served_stale, "the log counts stale responses as hits, and the plan does not"),
            (-expired, "responses had longer TTLs than in the plan"),
            (-bypassed - absent.max(0.0), "the site does not cache URLs that had hits"),
            (misses.evicted, "the plan has less memory"),
            (-absent, "the cache was already filled when the log began, or ignored parameters"),
        ]
    };
    let causes = causes
        .into_iter()
        .chain([(log.find_unknown_share(), "many requests in the log have no cache status")]);
    let (_, cause) = causes.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    Some(format!(
        "The log itself shows {} hits, not {}.\nLikely cause: {cause}.",
        format_share(logged),
        format_share(planned)
    ))
}
