//! What is read back: small bodies with their record, large ones as a range of a file.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};

use crate::readers::Readers;
use crate::record::{Front, PIECE, Piece, UNIT};
use crate::segment::Segment;

/// Reads of bodies that may wait: about as many as clients that are being answered.
const MAX_WAITING: usize = 64 << 10;
/// Bytes of a body that are read at once.
const MAX_READ: u64 = 4 << 20;
/// In place of a second, for a piece that has not been verified.
const NEVER: u32 = u32::MAX;

/// A record as it was written.
#[derive(Debug)]
pub struct Kept {
    /// The whole key.
    pub key: Bytes,
    /// The stamp that it was written with.
    pub stamp: u64,
    /// The caller's bytes.
    pub meta: Bytes,
    /// In the order in which they were written.
    pub bodies: Vec<KeptBody>,
    /// The number of its segment.
    pub segment: u32,
}

/// A body of a record.
#[derive(Debug)]
pub enum KeptBody {
    /// Up to 64 KiB, in memory of its own.
    Memory(Bytes),
    /// A longer one, which is still on disk.
    File(FileRange),
}

/// Makes a record of what was read for its front, and checks all of it but large bodies.
pub(crate) fn kept(
    segment: &Arc<Segment>,
    offset: u32,
    front: Front,
    read: &Bytes,
    readers: &Arc<Readers>,
) -> io::Result<Kept> {
    let mut pieces = front.pieces();
    let mut bodies = Vec::with_capacity(front.lengths.len());
    for &len in &front.lengths {
        let count = usize::try_from(len.div_ceil(PIECE as u64)).unwrap_or(usize::MAX);
        bodies.push(if count <= 1 {
            let piece = if count == 1 { pieces.next() } else { None };
            let bytes = piece.map(|piece| segment.piece(offset, piece, read)).transpose()?;
            // It would keep all that was read with it.
            KeptBody::Memory(bytes.map_or_else(Bytes::new, |bytes| Bytes::copy_from_slice(&bytes)))
        } else {
            let pieces = pieces.by_ref().take(count);
            let pieces: Vec<_> = pieces.map(|piece| (piece, AtomicU32::new(NEVER))).collect();
            let seconds = Arc::clone(&readers.seconds);
            let body = Body { segment: Arc::clone(segment), offset, len, pieces, seconds };
            KeptBody::File(FileRange { body: Arc::new(body), readers: Arc::clone(readers) })
        });
    }
    drop(pieces);
    let (stamp, key, meta) = (front.stamp, front.key, front.meta);
    Ok(Kept { key, stamp, meta, bodies, segment: segment.number })
}

/// A large body on disk. Cheap to clone; it stays readable after its segment was unlinked.
#[derive(Debug, Clone)]
pub struct FileRange {
    body: Arc<Body>,
    readers: Arc<Readers>,
}

#[derive(Debug)]
struct Body {
    segment: Arc<Segment>,
    /// The place of its record.
    offset: u32,
    len: u64,
    /// Each with the second in which it was last read and verified.
    pieces: Vec<(Piece, AtomicU32)>,
    /// The current second; 0 until they are counted.
    seconds: Arc<AtomicU32>,
}

impl FileRange {
    /// Bytes of the body.
    #[expect(clippy::len_without_is_empty, reason = "it is never empty: those are in memory")]
    pub fn len(&self) -> u64 {
        self.body.len
    }

    /// Whether its segment has been given up, or a part of the body is damaged. Its room becomes
    /// free once no clone of this is left.
    pub fn is_gone(&self) -> bool {
        self.body.segment.is_gone() || self.body.segment.is_spoiled(self.body.offset)
    }

