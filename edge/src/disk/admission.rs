//! What decides whether a rarely requested URL is written: its uses before it left memory, and the size of the index.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::recent_keys::RecentKeys;

/// See the module.
#[derive(Debug)]
pub(super) struct Admission {
    /// Memory forgets a URL long before its second request if the disk is much larger.
    evicted: RecentKeys,
    has_room_for_urls: AtomicBool,
}

/// The number of URLs on a full disk, at 16 KiB each, within limits for the memory that they take.
fn estimate_urls(capacity: u64) -> u64 {
    (capacity >> 14).clamp(1 << 20, 1 << 24)
}

impl Admission {
    pub(super) fn new(capacity: u64) -> Self {
        Self { evicted: RecentKeys::new(estimate_urls(capacity)), has_room_for_urls: true.into() }
    }

    /// The uses of a key in memory: those before its eviction, and the one that brought it back.
    pub(super) fn count_uses(&self, key: &str) -> u8 {
        self.evicted.get_count(key).saturating_add(1)
    }

    /// Records an eviction. `uses` may include earlier ones.
    pub(super) fn remember_uses(&self, key: &str, uses: u8) {
        self.evicted.set_count(key, uses.max(self.count_uses(key)));
    }

    /// Without this limit, a flood of tiny responses would grow the index to gigabytes before the disk is full.
    pub(super) fn has_room_for_urls(&self) -> bool {
        self.has_room_for_urls.load(Ordering::Relaxed)
    }

    pub(super) fn set_urls(&self, urls: u64, capacity: u64) {
        self.has_room_for_urls.store(urls < estimate_urls(capacity), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_first_uses_for_a_disk_full_of_urls() {
        let admission = Admission::new(1 << 30);
        let keys = |name: &'static str| (0..65_536).map(move |n| format!("/{name}/{n}"));
        keys("old").for_each(|key| admission.remember_uses(&key, 1));
        let known = |name| keys(name).filter(|key| admission.count_uses(key) == 2).count();
        assert!(known("old") > 62_000, "{}", known("old"));
        assert!(known("new") < 10, "{}", known("new"));
    }

    #[test]
    fn limits_the_index() {
        let admission = Admission::new(100 << 30);
        for (urls, has_room) in [(7_000_000, false), (6_000_000, true)] {
            admission.set_urls(urls, 100 << 30);
            assert_eq!(admission.has_room_for_urls(), has_room);
        }
    }
}
