//! Access to an edge's cache directory while another process holds its lock.
//!
//! The standby process reads what the lock holder has written so far. The standby's own purges are
//! not journaled, so it creates a marker file before the first one. While a marker exists, a
//! starting process does not use the cached data.
//!
//! # Invariants
//! - A marker is locked by the process that owns it, so others can detect whether that process is
//!   still running without the directory lock.

use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::cache_dir::{CacheDir, OpenError, Options, io_error};
use crate::file_system::{FileSystem, OsFileSystem, unlink};
use crate::journal::{Journal, JournalContents, JournalError};

/// The prefix of the names of marker files.
const MARKER_PREFIX: &str = "passed-over-";
/// Reads are retried, because the other process may rotate its journal during one.
const MAX_READ_ATTEMPTS: usize = 3;

/// A cache directory that another process has locked.
#[derive(Debug)]
pub struct StandbyDir {
    /// The directory as it was when opened, without the lock.
    dir: CacheDir,
    /// The path of this process's marker, and its locked file.
    marker: OnceLock<(PathBuf, File)>,
}

impl StandbyDir {
    /// Opens a directory that another process has locked. `None` if it does not belong to `owner`,
    /// so that its contents are irrelevant.
    pub fn open(
        options: &Options,
        owner: &str,
        boot_id: [u8; 16],
    ) -> Result<Option<Self>, OpenError> {
        let dir = CacheDir::open_unlocked(options, owner, boot_id, Arc::new(OsFileSystem))?;
        Ok(dir.map(|dir| Self { dir, marker: OnceLock::new() }))
    }

    /// Creates the marker file, once. Call this before this process purges anything.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create_marker(&self) -> Result<(), OpenError> {
        if self.marker.get().is_none() {
            let path = self.dir.path();
            let created =
                write_marker(&**self.dir.files(), path).map_err(io_error("mark", path))?;
            drop(self.marker.set(created)); // a second marker is unlocked when its file is dropped
        }
        Ok(())
    }

    /// Reads the journal that the other process has written so far.
    ///
    /// # Errors
    /// See [`Journal::read`].
    pub fn read_journal(&self) -> Result<JournalContents, JournalError> {
        let mut contents = Journal::read(&self.dir);
        for _ in 1..MAX_READ_ATTEMPTS {
            if contents.is_err() {
                contents = Journal::read(&self.dir);
            }
        }
        contents
    }

    /// The hash by which [`DiskStore::remove_hashed`](crate::DiskStore::remove_hashed) finds a record.
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.dir.checksums().compute(key)
    }

    /// Whether `dir`, which this process has now locked, is the same directory and complete: its
    /// previous holder shut down cleanly, and no other process has opened it since or has a marker
    /// in it.
    pub fn is_clean_handover(&self, dir: &CacheDir) -> bool {
        let before = &self.dir;
        let now = dir;
        (before.id(), before.seed(), before.starts() + 1) == (now.id(), now.seed(), now.starts())
            && now.closed_cleanly()
            && list_markers(now.path())
                .is_ok_and(|markers| markers.iter().all(|marker| self.owns_marker(marker)))
    }

    fn owns_marker(&self, marker: &Path) -> bool {
        self.marker.get().is_some_and(|(own, _)| own == marker)
    }
}

/// Creates a marker file, and locks it before giving it its final name.
fn write_marker(files: &dyn FileSystem, dir: &Path) -> io::Result<(PathBuf, File)> {
    let random = RandomState::new().hash_one(dir); // `RandomState` is seeded with random numbers from the OS
    let marker = dir.join(format!("{MARKER_PREFIX}{random:016x}"));
    let temp = marker.with_extension("new");
    let file = files.create(&temp)?;
    file.try_lock().map_err(io::Error::from)?;
    files.rename(&temp, &marker)?;
    files.sync_dir(dir)?;
    Ok((marker, file))
}

fn list_markers(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut markers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_marker = |name: &str| name.starts_with(MARKER_PREFIX) && !name.ends_with(".new");
        if entry.file_name().to_str().is_some_and(is_marker) {
            markers.push(entry.path());
        }
    }
    Ok(markers)
}

impl CacheDir {
    /// Whether a process of the same edge ran without the directory lock, so that its purges are
    /// missing from the journal.
    pub fn has_standby_marker(&self) -> bool {
        list_markers(self.path()).map_or(true, |markers| !markers.is_empty())
    }

    /// Removes the markers of processes that have exited. Call this only once no later start can
    /// use the previously cached data.
    pub fn remove_standby_markers(&self) {
        let Ok(markers) = list_markers(self.path()) else { return }; // the next start then discards the cache, too
        let is_abandoned = |marker: &PathBuf| {
            !matches!(
                File::open(marker).map(|file| file.try_lock()),
                Ok(Err(TryLockError::WouldBlock))
            )
        };
        let abandoned: Vec<PathBuf> = markers.into_iter().filter(is_abandoned).collect();
        let files = self.files();
        if !abandoned.is_empty() && abandoned.iter().all(|marker| unlink(&**files, marker).is_ok())
        {
            files.sync_dir(self.path()).ok();
        }
    }
}
