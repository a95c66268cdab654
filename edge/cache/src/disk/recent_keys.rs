//! A small count for each recent key, in fixed memory. A new key replaces the one in its slot.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::quality::RandomState;

#[derive(Debug)]
pub struct RecentKeys {
    hasher: RandomState,
    slot_count: u64,
    /// Three bytes of a key's hash, and its count. Allocated for the first key.
    slots: OnceLock<Box<[AtomicU32]>>,
}

impl RecentKeys {
    pub(super) fn new(slot_count: u64) -> Self {
        Self { hasher: RandomState::default(), slot_count, slots: OnceLock::new() }
    }

    fn find_slot(&self, key: &str) -> Option<(&AtomicU32, [u8; 3])> {
        let slots = self.slots.get()?;
        let hash = self.hasher.hash_one(key);
        let [a, b, c, ..] = hash.to_le_bytes();
        let index = usize::try_from((hash >> 24).checked_rem(self.slot_count)?).ok()?;
        Some((slots.get(index)?, [a, b, c]))
    }

    /// The count for `key`, or 0 if it is unknown.
    pub(super) fn get_count(&self, key: &str) -> u8 {
        let Some((slot, tag)) = self.find_slot(key) else { return 0 };
        let [found @ .., count] = slot.load(Ordering::Relaxed).to_le_bytes();
        if found == tag { count } else { 0 }
    }

    pub(super) fn set_count(&self, key: &str, count: u8) {
        self.slots.get_or_init(|| (0..self.slot_count).map(|_| AtomicU32::new(0)).collect());
        if let Some((slot, [a, b, c])) = self.find_slot(key) {
            slot.store(u32::from_le_bytes([a, b, c, count]), Ordering::Relaxed);
        }
    }

    /// Records a request for `key`, and returns whether there was a recent one.
    pub fn check_and_record(&self, key: &str) -> bool {
        let was_seen = self.get_count(key) > 0;
        self.set_count(key, 1);
        was_seen
    }
}
