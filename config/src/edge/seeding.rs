//! `[seeding]`: limits for cache warming (`meridian seed`).

use std::num::{NonZeroU16, NonZeroU32};

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::units::{ByteSize, Ratio};
use crate::violation::{KeyPath, Violation};

/// Limits for cache warming (`meridian seed`): fetching content before the first request for it.
/// Seeding never uses the origin connections that are reserved for clients.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Seeding {
    /// Maximum number of URLs that are fetched concurrently.
    /// Range: 1 to 1024.
    pub max_requests: NonZeroU16,
    /// Maximum number of fetches started per second.
    /// Range: 1 to 1000000.
    pub rate: NonZeroU32,
    /// Memory for pinned responses that the cache has evicted, as a fraction of `cache.capacity`
    /// and in addition to it. With 0, pins have no effect.
    pub pinned: Ratio,
}

impl Default for Seeding {
    fn default() -> Self {
        Self {
            max_requests: NonZeroU16::new(8).unwrap_or(NonZeroU16::MIN), // leaves most of the origin's capacity to clients
            rate: NonZeroU32::new(500).unwrap_or(NonZeroU32::MIN), // a large site within minutes
            pinned: Ratio::new(0.25), // leaves most of the memory to requested responses
        }
    }
}

impl Seeding {
    /// The memory for pinned responses, in addition to a cache of this `capacity`.
    pub fn pinned_capacity(&self, capacity: ByteSize) -> ByteSize {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "a share of a size: a byte more or less does not matter"
        )]
        let bytes = (capacity.get() as f64 * self.pinned.get()) as u64;
        ByteSize::bytes(bytes)
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX);
        check_range(&at.key("max_requests"), self.max_requests, NonZeroU16::MIN, max, errors);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX);
        check_range(&at.key("rate"), self.rate, NonZeroU32::MIN, max, errors);
    }
}