    /// The file that has the body, for `sendfile` after [`checked`](Self::checked).
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.body.segment.file.as_fd()
    }

    /// Where the body begins in that file.
    pub fn offset(&self) -> u64 {
        let first = self.body.pieces.first().map_or(0, |(piece, _)| piece.at);
        u64::from(self.body.offset) * UNIT + first
    }

    /// Reads bytes of the body, at most 4 MiB, on another thread, and checks them. Cheapest are
    /// ranges that begin and end at multiples of 64 KiB.
    pub fn read(&self, range: Range<u64>, then: impl FnOnce(io::Result<Bytes>) + Send + 'static) {
        let body = Arc::clone(&self.body);
        let job = move |go| then(if go { body.read(range) } else { Err(busy()) });
        self.readers.put(MAX_WAITING, Box::new(job));
    }

    /// Whether each part of the body was found whole once.
    pub fn was_whole(&self) -> bool {
        self.body.pieces.iter().all(|(_, verified)| verified.load(Ordering::Relaxed) != NEVER)
    }

    /// Whether a part of the body is known to be whole, and is in memory.
    pub fn is_ready(&self, range: &Range<u64>) -> bool {
        self.body.is_ready(range)
    }

    /// Makes sure that a part of the body is whole, and in memory: `sendfile` may take it from there
    /// without waiting. Answers at once, on this thread, if that is known already.
    pub fn checked(&self, range: Range<u64>, then: impl FnOnce(io::Result<()>) + Send + 'static) {
        if self.body.is_ready(&range) {
            return then(Ok(()));
        }
        let body = Arc::clone(&self.body);
        let job = move |go| then(if go { body.check(&range) } else { Err(busy()) });
        self.readers.put(MAX_WAITING, Box::new(job));
    }
}

fn busy() -> io::Error {
    io::Error::new(ErrorKind::ResourceBusy, "too many reads wait for the disk, or it is closed")
}

impl Body {
    /// The pieces that have a range.
    fn pieces(&self, range: &Range<u64>) -> io::Result<&[(Piece, AtomicU32)]> {
        let is_within = range.start <= range.end && range.end <= self.len;
        let place = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        let first = place(range.start / PIECE as u64);
        let pieces = self.pieces.get(first..place(range.end.div_ceil(PIECE as u64)).max(first));
        pieces.filter(|_| is_within).ok_or_else(|| {
            let what = format!("bytes {range:?} of a body with {} bytes", self.len);
            io::Error::new(ErrorKind::InvalidInput, what)
        })
    }

    fn is_ready(&self, range: &Range<u64>) -> bool {
        let start = u64::from(self.offset) * UNIT;
        self.pieces(range).is_ok_and(|pieces| {
            let now = self.seconds.load(Ordering::Relaxed);
            let is_ready = |(piece, verified): &(Piece, AtomicU32)| {
                let verified = verified.load(Ordering::Relaxed);
                // Where the system cannot report it, a piece that was just read is assumed in memory.
                let is_recent = now > 0 && verified == now;
                verified != NEVER && self.segment.is_ready(start + piece.at).unwrap_or(is_recent)
            };
            pieces.iter().all(is_ready)
        })
    }

    fn piece(&self, piece: &(Piece, AtomicU32)) -> io::Result<Bytes> {
        let (piece, verified) = piece;
        let read = self.segment.piece(self.offset, *piece, &Bytes::new());
        if read.is_ok() {
            verified.store(self.seconds.load(Ordering::Relaxed), Ordering::Relaxed);
        } else {
            self.segment.count_error();
            self.segment.spoil(self.offset);
        }
        read
    }

    fn check(&self, range: &Range<u64>) -> io::Result<()> {
        self.pieces(range)?.iter().try_for_each(|piece| self.piece(piece).map(drop))
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let pieces = self.pieces(&range)?;
        let len = range.end - range.start;
        if len > MAX_READ {
            let what = format!("{len} bytes exceed the maximum read size of {MAX_READ}");
            return Err(io::Error::new(ErrorKind::InvalidInput, what));
        }
        // Both fit, as no more is read at once.
        let skipped = usize::try_from(range.start % PIECE as u64).unwrap_or_default();
        let len = usize::try_from(len).unwrap_or_default();
        let bytes = match pieces {
            [piece] => self.piece(piece)?,
            pieces => {
                let mut joined = BytesMut::with_capacity(pieces.len() * PIECE);
                for piece in pieces {
                    joined.extend_from_slice(&self.piece(piece)?);
                }
                joined.freeze()
            }
        };
        let end = bytes.len().min(skipped + len);
        Ok(bytes.slice(skipped.min(end)..end))
    }
}
