//! `[memory]`: the memory budget of an edge or a front door.

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::units::ByteSize;
use crate::violation::{KeyPath, Violation};

/// One budget for all memory of the node: connections and bodies in flight, and at an edge also the
/// cache, compression and functions.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Memory {
    /// The node stays below this. As it gets close, an edge shrinks its cache and passes large
    /// responses through without caching them, and a front door answers further large downloads
    /// with 503. If that is not enough, new connections wait in the listen backlog. A lower cgroup
    /// limit takes precedence.
    /// Range: 64MiB to 4TiB.
    /// Default: the cgroup's memory limit, or else the memory of the machine.
    /// Example: `"1GiB"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<ByteSize>,
}

impl Memory {
    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(limit) = self.limit {
            check_range(&at.key("limit"), limit, ByteSize::mib(64), ByteSize::tib(4), errors);
        }
    }
}
