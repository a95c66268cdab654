//! Purges that have left the log: the newest entry of each selector. Pure state.
//!
//! # Invariants
//! - A reader that has everything up to some entry gets every selector purged after it, or learns
//!   that the list is incomplete: never too little.
//! - The number of selectors never exceeds the limit.
//! - A tag that was purged in one site stays limited to that site.
//! - A purge that keeps immutable responses never replaces one that does not.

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
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) except_immutable: bool,
    /// The site that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) site: Option<String>,
}

/// The key of a target's row, as JSON.
///
/// The key of a tag starts with its entry number. Rows that earlier releases stored have none, and
/// sort after all that have one.
#[derive(Serialize)]
pub(crate) struct RowKey<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    #[serde(flatten)]
    target: &'a PurgeTarget,
}

impl PurgeTarget {
    pub(crate) fn to_row_key(&self, seq: u64) -> RowKey<'_> {
        let at = matches!(self.selector, Selector::Tag(_)).then(|| format!("{seq:020}"));
        RowKey { at, target: self }
    }
}

/// A change to store on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FoldEdit {
    Put(Arc<PurgeTarget>, u64),
    Remove(Arc<PurgeTarget>, u64),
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
            let target = PurgeTarget {
                selector: selector.clone(),
                soft: operation.soft,
                except_immutable: operation.except_immutable,
                site: operation.site.clone(),
            };
            self.fold_target(target, seq, &mut edits);
        }
        self.remove_oldest(max, &mut edits);
        edits
    }

    /// Adds the folded purges of another replica, as if all had happened at `seq`.
    pub(crate) fn join(&mut self, other: &Self, seq: u64, max: usize) -> Vec<FoldEdit> {
        if other.floor > 0 {
            self.raise_floor(seq);
        }
        let mut edits = Vec::new();
        for (_, target) in &other.by_seq {
            self.fold_target(PurgeTarget::clone(target), seq, &mut edits);
            self.remove_oldest(max, &mut edits);
        }
        edits
    }

    fn fold_target(&mut self, target: PurgeTarget, seq: u64, edits: &mut Vec<FoldEdit>) {
        if !target.soft && !target.except_immutable && target.selector == Selector::All {
            // A reader that misses this purge drops everything, so earlier ones add nothing.
            self.newest.clear();
            for (seq, earlier) in std::mem::take(&mut self.by_seq) {
                edits.push(FoldEdit::Remove(earlier, seq));
            }
        }
        if !target.soft {
            // A hard purge includes a soft one.
            self.remove(&PurgeTarget { soft: true, ..target.clone() }, edits);
        }
        if target.site.is_some() {
            // The older row for all sites may lack its number, and would then sort last.
            let unlimited = PurgeTarget { site: None, ..target.clone() };
            if let Some(before) = self.newest.get(&unlimited).copied() {
                self.put(Arc::new(unlimited), before, edits);
            }
        }
        self.put(Arc::new(target), seq, edits);
    }

    fn remove_oldest(&mut self, max: usize, edits: &mut Vec<FoldEdit>) {
        while self.newest.len() > max {
            let Some((seq, oldest)) = self.by_seq.first().cloned() else { break };
            self.remove(&oldest, edits);
            self.raise_floor(seq);
        }
    }

    /// Records that purges up to entry `seq` may be missing, so earlier readers can no longer get a
    /// complete list.
    pub(crate) fn raise_floor(&mut self, seq: u64) {
        self.floor = self.floor.max(seq);
    }

    fn put(&mut self, target: Arc<PurgeTarget>, seq: u64, edits: &mut Vec<FoldEdit>) {
        self.remove(&target, edits);
        self.newest.insert(Arc::clone(&target), seq);
        self.by_seq.insert((seq, Arc::clone(&target)));
        edits.push(FoldEdit::Put(target, seq));
    }

    fn remove(&mut self, target: &PurgeTarget, edits: &mut Vec<FoldEdit>) {
        if let Some((target, seq)) = self.newest.remove_entry(target) {
            self.by_seq.remove(&(seq, Arc::clone(&target)));
            edits.push(FoldEdit::Remove(target, seq));
        }
    }

    /// Everything purged after `seq`; `None` if that is not completely known.
    pub(crate) fn purged_after(&self, seq: u64) -> Option<Vec<SnapItem>> {
        let item = |target: &PurgeTarget| SnapItem {
            selectors: vec![target.selector.clone()],
            soft: target.soft,
            except_immutable: target.except_immutable,
            site: target.site.clone(),
            seq: None,
        };
        let newer = self.by_seq.iter().filter(|(at, _)| *at > seq);
        (seq >= self.floor).then(|| newer.map(|(_, target)| item(target)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_wire::frame::SnapItem;
    use meridian_control_wire::operation::Operation;
    use meridian_control_wire::selector::Selector;
    use proptest::prelude::{any, proptest};

    use super::{FoldEdit, FoldedPurges, PurgeTarget};

    /// The table on disk, in the order of its keys.
    #[derive(Default)]
    struct Rows(BTreeMap<Vec<u8>, u64>);

    impl Rows {
        fn apply(&mut self, edits: Vec<FoldEdit>) {
            for edit in edits {
                match edit {
                    FoldEdit::Put(target, seq) => {
                        self.0.insert(to_json(&target.to_row_key(seq)), seq);
                    }
                    FoldEdit::Remove(target, seq) => {
                        self.0.remove(&to_json(&target.to_row_key(seq)));
                        self.0.remove(&to_json(&*target));
                    }
                }
            }
        }

        /// Earlier releases do not know sites.
        fn load(&self, floor: u64, knows_sites: bool) -> FoldedPurges {
            let rows = self.0.iter().map(|(key, seq)| {
                let mut target: PurgeTarget = serde_json::from_slice(key).unwrap();
                target.site.take_if(|_| !knows_sites);
                (target, *seq)
            });
            FoldedPurges::from_rows(rows, floor)
        }
    }

    fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
        serde_json::to_vec(value).unwrap()
    }

    fn in_site(site: &str, tag: u8) -> Operation {
        Operation { site: Some(site.to_owned()), ..operation(tag, false) }
    }

    fn operation(tag: u8, soft: bool) -> Operation {
        let selector =
            if tag == 0 { Selector::All } else { Selector::Tag(format!("t{}", tag % 8)) };
        Operation {
            id: "i".into(),
            selectors: vec![selector],
            soft,
            except_immutable: false,
            site: None,
            at_ms: 0,
            retry_window_ms: 0,
        }
    }

    /// Whether applying `items` has at least the effect of `operation`.
    fn covers(items: &[SnapItem], operation: &Operation) -> bool {
        operation.selectors.iter().all(|selector| {
            items.iter().any(|item| {
                let same = item.selectors.contains(selector) || item.selectors == [Selector::All];
                let has_site = item.site.is_none() || item.site == operation.site;
                let has_reach = !item.except_immutable || operation.except_immutable;
                same && has_site && has_reach && (!item.soft || operation.soft)
            })
        })
    }

    proptest! {
        #[test]
        fn readers_get_every_missed_purge(
            log in proptest::collection::vec((0..12_u8, any::<bool>(), any::<bool>(), 0..3_u8), 1..60),
            most in 1..10_usize,
            known in 0..60_u64,
        ) {
            let mut folded = FoldedPurges::default();
            let mut disk = Rows::default();
            let log: Vec<Operation> = log.into_iter().map(|(tag, soft, except_immutable, site)| {
                let site = (tag > 0 && site > 0).then(|| format!("s{site}"));
                Operation { site, except_immutable, ..operation(tag, soft) }
            }).collect();
            for (seq, operation) in (1..).zip(&log) {
                disk.apply(folded.fold(operation, seq, most));
                assert!(folded.newest.len() <= most && folded.by_seq.len() == folded.newest.len());
            }
            // The edits describe exactly the state in memory.
            assert_eq!(disk.load(folded.floor(), true), folded);
            for knows_sites in [true, false] {
                if let Some(items) = disk.load(folded.floor(), knows_sites).purged_after(known) {
                    for (seq, operation) in (1..).zip(&log) {
                        assert!(seq <= known || covers(&items, operation), "{seq}: {operation:?}");
                    }
                } else {
                    assert!(known < folded.floor());
                }
            }
        }
    }

    #[test]
    fn a_purge_that_keeps_immutable_responses_stays_beside_a_plain_one() {
        let mut folded = FoldedPurges::default();
        folded.fold(&operation(0, false), 1, 10);
        folded.fold(&Operation { except_immutable: true, ..operation(0, false) }, 2, 10);
        let list_after = |seq| -> Vec<bool> {
            folded.purged_after(seq).unwrap().iter().map(|item| item.except_immutable).collect()
        };
        assert_eq!((list_after(0), list_after(1)), (vec![false, true], vec![true]));
    }

    #[test]
    fn tags_stay_limited_to_their_sites() {
        let mut folded = FoldedPurges::default();
        folded.fold(&in_site("blog", 1), 1, 10);
        folded.fold(&in_site("shop", 1), 2, 10);
        let mut joined = FoldedPurges::default();
        joined.join(&folded, 5, 10);
        for folded in [folded, joined] {
            let sites = folded.purged_after(0).unwrap().into_iter().map(|item| item.site.unwrap());
            assert_eq!(sites.collect::<Vec<_>>(), ["blog", "shop"]);
        }
    }

    #[test]
    fn rows_survive_an_upgrade_and_a_rollback() {
        let earlier_key = br#"{"selector":{"tag":"t1"},"soft":false}"#.to_vec();
        let has_tag_after = |disk: &Rows, knows_sites, seq| {
            covers(&disk.load(0, knows_sites).purged_after(seq).unwrap(), &operation(1, false))
        };
        let mut disk = Rows([(earlier_key.clone(), 1)].into());
        let mut folded = disk.load(0, true);
        disk.apply(folded.fold(&in_site("shop", 1), 2, 10));
        assert!(has_tag_after(&disk, true, 0) && !has_tag_after(&disk, true, 1));
        assert!(has_tag_after(&disk, false, 1), "the earlier release purges all sites");
        disk.0.insert(earlier_key, 3);
        assert!(has_tag_after(&disk, false, 2) && has_tag_after(&disk, true, 2));
    }

    #[test]
    fn known_purges_are_not_repeated() {
        let mut folded = FoldedPurges::default();
        folded.fold(&operation(1, false), 1, 10);
        folded.fold(&operation(2, false), 2, 10);
        let tag = |n| SnapItem {
            selectors: operation(n, false).selectors,
            soft: false,
            except_immutable: false,
            site: None,
            seq: None,
        };
        assert_eq!(folded.purged_after(1), Some(vec![tag(2)]));
        folded.fold(&operation(1, false), 3, 10); // again: only the newest entry counts
        assert_eq!(folded.purged_after(2), Some(vec![tag(1)]));
        assert_eq!(folded.purged_after(3), Some(Vec::new()));
    }
}
