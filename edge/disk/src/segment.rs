//! A segment: a file of records that is only appended to.
//!
//! # Invariants
//! - Its bytes are written once and never changed; the file is unlinked as a whole. So those who
//!   have it open read the right bytes for as long as they like.
//! - All that is read from it is checked before it is used.
//! - Its room counts until the last reader has gone.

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

use crate::files::{Files, fill};
use crate::folder::Folder;
use crate::format::{HEAD, Kind, Sums};
use crate::list;
use crate::platform::HAS_CACHED_READS;
use crate::record::{FIXED, Front, PIECE, Piece, UNIT};

const KIND: Kind = *b"segm";
/// Records up to this size are read at once; of larger ones, so much.
const FIRST: u64 = 2 * PIECE as u64;
const FIRST_OF_LARGE: usize = 8 << 10;
/// Records up to this size are read on the caller's thread if they are in memory: a few µs.
const MAX_READY: usize = 32 << 10;
thread_local! {
    /// What such a record is read into. Its parts are copied to the memory that they need.
    static ROOM: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}
/// Errors in a minute after which a segment is given up.
const MAX_ERRORS: u32 = 8;

/// One segment: readable as long as it is held, whatever became of its name.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) number: u32,
    pub(crate) file: File,
    files: Arc<dyn Files>,
    sums: Sums,
    /// Bytes of its files.
    bytes: AtomicU64,
    /// Bytes of all segments together.
    held: Arc<AtomicU64>,
    is_gone: AtomicBool,
    errors: AtomicU32,
    /// Records whose bodies are damaged.
    bad: Mutex<BTreeSet<u32>>,
}

/// The paths of a segment and its list.
pub(crate) fn paths(folder: &Folder, number: u32) -> [PathBuf; 2] {
    ["segment", "list"].map(|kind| folder.path().join(format!("{number}.{kind}")))
}

