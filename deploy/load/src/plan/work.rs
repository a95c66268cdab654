//! Simulates the requests for every policy and store size.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;

use crate::curves::{Keeper, Store};
use crate::plan::outlook::{
    Curve, DiskOutlook, Goal, Need, Outlook, Point, Ratios, ShieldCurve, ShieldOutlook, ShieldPoint,
};
use crate::policies::Policy;
use crate::requests::{Amount, Requests};
use crate::tiers::tiers;

/// The simulations to run.
pub(crate) struct Work<'a> {
    pub(crate) requests: &'a Requests,
    pub(crate) stores: &'a [Store<'a>],
    pub(crate) keepers: &'a [Keeper],
    /// Memory of each store, in ascending order.
    pub(crate) memory: &'a [u64],
}

/// By keeper, memory and store.
pub(crate) type Hits = Vec<Vec<Vec<Amount>>>;

/// Number of halvings when searching the memory for a hit ratio: the result is then accurate to a
/// few percent.
const HALVINGS: usize = 6;

impl Work<'_> {
    pub(crate) fn hits(&self) -> Hits {
        let jobs: Vec<(Keeper, u64)> = self
            .keepers
            .iter()
            .flat_map(|keeper| self.memory.iter().map(|memory| (*keeper, *memory)))
            .collect();
        let done = on_all_processors(&jobs, |(keeper, memory)| {
            self.stores.iter().map(|store| store.hits(*keeper, *memory)).collect::<Vec<Amount>>()
        });
        done.chunks(self.memory.len()).map(<[Vec<Amount>]>::to_vec).collect()
    }

    /// The results for the stores with these indexes.
    pub(crate) fn outlook(&self, hits: &Hits, places: &[usize]) -> Outlook {
        let asked = places.iter().filter_map(|at| self.requests.stores.get(*at));
        let total = Amount::sum(asked.map(|asked| asked.total));
        let stores = places.iter().filter_map(|at| self.stores.get(*at));
        let unlimited = stores.map(|store| store.hits(Keeper::Policy(Policy::Lru), u64::MAX));
        let point = |(memory, hits): (&u64, &Vec<Amount>)| {
            let hits = places.iter().filter_map(|at| hits.get(*at).copied());
            Point { memory: *memory, ratios: self.ratios(Amount::sum(hits), total) }
        };
        let curve = |(keeper, hits): (&Keeper, &Vec<Vec<Amount>>)| Curve {
            policy: keeper.to_string(),
            points: self.memory.iter().zip(hits).map(point).collect(),
        };
        let (objects, working_set) = self.requests.distinct(places);
        Outlook {
            requests: whole(total.requests),
            objects: self.requests.upscaled(objects),
            working_set: self.requests.upscaled(working_set),
            unlimited: self.ratios(Amount::sum(unlimited), total),
            curves: self.keepers.iter().zip(hits).map(curve).collect(),
        }
    }

    pub(crate) fn ratios(&self, hits: Amount, total: Amount) -> Ratios {
        let share = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
        Ratios {
            hit_ratio: share(hits.requests, total.requests),
            byte_hit_ratio: self.requests.is_sized.then(|| share(hits.bytes, total.bytes)),
        }
    }

    /// For each policy, the memory from which on it always reaches this hit ratio.
    pub(crate) fn goal(&self, hits: &Hits, goal: f64, everything: u64) -> Goal {
        let wanted = goal * self.requests.total().requests;
        let jobs: Vec<(&Keeper, &Vec<Vec<Amount>>)> = self.keepers.iter().zip(hits).collect();
        let memory = on_all_processors(&jobs, |(keeper, hits)| {
            let enough = |memory| {
                let hits = self.stores.iter().map(|store| store.hits(**keeper, memory));
                Amount::sum(hits).requests >= wanted
            };
            let is_short = |hits: &Vec<Amount>| Amount::sum(hits.iter().copied()).requests < wanted;
            // The hit ratio may fall with more memory, so search after the last size that is too
            // small.
            let short = hits.iter().rposition(is_short);
            let at = |at: usize| self.memory.get(at).copied();
            let mut below = short.and_then(at).unwrap_or(0);
            // Some policies need more memory than all objects together to store everything.
            let larger = [2, 32].map(|times| everything.saturating_mul(times));
            let mut sizes = at(short.map_or(0, |short| short + 1)).into_iter().chain(larger);
            let mut above = sizes.find(|size| *size > below && enough(*size))?;
            for _ in 0..HALVINGS {
                let middle = below.midpoint(above);
                *(if enough(middle) { &mut above } else { &mut below }) = middle;
            }
            Some(above)
        });
        let need =
            |(keeper, memory): (&Keeper, Option<u64>)| Need { policy: keeper.to_string(), memory };
        Goal { hit_ratio: goal, needs: self.keepers.iter().zip(memory).map(need).collect() }
    }

    /// The same stores with a shield behind them.
    pub(crate) fn shield(&self, policies: &[Policy], shield: u64) -> ShieldOutlook {
        let total = self.requests.total();
        let jobs: Vec<(Policy, u64)> = policies
            .iter()
            .flat_map(|policy| self.memory.iter().map(|memory| (*policy, *memory)))
            .collect();
        let points = on_all_processors(&jobs, |(policy, memory)| {
            let hits = tiers(self.requests, *policy, *memory, shield);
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
        ShieldOutlook { memory: shield, curves: curves.map(curve).collect() }
    }

    /// The stores of Meridian edges without a disk, and with disks of these sizes.
    pub(crate) fn disks(&self, sizes: &[u64]) -> Vec<DiskOutlook> {
        if sizes.is_empty() {
            return Vec::new();
        }
        let (policy, total) = (Policy::Meridian, self.requests.total());
        let disks: Vec<u64> = [0].into_iter().chain(sizes.iter().copied()).collect();
        let jobs: Vec<(u64, u64)> = disks
            .iter()
            .flat_map(|disk| self.memory.iter().map(|memory| (*disk, *memory)))
            .collect();
        let points = on_all_processors(&jobs, |(disk, memory)| {
            let disk = Some(*disk).filter(|size| *size > 0);
            let stores = self.requests.stores.iter().map(|asked| Store::new(self.requests, asked));
            let stores = stores.map(|store| store.with_disk(policy, disk));
            let hits = stores.map(|store| store.hits(Keeper::Policy(policy), *memory));
            Point { memory: *memory, ratios: self.ratios(Amount::sum(hits), total) }
        });
        let curves = disks.iter().zip(points.chunks(self.memory.len()));
        curves.map(|(disk, points)| DiskOutlook { disk: *disk, points: points.to_vec() }).collect()
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a count of requests")]
fn whole(requests: f64) -> u64 {
    requests.round() as u64
}

/// Runs all jobs on all processors, and returns the results in order.
pub(super) fn on_all_processors<T: Sync, R: Send>(
    jobs: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let (next, done) = (AtomicUsize::new(0), Mutex::new(Vec::with_capacity(jobs.len())));
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    thread::scope(|scope| {
        for _ in 0..processors.min(jobs.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(job) = jobs.get(at) else { return };
                    let result = work(job);
                    done.lock().push((at, result));
                }
            });
        }
    });
    let mut done = done.into_inner();
    done.sort_unstable_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}
