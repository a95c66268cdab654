//! Keys that were recently served from disk without entering memory. A second request admits one to memory.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::fast::RandomState;

/// About so many URLs are remembered: a new one replaces the old one in its place.
const PLACES: usize = 4_096;

/// See the module.
#[derive(Debug)]
pub(crate) struct RecentKeys {
    hasher: RandomState,
    /// Parts of hashes.
    places: Box<[AtomicU32]>,
}

impl RecentKeys {
    pub(super) fn new() -> Self {
        let places = (0..PLACES).map(|_| AtomicU32::new(0)).collect();
        Self { hasher: RandomState::default(), places }
    }

    /// Notes a request for `key`, and returns whether there was one not long ago.
    pub(crate) fn seen_before(&self, key: &str) -> bool {
        let [a, b, c, d, e, f, ..] = self.hasher.hash_one(key).to_le_bytes();
        let (at, mark) = (u16::from_le_bytes([a, b]), u32::from_le_bytes([c, d, e, f]));
        let place = self.places.get(usize::from(at) % PLACES);
        place.is_some_and(|place| place.swap(mark, Ordering::Relaxed) == mark)
    }
}
