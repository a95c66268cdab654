//! What this process has replaced or dropped while another one had its disk: that must not come back from there.

use std::collections::HashSet;
use std::sync::Arc;

use meridian_edge_disk::Waiting;

/// With more of them, everything on the disk goes.
const MAX_MISSED: usize = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Missed {
    /// The folder as the other process has it. `None`: nothing that is there will be used.
    before: Option<Arc<Waiting>>,
    hashes: HashSet<u64>,
    /// There was more than that.
    is_too_much: bool,
}

impl Missed {
    pub(super) fn since(before: Option<Arc<Waiting>>) -> Self {
        Self { before, ..Self::default() }
    }

    pub(super) fn add(&mut self, key: &str) {
        let Some(before) = &self.before else { return };
        self.is_too_much |= self.hashes.len() >= MAX_MISSED;
        if !self.is_too_much {
            self.hashes.insert(before.hash(key.as_bytes()));
        }
    }

    /// Takes the hashes of the keys so far. `None`: there was more.
    pub(super) fn take(&mut self) -> Option<HashSet<u64>> {
        let hashes = std::mem::take(&mut self.hashes);
        (!self.is_too_much).then_some(hashes)
    }
}
