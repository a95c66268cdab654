//! The segment that is being written, and its list.
//!
//! # Invariants
//! - A record is in the list only after its bytes are in the segment.
//! - A mark in the list says that all before it is synced, so a start after a power failure reads
//!   only what follows.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use crate::files::Files;
use crate::format::{HEAD, Sums};
use crate::list::{self, Entry};
use crate::queue::{Origin, Written};
use crate::record::{Front, PAGE, UNIT};
use crate::segment::{Segment, paths};
use crate::stock::Stock;

/// Bytes and records that are written at once.
const BUFFER: usize = 1 << 20;
const MAX_FRESH: usize = 256;
/// Between the end of a record and the [start](Front::start) of the next one.
const PADDING: [u8; PAGE] = [0; PAGE];

#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) segment: Arc<Segment>,
    files: Arc<dyn Files>,
    sums: Sums,
    list: File,
    list_end: u64,
    /// What the segment does not have yet, and where that belongs.
    buffer: Vec<u8>,
    written: u64,
    /// Records that are not committed.
    pub(crate) fresh: Vec<Written>,
    /// Bytes that are not synced.
    pub(crate) unsynced: u64,
}

impl Output {
    /// Begins a new segment.
    pub(crate) fn create(stock: &Stock) -> io::Result<Self> {
        let (folder, number) = (&stock.folder, stock.next_number());
        let files = Arc::clone(folder.files());
        let create = || {
            let [segment, list] = paths(folder, number).map(|path| files.create(&path));
            let (segment, list) = (segment?, list?);
            let [first, second] = Segment::heads(folder, number);
            files.write_at(&segment, &first, 0)?;
            files.write_at(&list, &second, 0)?;
            files.sync_folder(folder.path())?;
            Ok((segment, list))
        };
        let (segment, list) = create().inspect_err(|_: &io::Error| stock.abandon(number))?;
        let heads = 2 * HEAD as u64;
        let segment = Segment::new(folder, number, segment, heads, Arc::clone(stock.held()));
        let segment = Arc::new(segment);
        stock.add(Arc::clone(&segment), u64::MAX);
        Ok(Self {
            segment,
            files,
            sums: folder.sums(),
            list,
            list_end: HEAD as u64,
            buffer: Vec::new(),
            written: HEAD as u64,
            fresh: Vec::new(),
            unsynced: heads,
        })
    }

    /// Bytes of the segment, with those that are still to be written.
    pub(crate) fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    pub(crate) fn is_due(&self) -> bool {
        self.buffer.len() >= BUFFER || self.fresh.len() >= MAX_FRESH
    }

    /// Writes the front of a record. Its bodies have to follow, then [`end`](Self::end).
    pub(crate) fn begin(&mut self, hash: u64, front: &Front) -> io::Result<Entry> {
        let is_full = |_| io::Error::new(ErrorKind::FileTooLarge, "the segment is full");
        let at = front.start(self.len());
        let padding = usize::try_from(at - self.len()).unwrap_or_default();
        self.append(PADDING.get(..padding).unwrap_or_default())?;
        let offset = u32::try_from(at / UNIT).map_err(is_full)?;
        let units = u32::try_from(front.units()).map_err(is_full)?;
        let encoded = front.encode(self.sums, self.segment.number, offset);
        let too_long =
            || io::Error::new(ErrorKind::InvalidInput, "the record metadata is too long");
        self.append(&encoded.ok_or_else(too_long)?)?;
        Ok(Entry { hash, stamp: front.stamp, offset, units })
    }

    /// The record is complete.
    pub(crate) fn end(&mut self, entry: Entry, origin: Origin) {
        self.fresh.push(Written { entry, origin });
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.segment.grow(bytes.len() as u64);
        if bytes.len() >= BUFFER || self.buffer.len() + bytes.len() > 2 * BUFFER {
            self.flush()?;
        }
        if bytes.len() < BUFFER {
            self.buffer.extend_from_slice(bytes);
            return Ok(());
        }
        self.files.write_at(&self.segment.file, bytes, self.written)?;
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        Ok(())
    }

    /// From now on the segment has all that was appended.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.files.write_at(&self.segment.file, &self.buffer, self.written)?;
            self.written += self.buffer.len() as u64;
            self.unsynced += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Adds to the list.
    pub(crate) fn note(&mut self, entries: &[Entry], is_synced: bool) -> io::Result<()> {
        let batch = list::encode(entries, is_synced, self.list_end, self.sums);
        self.files.write_at(&self.list, &batch, self.list_end)?;
        self.list_end += batch.len() as u64;
        self.unsynced += batch.len() as u64;
        self.segment.grow(batch.len() as u64);
        Ok(())
    }

    /// All that is committed survives a power failure.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.files.sync(&self.segment.file)?;
        self.note(&[], true)?;
        self.files.sync(&self.list)?;
        self.unsynced = 0;
        Ok(())
    }
}
