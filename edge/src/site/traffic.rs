//! What the edge knows about its traffic, for `meridian traffic`, `site try` and the console.
//!
//! - [`of_site`], [`findings`], [`history`]: the details of a site's misses, and its counts by minute
//! - [`inputs`], [`recent_paths`]: how two requests for one path differ
//! - [`top_lists`], [`tails`]: URLs and clients, summed up and live
//! - [`trials`], [`shadow`], [`simulation`]: a proposed site in the shadow of live traffic
//!
//! # Invariants
//! - Nothing here affects a response.
//! - Memory is bounded. Values of parameters and cookies are kept only as hashes, except while a
//!   request waits for a trial.

pub(crate) mod findings;
pub(crate) mod history;
pub(crate) mod inputs;
pub(crate) mod of_site;
pub(crate) mod recent_paths;
pub(crate) mod shadow;
mod simulation;
pub(crate) mod tails;
pub(crate) mod top_lists;
pub(crate) mod trials;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use meridian_config::edge::traffic::Traffic as Config;

use crate::site::traffic::recent_paths::RecentPaths;
use crate::site::traffic::tails::Tails;
use crate::site::traffic::top_lists::TopLists;
use crate::site::traffic::trials::Trials;

/// Requests of each core and second that all count in the top lists, so that those of a quiet edge
/// are exact.
const UNSAMPLED: u32 = 64;
/// Beyond these, one request in this many counts.
const SAMPLE_RATE: u32 = 32;

/// The part that all sites of an edge share.
#[derive(Debug)]
pub(crate) struct Traffic {
    pub(crate) recent_paths: RecentPaths,
    pub(crate) top_lists: TopLists,
    pub(crate) tails: Tails,
    pub(crate) trials: Trials,
    /// For each core, one for all requests and one for misses.
    samplers: Box<[[Sampler; 2]]>,
}

/// Only its core counts it down.
#[derive(Debug)]
#[repr(align(128))]
struct Sampler {
    unsampled: AtomicU32,
    to_skip: AtomicU32,
}

/// A request that the top lists or a tail want to see.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) traffic: Arc<Traffic>,
    /// The number of requests that it represents in the top lists; may be 0.
    pub(crate) weight: u32,
}

impl Traffic {
    pub(crate) fn new(config: &Config, cores: usize) -> Arc<Self> {
        let sampler = |()| Sampler { unsampled: UNSAMPLED.into(), to_skip: 0.into() };
        Arc::new(Self {
            recent_paths: RecentPaths::new(config.remembered),
            top_lists: TopLists::new(config.top),
            tails: Tails::new(config.max_tails),
            trials: Trials::new(config.max_trial.get()),
            samplers: (0..cores).map(|_| [(); 2].map(sampler)).collect(),
        })
    }

    /// Decides whether the next request of `core` is wanted.
    pub(crate) fn watch(self: &Arc<Self>, core: usize) -> Option<Watch> {
        let weight = self.samplers.get(core).map_or(0, |[all, _]| all.draw_weight());
        (weight > 0 || self.tails.is_active()).then(|| Watch { traffic: Arc::clone(self), weight })
    }

    /// The number of misses that the next one of `core` represents in the top lists; may be 0.
    pub(crate) fn sample_miss(&self, core: usize) -> u32 {
        self.samplers.get(core).map_or(0, |[_, misses]| misses.draw_weight())
    }

    /// Call it once a second.
    pub(crate) fn refill_samplers(&self) {
        self.samplers
            .iter()
            .flatten()
            .for_each(|one| one.unsampled.store(UNSAMPLED, Ordering::Relaxed));
    }
}

impl Sampler {
    fn draw_weight(&self) -> u32 {
        let count_down = |left: &AtomicU32| {
            let next = left.load(Ordering::Relaxed).checked_sub(1);
            next.inspect(|next| left.store(*next, Ordering::Relaxed)).is_some()
        };
        if count_down(&self.unsampled) {
            return 1;
        } else if count_down(&self.to_skip) {
            return 0;
        }
        // Random, because a fixed interval would always pick the same file of a page.
        self.to_skip.store(rand::random_range(0..2 * SAMPLE_RATE - 1), Ordering::Relaxed);
        SAMPLE_RATE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_add_up_to_the_requests() {
        let traffic = Traffic::new(&Config::default(), 1);
        let add = |count| (0..count).filter_map(|_| traffic.watch(0)).map(|one| one.weight).sum();
        let (exact, sampled): (u32, u32) = (add(UNSAMPLED), add(1_000_000));
        assert_eq!(exact, UNSAMPLED);
        assert!(sampled.abs_diff(1_000_000) < 30_000, "{sampled}"); // 9 standard deviations
    }
}