fn damaged(what: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

impl Segment {
    /// `bytes` are those of its files; from now on they count in `held`.
    pub(crate) fn new(
        folder: &Folder,
        number: u32,
        file: File,
        bytes: u64,
        held: Arc<AtomicU64>,
    ) -> Self {
        held.fetch_add(bytes, Ordering::Relaxed);
        Self {
            number,
            file,
            files: Arc::clone(folder.files()),
            sums: folder.sums(),
            bytes: AtomicU64::new(bytes),
            held,
            is_gone: AtomicBool::new(false),
            errors: AtomicU32::new(0),
            bad: Mutex::default(),
        }
    }

    /// The heads of a segment's files.
    pub(crate) fn heads(folder: &Folder, number: u32) -> [Vec<u8>; 2] {
        [KIND, list::KIND].map(|kind| folder.head(kind, number.into()))
    }

    /// Whether the file is the one that its name promises.
    pub(crate) fn check_head(&self, folder: &Folder) -> io::Result<()> {
        let head = self.read(0, HEAD)?;
        let found = folder.is_recent(&head, KIND, self.number.into());
        if found.is_some() { Ok(()) } else { Err(damaged("the segment header is damaged")) }
    }

    /// Its files became longer.
    pub(crate) fn grow(&self, by: u64) {
        self.bytes.fetch_add(by, Ordering::Relaxed);
        self.held.fetch_add(by, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Its files lose their names soon.
    pub(crate) fn set_gone(&self) {
        self.is_gone.store(true, Ordering::Release);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Something could not be read, or was not what had been written.
    pub(crate) fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.errors.load(Ordering::Relaxed) >= MAX_ERRORS
    }

    pub(crate) fn forget_errors(&self) {
        self.errors.store(0, Ordering::Relaxed);
    }

    /// From now on the record at `offset` cannot be read.
    pub(crate) fn spoil(&self, offset: u32) {
        self.bad.lock().insert(offset);
    }

    pub(crate) fn is_spoiled(&self, offset: u32) -> bool {
        self.bad.lock().contains(&offset)
    }

    /// Up to `len` bytes; fewer at the end of the file.
    fn read(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        let read = fill(&*self.files, &self.file, &mut bytes, at)?;
        bytes.truncate(read);
        Ok(Bytes::from(bytes))
    }

    /// Whether the byte at `at` is in memory. `None` if the file system does not support the
    /// question, as overlayfs and tmpfs do not.
    pub(crate) fn is_ready(&self, at: u64) -> Option<bool> {
        static LOGGED: Once = Once::new();
        match self.files.read_ready(&self.file, &mut [0], at) {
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

    /// The front of the record at `offset`, which has `units` or less, and the bytes that were read
    /// for it: all of a small record.
    pub(crate) fn front(&self, offset: u32, units: u64) -> io::Result<(Front, Bytes)> {
        if self.is_spoiled(offset) {
            return Err(damaged("a body of the record is damaged"));
        }
        let at = u64::from(offset) * UNIT;
        let whole = usize::try_from(units.saturating_mul(UNIT)).unwrap_or(usize::MAX);
        let first = if whole as u64 <= FIRST { whole.max(FIXED) } else { FIRST_OF_LARGE };
        let mut bytes = self.read(at, first)?;
        let wrong = || damaged("the record metadata is damaged");
        let len = Front::stated_len(&bytes).ok_or_else(wrong)?;
        if len > bytes.len() {
            bytes = self.read(at, len)?;
        }
        let front = Front::decode(&bytes, self.sums, self.number, offset);
        Ok((front.ok_or_else(wrong)?, bytes))
    }

    /// A small record with its bodies, if it is in memory: this does not wait for the disk. `None` if it is
    /// not, or damaged.
    pub(crate) fn ready(&self, offset: u32, units: u64) -> Option<(Front, Vec<Bytes>)> {
        let len = usize::try_from(units.saturating_mul(UNIT)).ok()?;
        if len > MAX_READY || self.is_spoiled(offset) {
            return None;
        }
        ROOM.with_borrow_mut(|room| {
            room.resize(MAX_READY, 0);
            let room = room.get_mut(..len)?;
            let read = self.files.read_ready(&self.file, room, u64::from(offset) * UNIT).ok()?;
            let read = room.get(..read)?;
            let front = Bytes::copy_from_slice(read.get(..Front::stated_len(read)?)?);
            let front = Front::decode(&front, self.sums, self.number, offset)?;
            let mut pieces = front.pieces();
            let mut body = |len: &u64| {
                if *len == 0 {
                    return Some(Bytes::new());
                }
                let piece = pieces.next()?;
                let from = usize::try_from(piece.at).ok()?;
                let bytes = read.get(from..from.checked_add(piece.len)?)?;
                self.sums.agree(piece.sum, bytes).then(|| Bytes::copy_from_slice(bytes))
            };
            let bodies = front.lengths.iter().map(&mut body).collect::<Option<_>>()?;
            drop(pieces);
            Some((front, bodies))
        })
    }

    /// A piece of a body, from `read` if it is there; checked.
    pub(crate) fn piece(&self, offset: u32, piece: Piece, read: &Bytes) -> io::Result<Bytes> {
        let from = usize::try_from(piece.at).unwrap_or(usize::MAX);
        let there = from.checked_add(piece.len).filter(|&end| end <= read.len());
        let bytes = match there {
            Some(end) => read.slice(from..end),
            None => self.read(u64::from(offset) * UNIT + piece.at, piece.len)?,
        };
        let is_whole = bytes.len() == piece.len && self.sums.agree(piece.sum, &bytes);
        if is_whole { Ok(bytes) } else { Err(damaged("a body of the record is damaged")) }
    }

    /// Reads all of a record, which is nothing but a check.
    pub(crate) fn check(&self, offset: u32, units: u64) -> io::Result<()> {
        let (front, read) = self.front(offset, units)?;
        front.pieces().try_for_each(|piece| self.piece(offset, piece, &read).map(drop))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.held.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
