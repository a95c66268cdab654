//! What a site keeps about its traffic, across changes of its configuration.

use parking_lot::Mutex;

use crate::site::traffic::findings::Findings;
use crate::site::traffic::history::History;

#[derive(Debug, Default)]
pub(crate) struct SiteTraffic {
    pub(crate) findings: Mutex<Findings>,
    pub(crate) history: Mutex<History>,
}

impl SiteTraffic {
    /// `now` is in seconds since 1970.
    pub(crate) fn new(now: u64) -> Self {
        Self { findings: Mutex::default(), history: Mutex::new(History::new(now)) }
    }
}
