//! A segment: an append-only file of records.
//!
//! # Invariants
//! - Written bytes never change, and the file is only ever unlinked whole. So an open handle stays
//!   valid indefinitely.
//! - All data is verified after it is read and before it is used.
//! - Its size counts against the capacity until the last reader has dropped it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Once};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::cache_dir::CacheDir;
use crate::file_system::{FileSystem, read_full};
use crate::format::{Checksums, FileKind, HEADER_LEN};
use crate::list;
use crate::platform::HAS_CACHED_READS;
use crate::record::{CHUNK_SIZE, Chunk, FIXED_HEADER_LEN, RecordHeader, UNIT};

const KIND: FileKind = *b"segm";
/// Records up to `MAX_SINGLE_READ` bytes are read with one call. For larger ones, the first read
/// covers `HEADER_READ_LEN` bytes.
const MAX_SINGLE_READ: u64 = 2 * CHUNK_SIZE as u64;
const HEADER_READ_LEN: usize = 8 << 10;
/// Records up to this size are read on the caller's thread if they are in the page cache, which
/// takes a few µs.
const MAX_INLINE_READ: usize = 32 << 10;
thread_local! {
    /// Per-thread buffer for inline reads. The header and bodies are copied out into allocations of
    /// their exact size.
    static ROOM: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}
/// A segment is discarded after this many errors in a minute.
const MAX_ERRORS: u32 = 8;

/// An open segment. It stays readable after its files are unlinked.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) number: u32,
    pub(crate) file: File,
    files: Arc<dyn FileSystem>,
    checksums: Checksums,
    /// Size of the segment file and its list file.
    bytes: AtomicU64,
    /// Bytes of all segments together.
    total_bytes: Arc<AtomicU64>,
    is_discarded: AtomicBool,
    errors: AtomicU32,
    /// Offsets of the records whose bodies are corrupt.
    corrupt: Mutex<BTreeSet<u32>>,
}

/// The paths of a segment and its list.
pub(crate) fn segment_paths(dir: &CacheDir, number: u32) -> [PathBuf; 2] {
    ["segment", "list"].map(|kind| dir.path().join(format!("{number}.{kind}")))
}

