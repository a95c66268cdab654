//! Converts between cursors and this edge's epochs, which [`crate::purge`] explains.
//!
//! Edges share no epochs, so they exchange cursors when one fetches from another:
//! 1. The child sends its shield the cursor that it requires ([`Cursors::required_cursor`]).
//! 2. The shield waits until it has applied that ([`Cursors::wait_until_applied`]).
//! 3. It reports the stamp of its response as a cursor ([`Cursors::cursor_for_stamp`]).
//! 4. The child converts that to a stamp of its own ([`Cursors::stamp_for_cursor`]).
//!
//! # Invariants
//! - A cursor is announced before its purges are applied: a reader that has seen a purge's epoch
//!   requires at least its cursor. Requiring too much costs a fetch; requiring too little would
//!   return old content.
//! - A site change is required only if it purges the site, so a lagging parent stays in use after
//!   any other change.
//! - A cursor is marked as applied only after all purges up to it were applied.
//! - An unknown cursor is reported as unknown, and callers choose the safe side.
//! - Bounded: the oldest cursors are dropped.
//!
//! # Limits
//! - With `purges=cp,config=ap`, sites have no cursor. A parent with another version of a site is
//!   then recognised only by the site's fingerprint, which does not show a reverted change.
//! - With AP, all replicas can lose an operation that one edge has applied. Parents never reach its
//!   cursor, and it reports `tier_bypassed` until all replicas are reachable. It then gets a
//!   snapshot, as after a restore.
//!
//! `meridian_control_wire` compares cursors, across elections by the [`Lineage`] of the log.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::lineage::Lineage;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

/// The time in which all edges find a restored control plane.
const RETURN_TIME: Duration = Duration::from_secs(5);

pub struct Cursors {
    table: Mutex<Table>,
    /// Incremented for each newly applied cursor or lineage, to wake waiters.
    changes: watch::Sender<u64>,
    capacity: usize,
}

#[derive(Debug, Default)]
struct Table {
    /// Applied cursors, oldest first.
    applied: VecDeque<AppliedCursor>,
    /// Index of each cursor in `applied`, counted from `first`.
    by_cursor: HashMap<Cursor, u64>,
    first: u64,
    /// Set while the purges of the next cursor are being applied: all purges before it have at
    /// most this epoch.
    announced: Option<u64>,
    required: Option<Cursor>,
    /// `required` is the end of a snapshot or batch that is only partly applied, so the stream may
    /// still deliver earlier cursors.
    is_unfinished: bool,
    /// The end of the batch whose site changes are being applied.
    batch_end: Option<Cursor>,
    lineage: Lineage,
    /// The last replaced lineage that included the edge's cursor.
    previous_lineage: Lineage,
    former: Option<FormerLog>,
    /// Until then, the edge still requires its cursor in the former log, unless it applies a purge. A
    /// parent that has not returned yet would bypass its cache for one in the new log.
    interim_until: Option<Instant>,
}

/// The log that the edge followed before a restore. Children that have not returned yet still require
/// its cursors.
#[derive(Debug)]
struct FormerLog {
    newest: Cursor,
    required: Option<Cursor>,
    lineage: Lineage,
}

impl FormerLog {
    fn has_applied(&self, cursor: &Cursor) -> bool {
        self.required.as_ref() == Some(cursor)
            || self.lineage.covers(&self.newest, cursor) == Some(true)
    }
}

#[derive(Debug)]
struct AppliedCursor {
    cursor: Cursor,
    /// The epoch before the purges up to this cursor.
    before: u64,
    /// The epoch after them.
    after: u64,
}

impl Table {
    fn newest(&self) -> Option<&Cursor> {
        self.applied.back().map(|entry| &entry.cursor)
    }

    fn covers(&self, ours: &Cursor, theirs: &Cursor) -> bool {
        self.lineage.covers(ours, theirs) == Some(true)
    }

    fn has_applied(&self, cursor: &Cursor) -> bool {
        self.by_cursor.contains_key(cursor)
            || self.newest().is_some_and(|newest| self.covers(newest, cursor))
            || self.former.as_ref().is_some_and(|former| former.has_applied(cursor))
    }

    /// The index of `cursor`, or of the last cursor that it covers: an edge that follows another
    /// replica may have another cursor for the same purges.
    fn find_index(&self, cursor: &Cursor) -> Option<usize> {
        if let Some(index) = self.by_cursor.get(cursor) {
            return usize::try_from(index.checked_sub(self.first)?).ok();
        }
        let is_covered = |entry: &AppliedCursor| self.covers(cursor, &entry.cursor);
        let index = self.applied.partition_point(is_covered).checked_sub(1)?;
        self.applied.get(index).is_some_and(is_covered).then_some(index)
    }

