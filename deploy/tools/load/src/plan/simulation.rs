//! Simulates the requests for every policy and cache size.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;

use crate::plan::results::{
    Curve, DiskResult, Goal, HitRatios, Point, RegionCachePoint, RegionCacheResult, RequiredMemory,
    ShieldCurve, ShieldPoint, ShieldResult, SimulationResult,
};
use crate::policies::Policy;
use crate::requests::{SampledTrace, Traffic};
use crate::simulated_cache::{SimulatedCache, Strategy};
use crate::tiers::simulate_tiers;

/// The simulations to run.
pub(crate) struct Simulation<'a> {
    pub(crate) requests: &'a SampledTrace,
    pub(crate) caches: &'a [SimulatedCache<'a>],
    pub(crate) strategies: &'a [Strategy],
    /// Memory of each cache, in ascending order.
    pub(crate) memory: &'a [u64],
}

/// Indexed by strategy, memory size and cache.
pub(crate) type HitTable = Vec<Vec<Vec<Traffic>>>;

/// Bisection steps when searching the memory for a hit ratio: the result is then accurate to a few
/// percent.
const BISECTION_STEPS: usize = 6;

impl Simulation<'_> {
    pub(crate) fn simulate_hits(&self) -> HitTable {
        let jobs: Vec<(Strategy, u64)> = self
            .strategies
            .iter()
            .flat_map(|strategy| self.memory.iter().map(|memory| (*strategy, *memory)))
            .collect();
        let done = parallel_map(&jobs, |(strategy, memory)| {
            self.caches.iter().map(|cache| cache.hits(*strategy, *memory)).collect::<Vec<Traffic>>()
        });
        done.chunks(self.memory.len()).map(<[Vec<Traffic>]>::to_vec).collect()
    }

    /// The results for the caches with these indexes.
    pub(crate) fn build_result(&self, hits: &HitTable, indexes: &[usize]) -> SimulationResult {
        let stream = indexes.iter().filter_map(|index| self.requests.caches.get(*index));
        let total = Traffic::sum(stream.map(|stream| stream.total));
        let caches = indexes.iter().filter_map(|index| self.caches.get(*index));
        let unlimited = caches.map(|cache| cache.hits(Strategy::Policy(Policy::Lru), u64::MAX));
        let point = |(memory, hits): (&u64, &Vec<Traffic>)| {
            let hits = indexes.iter().filter_map(|index| hits.get(*index).copied());
            Point { memory: *memory, ratios: self.ratios(Traffic::sum(hits), total) }
        };
        let curve = |(strategy, hits): (&Strategy, &Vec<Vec<Traffic>>)| Curve {
            policy: strategy.to_string(),
            points: self.memory.iter().zip(hits).map(point).collect(),
        };
        let (objects, working_set) = self.requests.count_distinct(indexes);
        SimulationResult {
            requests: round_count(total.requests),
            objects: self.requests.upscaled(objects),
            working_set: self.requests.upscaled(working_set),
            unlimited: self.ratios(Traffic::sum(unlimited), total),
            curves: self.strategies.iter().zip(hits).map(curve).collect(),
        }
    }

    pub(crate) fn ratios(&self, hits: Traffic, total: Traffic) -> HitRatios {
        let share = |part: f64, all: f64| if all > 0.0 { part / all } else { 0.0 };
        HitRatios {
            hit_ratio: share(hits.requests, total.requests),
            byte_hit_ratio: self.requests.is_sized.then(|| share(hits.bytes, total.bytes)),
        }
    }

    /// For each policy, the memory size above which it always reaches this hit ratio.
    pub(crate) fn solve_goal(&self, hits: &HitTable, goal: f64, total_size: u64) -> Goal {
        let target = goal * self.requests.total().requests;
        let jobs: Vec<(&Strategy, &Vec<Vec<Traffic>>)> = self.strategies.iter().zip(hits).collect();
        let memory = parallel_map(&jobs, |(strategy, hits)| {
            let enough = |memory| {
                let hits = self.caches.iter().map(|cache| cache.hits(**strategy, memory));
                Traffic::sum(hits).requests >= target
            };
            let is_short =
                |hits: &Vec<Traffic>| Traffic::sum(hits.iter().copied()).requests < target;
            // The hit ratio may fall with more memory, so search after the last size that is too
            // small.
            let short = hits.iter().rposition(is_short);
            let size_at = |size_at: usize| self.memory.get(size_at).copied();
            let mut low = short.and_then(size_at).unwrap_or(0);
            // Some policies need more memory than the total size of all objects to cache
            // everything.
            let larger = [2, 32].map(|factor| total_size.saturating_mul(factor));
            let mut sizes = size_at(short.map_or(0, |short| short + 1)).into_iter().chain(larger);
            let mut high = sizes.find(|size| *size > low && enough(*size))?;
            for _ in 0..BISECTION_STEPS {
                let middle = low.midpoint(high);
                *(if enough(middle) { &mut high } else { &mut low }) = middle;
            }
            Some(high)
        });
        let need = |(strategy, memory): (&Strategy, Option<u64>)| RequiredMemory {
            policy: strategy.to_string(),
            memory,
        };
        Goal { hit_ratio: goal, needs: self.strategies.iter().zip(memory).map(need).collect() }
    }

    /// Simulates the caches with a shared shield of size `shield`.
    pub(crate) fn simulate_shield(&self, policies: &[Policy], shield: u64) -> ShieldResult {
        let total = self.requests.total();
        let jobs: Vec<(Policy, u64)> = policies
            .iter()
            .flat_map(|policy| self.memory.iter().map(|memory| (*policy, *memory)))
            .collect();
        let points = parallel_map(&jobs, |(policy, memory)| {
            let hits = simulate_tiers(self.requests, *policy, *memory, shield);
            ShieldPoint {
                memory: *memory,
                edges: self.ratios(hits.edges, total),
                shield: self.ratios(hits.shield, total),
            }
        });
        let curves = policies.iter().zip(points.chunks(self.memory.len()));
        let curve = |(policy, points): (&Policy, &[ShieldPoint])| ShieldCurve {
            policy: policy.to_string(),
            points: points.to_vec(),
        };
        ShieldResult { memory: shield, curves: curves.map(curve).collect() }
    }

    /// Simulates what the `edges` of each region fetch from each other.
    pub(crate) fn simulate_peers(
        &self,
        hits: &HitTable,
        policy: Policy,
        edges: u8,
    ) -> RegionCacheResult {
        let total = self.requests.total();
        let by_strategy = self.strategies.iter().zip(hits);
        let hits = by_strategy.filter(|(strategy, _)| **strategy == Strategy::Policy(policy));
        let jobs: Vec<_> = self.memory.iter().zip(hits.flat_map(|(_, hits)| hits)).collect();
        let points = parallel_map(&jobs, |(memory, hits)| {
            let ratios = self.ratios(Traffic::sum(hits.iter().copied()), total);
            let peers = self.caches.iter().map(|cache| cache.count_peer_traffic(policy, **memory));
            let peers = Vec::from_iter(peers);
            let fetched = self.ratios(Traffic::sum(peers.iter().map(|peer| peer.fetches)), total);
            let at_owners: f64 = peers.iter().map(|peer| peer.hits).sum();
            // A sample may overestimate the traffic.
            RegionCachePoint {
                memory: **memory,
                ratios,
                local_hit_ratio: (ratios.hit_ratio - at_owners / total.requests).max(0.0),
                peer_ratio: fetched.hit_ratio.min(1.0),
                peer_byte_ratio: fetched.byte_hit_ratio.map(|share| share.min(1.0)),
            }
        });
        RegionCacheResult { edges, policy: policy.to_string(), points }
    }

    /// Simulates Meridian edges without a disk, and with disks of these sizes.
    pub(crate) fn simulate_disks(&self, sizes: &[u64]) -> Vec<DiskResult> {
        if sizes.is_empty() {
            return Vec::new();
        }
        let policy = Policy::Meridian;
        let total = self.requests.total();
        let disks: Vec<u64> = [0].into_iter().chain(sizes.iter().copied()).collect();
        let jobs: Vec<(u64, u64)> = disks
            .iter()
            .flat_map(|disk| self.memory.iter().map(|memory| (*disk, *memory)))
            .collect();
        let points = parallel_map(&jobs, |(disk, memory)| {
            let disk = Some(*disk).filter(|size| *size > 0);
            let caches = self
                .requests
                .caches
                .iter()
                .map(|stream| SimulatedCache::new(self.requests, stream));
            let caches = caches.map(|cache| cache.with_disk(policy, disk));
            let hits = caches.map(|cache| cache.hits(Strategy::Policy(policy), *memory));
            Point { memory: *memory, ratios: self.ratios(Traffic::sum(hits), total) }
        });
        let curves = disks.iter().zip(points.chunks(self.memory.len()));
        curves.map(|(disk, points)| DiskResult { disk: *disk, points: points.to_vec() }).collect()
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a count of requests")]
fn round_count(requests: f64) -> u64 {
    requests.round() as u64
}

/// Runs all jobs on all processors, and returns the results in order.
pub(super) fn parallel_map<T: Sync, R: Send>(jobs: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::with_capacity(jobs.len()));
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    thread::scope(|scope| {
        for _ in 0..processors.min(jobs.len()) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(job) = jobs.get(index) else { return };
                    let result = work(job);
                    done.lock().push((index, result));
                }
            });
        }
    });
    let mut done = done.into_inner();
    done.sort_unstable_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, result)| result).collect()
}
