//! The segment that is being written, and its list file.
//!
//! # Invariants
//! - A record is added to the list only after its bytes are written to the segment.
//! - A sync marker in the list means that everything before it is synced, so a start after a power
//!   failure verifies only what follows.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use crate::file_system::FileSystem;
use crate::format::{Checksums, HEADER_LEN};
use crate::list::{self, Entry};
use crate::queue::{RecordSource, WrittenRecord};
use crate::record::{PAGE, RecordHeader, UNIT};
use crate::segment::{Segment, segment_paths};
use crate::segment_set::SegmentSet;

/// Max bytes and records that are buffered before a commit.
const BUFFER_SIZE: usize = 1 << 20;
const MAX_UNCOMMITTED: usize = 256;
/// Zeros to fill the gap between the end of a record and the start of the next one.
const PADDING: [u8; PAGE] = [0; PAGE];

#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) segment: Arc<Segment>,
    files: Arc<dyn FileSystem>,
    checksums: Checksums,
    list: File,
    list_end: u64,
    /// Data not yet written to the file. It belongs at offset `written`.
    buffer: Vec<u8>,
    written: u64,
    pub(crate) uncommitted: Vec<WrittenRecord>,
    /// Bytes that are not synced.
    pub(crate) unsynced: u64,
}

impl ActiveSegment {
    /// Creates the files of a new segment, and adds it to `segments`.
    pub(crate) fn create(segments: &SegmentSet) -> io::Result<Self> {
        let dir = &segments.dir;
        let number = segments.next_number();
        let files = Arc::clone(dir.files());
        let create = || {
            let [segment, list] = segment_paths(dir, number).map(|path| files.create(&path));
            let segment = segment?;
            let list = list?;
            let [first, second] = Segment::file_headers(dir, number);
            files.write_at(&segment, &first, 0)?;
            files.write_at(&list, &second, 0)?;
            files.sync_dir(dir.path())?;
            Ok((segment, list))
        };
        let (segment, list) =
            create().inspect_err(|_: &io::Error| segments.mark_for_removal(number))?;
        let headers_len = 2 * HEADER_LEN as u64;
        let segment =
            Segment::new(dir, number, segment, headers_len, Arc::clone(segments.total_bytes()));
        let segment = Arc::new(segment);
        segments.insert(Arc::clone(&segment), u64::MAX);
        Ok(Self {
            segment,
            files,
            checksums: dir.checksums(),
            list,
            list_end: HEADER_LEN as u64,
            buffer: Vec::new(),
            written: HEADER_LEN as u64,
            uncommitted: Vec::new(),
            unsynced: headers_len,
        })
    }

    /// The size of the segment, including buffered bytes.
    pub(crate) fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    pub(crate) fn needs_commit(&self) -> bool {
        self.buffer.len() >= BUFFER_SIZE || self.uncommitted.len() >= MAX_UNCOMMITTED
    }

    /// Writes the header of a record. The caller must append its bodies, then call
    /// [`Self::end_record`].
    pub(crate) fn begin_record(&mut self, hash: u64, header: &RecordHeader) -> io::Result<Entry> {
        let is_full = |_| io::Error::new(ErrorKind::FileTooLarge, "the segment is full");
        let at = header.start(self.len());
        let padding = usize::try_from(at - self.len()).unwrap_or_default();
        self.append(PADDING.get(..padding).unwrap_or_default())?;
        let offset = u32::try_from(at / UNIT).map_err(is_full)?;
        let units = u32::try_from(header.units()).map_err(is_full)?;
        let encoded = header.encode(self.checksums, self.segment.number, offset);
        let too_long =
            || io::Error::new(ErrorKind::InvalidInput, "the record metadata is too long");
        self.append(&encoded.ok_or_else(too_long)?)?;
        Ok(Entry { hash, stamp: header.stamp, offset, units })
    }

    /// Marks the record as complete.
    pub(crate) fn end_record(&mut self, entry: Entry, source: RecordSource) {
        self.uncommitted.push(WrittenRecord { entry, source });
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.segment.grow(bytes.len() as u64);
        if bytes.len() >= BUFFER_SIZE || self.buffer.len() + bytes.len() > 2 * BUFFER_SIZE {
            self.flush()?;
        }
        if bytes.len() < BUFFER_SIZE {
            self.buffer.extend_from_slice(bytes);
            return Ok(());
        }
        self.files.write_at(&self.segment.file, bytes, self.written)?;
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        Ok(())
    }

    /// Writes the buffer to the segment file.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.files.write_at(&self.segment.file, &self.buffer, self.written)?;
            self.written += self.buffer.len() as u64;
            self.unsynced += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Appends a batch of entries to the list file.
    pub(crate) fn append_entries(&mut self, entries: &[Entry], is_synced: bool) -> io::Result<()> {
        let batch = list::encode(entries, is_synced, self.list_end, self.checksums);
        self.files.write_at(&self.list, &batch, self.list_end)?;
        self.list_end += batch.len() as u64;
        self.unsynced += batch.len() as u64;
        self.segment.grow(batch.len() as u64);
        Ok(())
    }

    /// Makes all committed records durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.files.sync(&self.segment.file)?;
        self.append_entries(&[], true)?;
        self.files.sync(&self.list)?;
        self.unsynced = 0;
        Ok(())
    }
}