    /// Raises the required cursor to include `cursor`. It never goes back within one history.
    fn require(&mut self, cursor: &Cursor) {
        self.interim_until = None;
        self.required = Some(match &self.required {
            Some(required) if self.covers(required, cursor) => return,
            Some(required) => required.merge(cursor),
            None => cursor.clone(),
        });
    }

    fn announce(&mut self, cursor: &Cursor, epoch: u64) {
        self.announced.get_or_insert(epoch);
        self.require(cursor);
    }

    fn begin_snapshot(&mut self, cursor: &Cursor, epoch: u64, reset: bool) {
        if reset {
            self.applied.clear();
            self.by_cursor.clear();
            self.required = None;
        }
        self.announce(cursor, epoch);
        self.is_unfinished = true;
    }

    /// Ends an unfinished snapshot or batch once the stream is at `cursor`, unless that is before it.
    fn check_finished(&mut self, cursor: &Cursor) {
        let Some(required) = self.required.as_ref().filter(|_| self.is_unfinished) else { return };
        let covers = self.lineage.covers(cursor, required);
        self.is_unfinished = covers == Some(false);
        if covers.is_none() {
            // The log may have been restored, and then no parent would ever reach that cursor.
            self.required = Some(cursor.clone());
        }
    }

    fn remove_oldest(&mut self) {
        let Some(oldest) = self.applied.pop_front() else { return };
        if self.by_cursor.get(&oldest.cursor) == Some(&self.first) {
            self.by_cursor.remove(&oldest.cursor);
        }
        self.first += 1;
    }
}

