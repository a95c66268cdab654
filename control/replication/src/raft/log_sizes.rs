//! The sizes of the entries in the Raft log, which have successive indexes. Pure.

use std::collections::VecDeque;
use std::ops::RangeBounds;

#[derive(Debug, Default)]
pub(crate) struct EntrySizes {
    /// The index of the first entry.
    first: u64,
    sizes: VecDeque<u32>,
    bytes: u64,
}

impl EntrySizes {
    fn end(&self) -> u64 {
        self.first.saturating_add(u64::try_from(self.sizes.len()).unwrap_or(u64::MAX))
    }

    /// Adds the next entry. After a gap, which a snapshot leaves, the earlier entries are dropped.
    pub(crate) fn push(&mut self, index: u64, size: usize) {
        self.retain(&(..index));
        if self.end() != index || self.sizes.is_empty() {
            *self = Self { first: index, ..Self::default() };
        }
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        self.sizes.push_back(size);
        self.bytes = self.bytes.saturating_add(size.into());
    }

    /// Keeps the entries within `range`, by dropping entries at both ends.
    pub(crate) fn retain(&mut self, range: &impl RangeBounds<u64>) {
        while !self.sizes.is_empty() && !range.contains(&self.first) {
            let removed = self.sizes.pop_front().unwrap_or_default();
            (self.first, self.bytes) = (self.first + 1, self.bytes.saturating_sub(removed.into()));
        }
        while !self.sizes.is_empty() && !range.contains(&(self.end() - 1)) {
            let removed = self.sizes.pop_back().unwrap_or_default();
            self.bytes = self.bytes.saturating_sub(removed.into());
        }
    }

    /// The last entry to remove, so that the rest take at most `bytes`; `None` if the log is
    /// already within that.
    pub(crate) fn purge_point(&self, bytes: u64) -> Option<u64> {
        let mut left = self.bytes;
        let mut last = None;
        for (index, size) in (self.first..).zip(&self.sizes) {
            if left <= bytes {
                break;
            }
            left = left.saturating_sub((*size).into());
            last = Some(index);
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{prop, proptest};

    use super::EntrySizes;

    proptest! {
        /// Compared with a map.
        #[test]
        fn sizes_follow_the_log(
            steps in prop::collection::vec((0..10_u8, 0..30_u64, 0..50_usize), 1..80),
            limit in 0..300_u64,
        ) {
            let (mut sizes, mut map) = (EntrySizes::default(), BTreeMap::new());
            let mut next = 1_u64;
            for (kind, at, size) in steps {
                match kind {
                    0 => {
                        sizes.retain(&(at..)); // purged
                        map.retain(|index, _| *index >= at);
                    }
                    1 if at < next => {
                        sizes.retain(&(..at)); // truncated
                        map.retain(|index, _| *index < at);
                        next = at;
                    }
                    2 => {
                        next += 5; // after a snapshot
                        sizes.retain(&(next..));
                        map.clear();
                    }
                    _ => {
                        sizes.push(next, size);
                        map.insert(next, size as u64);
                        next += 1;
                    }
                }
                let all: u64 = map.values().sum();
                assert_eq!((sizes.bytes, sizes.sizes.len()), (all, map.len()));
                let over = |from: u64| map.range(from..).map(|(_, size)| size).sum::<u64>() > limit;
                let want = map.keys().copied().take_while(|index| over(*index)).last();
                assert_eq!(sizes.purge_point(limit), want);
            }
        }
    }
}
