//! Disk admission for rarely requested URLs, based on their uses before eviction from memory and on
//! the size of the index.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::recent_keys::RecentKeys;

#[derive(Debug)]
pub(super) struct DiskAdmission {
    /// Use counts of evicted keys. If the disk is much larger than memory, a URL is evicted long
    /// before its second request.
    evicted: RecentKeys,
    has_index_capacity: AtomicBool,
}

/// Estimates the number of URLs on a full disk, at 16 KiB each. Clamped to bound memory use.
fn estimate_urls(capacity: u64) -> u64 {
    (capacity >> 14).clamp(1 << 20, 1 << 24)
}

impl DiskAdmission {
    pub(super) fn new(capacity: u64) -> Self {
        Self { evicted: RecentKeys::new(estimate_urls(capacity)), has_index_capacity: true.into() }
    }

    /// The use count of a key in memory: its uses before eviction, plus the one that cached it
    /// again.
    pub(super) fn count_uses(&self, key: &str) -> u8 {
        self.evicted.get_count(key).saturating_add(1)
    }

    /// Records the use count of an evicted key. `uses` may include uses from before an earlier
    /// eviction.
    pub(super) fn remember_uses(&self, key: &str, uses: u8) {
        self.evicted.set_count(key, uses.max(self.count_uses(key)));
    }

    /// Whether the index has space for more URLs. Without this limit, a flood of tiny responses
    /// would grow it to gigabytes before the disk is full.
    pub(super) fn has_index_capacity(&self) -> bool {
        self.has_index_capacity.load(Ordering::Relaxed)
    }

    pub(super) fn set_url_count(&self, urls: u64, capacity: u64) {
        self.has_index_capacity.store(urls < estimate_urls(capacity), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_first_uses_for_a_disk_full_of_urls() {
        let admission = DiskAdmission::new(1 << 30);
        let keys = |name: &'static str| (0..65_536).map(move |n| format!("/{name}/{n}"));
        keys("old").for_each(|key| admission.remember_uses(&key, 1));
        let known = |name| keys(name).filter(|key| admission.count_uses(key) == 2).count();
        assert!(known("old") > 62_000, "{}", known("old"));
        assert!(known("new") < 10, "{}", known("new"));
    }

    #[test]
    fn limits_the_index() {
        let admission = DiskAdmission::new(100 << 30);
        for (urls, has_room) in [(7_000_000, false), (6_000_000, true)] {
            admission.set_url_count(urls, 100 << 30);
            assert_eq!(admission.has_index_capacity(), has_room);
        }
    }
}
