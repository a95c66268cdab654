//! Maps positions in the purge stream to this edge's own purge numbers.
//!
//! Each edge numbers purges on its own, but all follow one stream, so they can exchange positions.
//! A child edge sends its shield the position that it requires ([`Cursors::required_cursor`]). The
//! shield checks whether it has reached it ([`Cursors::wait_until_applied`]), and reports its
//! position at the time of the fetch ([`Cursors::cursor_for_stamp`]). The child converts that to
//! its own numbers ([`Cursors::stamp_for_cursor`]).
//!
//! # Invariants
//! - A position is announced before its purges are applied: a reader that has seen a purge's number
//!   requires at least its position. Requiring too much costs a fetch; requiring too little would
//!   return old content.
//! - A position is marked as passed only after all purges up to it were applied.
//! - An unknown position is reported as unknown, and callers choose the safe side.
//! - Bounded: the oldest positions are dropped.
//!
//! Cursors are opaque here: `meridian_control_wire` compares them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use meridian_control_wire::cursor::Cursor;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

pub struct Cursors {
    table: Mutex<Table>,
    /// Incremented for each newly applied position, to wake waiters.
    passed: watch::Sender<u64>,
    max_positions: usize,
}

#[derive(Debug, Default)]
struct Table {
    /// Applied positions, oldest first.
    positions: VecDeque<LogPosition>,
    /// Index of each cursor in `positions`, counted from `first`.
    by_cursor: HashMap<Cursor, u64>,
    first: u64,
    /// Set while the purges of the next position are being applied: all purges before it have at
    /// most this number.
    announced: Option<u64>,
    required: Option<Cursor>,
    /// A snapshot up to this position is only partly applied.
    unfinished: Option<Cursor>,
}

#[derive(Debug)]
struct LogPosition {
    cursor: Cursor,
    /// Number of purges applied before this position.
    before: u64,
    /// Number of purges applied once this position was reached. No purge up to it has a higher
    /// number.
    after: u64,
}

impl Table {
    fn newest(&self) -> Option<&Cursor> {
        self.positions.back().map(|position| &position.cursor)
    }

    fn has_applied(&self, cursor: &Cursor) -> bool {
        let covers = |newest: &Cursor| newest.covers(cursor) == Some(true);
        self.by_cursor.contains_key(cursor) || self.newest().is_some_and(covers)
    }

    fn remove_oldest(&mut self) {
        let Some(oldest) = self.positions.pop_front() else { return };
        if self.by_cursor.get(&oldest.cursor) == Some(&self.first) {
            self.by_cursor.remove(&oldest.cursor);
        }
        self.first += 1;
    }
}

