//! Removes purged records from the disk, so that the invalidations of unsafe methods can be forgotten.
//!
//! One URL has many cache keys (schemes, rules, slices, rewrites), and the index has only their
//! hashes. So this reads the metadata of every record, once for very many invalidations.

use meridian_edge_disk::StoredRecord;
use meridian_edge_semantics::policy::Policy;

use crate::disk::Disk;
use crate::disk::record::RecordDecoder;
use crate::store::key::CacheKey;

impl Disk {
    /// Sweeps the disk if enough invalidations wait for that. Blocks.
    pub fn sweep_if_due(&self) {
        let Some(content) = self.content.load_full() else { return };
        let Some(oldest) = content.oldest_stamp() else { return };
        let site = &Policy::cdn(); // purges do not depend on it
        let sweep = || content.retain(|record| self.is_unpurged(record, site));
        self.epochs.sweep_disk_if_due(oldest, sweep);
    }

    fn is_unpurged(&self, record: &StoredRecord, site: &Policy) -> bool {
        let Ok(key) = str::from_utf8(&record.key) else { return false };
        let decoder = RecordDecoder {
            key: &CacheKey::from(key),
            epochs: &self.epochs,
            stamp: self.epochs.map_disk_stamp(record.stamp),
            site,
            timestamp: self.timestamp(),
        };
        decoder.is_unpurged(&record.meta)
    }
}
