//! The last purges of an edge without a control plane. Its log has all, also after a restart.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_control_wire::cursor::Position;
use meridian_control_wire::purge::{PurgeEntry, PurgeSpec, format_selectors};
use meridian_control_wire::seed::Timestamp;
use parking_lot::Mutex;

const MAX_PURGES: usize = 1_000;
/// Max size of their selectors as JSON. The largest purge fits.
const MAX_BYTES: usize = 2 << 20;

/// Each purge with the size of its selectors, the oldest first.
#[derive(Debug, Default)]
pub struct PurgeHistory(Mutex<VecDeque<(PurgeEntry, usize)>>);

impl PurgeHistory {
    /// `now` is the time since 1970.
    pub(super) fn record(&self, purge: &PurgeSpec, by: &str, epoch: u64, now: Duration) {
        let PurgeSpec { selectors, soft, except_immutable, site } = purge.clone();
        let json = format_selectors(&selectors);
        tracing::info!(by, selectors = %json, site, soft, epoch, "purge applied at this edge only");
        let entry = PurgeEntry {
            id: epoch.to_string(),
            position: Position::from_seq(epoch),
            selectors,
            soft,
            except_immutable,
            site,
            at: Timestamp::from_unix(now).to_string(),
            by: by.to_owned(),
        };
        let mut purges = self.0.lock();
        purges.push_back((entry, json.len()));
        let mut bytes: usize = purges.iter().map(|(_, size)| size).sum();
        while purges.len() > MAX_PURGES || bytes > MAX_BYTES {
            bytes -= purges.pop_front().map_or(bytes, |(_, size)| size);
        }
    }

    pub fn list_after(&self, epoch: u64) -> Vec<PurgeEntry> {
        let purges = self.0.lock();
        let entries = purges.iter().map(|(entry, _)| entry);
        entries.filter(|entry| entry.position.seq() > Some(epoch)).cloned().collect()
    }
}
