//! Simulates the sent requests to predict the hit ratio, and to explain the requests to the origin.
//!
//! The stream is generated again after the run, so the simulation does not affect the measurement.
//! It ignores lifetimes, variants and concurrency; their effects are derived from the claims of the
//! answers.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::cache_status::Fwd;
use crate::curves::{Keeper, Store};
use crate::error::LoadError;
use crate::hash::hash;
use crate::options::{Options, Stores};
use crate::plan::outlook::{Outlook, Ratios};
use crate::plan::work::Work;
use crate::plan::{Memory, USUAL};
use crate::policies::Policy;
use crate::requests::{Amount, Gathering, Requests};
use crate::tally::Tally;
use crate::workload::{Sort, Source};

/// Results of the simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Prediction {
    /// The assumed policy of the stores.
    pub policy: Policy,
    /// Memory of each store; absent if unlimited.
    pub memory: Option<u64>,
    /// The disk behind each store; absent without one.
    #[serde(default)]
    pub disk: Option<u64>,
    /// Assumed memory per object in addition to its body.
    pub overhead: u64,
    /// The predicted hit ratios, of memory and disk together.
    #[serde(flatten)]
    pub ratios: Ratios,
    /// The share of all requests that only the disk answers; absent without one.
    #[serde(default)]
    pub disk_hit_ratio: Option<f64>,
    /// Predictions for stores of other sizes.
    pub outlook: Outlook,
}

/// Requests to the origin with a common cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The cause.
    pub cause: Cause,
    /// Their number; negative if there were fewer than the other parts explain.
    pub requests: i64,
}

/// Causes of requests to the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The first request for an object at its edge, which no cache can avoid.
    First,
    /// The object was evicted, as in the simulation.
    Capacity,
    /// The object was not admitted, as in the simulation, because others have a higher score.
    Admission,
    /// Another fetch for the object was running, and the cache did not collapse them.
    Together,
    /// The stored response was stale.
    Lifetime,
    /// No stored variant matched.
    Variant,
    /// The response must not be stored.
    Passed,
    /// Caused by the edge itself: refreshes, retries, health checks.
    EdgeItself,
    /// Not predicted: purges, another order of requests, another policy.
    Unexplained,
}

impl Cause {
    /// A description.
    pub fn text(self) -> &'static str {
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
pub(crate) struct Simulated {
    pub(crate) prediction: Prediction,
    /// Unavoidable misses, and all predicted ones.
    first: f64,
    missed: f64,
    /// Misses of objects that were not admitted.
    turned_away: f64,
}

/// Limit of requests without sampling.
const KEPT: usize = 1_000_000;

/// Generates the stream again, and simulates the stores in `options`. `sizes` are those of the
/// answers, for objects without a known size. Blocks.
pub(crate) fn simulate(
    options: &Options,
    stores: Stores,
    planned: u64,
    sent: u64,
    sizes: &HashMap<u64, u64>,
) -> Result<Simulated, LoadError> {
    let requests = gather(options, stores.overhead, planned, sent, sizes)?;
    // Without sizes the limit of memory is unknown.
    let limit = stores.memory.filter(|_| requests.is_sized);
    let disk = stores.disk.filter(|size| *size > 0 && requests.is_sized);
    let with = |disk| -> Vec<Store<'_>> {
        let all = requests.stores.iter().map(|asked| Store::new(&requests, asked));
        all.map(|store| store.with_disk(stores.policy, disk)).collect()
    };
    let simulated = with(disk);
    let everything = requests.upscaled(requests.weights.iter().sum());
    let mut memory: Vec<u64> =
        USUAL.iter().map(|share| Memory::Share(*share).of(everything)).collect();
    memory.extend(limit);
    memory.sort_unstable();
    memory.dedup();
    let keeper = Keeper::Policy(stores.policy);
    let keepers: Vec<Keeper> =
        Policy::ALL.into_iter().map(Keeper::Policy).chain([Keeper::Bound]).collect();
    let work = Work { requests: &requests, stores: &simulated, keepers: &keepers, memory: &memory };
    let all: Vec<usize> = (0..simulated.len()).collect();
    let outlook = work.outlook(&work.hits(), &all);

