//! The traffic statistics of a site. All but the details of misses survive changes of its
//! configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::traffic::counters::SiteCounters;
use crate::traffic::counts::TrafficCounts;
use crate::traffic::findings::Findings;
use crate::traffic::history::TrafficHistory;

#[derive(Debug, Default)]
pub struct SiteTraffic {
    pub findings: Mutex<Findings>,
    pub history: Mutex<TrafficHistory>,
    /// Body bytes from origins. Sites may share an origin, so its own count is not enough.
    pub origin_bytes: Arc<AtomicU64>,
    /// Large, uncompressed text responses from origins since their last compressed one.
    pub uncompressed: Arc<AtomicU64>,
    pub last_change: Mutex<SiteChange>,
    /// Part of the hashes of recent paths, so that no fetch is compared with one under other rules.
    pub(crate) path_salt: AtomicU64,
}

#[derive(Debug, Default)]
pub struct SiteChange {
    /// In seconds since 1970.
    pub at: u64,
    /// The packed counts at that time.
    pub counts: Vec<u8>,
}

impl SiteTraffic {
    /// `now` is in seconds since 1970.
    pub fn new(now: u64) -> Self {
        Self { history: Mutex::new(TrafficHistory::new(now)), ..Self::default() }
    }

    /// Starts the analysis of misses again, because the new configuration may have cured them.
    pub(crate) fn record_change(&self, counters: &[Arc<SiteCounters>], now: u64) {
        self.path_salt.store(rand::random(), Ordering::Relaxed);
        self.findings.lock().clear_misses();
        self.uncompressed.store(0, Ordering::Relaxed);
        let counts = TrafficCounts::read(counters, &self.origin_bytes).pack();
        *self.last_change.lock() = SiteChange { at: now, counts };
    }
}
