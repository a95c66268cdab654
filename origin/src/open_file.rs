//! Reads one version of a file, of a directory or a release.
//!
//! # Invariants
//! - A read fails if the content may have changed since the file was opened.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::spawn_blocking;

use crate::platform;
use crate::version::FileVersion;

/// No request waits for the hash of a larger file.
pub(crate) const MAX_HASHED: u64 = 4 << 20;
/// Up to this size, a file does not queue behind larger ones to be hashed.
pub(crate) const MAX_QUICK_HASH: u64 = 256 << 10;
/// Bytes that are read before the response: all of a small file, or enough to find the charset of
/// one above [`MAX_HASHED`].
pub(crate) const START_SIZE: u64 = 16 << 10;

#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    pub(crate) version: FileVersion,
    /// See [`platform::is_local`].
    pub(crate) is_local: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the file changed while it was read")]
    Changed,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl OpenFile {
    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path)?;
        let version = FileVersion::from_metadata(&file.metadata()?);
        let is_local = platform::is_local(&file);
        Ok(Self { path, file, version, is_local })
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
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        match self.file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(ReadError::Changed),
            Err(error) => Err(error.into()),
            Ok(()) if self.has_same_content()? => Ok(bytes.into()),
            Ok(()) => Err(ReadError::Changed),
        }
    }

    fn has_same_content(&self) -> io::Result<bool> {
        let now = FileVersion::from_metadata(&self.file.metadata()?);
        let is_moved = || !fs::metadata(&self.path).is_ok_and(|named| now.is_same_file(&named));
        Ok(self.version.has_same_content(&now, is_moved))
    }
}
