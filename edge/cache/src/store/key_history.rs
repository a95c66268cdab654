//! Remembers, in fixed memory, why keys are no longer stored. It only feeds reports, and hits do not
//! touch it.
//!
//! Purges take effect without visiting responses. So a key is marked as purged when it is stored:
//! that is the only way for it to go missing, unless an eviction changes the mark.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::quality::RandomState;

const WAYS: usize = 8;

/// The bits of an entry that are not from the hash.
const CAUSE_BITS: u32 = 3;
/// In place of a cause: the last response for the key could not be stored.
const FORGOTTEN: u32 = 2;

/// How a key left the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalCause {
    Purged = 0,
    Evicted = 1,
}

/// A set-associative table. Each entry is 30 bits of a key's hash plus its [`RemovalCause`]; 0
/// means free. Races can lose an entry.
#[derive(Debug)]
pub(crate) struct KeyHistory {
    /// Allocated with the first stored response.
    buckets: OnceLock<Box<[[AtomicU32; WAYS]]>>,
    bucket_count: usize,
    hasher: RandomState,
}

impl KeyHistory {
    pub(crate) fn new(keys: u32) -> Self {
        let bucket_count = (keys as usize).div_ceil(WAYS);
        Self { buckets: OnceLock::new(), bucket_count, hasher: RandomState::default() }
    }

    /// The bucket of `key`, and its entry without the cause.
    fn locate(&self, key: &[u8]) -> Option<(&[AtomicU32; WAYS], u32)> {
        let hash = self.hasher.hash_one(key);
        let index = usize::try_from(hash >> 32).ok()?.checked_rem(self.bucket_count)?;
        let allocate = || (0..self.bucket_count).map(|_| Default::default()).collect();
        let tag = u32::try_from(hash & 0xffff_fffc).ok()?.max(4);
        Some((self.buckets.get_or_init(allocate).get(index)?, tag))
    }

    pub(crate) fn record(&self, key: &[u8], cause: RemovalCause) {
        let Some((bucket, tag)) = self.locate(key) else { return };
        // Entries are never freed, so the key cannot come after a free one.
        let existing = bucket
            .iter()
            .find(|entry| [tag, 0].contains(&(entry.load(Ordering::Relaxed) & !CAUSE_BITS)));
        if let Some(entry) = existing.or_else(|| bucket.get((tag >> 2) as usize % WAYS)) {
            entry.store(tag | cause as u32, Ordering::Relaxed);
        }
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<RemovalCause> {
        let (bucket, tag) = self.locate(key)?;
        let mut entries = bucket.iter().map(|entry| entry.load(Ordering::Relaxed));
        let entry = entries.find(|entry| entry & !CAUSE_BITS == tag)?;
        let causes = [RemovalCause::Purged, RemovalCause::Evicted];
        causes.into_iter().find(|cause| *cause as u32 == entry & CAUSE_BITS)
    }

    pub(crate) fn forget(&self, key: &[u8]) {
        let Some((bucket, tag)) = self.buckets.get().and_then(|_| self.locate(key)) else { return };
        let is_own = |entry: &&AtomicU32| entry.load(Ordering::Relaxed) & !CAUSE_BITS == tag;
        if let Some(entry) = bucket.iter().find(is_own) {
            entry.store(tag | FORGOTTEN, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_mark_of_each_key_is_found() {
        let history = KeyHistory::new(100_000);
        let keys = || (0..2_000_u32).map(u32::to_le_bytes);
        keys().for_each(|key| history.record(&key, RemovalCause::Purged));
        keys().step_by(2).for_each(|key| history.record(&key, RemovalCause::Evicted));
        for (index, key) in keys().enumerate() {
            assert_eq!(
                history.find(&key),
                Some([RemovalCause::Evicted, RemovalCause::Purged][index % 2])
            );
        }
        assert_eq!(history.find(b"never stored"), None);
    }

    #[test]
    fn it_can_be_turned_off() {
        let history = KeyHistory::new(0);
        history.record(b"a", RemovalCause::Evicted);
        assert_eq!(history.find(b"a"), None);
    }
}
