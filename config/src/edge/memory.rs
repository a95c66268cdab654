//! `[memory]`: the memory budget of an edge.

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::units::ByteSize;
use crate::violation::{KeyPath, Violation};

/// One budget for all memory of the edge: cache, bodies in flight, connections, compression and
/// functions.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Memory {
    /// The edge stays below this. As it gets close, the cache shrinks and large responses are passed
    /// through without being cached. If that is not enough, new connections wait in the listen
    /// backlog. A lower cgroup limit takes precedence.
    /// Range: 64MiB to 4TiB.
    /// Default: the cgroup's memory limit, or else the memory of the machine.
    /// Example: `"1GiB"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<ByteSize>,
}

impl Memory {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(limit) = self.limit {
            check_range(&at.key("limit"), limit, ByteSize::mib(64), ByteSize::tib(4), errors);
        }
    }
}
