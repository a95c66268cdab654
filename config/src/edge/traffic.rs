//! `[traffic]`: memory and limits for miss causes, top lists, tails and trials.

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// Memory and limits for `meridian traffic`, `meridian site try` and the console's Traffic page.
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
    /// Maximum duration of a trial.
    /// Range: 10ms to 1d.
    pub max_trial: HumanDuration,
}

impl Default for Traffic {
    fn default() -> Self {
        let max_trial = HumanDuration::secs(3_600);
        Self { remembered: 1_000_000, top: 1_024, max_tails: 4, max_trial }
    }
}

impl Traffic {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_range(&at.key("remembered"), self.remembered, 0, 1_000_000_000, errors);
        check_range(&at.key("top"), self.top, 8, 65_536, errors);
        check_range(&at.key("max_tails"), self.max_tails, 0, 64, errors);
        check_timeout(&at.key("max_trial"), self.max_trial, HumanDuration::secs(86_400), errors);
    }
}
