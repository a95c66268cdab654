//! The names of the latest tombstones that siblings and children must learn of.

use std::collections::{HashSet, VecDeque};
use std::time::Instant;

use meridian_edge_cache::store::key::CacheKey;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

const MAX_BYTES: usize = 2 << 20;
/// The memory of an entry in addition to its name.
const OVERHEAD: usize = 64;

/// How far another edge has read the announcements of one process.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) process: u64,
    pub(crate) count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Announcements {
    log: Mutex<Log>,
    pub(crate) added: Notify,
}

#[derive(Debug, Default)]
struct Log {
    names: VecDeque<CacheKey>,
    bytes: usize,
    dropped: usize,
    added_at: Option<Instant>,
}

pub(crate) struct Batch {
    pub(crate) names: Vec<CacheKey>,
    /// The number of announcements so far.
    pub(crate) count: usize,
    /// Some were dropped before they were read.
    pub(crate) has_gap: bool,
}

impl Announcements {
    pub(crate) fn add(&self, name: &CacheKey, now: Instant) {
        let mut log = self.log.lock();
        log.added_at = Some(now);
        log.bytes += name.as_str().len() + OVERHEAD;
        log.names.push_back(name.clone());
        while log.bytes > MAX_BYTES
            && let Some(oldest) = log.names.pop_front()
        {
            log.bytes -= oldest.as_str().len() + OVERHEAD;
            log.dropped += 1;
        }
        self.added.notify_one();
    }

    /// All but the first `count`, each name once.
    pub(crate) fn read_after(&self, count: usize) -> Batch {
        let log = self.log.lock();
        let mut seen = HashSet::new();
        let unread = log.names.iter().skip(count.saturating_sub(log.dropped));
        let names = unread.filter(|&name| seen.insert(name)).cloned().collect();
        Batch { names, count: log.dropped + log.names.len(), has_gap: count < log.dropped }
    }

    pub(crate) fn find_latest(&self) -> Option<Instant> {
        self.log.lock().added_at
    }
}

#[cfg(test)]
mod tests {
    use meridian_edge_http::clock::{SystemClock, TimeSource as _};

    use super::*;

    #[test]
    fn only_a_reader_that_fell_behind_has_a_gap() {
        let announcements = Announcements::default();
        for letter in ["a", "b", "b"] {
            announcements.add(&letter.repeat(MAX_BYTES / 3).as_str().into(), SystemClock.mono());
        }
        let read = |count| {
            let batch = announcements.read_after(count);
            (batch.names.len(), batch.count, batch.has_gap)
        };
        assert_eq!([0, 1, 3].map(read), [(1, 3, true), (1, 3, false), (0, 3, false)]);
    }
}
