//! The traffic statistics of a site, which survive changes of its configuration.

use parking_lot::Mutex;

use crate::site::traffic::findings::Findings;
use crate::site::traffic::history::TrafficHistory;

#[derive(Debug, Default)]
pub struct SiteTraffic {
    pub findings: Mutex<Findings>,
    pub history: Mutex<TrafficHistory>,
}

impl SiteTraffic {
    /// `now` is in seconds since 1970.
    pub fn new(now: u64) -> Self {
        Self { findings: Mutex::default(), history: Mutex::new(TrafficHistory::new(now)) }
    }
}
