//! `[purge]`: limits for the purges that an edge keeps in memory.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// Limits for the purges that the edge keeps in memory.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Purge {
    /// Maximum number of purge selectors (URLs, prefixes, tags, hosts). Beyond it, the oldest are
    /// merged into a purge of their site, or of everything, which causes additional misses.
    /// Invalidations by POST and other unsafe methods are counted separately: at half of this
    /// number, the edge removes their responses from memory and disk, and then forgets them.
    /// Range: 1000 to 100000000.
    pub max_selectors: NonZeroU32,
}

impl Default for Purge {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_selectors: count(500_000),        // at 64 bytes each: 32 MB
        }
    }
}
