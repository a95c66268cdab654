//! Counts and analyses traffic, for metrics, `meridian traffic` and the console.
//!
//! - [`counters`], [`response_counters`]: the requests of a site, by [`outcome`]
//! - [`waiting`]: those without a response
//! - [`site_traffic`], [`findings`], [`history`], [`counts`]: the details of a site's misses, and its
//!   counts over time
//! - [`inputs`], [`recent_paths`]: how two requests for one path differ
//! - [`tracking`]: the cookies and parameters of analytics services
//! - [`set_cookies`]: the cookies that responses set
//! - [`top_lists`], [`tails`]: URLs and clients, aggregated and live
//! - [`targets`]: the requests behind a row of the top list, for outage reports
//! - [`queries`]: which queries of a path are pages, and which are old versions
//! - [`visited_hosts`]: the schemes and hosts that visitors use
//!
//! # Invariants
//! - Nothing here affects a response.
//! - Memory is bounded. Values of cookies are kept only as hashes. Values of parameters are in no
//!   report.

pub mod counters;
pub mod counts;
pub mod findings;
pub mod history;
pub(crate) mod inputs;
pub mod negotiation;
pub mod outcome;
pub mod queries;
pub(crate) mod recent_paths;
pub mod response_counters;
pub(crate) mod set_cookies;
pub mod site_traffic;
pub(crate) mod tails;
pub mod targets;
pub mod top_lists;
pub mod tracking;
pub mod visited_hosts;
pub(crate) mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use meridian_config::edge::traffic::Traffic as Config;
use parking_lot::Mutex;

use crate::traffic::history::TrafficHistory;
use crate::traffic::recent_paths::RecentPaths;
use crate::traffic::tails::Tails;
use crate::traffic::targets::Targets;
use crate::traffic::top_lists::TopLists;
use crate::traffic::visited_hosts::VisitedHosts;

/// Requests per core and second that the top lists count without sampling, so that the lists of a
/// quiet edge are exact.
const EXACT_PER_SECOND: u32 = 64;
/// An unused budget accumulates up to this, so that a burst at a quiet or new edge is exact, too.
const MAX_EXACT: u32 = 4_096;
/// Further requests are sampled at one in this many.
const SAMPLE_RATE: u32 = 32;

/// The analytics state that all sites of an edge share.
#[derive(Debug)]
pub struct TrafficAnalytics {
    pub(crate) recent_paths: RecentPaths,
    pub top_lists: TopLists,
    pub targets: Targets,
    pub tails: Tails,
    pub visited_hosts: VisitedHosts,
    /// Of all sites together. It stays complete however many sites share the memory.
    pub history: Mutex<TrafficHistory>,
    /// Two samplers per core: one for all requests and one for misses.
    samplers: Box<[[Sampler; 2]]>,
}

/// Sampling countdowns. Only their own core decrements them.
#[derive(Debug)]
#[repr(align(128))]
struct Sampler {
    unsampled: AtomicU32,
    to_skip: AtomicU32,
}

/// A request that is selected for the top lists or a live tail.
#[derive(Debug)]
pub(crate) struct TrafficSample {
    pub(crate) traffic: Arc<TrafficAnalytics>,
    /// The number of requests that it represents in the top lists; may be 0.
    pub(crate) weight: u32,
}

impl TrafficAnalytics {
    pub fn new(config: &Config, cores: usize) -> Arc<Self> {
        let sampler = |()| Sampler { unsampled: MAX_EXACT.into(), to_skip: 0.into() };
        Arc::new(Self {
            recent_paths: RecentPaths::new(config.remembered),
            top_lists: TopLists::new(config.top),
            targets: Targets::new(config.top),
            tails: Tails::new(config.max_tails),
            visited_hosts: VisitedHosts::default(),
            history: Mutex::default(),
            samplers: (0..cores).map(|_| [(); 2].map(sampler)).collect(),
        })
    }

    /// Decides whether the next request of `core` is recorded.
    pub(crate) fn sample_request(self: &Arc<Self>, core: usize) -> Option<TrafficSample> {
        let weight = self.samplers.get(core).map_or(0, |[all, _]| all.draw_weight());
        (weight > 0 || self.tails.is_active())
            .then(|| TrafficSample { traffic: Arc::clone(self), weight })
    }

    /// The number of misses that the next one of `core` represents in the top lists; may be 0.
    pub(crate) fn sample_miss(&self, core: usize) -> u32 {
        self.samplers.get(core).map_or(0, |[_, misses]| misses.draw_weight())
    }

    /// Adds to each sampler's budget of unsampled requests. Call it once a second.
    pub fn refill_samplers(&self) {
        for Sampler { unsampled, .. } in self.samplers.iter().flatten() {
            let budget = unsampled.load(Ordering::Relaxed) + EXACT_PER_SECOND;
            unsampled.store(budget.min(MAX_EXACT), Ordering::Relaxed);
        }
    }
}

impl Sampler {
    fn draw_weight(&self) -> u32 {
        let count_down = |remaining: &AtomicU32| {
            let next = remaining.load(Ordering::Relaxed).checked_sub(1);
            next.inspect(|next| remaining.store(*next, Ordering::Relaxed)).is_some()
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
        let traffic = TrafficAnalytics::new(&Config::default(), 1);
        let add = |count| {
            (0..count).filter_map(|_| traffic.sample_request(0)).map(|one| one.weight).sum()
        };
        let (exact, sampled): (u32, u32) = (add(MAX_EXACT), add(1_000_000));
        assert_eq!(exact, MAX_EXACT);
        assert!(sampled.abs_diff(1_000_000) < 30_000, "{sampled}"); // 9 standard deviations
        (0..1_000).for_each(|_| traffic.refill_samplers());
        let is_exact = |_: &u32| traffic.sample_request(0).is_some_and(|one| one.weight == 1);
        assert_eq!((0..).take_while(is_exact).last(), Some(MAX_EXACT - 1));
    }
}
