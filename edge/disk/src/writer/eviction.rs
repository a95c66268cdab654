//! Eviction: the oldest segment is removed as a unit. Its records that were used since they were
//! written are rewritten first, up to half of the segment, so that rewrites at most double the
//! writes.
//!
//! A purge must be remembered as long as an older record exists, so a record cannot be rewritten
//! indefinitely. It is dropped once its age, counted in purges, is about twice that of the newest
//! record in its segment.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::warn;

use super::{Writer, segment_len};
use crate::active_segment::ActiveSegment;
use crate::index::Location;
use crate::queue::RecordSource;
use crate::record::UNIT;
use crate::segment::Segment;

/// Rewrites are limited to the segment size divided by this value.
const SURVIVOR_DIVISOR: u64 = 2;
/// Each segment is an open file. This limit is reached only after many restarts, each of which
/// starts a segment.
const MAX_SEGMENTS: usize = 384;
/// A record may always be this many purges older than the newest in its segment.
const MIN_PURGE_WINDOW: u64 = 1 << 15;

impl Writer {
    /// Evicts as needed, and returns whether `len` more bytes may be written.
    pub(super) fn reserve_space(&mut self, len: u64) -> bool {
        self.enforce_capacity(len) && self.enforce_keep_free(len)
    }

    /// Evicts until `len` more bytes fit into the capacity. Returns whether they do.
    pub(super) fn enforce_capacity(&mut self, len: u64) -> bool {
        // Leave headroom for the records that an eviction rewrites before it frees their segment.
        let limit = self.capacity().saturating_sub(segment_len(self.capacity()) / SURVIVOR_DIVISOR);
        loop {
            let has_too_many = self.segments.len() > MAX_SEGMENTS;
            let (live, total) = self.segments.bytes();
            if total.saturating_add(len) <= limit && !has_too_many {
                return true;
            }
            // Slow clients are still reading evicted segments. Evicting more would free no space.
            if total > live && live < limit / 2 {
                return false;
            }
            if !self.evict_oldest(true) {
                return false;
            }
        }
    }

    /// Keeps `keep_free` bytes free on the file system, by evicting at most one segment per tick.
    fn enforce_keep_free(&mut self, len: u64) -> bool {
        let need = self.keep_free.saturating_add(len);
        if self.free < need {
            self.set_free(self.free_space());
        }
        if self.free < need && self.evicted_at != Some(self.now) {
            self.evicted_at = Some(self.now);
            self.evict_oldest(false);
            self.set_free(self.free_space());
        }
        if self.free < need {
            if !self.is_low_on_space {
                warn!(
                    free = self.free,
                    keep_free = self.keep_free,
                    "stopped writing to a full disk"
                );
            }
            self.is_low_on_space = true;
            let why = format!("only {} bytes are free on its file system", self.free);
            *self.segments.counters.write_error() = Some(why);
            return false;
        }
        self.is_low_on_space = false;
        self.set_free(self.free - len);
        true
    }

    pub(super) fn set_free(&mut self, free: u64) {
        self.free = free;
        self.segments.counters.spare.store(free.saturating_sub(self.keep_free), Ordering::Relaxed);
    }

    /// Free bytes on the file system. Unlimited if unknown: the next write then reveals a full
    /// disk.
    pub(super) fn free_space(&self) -> u64 {
        let dir = &self.segments.dir;
        dir.files().free_space(dir.path()).unwrap_or(u64::MAX)
    }

    /// Evicts the oldest segment, after rewriting its used records if `keeps_used` is set. Returns
    /// `false` if there is no segment.
    pub(super) fn evict_oldest(&mut self, keeps_used: bool) -> bool {
        let Some(oldest) = self.segments.list().into_iter().next() else { return false };
        if self.active.as_ref().is_some_and(|active| active.segment.number == oldest.number) {
            self.close_segment();
        }
        if keeps_used && self.queue.is_loaded() {
            self.rewrite_used(&oldest);
        }
        self.segments.discard(oldest.number);
        true
    }

    /// Rewrites the used records of a segment: most used first, then smallest first.
    fn rewrite_used(&mut self, oldest: &Arc<Segment>) {
        let mut used: Vec<(u64, Location)> = Vec::new();
        self.segments.index.scan(|hash, location| {
            if location.uses() > 0 && location.is_in(oldest.number) {
                used.push((hash, location));
            }
        });
        used.sort_unstable_by_key(|(_, location)| (Reverse(location.uses()), location.units()));
        let mut budget = oldest.bytes().min(segment_len(self.capacity())) / SURVIVOR_DIVISOR;
        let min_stamp = self.min_stamp_to_keep(oldest);
        for (hash, location) in used {
            let len = location.units().saturating_mul(UNIT);
            if len <= budget && self.rewrite_record(oldest, hash, location, min_stamp) {
                budget -= len;
            }
        }
        self.commit();
    }

    /// The lowest stamp that a record of `oldest` needs in order to be rewritten. Records with
    /// lower stamps have been rewritten before.
    fn min_stamp_to_keep(&self, oldest: &Segment) -> u64 {
        let entries = self.segments.read_list(oldest.number).unwrap_or_default();
        let newest = entries.iter().map(|entry| entry.stamp).max().unwrap_or_default();
        let since = self.newest_stamp.saturating_sub(newest).max(MIN_PURGE_WINDOW);
        newest.saturating_sub(since)
    }

    /// Copies a record to the active segment, unless its stamp is below `min_stamp`.
    fn rewrite_record(
        &mut self,
        from: &Segment,
        hash: u64,
        location: Location,
        min_stamp: u64,
    ) -> bool {
        let offset = location.offset();
        let Ok((header, read)) = from.read_header(offset, location.units()) else { return false };
        if header.stamp < min_stamp {
            return false;
        }
        let bodies = |active: &mut ActiveSegment| -> io::Result<bool> {
            for chunk in header.chunks() {
                let Ok(bytes) = from.read_chunk(offset, chunk, &read) else { return Ok(false) };
                active.append(&bytes)?;
            }
            Ok(true)
        };
        self.append_record(hash, &header, RecordSource::Moved(location), bodies)
    }
}
