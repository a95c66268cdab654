//! Types of the Raft log.

use std::fmt;

use meridian_config::units::NodeName;
use serde::{Deserialize, Serialize};

use crate::command::{Batch, Outcome};

openraft::declare_raft_types!(
    /// The log of command batches, and their results.
    #[derive(Serialize, Deserialize)]
    pub(crate) TypeConfig:
        D = Batch,
        R = Vec<Outcome>,
        NodeId = u64,
        Node = Replica,
);

/// A member. Its node id identifies the disk: after losing it, a replica is another member with the
/// same name. Each replica looks up the address in its own `[peers]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) name: NodeName,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::Replica;

    #[test]
    fn members_are_displayed_by_name() {
        assert_eq!(Replica { name: "iad-1".parse().unwrap() }.to_string(), "iad-1");
    }
}
