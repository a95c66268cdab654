//! Purges that have left the log: the newest entry of each selector. Pure state.
//!
//! # Invariants
//! - A reader that has everything up to some entry gets every selector purged after it, or learns
//!   that the list is incomplete: never too little.
//! - The number of selectors never exceeds the limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_control_wire::frame::SnapItem;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::selector::Selector;
use serde::{Deserialize, Serialize};

/// A selector and the kind of its purge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PurgeTarget {
    pub(crate) selector: Selector,
    pub(crate) soft: bool,
}

/// A change to store on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FoldEdit {
    Put(Arc<PurgeTarget>, u64),
    Remove(Arc<PurgeTarget>),
}

/// Purges that were compacted out of the log, reduced to the newest entry number of each selector.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FoldedPurges {
    newest: BTreeMap<Arc<PurgeTarget>, u64>,
    by_seq: BTreeSet<(u64, Arc<PurgeTarget>)>,
    /// Purges up to this entry number may be missing.
    floor: u64,
}

impl FoldedPurges {
    /// Rebuilds the state from the rows on disk.
    pub(crate) fn from_rows(
        rows: impl IntoIterator<Item = (PurgeTarget, u64)>,
        floor: u64,
    ) -> Self {
        let mut folded = Self { floor, ..Self::default() };
        for (target, seq) in rows {
            folded.put(Arc::new(target), seq, &mut Vec::new());
        }
        folded
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Adds a purge that leaves the log, and keeps at most `max` selectors.
    pub(crate) fn fold(&mut self, operation: &Operation, seq: u64, max: usize) -> Vec<FoldEdit> {
        let mut edits = Vec::new();
        for selector in &operation.selectors {
            if !operation.soft && *selector == Selector::All {
                // A reader that misses this purge drops everything, so earlier ones add nothing.
                for (_, target) in std::mem::take(&mut self.by_seq) {
                    self.newest.remove(&target);
                    edits.push(FoldEdit::Remove(target));
                }
            }
            if !operation.soft {
                // A hard purge includes a soft one.
                let soft_target = PurgeTarget { selector: selector.clone(), soft: true };
                self.remove(&soft_target, &mut edits);
            }
            let target = PurgeTarget { selector: selector.clone(), soft: operation.soft };
            self.put(Arc::new(target), seq, &mut edits);
        }
        while self.newest.len() > max {
            let Some((seq, oldest)) = self.by_seq.first().cloned() else { break };
            self.remove(&oldest, &mut edits);
            self.floor = self.floor.max(seq);
        }
        edits
    }

    /// Adds the folded purges of another replica, as if all had happened at `seq`.
    pub(crate) fn join(&mut self, other: &Self, seq: u64, max: usize) -> Vec<FoldEdit> {
        if other.floor > 0 {
            self.raise_floor(seq);
        }
        let mut edits = Vec::new();
        for (_, target) in &other.by_seq {
            let selectors = vec![target.selector.clone()];
            let soft = target.soft;
            let operation = Operation { id: String::new(), selectors, soft, site: None, at_ms: 0 };
            edits.extend(self.fold(&operation, seq, max));
        }
        edits
    }

    /// Records that purges up to entry `seq` may be missing, so earlier readers can no longer get a
    /// complete list.
    pub(crate) fn raise_floor(&mut self, seq: u64) {
        self.floor = self.floor.max(seq);
    }

    fn put(&mut self, target: Arc<PurgeTarget>, seq: u64, edits: &mut Vec<FoldEdit>) {
        if let Some(before) = self.newest.insert(Arc::clone(&target), seq) {
            self.by_seq.remove(&(before, Arc::clone(&target)));
        }
        self.by_seq.insert((seq, Arc::clone(&target)));
        edits.push(FoldEdit::Put(target, seq));
    }

    fn remove(&mut self, target: &PurgeTarget, edits: &mut Vec<FoldEdit>) {
        if let Some((target, seq)) = self.newest.remove_entry(target) {
            self.by_seq.remove(&(seq, Arc::clone(&target)));
            edits.push(FoldEdit::Remove(target));
        }
    }

    /// Everything purged after `seq`; `None` if that is not completely known.
    pub(crate) fn purged_after(&self, seq: u64) -> Option<Vec<SnapItem>> {
        let item = |target: &PurgeTarget| SnapItem {
            selectors: vec![target.selector.clone()],
            soft: target.soft,
        };
        let newer = self.by_seq.iter().filter(|(at, _)| *at > seq);
        (seq >= self.floor).then(|| newer.map(|(_, target)| item(target)).collect())
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::frame::SnapItem;
    use meridian_control_wire::operation::Operation;
    use meridian_control_wire::selector::Selector;
    use proptest::prelude::{any, proptest};

    use super::{FoldedPurges, PurgeTarget};

    fn operation(tag: u8, soft: bool) -> Operation {
        let selector =
            if tag == 0 { Selector::All } else { Selector::Tag(format!("t{}", tag % 8)) };
        Operation { id: "i".into(), selectors: vec![selector], soft, site: None, at_ms: 0 }
    }

    /// Whether applying `items` has at least the effect of `operation`.
    fn covers(items: &[SnapItem], operation: &Operation) -> bool {
        operation.selectors.iter().all(|selector| {
            items.iter().any(|item| {
                let same = item.selectors.contains(selector) || item.selectors == [Selector::All];
                same && (!item.soft || operation.soft)
            })
        })
    }

    proptest! {
        #[test]
        fn readers_get_every_missed_purge(
            log in proptest::collection::vec((0..12_u8, any::<bool>()), 1..60),
            most in 1..10_usize,
            known in 0..60_u64,
        ) {
            let mut folded = FoldedPurges::default();
            let mut disk: Vec<(PurgeTarget, u64)> = Vec::new();
            let log: Vec<Operation> = log.into_iter().map(|(tag, soft)| operation(tag, soft)).collect();
            for (seq, operation) in (1..).zip(&log) {
                for edit in folded.fold(operation, seq, most) {
                    match edit {
                        super::FoldEdit::Put(target, seq) => {
                            disk.retain(|(other, _)| *other != *target);
                            disk.push(((*target).clone(), seq));
                        }
                        super::FoldEdit::Remove(target) => disk.retain(|(other, _)| *other != *target),
                    }
                }
                assert!(folded.newest.len() <= most && folded.by_seq.len() == folded.newest.len());
            }
            // The edits describe exactly the state in memory.
            assert_eq!(FoldedPurges::from_rows(disk, folded.floor()), folded);
            if let Some(items) = folded.purged_after(known) {
                for (seq, operation) in (1..).zip(&log) {
                    assert!(seq <= known || covers(&items, operation), "{seq}: {operation:?}");
                }
            } else {
                assert!(known < folded.floor());
            }
        }
    }

    #[test]
    fn known_purges_are_not_repeated() {
        let mut folded = FoldedPurges::default();
        folded.fold(&operation(1, false), 1, 10);
        folded.fold(&operation(2, false), 2, 10);
        let tag = |n: u8| SnapItem { selectors: operation(n, false).selectors, soft: false };
        assert_eq!(folded.purged_after(1), Some(vec![tag(2)]));
        folded.fold(&operation(1, false), 3, 10); // again: only the newest entry counts
        assert_eq!(folded.purged_after(2), Some(vec![tag(1)]));
        assert_eq!(folded.purged_after(3), Some(Vec::new()));
    }
}
