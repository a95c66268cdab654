//! Compares cursors of different incarnations of one log.
//!
//! Each election begins an incarnation, and so does a restore from a backup. Two cursors alone do
//! not show which of the two happened between them, so replicas send edges the lineage of their log.
//!
//! # Invariants
//! - Only cursors of one unbroken history are compared. An outdated lineage, or that of another
//!   history, compares fewer cursors, but none wrongly.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cursor::{Cursor, CursorData, CursorPosition};

/// The incarnations that have led to a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The cluster that the log belongs to.
    pub cluster: [u8; 16],
    /// The current incarnation.
    pub current: u64,
    /// For each earlier incarnation, its last entry in this history.
    pub ends: BTreeMap<u64, u64>,
}

impl Lineage {
    /// Like [`Cursor::covers`], but also across the incarnations of this history.
    pub fn covers(&self, ours: &Cursor, theirs: &Cursor) -> Option<bool> {
        ours.covers(theirs).or_else(|| Some(self.find_seq(ours)? >= self.find_seq(theirs)?))
    }

    /// The number of leading entries that this history shares with the one up to `cursor`, whose
    /// lineage is `theirs`.
    pub fn count_shared(&self, cursor: &Cursor, theirs: &Self) -> u64 {
        let Some(CursorData { cluster, incarnation, at: CursorPosition::Seq(seq) }) =
            cursor.decode()
        else {
            return 0;
        };
        if cluster != self.cluster {
            return 0;
        }
        let mut ends = vec![(incarnation, seq)];
        if theirs.find_seq(cursor).is_some() {
            ends.extend(theirs.ends.iter().map(|(id, end)| (*id, seq.min(*end))));
        }
        let shared = ends.into_iter().filter_map(|(id, end)| Some(end.min(*self.ends.get(&id)?)));
        shared.max().unwrap_or(0)
    }

    /// The entry that `cursor` names, if it belongs to this history.
    pub fn find_seq(&self, cursor: &Cursor) -> Option<u64> {
        let CursorData { cluster, incarnation, at } = cursor.decode()?;
        if self.current == 0 {
            return None; // no lineage: several AP replicas have no common order
        }
        let seq = at.count_entries();
        let is_inherited = self.ends.get(&incarnation).is_some_and(|end| seq <= *end);
        (cluster == self.cluster && (incarnation == self.current || is_inherited)).then_some(seq)
    }
}
