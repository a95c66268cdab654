//! A set of hashes with a fixed size (a Bloom filter), for facts that must not be forgotten.
//!
//! # Invariants
//! - It contains every hash that was added, however many follow. A full one contains others too.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// 512 KiB. With 100,000 hashes, it contains one in 3,000 others.
const WORDS: usize = 1 << 16;

/// It takes no memory while it is empty.
#[derive(Debug, Default)]
pub(crate) struct HashFilter(OnceLock<Box<[AtomicU64]>>);

impl HashFilter {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.get().is_none()
    }

    pub(crate) fn add(&self, hash: u128) {
        let words = self.0.get_or_init(|| (0..WORDS).map(|_| AtomicU64::new(0)).collect());
        for (word, bit) in list_bits(words, hash) {
            word.fetch_or(bit, Relaxed);
        }
    }

    pub(crate) fn contains(&self, hash: u128) -> bool {
        let Some(words) = self.0.get() else { return false };
        list_bits(words, hash).all(|(word, bit)| word.load(Relaxed) & bit != 0)
    }
}

fn list_bits(words: &[AtomicU64], hash: u128) -> impl Iterator<Item = (&AtomicU64, u64)> {
    [hash, hash >> 32, hash >> 64].into_iter().filter_map(|part| {
        let index = usize::try_from((part >> 6) % WORDS as u128).ok()?;
        Some((words.get(index)?, 1 << (part % 64)))
    })
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_128;

    use super::*;

    #[test]
    fn a_flood_displaces_nothing_and_few_others_seem_added() {
        let filter = HashFilter::default();
        let hash = |number: u32| xxh3_128(&number.to_le_bytes());
        assert!(!filter.contains(hash(0)));
        (0..100_000).for_each(|number| filter.add(hash(number)));
        assert!((0..1_000).all(|number| filter.contains(hash(number))));
        let others = (100_000..130_000).filter(|number| filter.contains(hash(*number))).count();
        assert!(others < 30, "{others}");
    }
}
