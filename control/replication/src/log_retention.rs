//! The size of a log and its retention limits, in entries and bytes. Pure.

/// A number of entries, and their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LogSize {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl LogSize {
    /// Whether its entries or its bytes exceed `limit`.
    fn exceeds(self, limit: Self) -> bool {
        self.entries > limit.entries || self.bytes > limit.bytes
    }

    fn plus(self, other: Self) -> Self {
        Self {
            entries: self.entries.saturating_add(other.entries),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

/// Limits of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retention {
    pub(crate) normal: LogSize,
    /// Extra allowance for entries that an absent replica still lacks.
    pub(crate) absent: LogSize,
}

impl Retention {
    /// Limits without an allowance for absent replicas.
    pub(crate) fn new(normal: LogSize) -> Self {
        Self { normal, absent: LogSize::default() }
    }

    /// Whether a log of this size should be compacted. A few small entries over the limit are
    /// tolerated, so that compaction is rare.
    pub(crate) fn needs_compaction(self, size: LogSize) -> bool {
        let slack = LogSize { entries: self.normal.entries / 16, bytes: 0 };
        size.exceeds(self.normal.plus(slack))
    }

    /// Whether to drop the oldest entry of a log of this size; `is_replicated` if every replica has
    /// that entry. The newest entry always stays.
    pub(crate) fn should_drop_oldest(self, size: LogSize, is_replicated: bool) -> bool {
        let limit = if is_replicated { self.normal } else { self.normal.plus(self.absent) };
        size.entries > 1 && size.exceeds(limit)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, proptest};

    use super::{LogSize, Retention};

    proptest! {
        #[test]
        fn a_shortened_log_has_its_newest_entries_within_the_limits(
            sizes in prop::collection::vec(0..50_u64, 1..60),
            usual in (1..20_u64, 1..400_u64),
            absent in (0..20_u64, 0..400_u64),
            shared in 0..60_usize,
        ) {
            let extent = |(entries, bytes)| LogSize { entries, bytes };
            let keep = Retention { normal: extent(usual), absent: extent(absent) };
            let rest = |from: usize| {
                let left = &sizes[from..];
                LogSize { entries: left.len() as u64, bytes: left.iter().sum() }
            };
            let mut first = 0;
            while keep.should_drop_oldest(rest(first), first < shared) {
                first += 1;
            }
            let has = rest(first);
            assert!(has.entries == 1 || !has.exceeds(keep.normal.plus(keep.absent)));
            assert!(has.entries == 1 || first >= shared || !has.exceeds(keep.normal));
            // Nothing has left without need.
            let before = first.checked_sub(1).map(rest);
            assert!(before.is_none_or(|before| before.exceeds(keep.normal)));
            assert!(!keep.needs_compaction(has) || has.entries == 1 || first >= shared);
        }
    }
}
