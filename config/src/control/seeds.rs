//! `[seeds]`: limits for seeds at a control replica.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// Limits for seeds (`POST /v1/seeds`): content that edges fetch before the first request for it.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Seeds {
    /// Maximum number of URLs per seed. They must also fit into `limits.body_size`.
    /// Range: 1 to 100000.
    pub max_urls: NonZeroU32,
    /// Number of seeds that are remembered, each in a register. Beyond it, the oldest finished ones
    /// are removed.
    /// Range: 1 to 10000.
    pub keep: NonZeroU32,
    /// How often an edge tries a URL after temporary errors, with growing pauses.
    /// Range: 1 to 100.
    pub tries: NonZeroU32,
    /// A seed stops waiting for an edge after this time without a heartbeat.
    /// Range: 10ms to 1d.
    pub edge_timeout: HumanDuration,
}

impl Default for Seeds {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_urls: count(10_000),               // one log entry: 1 MiB with the hashes
            keep: count(100), // each seed uses a register, and those are limited
            tries: count(10), // tolerates half a minute without the origin
            edge_timeout: HumanDuration::secs(30), // a restarted node is back by then
        }
    }
}

impl Seeds {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        check_range(&key("max_urls"), self.max_urls, NonZeroU32::MIN, count(100_000), errors);
        check_range(&key("keep"), self.keep, NonZeroU32::MIN, count(10_000), errors);
        check_range(&key("tries"), self.tries, NonZeroU32::MIN, count(100), errors);
        check_timeout(&key("edge_timeout"), self.edge_timeout, HumanDuration::secs(86_400), errors);
    }
}
