//! Records read from disk: small bodies are loaded into memory, large ones stay a range of a file.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};

use crate::readers::ReaderPool;
use crate::record::{CHUNK_SIZE, Chunk, RecordHeader, UNIT};
use crate::segment::Segment;

/// Max queued body reads: about the number of clients being served.
const MAX_QUEUED_READS: usize = 64 << 10;
/// Max bytes of a body in one read.
const MAX_READ: u64 = 4 << 20;
/// The verification time of a chunk that has never been verified.
const UNVERIFIED: u32 = u32::MAX;

/// A record read from disk.
#[derive(Debug)]
pub struct StoredRecord {
    /// The full key.
    pub key: Bytes,
    /// The stamp that it was written with.
    pub stamp: u64,
    /// The caller's metadata.
    pub meta: Bytes,
    /// The bodies, in the order in which they were written.
    pub bodies: Vec<RecordBody>,
    /// The number of its segment.
    pub segment: u32,
}

/// A body of a record.
#[derive(Debug)]
pub enum RecordBody {
    /// A body of up to 64 KiB, in its own allocation.
    Memory(Bytes),
    /// A longer body, which is still on disk.
    File(FileRange),
}

/// Builds a record from its header and the bytes read with it. Verifies everything except large
/// bodies.
pub(crate) fn build_record(
    segment: &Arc<Segment>,
    offset: u32,
    header: RecordHeader,
    read: &Bytes,
    readers: &Arc<ReaderPool>,
) -> io::Result<StoredRecord> {
    let mut chunks = header.chunks();
    let mut bodies = Vec::with_capacity(header.lengths.len());
    for &len in &header.lengths {
        let count = usize::try_from(len.div_ceil(CHUNK_SIZE as u64)).unwrap_or(usize::MAX);
        bodies.push(if count <= 1 {
            let chunk = if count == 1 { chunks.next() } else { None };
            let bytes = chunk.map(|chunk| segment.read_chunk(offset, chunk, read)).transpose()?;
            // Copy, because a slice would keep the entire read buffer alive.
            RecordBody::Memory(
                bytes.map_or_else(Bytes::new, |bytes| Bytes::copy_from_slice(&bytes)),
            )
        } else {
            let chunks = chunks.by_ref().take(count);
            let chunks: Vec<_> = chunks.map(|chunk| (chunk, AtomicU32::new(UNVERIFIED))).collect();
            let clock = Arc::clone(&readers.clock);
            let body = Body { segment: Arc::clone(segment), offset, len, chunks, clock };
            RecordBody::File(FileRange { body: Arc::new(body), readers: Arc::clone(readers) })
        });
    }
    drop(chunks);
    let stamp = header.stamp;
    let key = header.key;
    let meta = header.meta;
    Ok(StoredRecord { key, stamp, meta, bodies, segment: segment.number })
}

/// A large body on disk. Cheap to clone; it stays readable after its segment was unlinked.
#[derive(Debug, Clone)]
pub struct FileRange {
    body: Arc<Body>,
    readers: Arc<ReaderPool>,
}

#[derive(Debug)]
struct Body {
    segment: Arc<Segment>,
    /// The offset of the body's record, in `UNIT`s of 64 bytes.
    offset: u32,
    len: u64,
    /// Each chunk, with the `clock` value at which it was last read and verified.
    chunks: Vec<(Chunk, AtomicU32)>,
    /// A coarse clock in seconds; 0 until it has started.
    clock: Arc<AtomicU32>,
}

impl FileRange {
    /// Length of the body in bytes.
    pub fn len(&self) -> u64 {
        self.body.len
    }

    /// Whether its segment was discarded or a part of the body is corrupt. Its disk space is freed
    /// when the last clone is dropped.
    pub fn is_discarded(&self) -> bool {
        self.body.segment.is_discarded() || self.body.segment.is_corrupt(self.body.offset)
    }

