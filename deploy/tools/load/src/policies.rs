//! Simulates eviction policies of caches. The result depends only on the requests.
//!
//! Read in this order: [`cache`] the trait; [`queues`] and [`rank_heap`] data structures;
//! [`lru`], [`sieve`], [`s3fifo`], [`tinylfu`], [`ranked`] (LFU and GDSF), [`meridian`] the
//! policies; [`disk_log`] a disk tier; [`bound`] an upper bound for all policies;
//! [`reuse_distance`] the entire LRU curve in one pass.
//!
//! # Invariants
//! - Only bodies count against the capacity, and objects larger than the capacity are never cached.
//! - Each miss admits at most one object; time is the order of requests.
//! - Objects are numbered from 0, and every table has an entry for each.

#![expect(
    clippy::indexing_slicing,
    reason = "objects are numbered from 0, and every table of this module has a place for each"
)]

pub(crate) mod bound;
pub(crate) mod cache;
pub(crate) mod disk_log;
mod lru;
mod meridian;
#[cfg(test)]
mod naive;
mod queues;
mod rank_heap;
mod ranked;
pub(crate) mod reuse_distance;
mod s3fifo;
mod sieve;
mod tinylfu;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::policies::cache::Cache;
use crate::policies::lru::Lru;
use crate::policies::meridian::Meridian;
use crate::policies::ranked::{EvictionScore, Ranked};
use crate::policies::s3fifo::S3Fifo;
use crate::policies::sieve::Sieve;
use crate::policies::tinylfu::{Segments, TinyLfu};

/// An eviction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// Evicts the least recently used object, like Varnish and nginx.
    Lru,
    /// SIEVE: a clock hand skips objects that were used since its last pass (Zhang et al., 2024).
    Sieve,
    /// S3-FIFO: three queues, which evict objects requested only once early (Yang et al., 2023).
    S3Fifo,
    /// Admits an object only if it was requested more often than those that it would evict;
    /// otherwise LRU.
    TinyLfu,
    /// TinyLFU with a small window for new objects and a protected segment (Einziger et al., 2017).
    WTinyLfu,
    /// Evicts the least frequently used object.
    Lfu,
    /// Frequency divided by size, with ageing: prefers many small objects to few large ones.
    Gdsf,
    /// The policy of a Meridian edge: similar to GDSF, with use counts of evicted objects, and a
    /// small quota for objects requested once.
    Meridian,
}

impl Policy {
    /// All policies, in the column order of tables.
    pub const ALL: [Self; 8] = [
        Self::Lru,
        Self::Sieve,
        Self::S3Fifo,
        Self::TinyLfu,
        Self::WTinyLfu,
        Self::Lfu,
        Self::Gdsf,
        Self::Meridian,
    ];

    /// Its name in options and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::Sieve => "sieve",
            Self::S3Fifo => "s3-fifo",
            Self::TinyLfu => "tiny-lfu",
            Self::WTinyLfu => "w-tiny-lfu",
            Self::Lfu => "lfu",
            Self::Gdsf => "gdsf",
            Self::Meridian => "meridian",
        }
    }

    /// An empty cache with this `capacity` for objects of these `sizes`.
    pub(crate) fn build_cache(self, capacity: u64, sizes: &[u64]) -> Box<dyn Cache + '_> {
        match self {
            Self::Lru => Box::new(Lru::new(capacity, sizes)),
            Self::Sieve => Box::new(Sieve::new(capacity, sizes)),
            Self::S3Fifo => Box::new(S3Fifo::new(capacity, sizes)),
            Self::TinyLfu => Box::new(TinyLfu::new(capacity, sizes, Segments::PLAIN)),
            Self::WTinyLfu => Box::new(TinyLfu::new(capacity, sizes, Segments::WINDOW)),
            Self::Lfu => Box::new(Ranked::new(capacity, sizes, EvictionScore::Frequency)),
            Self::Gdsf => Box::new(Ranked::new(capacity, sizes, EvictionScore::FrequencyOverSize)),
            Self::Meridian => Box::new(Meridian::new(capacity, sizes)),
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Policy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|policy| policy.name() == text).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("{text:?} is not a policy: {names}")
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};

    use super::{Policy, naive};

    /// Sizes of up to 12 objects, requests for them, and a capacity.
    fn story() -> impl Strategy<Value = (Vec<u64>, Vec<u32>, u64)> {
        (vec(1_u64..9, 12), vec(0_u32..12, 0..200), 1_u64..40)
    }

    #[test]
    fn policy_names_round_trip() {
        for policy in Policy::ALL {
            assert_eq!(policy.to_string().parse(), Ok(policy));
        }
        assert!("random".parse::<Policy>().unwrap_err().contains("lru, sieve"));
    }

    /// The share of hits of 300 popular objects, with 100 other requests between two of theirs, in
    /// a cache that is twice as large as they.
    fn hits_during_a_scan(policy: Policy) -> f64 {
        let (popular, others) = (300_u32, 150_000_u32);
        let mut sizes = vec![100_000; popular as usize];
        sizes.resize((popular + others) as usize, 900);
        let mut cache = policy.build_cache(64_000_000, &sizes);
        for round in 0..3 * popular {
            cache.access(round % popular);
        }
        let (mut asked, mut hits) = (0, 0);
        for other in 0..others {
            cache.access(popular + other);
            if other % 100 == 0 {
                (asked, hits) = (asked + 1, hits + u32::from(cache.access(other / 100 % popular)));
            }
        }
        f64::from(hits) / f64::from(asked)
    }

    #[test]
    fn one_time_requests_leave_popular_objects_alone() {
        for policy in [Policy::Lru, Policy::Sieve, Policy::S3Fifo, Policy::Meridian] {
            assert_eq!(hits_during_a_scan(policy), 1.0, "{policy}");
        }
        // Without a limit for new objects, these evict larger ones.
        assert!(hits_during_a_scan(Policy::Gdsf) < 0.8);
    }

    proptest! {
        #[test]
        fn policies_equal_their_naive_versions((sizes, asked, capacity) in story()) {
            for policy in Policy::ALL {
                let mut cache = policy.build_cache(capacity, &sizes);
                let mut naive = naive::cache(policy, capacity, &sizes);
                for (at, object) in asked.iter().enumerate() {
                    prop_assert_eq!(
                        cache.access(*object), naive.access(*object),
                        "{} differs at request {}", policy, at
                    );
                    prop_assert_eq!(cache.contains(*object), naive.contains(*object), "{}", policy);
                }
            }
        }

        #[test]
        fn with_enough_room_only_first_requests_miss((sizes, asked, _) in story()) {
            // A tenth of the capacity, the small queue of S3-FIFO, holds all objects.
            let capacity = sizes.iter().sum::<u64>() * 10;
            for policy in Policy::ALL {
                let mut cache = policy.build_cache(capacity, &sizes);
                let mut seen = [false; 12];
                for object in &asked {
                    let was = std::mem::replace(&mut seen[*object as usize], true);
                    prop_assert_eq!(cache.access(*object), was, "{}", policy);
                }
            }
        }

        #[test]
        fn objects_larger_than_the_cache_never_hit(asked in vec(0_u32..3, 0..50), odd in any::<bool>()) {
            let sizes = [9, 1, 1 + u64::from(odd)];
            for policy in Policy::ALL {
                let mut cache = policy.build_cache(8, &sizes);
                for object in &asked {
                    let hit = cache.access(*object);
                    prop_assert!(*object != 0 || !hit, "{}", policy);
                }
            }
        }
    }
}
