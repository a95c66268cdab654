//! Edges whose registration was rejected recently, for `meridian status` and for purges. Pure
//! state.
//!
//! The callers are not authenticated, so their names are only reported, and never decide anything.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;

/// How long a rejection stays listed. A rejected edge retries about once a second.
const RETENTION: Duration = Duration::from_secs(10);
const MAX_ENTRIES: usize = 64;

/// The time of the last rejection, by the name that the edge claims.
#[derive(Debug, Default)]
pub(crate) struct Rejections(BTreeMap<NodeName, Instant>);

impl Rejections {
    /// Records a rejection, and returns whether the name is new in the list.
    pub(crate) fn record(&mut self, edge: NodeName, now: Instant) -> bool {
        self.expire(now);
        (self.0.len() < MAX_ENTRIES || self.0.contains_key(&edge))
            && self.0.insert(edge, now).is_none()
    }

    pub(crate) fn forget(&mut self, edge: &NodeName) {
        self.0.remove(edge);
    }

    pub(crate) fn list(&mut self, now: Instant) -> Vec<NodeName> {
        self.expire(now);
        self.0.keys().cloned().collect()
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, last| now.saturating_duration_since(*last) < RETENTION);
    }
}
