//! Reads one version of a file, of a directory or a release.
//!
//! # Invariants
//! - A read fails if the content may have changed since the file was opened.
//! - Metadata cannot tell an append from a rewrite. A longer file counts as appended to only if both
//!   ends of its earlier content are still there.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use crate::platform;
use crate::version::{FileVersion, SETTLED_AFTER};

/// No request waits for the hash of a larger file.
pub(crate) const MAX_HASHED: u64 = 4 << 20;
/// Up to this size, a file does not queue behind larger ones to be hashed.
pub(crate) const MAX_QUICK_HASH: u64 = 256 << 10;
/// Bytes that are read before the response: all of a small file, or enough to find the charset of
/// one above [`MAX_HASHED`].
pub(crate) const START_SIZE: u64 = 16 << 10;
/// Bytes that are compared at each end of a file that has grown.
const END_SIZE: u64 = 1 << 10;

#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    pub(crate) version: FileVersion,
    /// See [`platform::is_local`].
    pub(crate) is_local: bool,
    /// The bytes at both ends of `version`. Until they are known, an append fails reads too.
    ends: OnceLock<Vec<u8>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the file changed while it was read")]
    Changed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl AsFd for OpenFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl OpenFile {
    pub(crate) fn new(path: PathBuf, file: File, version: FileVersion, is_local: bool) -> Self {
        Self { path, file, version, is_local, ends: OnceLock::new() }
    }

    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path)?;
        let version = FileVersion::from_metadata(&file.metadata()?);
        let is_local = platform::is_local(&file);
        Ok(Self::new(path, file, version, is_local))
    }

    /// Lets reads succeed while the file grows. Returns whether it has already changed.
    pub(crate) async fn allow_appends(self: &Arc<Self>) -> Result<bool, ReadError> {
        let (last, size) = self.locate_end();
        if let Some((start, end)) = self.read_cached(0, size).zip(self.read_cached(last, size)) {
            self.ends.get_or_init(|| [start, end].concat());
            return Ok(false);
        }
        let file = Arc::clone(self);
        let has_changed = spawn_blocking(move || {
            let ends = file.read_ends()?;
            file.ends.get_or_init(|| ends);
            Ok(!file.has_same_content()?)
        });
        has_changed.await.map_err(io::Error::other)?
    }

    /// How many bytes determine the headers.
    pub(crate) fn examined_length(&self) -> u64 {
        let length = self.version.length();
        if length > MAX_HASHED { START_SIZE } else { length }
    }

    /// Uses another thread only if it has to wait for the disk.
    pub(crate) async fn read_start(self: &Arc<Self>, length: u64) -> Result<Bytes, ReadError> {
        if let Some(bytes) = self.read_cached(0, length) {
            return Ok(bytes);
        }
        let file = Arc::clone(self);
        spawn_blocking(move || file.read_blocking(0, length)).await.map_err(io::Error::other)?
    }

    /// `None` if it takes [`Self::read_blocking`] to get the bytes or the error.
    pub(crate) fn read_cached(&self, offset: u64, length: u64) -> Option<Bytes> {
        if !self.is_local {
            return None;
        }
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        let is_valid = platform::read_cached(&self.file, &mut bytes, offset)
            && FileVersion::from_metadata(&self.file.metadata().ok()?) == self.version;
        is_valid.then(|| bytes.into())
    }

    pub(crate) fn read_blocking(&self, offset: u64, length: u64) -> Result<Bytes, ReadError> {
        let bytes = self.read_unchecked(offset, length)?;
        if self.has_same_content()? || self.has_only_grown()? {
            return Ok(bytes.into());
        }
        Err(ReadError::Changed)
    }

    fn read_unchecked(&self, offset: u64, length: u64) -> Result<Vec<u8>, ReadError> {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        match self.file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(ReadError::Changed),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(bytes),
        }
    }

    /// The offset and the size of the last bytes that are compared.
    fn locate_end(&self) -> (u64, u64) {
        let size = END_SIZE.min(self.version.length());
        (self.version.length() - size, size)
    }

    fn read_ends(&self) -> Result<Vec<u8>, ReadError> {
        let (last, size) = self.locate_end();
        Ok([self.read_unchecked(0, size)?, self.read_unchecked(last, size)?].concat())
    }

    fn has_only_grown(&self) -> Result<bool, ReadError> {
        let Some(ends) = self.ends.get() else { return Ok(false) };
        if self.file.metadata()?.len() == self.version.length() {
            std::thread::sleep(SETTLED_AFTER); // a write sets the time before the length
        }
        Ok(self.file.metadata()?.len() > self.version.length() && self.read_ends()? == *ends)
    }

    fn has_same_content(&self) -> io::Result<bool> {
        let now = FileVersion::from_metadata(&self.file.metadata()?);
        let is_moved = || !fs::metadata(&self.path).is_ok_and(|named| now.is_same_file(&named));
        Ok(self.version.has_same_content(&now, is_moved))
    }
}