fn corruption_error(message: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

impl Segment {
    /// `bytes` is the size of the segment's files. It counts towards `total_bytes` until the
    /// segment is dropped.
    pub(crate) fn new(
        dir: &CacheDir,
        number: u32,
        file: File,
        bytes: u64,
        total_bytes: Arc<AtomicU64>,
    ) -> Self {
        total_bytes.fetch_add(bytes, Ordering::Relaxed);
        Self {
            number,
            file,
            files: Arc::clone(dir.files()),
            checksums: dir.checksums(),
            bytes: AtomicU64::new(bytes),
            total_bytes,
            is_discarded: AtomicBool::new(false),
            errors: AtomicU32::new(0),
            corrupt: Mutex::default(),
        }
    }

    /// The headers of the segment file and the list file.
    pub(crate) fn file_headers(dir: &CacheDir, number: u32) -> [Vec<u8>; 2] {
        [KIND, list::KIND].map(|kind| dir.encode_header(kind, number.into()))
    }

    /// Checks that the file header matches this directory and segment number.
    pub(crate) fn check_header(&self, dir: &CacheDir) -> io::Result<()> {
        let header = self.read(0, HEADER_LEN)?;
        let found = dir.is_from_this_boot(&header, KIND, self.number.into());
        if found.is_some() {
            Ok(())
        } else {
            Err(corruption_error("the segment header is damaged"))
        }
    }

    /// Accounts for bytes appended to its files.
    pub(crate) fn grow(&self, by: u64) {
        self.bytes.fetch_add(by, Ordering::Relaxed);
        self.total_bytes.fetch_add(by, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Marks the segment as discarded; its files will be unlinked soon.
    pub(crate) fn mark_discarded(&self) {
        self.is_discarded.store(true, Ordering::Release);
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Acquire)
    }

    /// Counts a failed read or a checksum mismatch.
    pub(crate) fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.errors.load(Ordering::Relaxed) >= MAX_ERRORS
    }

    pub(crate) fn reset_errors(&self) {
        self.errors.store(0, Ordering::Relaxed);
    }

    /// Makes later reads of the record at `offset` fail.
    pub(crate) fn mark_corrupt(&self, offset: u32) {
        self.corrupt.lock().insert(offset);
    }

    pub(crate) fn is_corrupt(&self, offset: u32) -> bool {
        self.corrupt.lock().contains(&offset)
    }

    /// Reads up to `len` bytes at offset `at`; fewer at the end of the file.
    fn read(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        let read = read_full(&*self.files, &self.file, &mut bytes, at)?;
        bytes.truncate(read);
        Ok(Bytes::from(bytes))
    }

    /// Whether the byte at `at` is in the page cache. `None` if the file system cannot report that,
    /// like overlayfs and tmpfs.
    pub(crate) fn is_in_page_cache(&self, at: u64) -> Option<bool> {
        static LOGGED: Once = Once::new();
        match self.files.read_nowait(&self.file, &mut [0], at) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP) => {
                if HAS_CACHED_READS {
                    LOGGED.call_once(|| {
                        tracing::info!(
                            "the disk cache's file system lacks RWF_NOWAIT, so hits cost more CPU; \
                         prefer a volume with ext4 or XFS"
                        );
                    });
                }
                None
            }
            read => Some(matches!(read, Ok(1))),
        }
    }

    /// Reads the header of the record at `offset`, which is at most `units` long. Also returns the
    /// bytes that were read, which cover all of a small record.
    pub(crate) fn read_header(&self, offset: u32, units: u64) -> io::Result<(RecordHeader, Bytes)> {
        if self.is_corrupt(offset) {
            return Err(corruption_error("a body of the record is damaged"));
        }
        let at = u64::from(offset) * UNIT;
        let record_len = usize::try_from(units.saturating_mul(UNIT)).unwrap_or(usize::MAX);
        let first = if record_len as u64 <= MAX_SINGLE_READ {
            record_len.max(FIXED_HEADER_LEN)
        } else {
            HEADER_READ_LEN
        };
        let mut bytes = self.read(at, first)?;
        let corrupt = || corruption_error("the record metadata is damaged");
        let len = RecordHeader::declared_len(&bytes).ok_or_else(corrupt)?;
        if len > bytes.len() {
            bytes = self.read(at, len)?;
        }
        let header = RecordHeader::decode(&bytes, self.checksums, self.number, offset);
        Ok((header.ok_or_else(corrupt)?, bytes))
    }

    /// Reads a small record with its bodies from the page cache, without waiting for the disk.
    /// `None` if it is not cached, or corrupt.
    pub(crate) fn try_read_cached(
        &self,
        offset: u32,
        units: u64,
    ) -> Option<(RecordHeader, Vec<Bytes>)> {
        let len = usize::try_from(units.saturating_mul(UNIT)).ok()?;
        if len > MAX_INLINE_READ || self.is_corrupt(offset) {
            return None;
        }
        ROOM.with_borrow_mut(|buffer| {
            buffer.resize(MAX_INLINE_READ, 0);
            let buffer = buffer.get_mut(..len)?;
            let read = self.files.read_nowait(&self.file, buffer, u64::from(offset) * UNIT).ok()?;
            let read = buffer.get(..read)?;
            let header = Bytes::copy_from_slice(read.get(..RecordHeader::declared_len(read)?)?);
            let header = RecordHeader::decode(&header, self.checksums, self.number, offset)?;
            let mut chunks = header.chunks();
            let mut body = |len: &u64| {
                if *len == 0 {
                    return Some(Bytes::new());
                }
                let chunk = chunks.next()?;
                let from = usize::try_from(chunk.offset).ok()?;
                let bytes = read.get(from..from.checked_add(chunk.len)?)?;
                self.checksums.verify(chunk.checksum, bytes).then(|| Bytes::copy_from_slice(bytes))
            };
            let bodies = header.lengths.iter().map(&mut body).collect::<Option<_>>()?;
            drop(chunks);
            Some((header, bodies))
        })
    }

    /// Returns a verified chunk of a body, from `read` if that contains it, else from the file.
    pub(crate) fn read_chunk(&self, offset: u32, chunk: Chunk, read: &Bytes) -> io::Result<Bytes> {
        let from = usize::try_from(chunk.offset).unwrap_or(usize::MAX);
        let buffered_end = from.checked_add(chunk.len).filter(|&end| end <= read.len());
        let bytes = match buffered_end {
            Some(end) => read.slice(from..end),
            None => self.read(u64::from(offset) * UNIT + chunk.offset, chunk.len)?,
        };
        let is_valid = bytes.len() == chunk.len && self.checksums.verify(chunk.checksum, &bytes);
        if is_valid { Ok(bytes) } else { Err(corruption_error("a body of the record is damaged")) }
    }

    /// Reads an entire record to verify its checksums.
    pub(crate) fn verify_record(&self, offset: u32, units: u64) -> io::Result<()> {
        let (header, read) = self.read_header(offset, units)?;
        header.chunks().try_for_each(|chunk| self.read_chunk(offset, chunk, &read).map(drop))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
