//! Whether an image, audio or video with a guessed TTL is worth a guest check.
//!
//! Its check proves it for users only until the copy expires, since the origin may send some users
//! other bytes. So a check must not repeat where it saves nothing, or where those users exist.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::state::hash_filter::HashFilter;

/// After a check whose copy had no hit, this many requests of users get none.
const SKIPPED_CHECKS: u32 = 15;
/// The bits of a slot that count them. The others are from the hash of the key.
const COUNT_MASK: u32 = 0xff;
/// A URL that loses its slot is checked as if it were new.
const SLOTS: usize = 16_384;

#[derive(Debug, Default)]
pub struct MediaChecks {
    /// The URLs at which a user got `private`, or other bytes than a guest.
    personal: HashFilter,
    unused: OnceLock<Box<[AtomicU32]>>,
}

impl MediaChecks {
    pub(crate) fn record_personal(&self, key: &str) {
        self.personal.add(xxh3_128(key.as_bytes()));
    }

    /// Whether a user's request for `key` gets a check.
    pub(crate) fn admit_check(&self, key: &str) -> bool {
        if self.personal.contains(xxh3_128(key.as_bytes())) {
            return false;
        }
        let slots = self.unused.get_or_init(|| (0..SLOTS).map(|_| AtomicU32::new(0)).collect());
        let Some((slot, tag)) = find_slot(slots, key) else { return false };
        let old = slot.load(Relaxed);
        let is_skipped = old & !COUNT_MASK == tag && old & COUNT_MASK > 0;
        slot.store(if is_skipped { old - 1 } else { tag | SKIPPED_CHECKS }, Relaxed);
        !is_skipped
    }

    /// Records that a copy of `key` has spared the origin a request, or would.
    pub(crate) fn record_use(&self, key: &str) {
        self.set_skipped(key, 0);
    }

    /// Records that a guest fetches a new copy of `key`, for which the old one's hits do not count.
    pub(crate) fn record_renewal(&self, key: &str) {
        self.set_skipped(key, SKIPPED_CHECKS);
    }

    fn set_skipped(&self, key: &str, count: u32) {
        let Some((slot, tag)) = self.unused.get().and_then(|slots| find_slot(slots, key)) else {
            return;
        };
        let old = slot.load(Relaxed);
        if old & !COUNT_MASK == tag && old != tag | count {
            slot.store(tag | count, Relaxed);
        }
    }
}

fn find_slot<'a>(slots: &'a [AtomicU32], key: &str) -> Option<(&'a AtomicU32, u32)> {
    let hash = xxh3_64(key.as_bytes());
    let slot = slots.get(usize::try_from(hash % SLOTS as u64).ok()?)?;
    Some((slot, u32::try_from(hash >> 32).ok()? & !COUNT_MASK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_repeat_only_while_their_copies_are_used() {
        let checks = MediaChecks::default();
        let count = |key| (0..160).filter(|_| checks.admit_check(key)).count();
        assert_eq!(count("/rare.png"), 10);
        for _ in 0..3 {
            assert!(checks.admit_check("/popular.png"));
            checks.record_use("/popular.png");
        }
        checks.record_personal("/popular.png");
        assert_eq!(count("/popular.png"), 0);
    }
}
