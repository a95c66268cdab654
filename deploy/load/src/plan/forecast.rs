//! The answer of a plan: the hit ratio of one cache, the causes of its misses, and what a longer TTL
//! or more memory would give.

use crate::curves::Store;
use crate::expiry::{Outcome, Reuse};
use crate::plan::outlook::{Forecast, Misses, Point, Ratios, TtlCurve, TtlPoint};
use crate::plan::work::{Work, on_all_processors};
use crate::policies::Policy;
use crate::requests::Amount;

/// The TTLs to try, in seconds: from a minute to a week.
const TTLS: [u64; 5] = [60, 600, 3_600, 86_400, 604_800];

/// The least gain in hit ratio that is worth advice.
const MIN_GAIN: f64 = 0.01;

/// Simulates the cache that the answer is about.
pub(super) struct Forecaster<'a> {
    pub(super) work: &'a Work<'a>,
    pub(super) policy: Policy,
    pub(super) memory: u64,
    pub(super) has_ttls: bool,
    pub(super) has_times: bool,
}

impl Forecaster<'_> {
    /// `everything` is the memory for all objects.
    pub(super) fn build_forecast(&self, everything: u64) -> Forecast {
        let reuse = &self.work.requests.reuse;
        let ratios = self.simulate(self.memory, reuse);
        let is_better = |other: &Ratios| other.hit_ratio >= ratios.hit_ratio + MIN_GAIN;
        let by_ttl = on_all_processors(&self.list_ttls(), |ttl| self.simulate_ttl(*ttl));
        let (other_ttls, by_ttl): (Vec<TtlPoint>, Vec<TtlCurve>) = by_ttl.into_iter().unzip();
        let longer_ttl = other_ttls.iter().find(|point| is_better(&point.ratios)).copied();
        let larger = [2, 4, 16].map(|times| self.memory.saturating_mul(times));
        let larger = larger.into_iter().filter(|memory| *memory < everything).chain([everything]);
        let more_memory = larger
            .filter(|memory| *memory > self.memory)
            .map(|memory| Point { memory, ratios: self.simulate(memory, reuse) })
            .find(|point| is_better(&point.ratios));
        Forecast {
            policy: self.policy.to_string(),
            memory: self.memory,
            ratios,
            models_expiry: self.has_ttls && self.has_times,
            misses: self.count_misses(),
            longer_ttl,
            more_memory,
            other_ttls,
            by_ttl,
        }
    }

    /// The TTLs that would change something.
    fn list_ttls(&self) -> Vec<u64> {
        let cacheable = self.work.requests.reuse.iter().filter(|reuse| reuse.is_cacheable);
        let shortest = cacheable.map(|reuse| reuse.ttl).fold(f64::INFINITY, f64::min);
        let differs = |ttl: &u64| !self.has_ttls || *ttl as f64 > shortest;
        TTLS.into_iter().filter(|_| self.has_times).filter(differs).collect()
    }

    /// Raises shorter TTLs to `ttl_seconds`, or gives it to all objects if no TTL is known.
    fn simulate_ttl(&self, ttl_seconds: u64) -> (TtlPoint, TtlCurve) {
        let ttl = ttl_seconds as f64;
        let change =
            |own: &Reuse| Reuse { ttl: if self.has_ttls { own.ttl.max(ttl) } else { ttl }, ..*own };
        let reuse: Vec<Reuse> = self.work.requests.reuse.iter().map(change).collect();
        let point =
            |memory: &u64| Point { memory: *memory, ratios: self.simulate(*memory, &reuse) };
        (
            TtlPoint { ttl_seconds, ratios: self.simulate(self.memory, &reuse) },
            TtlCurve { ttl_seconds, points: self.work.memory.iter().map(point).collect() },
        )
    }

    fn simulate(&self, memory: u64, reuse: &[Reuse]) -> Ratios {
        let hits = |store: &Store<'_>| store.count_hits_with(self.policy, memory, reuse);
        let hits = Amount::sum(self.work.stores.iter().map(hits));
        self.work.ratios(hits, self.work.requests.total())
    }

    fn count_misses(&self) -> Misses {
        let requests = self.work.requests;
        let share = requests.scale() / requests.total().requests;
        let mut misses = Misses::default();
        for store in self.work.stores {
            let memory = requests.scaled(self.memory);
            for (outcome, _) in store.list_outcomes(self.policy, memory, &requests.reuse) {
                match outcome {
                    Outcome::Hit => {}
                    Outcome::Stale => misses.served_stale += share,
                    Outcome::Expired => misses.expired += share,
                    Outcome::First => misses.first += share,
                    Outcome::Evicted => misses.evicted += share,
                    Outcome::Uncacheable => misses.uncacheable += share,
                }
            }
        }
        misses
    }
}
