//! Decides which cursors belong to this history. Pure state.
//!
//! Each start of a single replica, and each leadership among several, begins an incarnation with a
//! unique number. A cursor names its incarnation. A replica that was restored from a backup does
//! not know later incarnations, and its copy of the last one is shorter. So cursors made after the
//! backup are recognised as foreign, however many entries were accepted since.
//!
//! # Invariants
//! - A cursor is known only if every entry up to it belongs to this history.
//! - Dropping old incarnations makes cursors foreign, never the other way round.

use meridian_control_wire::cursor::{Cursor, CursorData, CursorPosition};
use meridian_control_wire::lineage::Lineage;
use serde::{Deserialize, Serialize};

use crate::store::CursorState;

/// Limit of remembered incarnations; older cursors are foreign.
pub(crate) const MAX_INCARNATIONS: usize = 1_000;

/// A start of a replica, or a leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incarnation {
    pub(crate) id: u64,
    /// The number of the last entry before this incarnation.
    pub(crate) start: u64,
}

/// The incarnations of a history, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Incarnations {
    /// `None` before the first incarnation.
    cluster: Option<[u8; 16]>,
    list: Vec<Incarnation>,
}

impl Incarnations {
    /// Rebuilds the state from the rows on disk.
    pub(crate) fn from_rows(cluster: Option<[u8; 16]>, list: Vec<Incarnation>) -> Self {
        Self { cluster, list }
    }

    /// Begins a new incarnation after the entry `last`. `seed`, from the clock and a random number,
    /// must be unique. Sets the cluster's id unless it has one.
    pub(crate) fn begin(&mut self, cluster: [u8; 16], last: u64, seed: u64) {
        let id = self.list.last().map_or(seed, |entry| seed.max(entry.id.saturating_add(1)));
        let excess = (self.list.len() + 1).saturating_sub(MAX_INCARNATIONS);
        self.list.drain(..excess);
        self.list.push(Incarnation { id, start: last });
        self.cluster.get_or_insert(cluster);
    }

    /// The cluster's id, if there is one.
    pub(crate) fn cluster(&self) -> Option<[u8; 16]> {
        self.cluster
    }

    /// Number of the current incarnation; 0 before the first.
    pub(crate) fn current(&self) -> u64 {
        self.list.last().map_or(0, |entry| entry.id)
    }