    /// The file that contains the body, for `sendfile` after [`Self::prefetch`].
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.body.segment.file.as_fd()
    }

    /// Where the body begins in that file.
    pub fn offset(&self) -> u64 {
        let first = self.body.chunks.first().map_or(0, |(chunk, _)| chunk.offset);
        u64::from(self.body.offset) * UNIT + first
    }

    /// Reads and verifies up to 4 MiB of the body on a reader thread. Ranges aligned to 64 KiB are
    /// cheapest.
    pub fn read(
        &self,
        range: Range<u64>,
        callback: impl FnOnce(io::Result<Bytes>) + Send + 'static,
    ) {
        let body = Arc::clone(&self.body);
        let job =
            move |may_read| callback(if may_read { body.read(range) } else { Err(busy_error()) });
        self.readers.submit(MAX_QUEUED_READS, Box::new(job));
    }

    /// Whether every chunk of the body has been verified at least once.
    pub fn is_verified(&self) -> bool {
        self.body.chunks.iter().all(|(_, verified)| verified.load(Ordering::Relaxed) != UNVERIFIED)
    }

    /// Whether a range of the body is verified and in the page cache.
    pub fn is_ready(&self, range: &Range<u64>) -> bool {
        self.body.is_ready(range)
    }

    /// Verifies a range of the body and loads it into the page cache, so that `sendfile` does not
    /// block. Calls back immediately, on this thread, if the range is already ready.
    pub fn prefetch(
        &self,
        range: Range<u64>,
        callback: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        if self.body.is_ready(&range) {
            return callback(Ok(()));
        }
        let body = Arc::clone(&self.body);
        let job = move |may_read| {
            callback(if may_read { body.verify(&range) } else { Err(busy_error()) })
        };
        self.readers.submit(MAX_QUEUED_READS, Box::new(job));
    }
}

fn busy_error() -> io::Error {
    io::Error::new(ErrorKind::ResourceBusy, "too many reads wait for the disk, or it is closed")
}

impl Body {
    /// The chunks that overlap `range`.
    fn chunks_for(&self, range: &Range<u64>) -> io::Result<&[(Chunk, AtomicU32)]> {
        let is_within = range.start <= range.end && range.end <= self.len;
        let index = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        let first = index(range.start / CHUNK_SIZE as u64);
        let chunks =
            self.chunks.get(first..index(range.end.div_ceil(CHUNK_SIZE as u64)).max(first));
        chunks.filter(|_| is_within).ok_or_else(|| {
            let message = format!("bytes {range:?} of a body with {} bytes", self.len);
            io::Error::new(ErrorKind::InvalidInput, message)
        })
    }

    fn is_ready(&self, range: &Range<u64>) -> bool {
        let start = u64::from(self.offset) * UNIT;
        self.chunks_for(range).is_ok_and(|chunks| {
            let now = self.clock.load(Ordering::Relaxed);
            let is_ready = |(chunk, verified): &(Chunk, AtomicU32)| {
                let verified = verified.load(Ordering::Relaxed);
                // If the OS cannot report page cache residency, assume that a chunk read within
                // this second is cached.
                let is_recent = now > 0 && verified == now;
                verified != UNVERIFIED
                    && self.segment.is_in_page_cache(start + chunk.offset).unwrap_or(is_recent)
            };
            chunks.iter().all(is_ready)
        })
    }

    fn read_chunk(&self, chunk: &(Chunk, AtomicU32)) -> io::Result<Bytes> {
        let (chunk, verified) = chunk;
        let read = self.segment.read_chunk(self.offset, *chunk, &Bytes::new());
        if read.is_ok() {
            verified.store(self.clock.load(Ordering::Relaxed), Ordering::Relaxed);
        } else {
            self.segment.count_error();
            self.segment.mark_corrupt(self.offset);
        }
        read
    }

    fn verify(&self, range: &Range<u64>) -> io::Result<()> {
        self.chunks_for(range)?.iter().try_for_each(|chunk| self.read_chunk(chunk).map(drop))
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let chunks = self.chunks_for(&range)?;
        let len = range.end - range.start;
        if len > MAX_READ {
            let message = format!("{len} bytes exceed the maximum read size of {MAX_READ}");
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        // Both fit in `usize`, because the read size is limited.
        let skipped = usize::try_from(range.start % CHUNK_SIZE as u64).unwrap_or_default();
        let len = usize::try_from(len).unwrap_or_default();
        let bytes = match chunks {
            [chunk] => self.read_chunk(chunk)?,
            chunks => {
                let mut joined = BytesMut::with_capacity(chunks.len() * CHUNK_SIZE);
                for chunk in chunks {
                    joined.extend_from_slice(&self.read_chunk(chunk)?);
                }
                joined.freeze()
            }
        };
        let end = bytes.len().min(skipped + len);
        Ok(bytes.slice(skipped.min(end)..end))
    }
}
