//! Rebuilds the index from the segment lists at startup. The newest segment is read first, so that
//! the newest record of a key wins.
//!
//! After a power failure, records listed after the last sync marker may be lost, so they are read
//! in full. Tombstones for lost records and a new marker are appended to the list, so that the next
//! start need not check again.

use std::io::{self, ErrorKind};

use tracing::{info, warn};

use crate::file_system::{read_file, replace_file};
use crate::format::HEADER_LEN;
use crate::index::Location;
use crate::list::{self, Entry};
use crate::queue::WriteQueue;
use crate::record::UNIT;
use crate::segment::{Segment, segment_paths};
use crate::segment_set::{SegmentSet, increment};

/// Loads the list files of all segments into the index.
pub(crate) fn load_index(segments: &SegmentSet, queue: &WriteQueue) {
    let all = segments.list();
    for segment in all.iter().rev() {
        if queue.is_stopping() {
            return;
        }
        if let Err(error) = load_segment(segments, segment) {
            increment(&segments.counters.errors, 1);
            warn!(%error, segment = segment.number, "dropped a segment that cannot be read");
            segments.discard_corrupt(segment.number);
        } else if segment.is_discarded() {
            // The segment was evicted while its records were being loaded.
            segments.index.retain(|_, location| !location.is_in(segment.number));
        }
    }
    queue.set_loaded();
    // The index needs tombstones only to mask older records during loading.
    segments.index.retain(|_, location| !location.is_tombstone());
    info!(records = segments.index.len(), segments = all.len(), "disk cache index loaded");
}

fn load_segment(segments: &SegmentSet, segment: &Segment) -> io::Result<()> {
    let dir = &segments.dir;
    let number = segment.number;
    let files = dir.files();
    segment.check_header(dir)?;
    let [_, path] = segment_paths(dir, number);
    let bytes = read_file(&**files, &path, list::MAX_BYTES)?.unwrap_or_default();
    let is_same_boot = dir.is_from_this_boot(&bytes, list::KIND, number.into());
    let corrupt = || io::Error::new(ErrorKind::InvalidData, "the header of its index is damaged");
    let is_same_boot = is_same_boot.ok_or_else(corrupt)?;
    let decoded = list::decode(&bytes, dir.checksums());
    let mut list_end = bytes.len();
    if decoded.valid_len < bytes.len() {
        // Repair the list, so that later starts read the same entries: a stamp that this start
        // missed must not reappear.
        warn!(
            segment = number,
            at = decoded.valid_len,
            bytes = bytes.len(),
            "repaired a damaged segment index"
        );
        if decoded.has_gap {
            let repaired = list::repair(&bytes, &decoded, dir.checksums());
            replace_file(&**files, dir.path(), &format!("{number}.list"), &repaired)?;
            list_end = repaired.len();
        } else {
            files.truncate(&path, decoded.valid_len as u64)?;
            list_end = decoded.valid_len;
        }
    }
    let end = segment.file.metadata()?.len();
    let mut min_stamp = u64::MAX;
    let mut lost = Vec::new();
    for (n, entry) in decoded.entries.iter().enumerate().rev() {
        let is_durable = is_same_boot || n < decoded.synced;
        if entry.is_tombstone() {
            segments.index.insert_if_absent(entry.hash, Location::TOMBSTONE);
            continue;
        }
        min_stamp = min_stamp.min(entry.stamp);
        let is_present = is_within_file(entry, end) && (is_durable || is_readable(segment, entry));
        let location = Location::new(number, entry.offset, entry.units);
        if is_present {
            segments.index.insert_if_absent(entry.hash, location);
        } else if segments.index.insert_if_absent(entry.hash, Location::TOMBSTONE) {
            // Older records of the key are invalid, too.
            lost.push(Entry::tombstone(entry.hash));
        }
    }
    segments.set_min_stamp(number, min_stamp);
    let is_checked = !is_same_boot && decoded.synced < decoded.entries.len();
    if is_checked || !lost.is_empty() {
        increment(&segments.counters.errors, lost.len() as u64);
        let batch = list::encode(&lost, is_checked, list_end as u64, dir.checksums());
        // If this fails, the next start checks again.
        files.append(&path, &batch).ok();
    }
    Ok(())
}

/// Whether the file is long enough to contain the record; only padding may be missing.
fn is_within_file(entry: &Entry, end: u64) -> bool {
    let record = u64::from(entry.offset) + u64::from(entry.units);
    record * UNIT <= end.next_multiple_of(UNIT).max(HEADER_LEN as u64)
}

fn is_readable(segment: &Segment, entry: &Entry) -> bool {
    segment.verify_record(entry.offset, entry.units.into()).is_ok()
}
