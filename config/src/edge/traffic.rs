//! `[traffic]`: memory and limits for miss causes, top lists and tails.

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::violation::{KeyPath, Violation};

/// Memory and limits for `meridian traffic` and the console's Traffic page.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Traffic {
    /// Number of cache keys for which the edge remembers whether they were evicted or purged. Each
    /// takes up to 9 bytes. With 0, evictions, purges and query parameters count as first requests.
    /// Range: 0 to 1000000000.
    pub remembered: u32,
    /// Number of rows that each top list tracks, for all sites together.
    /// Range: 8 to 65536.
    pub top: u32,
    /// Maximum number of tails with different filters at a time. A further one gets a 429.
    /// Range: 0 to 64.
    pub max_tails: u32,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { remembered: 1_000_000, top: 1_024, max_tails: 4 }
    }
}

impl Traffic {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_range(&at.key("remembered"), self.remembered, 0, 1_000_000_000, errors);
        check_range(&at.key("top"), self.top, 8, 65_536, errors);
        check_range(&at.key("max_tails"), self.max_tails, 0, 64, errors);
    }
}
