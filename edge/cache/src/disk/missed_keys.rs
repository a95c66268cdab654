//! Keys that this process replaced or removed while another process held the disk. Their old
//! records must not be served.

use std::collections::HashSet;
use std::sync::Arc;

use meridian_edge_disk::StandbyDir;

/// With more keys than this, the whole disk cache is cleared.
const MAX_MISSED: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct MissedKeys {
    /// A view of the directory that the other process holds. `None`: none of its content will be
    /// used.
    handover: Option<Arc<StandbyDir>>,
    hashes: HashSet<u64>,
    /// There were more keys than the limit.
    has_overflowed: bool,
}

impl MissedKeys {
    pub(super) fn new(handover: Option<Arc<StandbyDir>>) -> Self {
        Self { handover, ..Self::default() }
    }

    pub(super) fn add(&mut self, key: &str) {
        let Some(handover) = &self.handover else { return };
        self.has_overflowed |= self.hashes.len() >= MAX_MISSED;
        if !self.has_overflowed {
            self.hashes.insert(handover.hash(key.as_bytes()));
        }
    }

    /// Takes the key hashes collected so far. `None`: the limit was exceeded.
    pub(super) fn take(&mut self) -> Option<HashSet<u64>> {
        let hashes = std::mem::take(&mut self.hashes);
        (!self.has_overflowed).then_some(hashes)
    }
}
