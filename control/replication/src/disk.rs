//! Opens the files of redb and of the log.
//!
//! A trait, so that tests can use a disk that loses unsynced writes, or is full.
//!
//! - `disk/reopenable.rs`: a database that can be reopened after an error · `disk/space.rs`:
//!   whether the disk has space for changes · `disk/write_error.rs`: the effect of a failed write
//!
//! # Invariants
//! - A new file and its directory are on disk before anything in them is relied on.
//! - A damaged database is an error: it never falls back to an older state that was complete. Small
//!   files are verified at each start; of larger ones, only what is read.

#[cfg(any(test, feature = "simulation"))]
pub(crate) mod faulty;
pub(crate) mod reopenable;
pub(crate) mod select;
#[cfg(feature = "simulation")]
pub mod simulated;
pub(crate) mod space;
pub(crate) mod write_error;
pub(crate) mod write_status;

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use meridian_config::control::Journal;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{Builder, Database, DatabaseError, StorageBackend, StorageError};

use crate::disk::write_status::WriteStatus;
use crate::error::StoreError;

/// Files up to this size are verified at each start, which takes a fraction of a second.
const MAX_VERIFIED_SIZE: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FileMetadata {
    pub(crate) size: u64,
    /// Creation time, in nanoseconds since 1970: no copy of the file has the same time. 0 if the
    /// file system does not report it.
    pub(crate) created_ns: u64,
}

/// A directory of named files, on a real or simulated disk.
pub(crate) trait Disk: Debug + Send + Sync {
    /// Opens or creates the database `name`.
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError>;
    /// Opens or creates `name` for raw bytes. The caller must hold an open database in the same
    /// directory, which locks it.
    fn open_raw(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError>;
    /// `None` if there is no file `name`.
    fn metadata(&self, name: &str) -> Option<FileMetadata>;
    /// Creates the empty file `name`, replacing an existing one. It is on disk when this returns.
    fn create_empty(&self, name: &str) -> io::Result<()>;
    /// Removes `name`, if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// The directory for other files, also used in messages.
    fn dir(&self) -> &Path;
    /// Cache size for one file; redb's own default is 1 GiB.
    fn page_cache(&self) -> usize {
        16 << 20
    }
    /// Whether the disk has less free space than `journal.min_free`.
    fn is_low_on_space(&self) -> bool {
        false
    }
    /// The outcome of the latest writes to this disk.
    fn write_status(&self) -> &WriteStatus;
    /// Another handle of this disk.
    fn clone_handle(&self) -> Arc<dyn Disk>;
}

/// A directory of the file system, created if necessary.
#[derive(Debug, Clone)]
pub(crate) struct FsDisk {
    path: PathBuf,
    page_cache: usize,
    min_free: u64,
    write_status: Arc<WriteStatus>,
}

impl FsDisk {
    pub(crate) fn new(path: PathBuf, journal: &Journal) -> Self {
        let page_cache = journal.page_cache.to_usize();
        let min_free = journal.min_free.get();
        Self { path, page_cache, min_free, write_status: Arc::default() }
    }
}

impl Disk for FsDisk {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        let dir = &self.path;
        let dir_error = |source| StoreError::CreateDir { dir: dir.clone(), source };
        create_dir_durably(dir).map_err(dir_error)?;
        let file = dir.join(name);
        let database = builder.create(&file).map_err(|error| open_error(file, error))?;
        sync_dir(dir).map_err(dir_error)?;
        Ok(database)
    }

    fn open_raw(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        let file = self.path.join(name);
        let mut options = fs::OpenOptions::new();
        let opened = options.read(true).write(true).create(true).truncate(false).open(&file);
        let opened = opened.and_then(|opened| sync_dir(&self.path).map(|()| opened));
        match opened {
            Ok(opened) => Ok(Box::new(FileBackend::new(opened))),
            Err(source) => Err(StoreError::File { file, source }),
        }
    }

    fn metadata(&self, name: &str) -> Option<FileMetadata> {
        let found = fs::metadata(self.path.join(name)).ok()?;
        let created_ns = found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let created_ns =
            created_ns.map_or(0, |at| u64::try_from(at.as_nanos()).unwrap_or_default());
        Some(FileMetadata { size: found.len(), created_ns })
    }

    fn create_empty(&self, name: &str) -> io::Result<()> {
        self.remove(name)?;
        File::create_new(self.path.join(name))?.sync_all()?;
        sync_dir(&self.path)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn dir(&self) -> &Path {
        &self.path
    }

    fn page_cache(&self) -> usize {
        self.page_cache
    }

    fn is_low_on_space(&self) -> bool {
        // If `statvfs` fails, assumes that there is space; the next write will show.
        let free = rustix::fs::statvfs(&self.path);
        free.is_ok_and(|free| free.f_bavail.saturating_mul(free.f_frsize) < self.min_free)
    }

    fn write_status(&self) -> &WriteStatus {
        &self.write_status
    }

    fn clone_handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

/// Creates a directory and its parents, so that they survive a power failure.
fn create_dir_durably(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        create_dir_durably(parent)?;
    }
    match fs::create_dir(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_dir(parent.unwrap_or(Path::new("."))),
    }
}

/// Waits until the directory's entries are on disk.
fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The error for a database that does not open.
fn open_error(file: PathBuf, error: DatabaseError) -> StoreError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => StoreError::Locked { file },
        DatabaseError::Storage(StorageError::Corrupted(reason)) => {
            StoreError::Corrupt { file, reason }
        }
        DatabaseError::Storage(StorageError::Io(error))
            if error.kind() == ErrorKind::InvalidData =>
        {
            StoreError::Corrupt { file, reason: error.to_string() }
        }
        error => StoreError::Database { file, source: Box::new(error.into()) },
    }
}

/// An in-memory disk for temporary data.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryDisk(Arc<WriteStatus>);

impl Disk for MemoryDisk {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        let created = builder.create_with_backend(InMemoryBackend::new());
        created.map_err(|error| open_error(self.dir().join(name), error))
    }

    fn open_raw(&self, _name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        Ok(Box::new(InMemoryBackend::new()))
    }

    fn metadata(&self, _name: &str) -> Option<FileMetadata> {
        None
    }

    fn create_empty(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn dir(&self) -> &Path {
        Path::new("memory")
    }

    fn write_status(&self) -> &WriteStatus {
        &self.0
    }

    fn clone_handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

/// Opens or creates `name` on `disk` with the common settings.
pub(crate) fn open(disk: &dyn Disk, name: &str) -> Result<(Database, PathBuf), StoreError> {
    let mut builder = Database::builder();
    builder.set_cache_size(disk.page_cache());
    let is_small = disk.metadata(name).is_some_and(|metadata| metadata.size <= MAX_VERIFIED_SIZE);
    builder.set_check_integrity_on_open(is_small);
    Ok((disk.open(name, &builder)?, disk.dir().join(name)))
}