    let total = requests.total().requests;
    let sum = |stores: &[Store<'_>], memory| {
        Amount::sum(stores.iter().map(|store| store.hits(keeper, memory)))
    };
    let hits = |memory| sum(&simulated, memory);
    let expected = hits(limit.unwrap_or(u64::MAX));
    let on_disk = disk.map(|_| expected.minus(sum(&with(None), limit.unwrap_or(u64::MAX))));
    let prediction = Prediction {
        policy: stores.policy,
        memory: limit,
        disk,
        overhead: stores.overhead,
        ratios: work.ratios(expected, requests.total()),
        disk_hit_ratio: on_disk.map(|hits| work.ratios(hits, requests.total()).hit_ratio),
        outlook,
    };
    let (first, missed) = (total - hits(u64::MAX).requests, total - expected.requests);
    let away =
        |store: &Store<'_>| limit.map_or(0.0, |limit| store.turned_away(stores.policy, limit));
    let turned_away = simulated.iter().map(away).sum();
    Ok(Simulated { prediction, first, missed, turned_away })
}

fn gather(
    options: &Options,
    overhead: u64,
    planned: u64,
    sent: u64,
    sizes: &HashMap<u64, u64>,
) -> Result<Requests, LoadError> {
    let mut source = Source::new(options, planned)?;
    let mut gathering = Gathering::new(KEPT);
    let before = |region: usize| -> usize {
        options.regions.iter().take(region).map(|region| region.edges.len()).sum()
    };
    let first: Vec<usize> = (0..options.regions.len()).map(before).collect();
    for number in 0..sent {
        if number == options.warm_up {
            gathering.begin();
        }
        let Some(job) = source.next_job()? else { break };
        let store = first.get(job.region).map_or(0, |first| first + job.edge);
        // Objects that must not be stored count as new each time.
        let key = if job.sort == Sort::Private { hash(&(job.key, number)) } else { job.key };
        let size = job.size.or_else(|| sizes.get(&job.key).copied());
        gathering.add(u16::try_from(store).unwrap_or(u16::MAX), key, size);
    }
    Ok(gathering.finish(None, overhead))
}

impl Simulated {
    /// Explains the requests to the origin, using the prediction and the counts in `tally`.
    pub(crate) fn causes(&self, tally: &Tally, origin_requests: u64) -> Vec<Part> {
        let claimed = |fwds: &[Fwd]| -> i64 {
            fwds.iter()
                .filter_map(|fwd| tally.forwarded.get(fwd))
                .map(|count| whole(*count as f64))
                .sum()
        };
        let private = whole(tally.private as f64);
        let passed = claimed(&[Fwd::Bypass, Fwd::Method, Fwd::Request, Fwd::Partial]);
        let (stale, varied) = (claimed(&[Fwd::Stale]), claimed(&[Fwd::VaryMiss]));
        let missed = claimed(&[Fwd::UriMiss, Fwd::Miss, Fwd::Other]);
        let origin = whole(origin_requests as f64);
        // Without claims, the origin's count is used.
        let all = if tally.unclaimed == tally.answered { origin } else { missed };
        let itself = origin - (all + stale + varied + passed);
        // In the simulation each private request is a first one.
        let first = whole(self.first) - private;
        let admission = whole(self.turned_away);
        let capacity = whole(self.missed - self.first) - admission;
        let parts = [
            (Cause::First, first),
            (Cause::Capacity, capacity),
            (Cause::Admission, admission),
            (Cause::Together, whole(tally.doubled as f64)),
            (Cause::Lifetime, stale),
            (Cause::Variant, varied),
            (Cause::Passed, passed.max(private)),
            (Cause::EdgeItself, itself),
        ];
        let known: i64 = parts.iter().map(|(_, requests)| requests).sum();
        let parts = parts.into_iter().chain([(Cause::Unexplained, origin - known)]);
        let parts = parts.filter(|(_, requests)| *requests != 0);
        parts.map(|(cause, requests)| Part { cause, requests }).collect()
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a count of requests")]
fn whole(count: f64) -> i64 {
    count.round() as i64
}