impl Cursors {
    /// Remembers at most `capacity` cursors.
    pub fn new(capacity: usize) -> Self {
        Self { table: Mutex::default(), changes: watch::Sender::new(0), capacity }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Makes the cursors of the incarnations in `lineage` comparable.
    pub fn set_lineage(&self, lineage: Lineage) {
        let mut table = self.table();
        let previous = std::mem::replace(&mut table.lineage, lineage);
        if table.newest().is_some_and(|newest| previous.find_seq(newest).is_some()) {
            table.previous_lineage = previous;
        }
        drop(table);
        self.wake_waiters();
    }

    fn wake_waiters(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Call it before applying the purges up to `cursor`, with the current `epoch`.
    pub fn announce(&self, cursor: &Cursor, epoch: u64) {
        self.table().announce(cursor, epoch);
    }

    /// Runs `apply`, which applies site changes up to `end`. If it purges a site, `end` is required.
    pub fn run_batch<T>(&self, end: Option<Cursor>, apply: impl FnOnce() -> T) -> T {
        self.table().batch_end = end;
        let result = apply();
        self.table().batch_end = None;
        result
    }

    /// Call it before purging a changed site. Outside a batch, the change has arrived earlier, and
    /// has waited for its code or encryption key.
    pub fn announce_site_purge(&self, epoch: u64) {
        let mut table = self.table();
        if let Some(end) = table.batch_end.clone() {
            table.announce(&end, epoch);
            table.is_unfinished = true;
        } else if let Some(newest) = table.newest().cloned()
            && table.announced.is_none()
        {
            table.require(&newest);
        }
    }

    /// Call it before applying a snapshot up to `cursor`. `reset` drops all earlier cursors.
    pub fn begin_snapshot(&self, cursor: &Cursor, epoch: u64, reset: bool) {
        self.table().begin_snapshot(cursor, epoch, reset);
    }

    /// Like [`Self::begin_snapshot`], if `cursor` belongs to another log than `own`, the edge's cursor.
    /// Returns how many leading entries of that log the edge has already applied.
    pub fn begin_restore(&self, own: &Cursor, cursor: &Cursor, epoch: u64, now: Instant) -> u64 {
        let mut table = self.table();
        // A log with a single incarnation sends no lineage.
        let has_new_lineage = table.lineage.find_seq(cursor).is_some();
        let lineage =
            if has_new_lineage { &table.previous_lineage } else { &table.lineage }.clone();
        let shared = if has_new_lineage { table.lineage.count_shared(own, &lineage) } else { 0 };
        // Unfinished: a site of the new log has already caused a purge.
        let required = table.required.clone().filter(|_| !table.is_unfinished);
        table.begin_snapshot(cursor, epoch, true);
        table.interim_until = required.is_some().then(|| now + RETURN_TIME);
        table.former = Some(FormerLog { newest: own.clone(), required, lineage });
        shared
    }

    /// Requires the cursor in the restored log from now on. Call it before a purge of the snapshot.
    pub fn end_interim(&self) {
        self.table().interim_until = None;
    }

    /// Like [`Self::end_interim`], once the other edges have had time to return. Call it regularly.
    pub fn expire_interim(&self, now: Instant) {
        self.table().interim_until.take_if(|until| *until <= now);
    }

    /// Whether `required` is from before a restore. A parent that has reached it confirms nothing.
    pub fn is_before_restore(&self, required: &Cursor) -> bool {
        let table = self.table();
        let former = table.former.as_ref().and_then(|former| former.required.as_ref());
        former == Some(required) && former != table.required.as_ref()
    }

    /// Records that all purges up to `cursor` are applied, which has led to `epoch`.
    pub fn mark_applied(&self, cursor: &Cursor, epoch: u64) {
        let mut table = self.table();
        let before = table.announced.unwrap_or(epoch);
        table.check_finished(cursor);
        if !table.is_unfinished {
            table.announced = None;
        }
        if table.by_cursor.contains_key(cursor) {
            return; // a repeated cursor keeps its first mapping
        }
        if table.applied.len() >= self.capacity {
            table.remove_oldest();
        }
        let index = table.first + table.applied.len() as u64;
        table.by_cursor.insert(cursor.clone(), index);
        table.applied.push_back(AppliedCursor { cursor: cursor.clone(), before, after: epoch });
        drop(table);
        self.wake_waiters();
    }

    /// The cursor that covers every purge whose epoch any reader has seen. Take the stamp first.
    /// `None` if there was no purge.
    pub fn required_cursor(&self) -> Option<Cursor> {
        let table = self.table();
        match &table.former {
            Some(former) if table.interim_until.is_some() => former.required.clone(),
            _ => table.required.clone(),
        }
    }

    /// The cursor in a restored log, while [`Self::required_cursor`] is still in the former one.
    pub fn restored_cursor(&self) -> Option<Cursor> {
        let table = self.table();
        table.interim_until.and_then(|_| table.required.clone())
    }

    /// Whether everything up to `cursor` is known to be applied here.
    pub fn has_applied(&self, cursor: &Cursor) -> bool {
        self.table().has_applied(cursor)
    }

    /// Like [`Cursors::has_applied`], after waiting up to `limit`.
    pub async fn wait_until_applied(&self, cursor: &Cursor, limit: Duration) -> bool {
        let mut changes = self.changes.subscribe();
        let reached = timeout(limit, changes.wait_for(|_| self.has_applied(cursor))).await;
        matches!(reached, Ok(Ok(_)))
    }

    /// The last cursor whose purges are reflected in a fetch with `stamp`.
    pub fn cursor_for_stamp(&self, stamp: u64) -> Option<Cursor> {
        let table = self.table();
        let end = table.applied.partition_point(|entry| entry.after <= stamp);
        table.applied.get(end.checked_sub(1)?).map(|entry| entry.cursor.clone())
    }

    /// The highest epoch reflected in a response fetched at `cursor`; [`u64::MAX`] while no
    /// purge has followed it. `None` if unknown.
    pub fn stamp_for_cursor(&self, cursor: &Cursor) -> Option<u64> {
        let table = self.table();
        let index = table.find_index(cursor)?;
        let next = table.applied.get(index + 1).map(|entry| entry.before).or(table.announced);
        Some(next.unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::cursor::{CursorData, CursorPosition};

    use super::*;

    fn entry(incarnation: u64, seq: u64) -> Cursor {
        CursorData { cluster: [1; 16], incarnation, at: CursorPosition::Seq(seq) }.encode()
    }

    /// Incarnation 2 follows entry `end` of incarnation 1.
    fn lineage(end: u64) -> Lineage {
        Lineage { cluster: [1; 16], current: 2, ends: [(1, end)].into() }
    }

    fn purge_at(cursors: &Cursors, cursor: &Cursor, epoch: u64) {
        cursors.announce(cursor, epoch - 1);
        cursors.mark_applied(cursor, epoch);
    }

    fn cursor(n: usize) -> Cursor {
        format!("c{n}").parse().unwrap()
    }

    /// The stream delivers purge `n` at cursor `n`.
    fn purge(cursors: &Cursors, n: usize) {
        purge_at(cursors, &cursor(n), n as u64);
    }

    #[test]
    fn needs_a_purge_before_it_is_applied() {
        let cursors = Cursors::new(100);
        assert_eq!(cursors.required_cursor(), None);
        purge(&cursors, 1);
        cursors.announce(&cursor(2), 1);
        assert_eq!(cursors.required_cursor(), Some(cursor(2)));
        assert!(cursors.has_applied(&cursor(1)) && !cursors.has_applied(&cursor(2)));
        // An answer fetched at the first cursor does not include the second purge.
        assert_eq!(cursors.stamp_for_cursor(&cursor(1)), Some(1));
        cursors.mark_applied(&cursor(2), 2);
        assert!(cursors.has_applied(&cursor(2)));
        assert_eq!(cursors.stamp_for_cursor(&cursor(2)), Some(u64::MAX));
    }

    #[test]
    fn cursors_and_stamps_convert_both_ways() {
        let cursors = Cursors::new(100);
        for n in 1..=5 {
            purge(&cursors, n);
        }
        for n in 1..=4 {
            assert_eq!(cursors.cursor_for_stamp(n as u64), Some(cursor(n)));
            assert_eq!(cursors.stamp_for_cursor(&cursor(n)), Some(n as u64));
        }
        assert_eq!(cursors.cursor_for_stamp(0), None);
        assert_eq!(cursors.cursor_for_stamp(99), Some(cursor(5)));
        assert_eq!(cursors.stamp_for_cursor(&cursor(6)), None);
        // This edge's own purges (6 and 7) come between those of the stream. An answer that a
        // shield fetched at the earlier cursor is not older, because these requests went through
        // it.
        cursors.announce(&cursor(6), 7);
        cursors.mark_applied(&cursor(6), 8);
        assert_eq!(cursors.stamp_for_cursor(&cursor(5)), Some(7));
        assert_eq!(cursors.cursor_for_stamp(7), Some(cursor(5)));
    }

    #[test]
    fn repeated_cursors_change_nothing() {
        let cursors = Cursors::new(100);
        purge(&cursors, 1);
        cursors.mark_applied(&cursor(1), 4);
        purge(&cursors, 2);
        cursors.mark_applied(&cursor(1), 2);
        assert_eq!(
            cursors.stamp_for_cursor(&cursor(1)),
            Some(1),
            "told once more, it says no more"
        );
        let cursors = Cursors::new(100);
        purge(&cursors, 1);
        cursors.mark_applied(&cursor(1), 4);
        assert_eq!(cursors.required_cursor(), Some(cursor(1)));
        assert_eq!(cursors.table().applied.len(), 1);
        assert_eq!(cursors.stamp_for_cursor(&cursor(1)), Some(u64::MAX));
    }

    #[test]
    fn needs_an_interrupted_snapshot_until_it_is_complete() {
        let cursor = |n| entry(1, n);
        let purge = |cursors: &Cursors, n| purge_at(cursors, &cursor(n), n);
        let cursors = Cursors::new(100);
        purge(&cursors, 1);
        cursors.begin_snapshot(&cursor(9), 1, false);
        purge(&cursors, 2); // another replica continues from the first cursor
        assert_eq!(cursors.required_cursor(), Some(cursor(9)));
        cursors.begin_snapshot(&cursor(12), 2, true);
        assert_eq!(cursors.required_cursor(), Some(cursor(12)));
        assert!(!cursors.has_applied(&cursor(1)) && cursors.stamp_for_cursor(&cursor(1)).is_none());
        cursors.mark_applied(&cursor(12), 5);
        assert!(cursors.has_applied(&cursor(12)));
        purge(&cursors, 13);
        assert_eq!(cursors.required_cursor(), Some(cursor(13)));
    }

    #[test]
    fn compares_across_elections_but_not_with_other_histories() {
        let cursors = Cursors::new(100);
        cursors.set_lineage(lineage(7));
        purge_at(&cursors, &entry(2, 6), 1);
        assert!(cursors.has_applied(&entry(1, 6)) && !cursors.has_applied(&entry(1, 7)));
        purge_at(&cursors, &entry(2, 20), 2);
        assert!(cursors.has_applied(&entry(1, 7)));
        assert_eq!(cursors.stamp_for_cursor(&entry(1, 7)), Some(1));
        assert_eq!(cursors.stamp_for_cursor(&entry(1, 5)), None);
        let other_cluster = CursorData { cluster: [9; 16], ..entry(1, 7).decode().unwrap() };
        for foreign in [entry(1, 8), entry(3, 7), other_cluster.encode()] {
            assert!(!cursors.has_applied(&foreign), "{:?}", foreign.decode());
            assert_eq!(cursors.stamp_for_cursor(&foreign), None);
        }
    }

    #[test]
    fn an_interrupted_snapshot_outlasts_an_election_but_not_a_restore() {
        for (end, want) in [(9, entry(1, 9)), (4, entry(2, 5))] {
            let cursors = Cursors::new(100);
            cursors.begin_snapshot(&entry(1, 9), 0, false);
            cursors.set_lineage(lineage(end));
            cursors.mark_applied(&entry(2, 5), 1);
            assert_eq!(cursors.required_cursor(), Some(want));
            purge_at(&cursors, &entry(2, 10), 2);
            assert_eq!(cursors.required_cursor(), Some(entry(2, 10)));
        }
    }

    #[test]
    fn a_snapshot_of_another_ap_replica_lowers_no_requirement() {
        let vector = |a, b| {
            let at = CursorPosition::Vv([("a".to_owned(), a), ("b".to_owned(), b)].into());
            CursorData { cluster: [0; 16], incarnation: 0, at }.encode()
        };
        let cursors = Cursors::new(100);
        purge_at(&cursors, &vector(5, 1), 1);
        cursors.begin_snapshot(&vector(2, 9), 1, false);
        assert_eq!(cursors.required_cursor(), Some(vector(5, 9)));
    }

    #[test]
    fn needs_a_batch_only_if_it_purges_a_site() {
        let cursors = Cursors::new(100);
        purge_at(&cursors, &entry(1, 1), 1);
        cursors.run_batch(Some(entry(1, 2)), || ());
        cursors.mark_applied(&entry(1, 2), 1);
        assert_eq!(cursors.required_cursor(), Some(entry(1, 1)));
        cursors.run_batch(Some(entry(1, 4)), || cursors.announce_site_purge(1));
        purge_at(&cursors, &entry(1, 3), 3); // a purge within the batch
        assert_eq!(cursors.required_cursor(), Some(entry(1, 4)));
        cursors.mark_applied(&entry(1, 4), 3);
        assert_eq!(cursors.stamp_for_cursor(&entry(1, 3)), Some(1), "before the site's purge");
        cursors.mark_applied(&entry(1, 5), 3);
        cursors.announce_site_purge(3); // a change that has waited for its code
        assert_eq!(cursors.required_cursor(), Some(entry(1, 5)));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn a_restore_keeps_the_former_cursors_in_use_for_a_while() {
        let now = Instant::now();
        let cursors = Cursors::new(100);
        cursors.set_lineage(lineage(7));
        purge_at(&cursors, &entry(2, 9), 1);
        // The copy is from entry 5 of the first incarnation.
        cursors.set_lineage(Lineage { current: 3, ..lineage(5) });
        assert_eq!(cursors.begin_restore(&entry(2, 9), &entry(3, 8), 1, now), 5);
        cursors.mark_applied(&entry(3, 8), 2);
        assert!(cursors.has_applied(&entry(1, 7)) && !cursors.has_applied(&entry(2, 10)));
        cursors.expire_interim(now);
        assert_eq!(cursors.required_cursor(), Some(entry(2, 9)));
        assert!(
            cursors.is_before_restore(&entry(2, 9)) && !cursors.is_before_restore(&entry(3, 8))
        );
        cursors.expire_interim(now + RETURN_TIME);
        assert_eq!(cursors.required_cursor(), Some(entry(3, 8)));

        // A new log, without a lineage.
        assert_eq!(cursors.begin_restore(&entry(3, 8), &entry(4, 1), 2, now), 0);
        cursors.mark_applied(&entry(4, 1), 3);
        purge_at(&cursors, &entry(4, 2), 4);
        assert_eq!(cursors.required_cursor(), Some(entry(4, 2)));
    }

    #[test]
    fn forgets_the_oldest_cursors() {
        let cursors = Cursors::new(16);
        for n in 1..=50 {
            purge(&cursors, n);
        }
        let table = cursors.table();
        assert_eq!((table.applied.len(), table.by_cursor.len()), (16, 16));
        drop(table);
        assert_eq!(cursors.stamp_for_cursor(&cursor(34)), None);
        assert_eq!(cursors.stamp_for_cursor(&cursor(35)), Some(35));
        assert_eq!(cursors.cursor_for_stamp(34), None);
        assert!(!cursors.has_applied(&cursor(34)));
    }

    #[tokio::test]
    async fn wakes_waiting_requests() {
        let cursors = Cursors::new(16);
        let passes = async { purge(&cursors, 1) };
        let first = cursor(1);
        let waits = cursors.wait_until_applied(&first, Duration::from_secs(30));
        let (reached, ()) = tokio::join!(waits, passes);
        assert!(reached);
        assert!(!cursors.wait_until_applied(&cursor(2), Duration::from_millis(1)).await);
    }
}
