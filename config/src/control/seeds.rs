//! `[seeds]`: limits for seeds at a control replica.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::violation::{KeyPath, Violation};

/// Limits for seeds (`POST /v1/seeds`): content that edges fetch before the first request for it.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Seeds {
    /// Maximum number of URLs per seed. They must also fit into `limits.body_size`.
    /// Range: 1 to 100000.
    pub max_urls: NonZeroU32,
}

impl Default for Seeds {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_urls: count(10_000),               // one log entry: 1 MiB with the hashes
        }
    }
}

impl Seeds {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        check_range(&at.key("max_urls"), self.max_urls, NonZeroU32::MIN, count(100_000), errors);
    }
}
