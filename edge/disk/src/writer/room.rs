//! Room for new records: the oldest segment goes as a whole. What was used since it was written is
//! written anew first, half of it at most, so that rewrites at most double the writes.
//!
//! Purges are remembered as long as there is an older record. So a record does not survive for good:
//! only until about twice as many purges came after it as after others.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use tracing::warn;

use super::{Writer, segment_len};
use crate::index::Place;
use crate::output::Output;
use crate::queue::Origin;
use crate::record::UNIT;
use crate::segment::Segment;

/// The part of a segment that may survive it.
const SHARE: u64 = 2;
/// Each is an open file. There are that many only after many starts, each of which begins one.
const MAX_SEGMENTS: usize = 384;
/// So many purges more may always be remembered.
const FEW_PURGES: u64 = 1 << 15;

impl Writer {
    /// Whether `len` more bytes may be written, after older ones went.
    pub(super) fn make_room(&mut self, len: u64) -> bool {
        self.fit(len) && self.leave_free(len)
    }

    /// Keeps to the capacity.
    pub(super) fn fit(&mut self, len: u64) -> bool {
        let limit = self.capacity().saturating_sub(segment_len(self.capacity()) / SHARE);
        loop {
            let is_many = self.stock.len() > MAX_SEGMENTS;
            let (live, held) = self.stock.bytes();
            if held.saturating_add(len) <= limit && !is_many {
                return true;
            }
            // Slow clients still read what went. More would go without making room.
            if held > live && live < limit / 2 {
                return false;
            }
            if !self.evict(true) {
                return false;
            }
        }
    }

    /// Leaves room to others on the same file system. They get one segment a beat.
    fn leave_free(&mut self, len: u64) -> bool {
        let need = self.keep_free.saturating_add(len);
        if self.free < need {
            self.free = self.free_room();
        }
        if self.free < need && self.yielded != Some(self.now) {
            self.yielded = Some(self.now);
            self.evict(false);
            self.free = self.free_room();
        }
        if self.free < need {
            if !self.is_short {
                warn!(
                    free = self.free,
                    keep_free = self.keep_free,
                    "stopped writing to a full disk"
                );
            }
            self.is_short = true;
            let why = format!("only {} bytes are free on its file system", self.free);
            *self.stock.counts.trouble() = Some(why);
            return false;
        }
        self.is_short = false;
        self.free -= len;
        true
    }

    /// If it is not known, the next write shows it.
    fn free_room(&self) -> u64 {
        let folder = &self.stock.folder;
        folder.files().free_room(folder.path()).unwrap_or(u64::MAX)
    }

    /// Gives up the oldest segment; `false` if there is none.
    pub(super) fn evict(&mut self, rescues: bool) -> bool {
        let Some(oldest) = self.stock.segments().into_iter().next() else { return false };
        if self.output.as_ref().is_some_and(|output| output.segment.number == oldest.number) {
            self.close_output();
        }
        if rescues && self.queue.is_loaded() {
            self.rescue(&oldest);
        }
        self.stock.discard(oldest.number);
        true
    }

    /// Writes anew what was used: most used first, then smallest first.
    fn rescue(&mut self, oldest: &Arc<Segment>) {
        let mut used: Vec<(u64, Place)> = Vec::new();
        self.stock.index.scan(|hash, place| {
            if place.uses() > 0 && place.is_in(oldest.number) {
                used.push((hash, place));
            }
        });
        used.sort_unstable_by_key(|(_, place)| (Reverse(place.uses()), place.units()));
        let mut left = oldest.bytes().min(segment_len(self.capacity())) / SHARE;
        let least = self.least_to_move(oldest);
        for (hash, place) in used {
            let len = place.units().saturating_mul(UNIT);
            if len <= left && self.rewrite(oldest, hash, place, least) {
                left -= len;
            }
        }
        self.commit();
    }

    /// The least stamp of records that may survive their segment: others have moved before.
    fn least_to_move(&self, oldest: &Segment) -> u64 {
        let listed = self.stock.listed(oldest.number).unwrap_or_default();
        let newest = listed.iter().map(|entry| entry.stamp).max().unwrap_or_default();
        let since = self.newest_stamp.saturating_sub(newest).max(FEW_PURGES);
        newest.saturating_sub(since)
    }

    /// Not if its stamp is less than `least`.
    fn rewrite(&mut self, from: &Segment, hash: u64, place: Place, least: u64) -> bool {
        let offset = place.offset();
        let Ok((front, read)) = from.front(offset, place.units()) else { return false };
        if front.stamp < least {
            return false;
        }
        let bodies = |output: &mut Output| -> io::Result<bool> {
            for piece in front.pieces() {
                let Ok(bytes) = from.piece(offset, piece, &read) else { return Ok(false) };
                output.append(&bytes)?;
            }
            Ok(true)
        };
        self.put(hash, &front, Origin::Moved(place), bodies)
    }
}