impl Cursors {
    /// Remembers at most `max_positions` positions.
    pub fn new(max_positions: usize) -> Self {
        Self { table: Mutex::default(), passed: watch::Sender::new(0), max_positions }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Call it before applying the purges up to `cursor`; `applied` counts the purges so far.
    pub fn announce(&self, cursor: &Cursor, applied: u64) {
        let mut table = self.table();
        table.announced = Some(applied);
        table.required = Some(cursor.clone());
    }

    /// Call it before applying a snapshot up to `cursor`. `reset` drops all earlier positions.
    pub fn begin_snapshot(&self, cursor: &Cursor, applied: u64, reset: bool) {
        self.announce(cursor, applied);
        let mut table = self.table();
        table.unfinished = Some(cursor.clone());
        if reset {
            table.positions.clear();
            table.by_cursor.clear();
        }
    }

    /// Records that all purges up to `cursor` are applied, `applied` in total.
    pub fn mark_applied(&self, cursor: &Cursor, applied: u64) {
        let mut table = self.table();
        let before = table.announced.take().unwrap_or(applied);
        let completes = |snapshot: &Cursor| cursor.covers(snapshot) == Some(true);
        if table.unfinished.as_ref().is_some_and(completes) {
            table.unfinished = None;
        }
        if table.by_cursor.contains_key(cursor) {
            return; // a repeated position keeps its first mapping
        }
        if table.positions.len() >= self.max_positions {
            table.remove_oldest();
        }
        let number = table.first + table.positions.len() as u64;
        table.by_cursor.insert(cursor.clone(), number);
        table.positions.push_back(LogPosition { cursor: cursor.clone(), before, after: applied });
        drop(table);
        self.passed.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// The position that covers every purge whose number any reader has seen. Take the stamp first.
    /// `None` if there was no purge.
    pub fn required_cursor(&self) -> Option<Cursor> {
        let table = self.table();
        table.unfinished.as_ref().or(table.required.as_ref()).cloned()
    }

    /// Whether everything up to `cursor` is known to be applied here.
    pub fn has_applied(&self, cursor: &Cursor) -> bool {
        self.table().has_applied(cursor)
    }

    /// Like [`Cursors::has_applied`], after waiting up to `limit`.
    pub async fn wait_until_applied(&self, cursor: &Cursor, limit: Duration) -> bool {
        let mut passed = self.passed.subscribe();
        let reached = timeout(limit, passed.wait_for(|_| self.has_applied(cursor))).await;
        matches!(reached, Ok(Ok(_)))
    }

    /// The last position whose purges are reflected in a fetch with `stamp`.
    pub fn cursor_for_stamp(&self, stamp: u64) -> Option<Cursor> {
        let table = self.table();
        let end = table.positions.partition_point(|position| position.after <= stamp);
        table.positions.get(end.checked_sub(1)?).map(|position| position.cursor.clone())
    }

    /// The highest purge number reflected in a response fetched at `cursor`; [`u64::MAX`] while no
    /// purge has followed it. `None` if unknown.
    pub fn stamp_for_cursor(&self, cursor: &Cursor) -> Option<u64> {
        let table = self.table();
        let number = *table.by_cursor.get(cursor)?;
        let index = usize::try_from(number.checked_sub(table.first)?).ok()?;
        let next =
            table.positions.get(index + 1).map(|position| position.before).or(table.announced);
        Some(next.unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(n: usize) -> Cursor {
        format!("c{n}").parse().unwrap()
    }

    /// The stream delivers purge number `n` at position `n`.
    fn purge(cursors: &Cursors, n: usize) {
        cursors.announce(&cursor(n), n as u64 - 1);
        cursors.mark_applied(&cursor(n), n as u64);
    }

    #[test]
    fn needs_a_purge_before_it_is_applied() {
        let cursors = Cursors::new(100);
        assert_eq!(cursors.required_cursor(), None);
        purge(&cursors, 1);
        cursors.announce(&cursor(2), 1);
        assert_eq!(cursors.required_cursor(), Some(cursor(2)));
        assert!(cursors.has_applied(&cursor(1)) && !cursors.has_applied(&cursor(2)));
        // An answer fetched at the first position does not include the second purge.
        assert_eq!(cursors.stamp_for_cursor(&cursor(1)), Some(1));
        cursors.mark_applied(&cursor(2), 2);
        assert!(cursors.has_applied(&cursor(2)));
        assert_eq!(cursors.stamp_for_cursor(&cursor(2)), Some(u64::MAX));
    }

    #[test]
    fn positions_and_stamps_convert_both_ways() {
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
        // shield fetched at the earlier position is not older, because these requests went through
        // it.
        cursors.announce(&cursor(6), 7);
        cursors.mark_applied(&cursor(6), 8);
        assert_eq!(cursors.stamp_for_cursor(&cursor(5)), Some(7));
        assert_eq!(cursors.cursor_for_stamp(7), Some(cursor(5)));
    }

    #[test]
    fn repeated_positions_change_nothing() {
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
        assert_eq!(cursors.table().positions.len(), 1);
        assert_eq!(cursors.stamp_for_cursor(&cursor(1)), Some(u64::MAX));
    }

    #[test]
    fn needs_an_interrupted_snapshot_until_it_is_complete() {
        let cursors = Cursors::new(100);
        purge(&cursors, 1);
        cursors.begin_snapshot(&cursor(9), 1, false);
        purge(&cursors, 2); // another replica continues from the first position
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
    fn forgets_the_oldest_positions() {
        let cursors = Cursors::new(16);
        for n in 1..=50 {
            purge(&cursors, n);
        }
        let table = cursors.table();
        assert_eq!((table.positions.len(), table.by_cursor.len()), (16, 16));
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
        let position = cursor(1);
        let waits = cursors.wait_until_applied(&position, Duration::from_secs(30));
        let (reached, ()) = tokio::join!(waits, passes);
        assert!(reached);
        assert!(!cursors.wait_until_applied(&cursor(2), Duration::from_millis(1)).await);
    }
}
