//! The traffic statistics of a site, which survive changes of its configuration.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use crate::traffic::findings::Findings;
use crate::traffic::history::TrafficHistory;

#[derive(Debug, Default)]
pub struct SiteTraffic {
    pub findings: Mutex<Findings>,
    pub history: Mutex<TrafficHistory>,
    /// Body bytes from origins. Sites may share an origin, so its own count is not enough.
    pub origin_bytes: Arc<AtomicU64>,
}

impl SiteTraffic {
    /// `now` is in seconds since 1970.
    pub fn new(now: u64) -> Self {
        Self { history: Mutex::new(TrafficHistory::new(now)), ..Self::default() }
    }
}
