//! What a start learns from the lists: the newest segment first, so that the newest record of a key
//! is the one that counts.
//!
//! After a power failure what a list has behind its last mark may be lost: those records are read in
//! full. What is lost is noted in the same list, with a mark, so that the next start need not look.

use std::io::{self, ErrorKind};

use tracing::{info, warn};

use crate::files::{read_whole, replace};
use crate::format::HEAD;
use crate::index::Place;
use crate::list::{self, Entry};
use crate::queue::Queue;
use crate::record::UNIT;
use crate::segment::{Segment, paths};
use crate::stock::{Stock, add};

/// Reads all lists.
pub(crate) fn load(stock: &Stock, queue: &Queue) {
    let segments = stock.segments();
    for segment in segments.iter().rev() {
        if queue.is_ending() {
            return;
        }
        if let Err(error) = load_segment(stock, segment) {
            add(&stock.counts.errors, 1);
            warn!(%error, segment = segment.number, "dropped a segment that cannot be read");
            stock.give_up(segment.number);
        } else if segment.is_gone() {
            // It went while its records came.
            stock.index.retain(|_, place| !place.is_in(segment.number));
        }
    }
    queue.set_loaded();
    stock.index.retain(|_, place| !place.is_dropped());
    info!(records = stock.index.len(), segments = segments.len(), "disk cache index loaded");
}

fn load_segment(stock: &Stock, segment: &Segment) -> io::Result<()> {
    let (folder, number) = (&stock.folder, segment.number);
    let files = folder.files();
    segment.check_head(folder)?;
    let [_, path] = paths(folder, number);
    let bytes = read_whole(&**files, &path, list::MAX_BYTES)?.unwrap_or_default();
    let is_recent = folder.is_recent(&bytes, list::KIND, number.into());
    let damaged = || io::Error::new(ErrorKind::InvalidData, "the header of its index is damaged");
    let is_recent = is_recent.ok_or_else(damaged)?;
    let listed = list::decode(&bytes, folder.sums());
    let mut list_end = bytes.len();
    if listed.whole < bytes.len() {
        // Each later start has to read the same: stamps that this one does not know stay unknown.
        warn!(
            segment = number,
            at = listed.whole,
            bytes = bytes.len(),
            "repaired a damaged segment index"
        );
        if listed.goes_on {
            let mended = list::mended(&bytes, &listed, folder.sums());
            replace(&**files, folder.path(), &format!("{number}.list"), &mended)?;
            list_end = mended.len();
        } else {
            files.cut(&path, listed.whole as u64)?;
            list_end = listed.whole;
        }
    }
    let end = segment.file.metadata()?.len();
    let (mut least, mut lost) = (u64::MAX, Vec::new());
    for (n, entry) in listed.entries.iter().enumerate().rev() {
        let is_certain = is_recent || n < listed.synced;
        if entry.is_drop() {
            stock.index.insert_older(entry.hash, Place::DROPPED);
            continue;
        }
        least = least.min(entry.stamp);
        let is_there = is_within(entry, end) && (is_certain || is_readable(segment, entry));
        let place = Place::new(number, entry.offset, entry.units);
        if is_there {
            stock.index.insert_older(entry.hash, place);
        } else if stock.index.insert_older(entry.hash, Place::DROPPED) {
            // Older records of the key do not count either.
            lost.push(Entry::dropped(entry.hash));
        }
    }
    stock.set_least_stamp(number, least);
    let is_checked = !is_recent && listed.synced < listed.entries.len();
    if is_checked || !lost.is_empty() {
        add(&stock.counts.errors, lost.len() as u64);
        let batch = list::encode(&lost, is_checked, list_end as u64, folder.sums());
        // If this fails, the next start looks again.
        files.append(&path, &batch).ok();
    }
    Ok(())
}

/// Whether the file is long enough to have the record; only padding may be missing.
fn is_within(entry: &Entry, end: u64) -> bool {
    let record = u64::from(entry.offset) + u64::from(entry.units);
    record * UNIT <= end.next_multiple_of(UNIT).max(HEAD as u64)
}

fn is_readable(segment: &Segment, entry: &Entry) -> bool {
    segment.check(entry.offset, entry.units.into()).is_ok()
}