    /// All incarnations, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.list.iter().copied()
    }

    /// The cursor of the entry `seq`. Before the first incarnation it belongs to no history.
    pub(crate) fn cursor(&self, seq: u64) -> Cursor {
        let cluster = self.cluster.unwrap_or_default();
        let incarnation = self.current();
        CursorData { cluster, incarnation, at: CursorPosition::Seq(seq) }.encode()
    }

    /// What edges need to compare cursors across incarnations; `None` until there are two.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        let cluster = self.cluster.filter(|_| self.list.len() > 1)?;
        let ends = self.iter().zip(self.iter().skip(1)).map(|(ended, next)| (ended.id, next.start));
        Some(Lineage { cluster, current: self.current(), ends: ends.collect() })
    }

    /// Checks whether `cursor` belongs to this history, whose last entry is `last`.
    pub(crate) fn cursor_state(&self, cursor: &Cursor, last: u64) -> CursorState {
        let Some(CursorData { cluster, incarnation, at: CursorPosition::Seq(seq) }) =
            cursor.decode()
        else {
            return CursorState::Foreign;
        };
        if Some(cluster) == self.cluster && self.has_entry(incarnation, seq, last) {
            return CursorState::Known(seq);
        }
        CursorState::Foreign
    }

    /// Whether the entry `seq` of `incarnation` is in this history, whose last entry is `last`.
    pub(crate) fn has_entry(&self, incarnation: u64, seq: u64, last: u64) -> bool {
        // An incarnation ends where the next one starts.
        let ends = self.iter().skip(1).map(|next| next.start);
        let mut list = self.iter().zip(ends.chain([last]));
        list.any(|(entry, end)| entry.id == incarnation && seq <= end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::{Incarnations, MAX_INCARNATIONS};
    use crate::store::CursorState;

    const CLUSTER: [u8; 16] = [1; 16];

    /// `before` with another incarnation.
    fn begun(before: &Incarnations, last: u64, seed: u64) -> Incarnations {
        let mut lives = before.clone();
        lives.begin(CLUSTER, last, seed);
        lives
    }

    #[test]
    fn a_restored_backup_rejects_cursors_made_after_it() {
        let first = begun(&Incarnations::default(), 0, 10);
        let second = begun(&first, 5, 20);
        // Copied at entry 7 of the second incarnation, which continued to 9; the third continued to
        // 12.
        let third = begun(&second, 9, 30);
        let restored = begun(&second, 7, 40);
        let mut other = Incarnations::default();
        other.begin([2; 16], 0, 40);
        let last = 100; // it has accepted many entries since
        let rows = [
            (first.cursor(5), CursorState::Known(5)),
            (first.cursor(6), CursorState::Foreign),
            (second.cursor(7), CursorState::Known(7)),
            (second.cursor(8), CursorState::Foreign), // made after the backup
            (third.cursor(9), CursorState::Foreign),
            (third.cursor(2), CursorState::Foreign), // its incarnation is unknown, so it is rejected for safety
            (restored.cursor(100), CursorState::Known(100)),
            (restored.cursor(101), CursorState::Foreign),
            (other.cursor(1), CursorState::Foreign),
            ("nonsense".parse().unwrap(), CursorState::Foreign),
        ];
        for (cursor, want) in rows {
            assert_eq!(restored.cursor_state(&cursor, last), want, "{:?}", cursor.decode());
            let covers = restored.lineage().unwrap().covers(&restored.cursor(last), &cursor);
            assert_eq!(covers == Some(true), want != CursorState::Foreign, "edges agree: {cursor}");
        }
    }

    #[test]
    fn the_first_incarnation_knows_its_cursors() {
        let first = begun(&Incarnations::default(), 0, 10);
        assert_eq!(first.cursor_state(&first.cursor(3), 3), CursorState::Known(3));
        assert_eq!(first.cursor_state(&first.cursor(4), 3), CursorState::Foreign);
    }

    #[test]
    fn no_cursor_is_known_before_the_first_incarnation() {
        let none = Incarnations::default();
        assert_eq!(none.cursor_state(&none.cursor(0), 0), CursorState::Foreign);
        assert_eq!((none.cluster(), none.current()), (None, 0));
        assert_eq!(begun(&none, 0, 7).cluster(), Some(CLUSTER));
    }

    #[test]
    fn incarnations_are_limited_and_their_numbers_grow() {
        let mut lives = begun(&Incarnations::default(), 0, 1_000);
        let oldest = lives.cursor(0);
        for _ in 0..MAX_INCARNATIONS {
            let before = lives.current();
            lives = begun(&lives, 0, 7);
            assert!(lives.current() > before);
        }
        assert_eq!(lives.iter().count(), MAX_INCARNATIONS);
        assert_eq!(lives.cursor_state(&oldest, 0), CursorState::Foreign);
    }

    proptest! {
        #[test]
        fn all_cursors_of_an_unbroken_history_are_known(
            steps in proptest::collection::vec(0..5_u64, 1..20),
        ) {
            let (mut last, mut cursors) = (0, Vec::new());
            let mut lives = begun(&Incarnations::default(), 0, 1);
            for step in steps {
                for _ in 0..step {
                    last += 1;
                    cursors.push((lives.cursor(last), last));
                }
                lives = begun(&lives, last, 1);
            }
            for (cursor, seq) in cursors {
                assert_eq!(lives.cursor_state(&cursor, last), CursorState::Known(seq));
            }
        }
    }
}
