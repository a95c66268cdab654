//! Whether an image, audio or video with a guessed TTL is worth a guest check.
//!
//! Its check proves it for users only until the copy expires, since the origin may send some users
//! other bytes. So a check must not repeat where it saves nothing, or where those users exist.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::state::hash_filter::HashFilter;

/// After a check whose copy had no hit, this many requests of users get none.
const SKIPPED_CHECKS: u32 = 15;
/// After this many seconds without a request, a new copy would probably expire unused.
const MAX_IDLE_SECONDS: u32 = 60;
/// The bits of a slot that count skipped checks. The others are from the hash of the key.
const COUNT_MASK: u32 = 0xff;
/// A URL that loses its slot is checked as if it were new.
const SLOTS: usize = 16_384;

#[derive(Debug, Default)]
pub struct MediaChecks {
    /// The URLs at which a user got `private`, or other bytes than a guest.
    personal: HashFilter,
    table: OnceLock<Table>,
}

#[derive(Debug)]
struct Table {
    start: Instant,
    slots: Box<[Slot]>,
}

#[derive(Debug, Default)]
struct Slot {
    tag_and_count: AtomicU32,
    /// The last hit or request of a user, in seconds since the start of the table.
    used_at: AtomicU32,
}

impl MediaChecks {
    pub(crate) fn record_personal(&self, key: &str) {
        self.personal.add(xxh3_128(key.as_bytes()));
    }

    /// Whether a user's request for `key` gets a check.
    pub(crate) fn admit_check(&self, key: &str, now: Instant) -> bool {
        if self.personal.contains(xxh3_128(key.as_bytes())) {
            return false;
        }
        let table = self.table.get_or_init(|| Table {
            start: now,
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
        });
        let Some((slot, tag)) = table.find_slot(key) else { return false };
        let second = table.count_seconds(now);
        let idle = second.saturating_sub(slot.used_at.swap(second, Relaxed));
        let old = slot.tag_and_count.load(Relaxed);
        let is_known = old & !COUNT_MASK == tag;
        if is_known && idle > MAX_IDLE_SECONDS {
            slot.tag_and_count.store(tag, Relaxed);
            return false;
        }
        let is_skipped = is_known && old & COUNT_MASK > 0;
        slot.tag_and_count.store(if is_skipped { old - 1 } else { tag | SKIPPED_CHECKS }, Relaxed);
        !is_skipped
    }

    /// Records that a copy of `key` has spared the origin a request, or would.
    pub(crate) fn record_use(&self, key: &str, now: Instant) {
        if let Some((table, slot, tag)) = self.find_known(key) {
            store_if_changed(&slot.tag_and_count, tag);
            store_if_changed(&slot.used_at, table.count_seconds(now));
        }
    }

    /// Records that a guest fetches a new copy of `key`, for which the old one's hits do not count.
    pub(crate) fn record_renewal(&self, key: &str) {
        if let Some((_, slot, tag)) = self.find_known(key) {
            slot.tag_and_count.store(tag | SKIPPED_CHECKS, Relaxed);
        }
    }

    fn find_known(&self, key: &str) -> Option<(&Table, &Slot, u32)> {
        let table = self.table.get()?;
        let (slot, tag) = table.find_slot(key)?;
        (slot.tag_and_count.load(Relaxed) & !COUNT_MASK == tag).then_some((table, slot, tag))
    }
}

impl Table {
    fn find_slot(&self, key: &str) -> Option<(&Slot, u32)> {
        let hash = xxh3_64(key.as_bytes());
        let slot = self.slots.get(usize::try_from(hash % SLOTS as u64).ok()?)?;
        Some((slot, u32::try_from(hash >> 32).ok()? & !COUNT_MASK))
    }

    fn count_seconds(&self, now: Instant) -> u32 {
        u32::try_from(now.saturating_duration_since(self.start).as_secs()).unwrap_or(u32::MAX)
    }
}

/// Hits on all cores read the slot of a popular image, so they should rarely write it.
fn store_if_changed(target: &AtomicU32, value: u32) {
    if target.load(Relaxed) != value {
        target.store(value, Relaxed);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn checks_repeat_only_while_their_copies_are_used() {
        let (checks, now) = (MediaChecks::default(), Instant::now());
        let count = |key| (0..160).filter(|_| checks.admit_check(key, now)).count();
        assert_eq!(count("/rare.png"), 10);
        for _ in 0..3 {
            assert!(checks.admit_check("/popular.png", now));
            checks.record_use("/popular.png", now);
        }
        checks.record_personal("/popular.png");
        assert_eq!(count("/popular.png"), 0);
    }

    #[test]
    fn after_a_silence_only_the_second_visitor_costs_a_check() {
        let (checks, start) = (MediaChecks::default(), Instant::now());
        let admit = |second| checks.admit_check("/a.png", start + Duration::from_secs(second));
        assert!(admit(0));
        checks.record_use("/a.png", start);
        assert_eq!([125, 250, 260].map(admit), [false, false, true]);
    }
}
