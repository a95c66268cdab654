//! Version vectors: which operations of which replicas are known. Pure.
//!
//! A dot identifies an operation: the replica that accepted it, and its number there. Numbers have
//! no gaps, so one number per replica describes everything known.
//!
//! # Invariants
//! - A replica id consists of a name and the number of its disk. After losing its disk a replica
//!   has a new id, so that it never reuses a dot.

use std::collections::BTreeMap;
use std::fmt;

use meridian_config::units::NodeName;
use serde::{Deserialize, Serialize};

/// Separates the name from the disk ID.
const SEPARATOR: char = '.';

/// The id of the replica `name` with this disk ID.
pub(crate) fn replica_id(name: &NodeName, disk_id: u64) -> String {
    format!("{name}{SEPARATOR}{disk_id:016x}")
}

/// The name in a replica id.
pub fn replica_name(id: &str) -> &str {
    id.split_once(SEPARATOR).map_or(id, |(name, _)| name)
}

/// The disk ID in a replica id.
pub(crate) fn replica_disk_id(id: &str) -> &str {
    id.split_once(SEPARATOR).map_or(id, |(_, disk_id)| disk_id)
}

/// Identifies an operation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The id of the replica that accepted the operation.
    pub at: String,
    /// The operation's sequence number at that replica, starting at 1.
    pub n: u64,
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.at, self.n)
    }
}

/// The number of known operations of each replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vector(pub BTreeMap<String, u64>);

impl Vector {
    /// Number of known operations of `replica`.
    pub(crate) fn get(&self, replica: &str) -> u64 {
        self.0.get(replica).copied().unwrap_or_default()
    }

    /// Whether `dot` is known.
    pub(crate) fn contains(&self, dot: &Dot) -> bool {
        self.get(&dot.at) >= dot.n
    }

    /// Whether it includes all of `other`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(replica, n)| self.get(replica) >= *n)
    }

    /// Adds `dot` and all earlier operations of its replica.
    pub(crate) fn insert(&mut self, dot: &Dot) {
        let count = self.0.entry(dot.at.clone()).or_default();
        *count = dot.n.max(*count);
    }

    /// Adds everything in `other`.
    pub fn join(&mut self, other: &Self) {
        for (replica, n) in &other.0 {
            let count = self.0.entry(replica.clone()).or_default();
            *count = (*n).max(*count);
        }
    }

    /// Number of operations that `other` is missing.
    pub(crate) fn count_ahead_of(&self, other: &Self) -> u64 {
        let missing = |(replica, n): (&String, &u64)| n.saturating_sub(other.get(replica));
        self.0.iter().map(missing).fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, proptest};

    use super::{Dot, Vector};

    fn vectors() -> impl Strategy<Value = Vector> {
        proptest::collection::btree_map("[abc]", 1..5_u64, 0..4).prop_map(Vector)
    }

    proptest! {
        #[test]
        fn join_is_the_least_upper_bound(a in vectors(), b in vectors(), c in vectors()) {
            let join = |one: &Vector, other: &Vector| {
                let mut joined = one.clone();
                joined.join(other);
                joined
            };
            let both = join(&a, &b);
            assert!(both.covers(&a) && both.covers(&b));
            assert_eq!(both, join(&b, &a));
            assert_eq!(join(&both, &c), join(&a, &join(&b, &c)));
            assert_eq!(join(&a, &a), a);
            assert_eq!(c.covers(&a) && c.covers(&b), c.covers(&both));
            assert_eq!(a.covers(&b), b.count_ahead_of(&a) == 0);
        }

        #[test]
        fn a_dot_includes_earlier_ones(a in vectors(), at in "[abc]", n in 1..5_u64) {
            let dot = Dot { at, n };
            let mut after = a.clone();
            after.insert(&dot);
            assert!(after.contains(&dot) && after.covers(&a));
            assert_eq!(a.contains(&dot), after == a);
        }
    }
}
