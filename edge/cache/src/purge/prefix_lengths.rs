//! The lengths of all purged prefixes: a path is compared only at these lengths.
//!
//! # Invariants
//! - A length is in the set before its purge is published, and stays as long as any prefix has it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::purge::sync::{AtomicU64, Ordering};

/// Longer prefixes are shortened to this length.
pub(crate) const MAX_PREFIX: usize = 8 * 1024;
/// Bits per word of a bit set.
const BITS: usize = 64;

/// The length of a prefix, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PrefixLength {
    /// The prefix applies to all sites.
    pub(crate) any_site: bool,
    pub(crate) bytes: usize,
}

/// Number of prefixes by length. Changing the bit sets requires exclusive access to this value.
#[derive(Debug, Default)]
pub(crate) struct PrefixCounts(BTreeMap<PrefixLength, usize>);

/// Bit sets of prefix lengths: one for site-specific prefixes, one for prefixes that apply to all
/// sites.
pub(crate) struct PrefixLengths {
    one_site: Vec<AtomicU64>,
    all_sites: Vec<AtomicU64>,
}

impl PrefixLengths {
    pub(crate) fn new() -> Self {
        let words = || (0..=MAX_PREFIX / BITS).map(|_| AtomicU64::new(0)).collect();
        Self { one_site: words(), all_sites: words() }
    }

    pub(crate) fn add(&self, counts: &mut PrefixCounts, length: Option<PrefixLength>) {
        let Some(length) = length else { return };
        *counts.0.entry(length).or_default() += 1;
        self.update_bit(length, |word, bit| word | bit);
    }

    pub(crate) fn remove(&self, counts: &mut PrefixCounts, length: Option<PrefixLength>) {
        let Some(length) = length else { return };
        if let Some(count) = counts.0.get_mut(&length) {
            *count -= 1;
            if *count == 0 {
                counts.0.remove(&length);
                self.update_bit(length, |word, bit| word & !bit);
            }
        }
    }

    /// Visits the lengths up to `max` in ascending order. The two flags tell whether a
    /// site-specific prefix and an all-sites prefix have that length.
    pub(crate) fn for_each_up_to(&self, max: usize, mut visit: impl FnMut(usize, bool, bool)) {
        for (index, (one_site, all_sites)) in self.one_site.iter().zip(&self.all_sites).enumerate()
        {
            if index * BITS > max {
                return;
            }
            let one_site = one_site.load(Ordering::Acquire);
            let all_sites = all_sites.load(Ordering::Acquire);
            let mut remaining = one_site | all_sites;
            while remaining != 0 {
                // Isolates the lowest set bit.
                let bit = remaining.isolate_lowest_one();
                remaining &= !bit;
                let length = index * BITS + bit.trailing_zeros() as usize;
                if length > max {
                    return;
                }
                visit(length, one_site & bit != 0, all_sites & bit != 0);
            }
        }
    }

    fn update_bit(&self, length: PrefixLength, update: fn(u64, u64) -> u64) {
        let set = if length.any_site { &self.all_sites } else { &self.one_site };
        if let Some(word) = set.get(length.bytes / BITS) {
            let bit = 1 << (length.bytes % BITS);
            word.store(update(word.load(Ordering::Relaxed), bit), Ordering::Release);
        }
    }
}
