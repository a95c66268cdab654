//! All file operations of this crate, behind a trait so that tests can inject failures.
//!
//! There is no buffering and no retry: a failed operation is never repeated on the same file.

use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::platform::read_cached;

/// File operations. The default methods use the real file system; tests override them.
pub trait FileSystem: Debug + Send + Sync {
    /// Creates a file that only its owner may read. Fails if it exists.
    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
    }

    /// Opens a file for reading.
    fn open(&self, path: &Path) -> io::Result<File> {
        File::open(path)
    }

    /// Reads into the buffer. May read less than its length; returns 0 at the end of the file.
    fn read_at(&self, file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file.read_at(buf, offset)
    }

    /// Reads from the page cache without waiting for the disk. Fails if the data is not cached.
    fn read_nowait(&self, file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        read_cached(file, buf, offset)
    }

    /// Writes all of `bytes`.
    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    /// Makes the data written to `file` durable (`fdatasync`).
    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    /// Makes the directory's entries durable (`fsync`).
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    /// Truncates a file to `len` bytes and syncs it.
    fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(len)?;
        file.sync_all()
    }

    /// Appends `bytes` to a file and syncs it.
    fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    }

    /// Renames a file, replacing any file at the destination.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    /// Unlinks a file. Open handles can still read it.
    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Bytes available to this process on the file system of the directory.
    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(dir)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }
}

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsFileSystem;

impl FileSystem for OsFileSystem {}

/// Fills the buffer up to the end of the file, and returns the number of bytes read.
pub(crate) fn read_full(
    files: &dyn FileSystem,
    file: &File,
    buf: &mut [u8],
    mut offset: u64,
) -> io::Result<usize> {
    let mut done = 0;
    while let Some(rest) = buf.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match files.read_at(file, rest, offset) {
            Ok(0) => break,
            Ok(read) => {
                done += read;
                offset += read as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// Reads a file; `None` if it does not exist. Fails if it is longer than `max_len`.
pub(crate) fn read_file(
    files: &dyn FileSystem,
    path: &Path,
    max_len: u64,
) -> io::Result<Option<Vec<u8>>> {
    let file = match files.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let len = file.metadata()?.len();
    if len > max_len {
        let message = format!("it has {len} bytes, more than {max_len}");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = read_full(files, &file, &mut bytes, 0)?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

/// Replaces a file atomically: after a power failure it has either its old or its new content.
pub(crate) fn replace_file(
    files: &dyn FileSystem,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let new = dir.join(format!("{name}.new"));
    // A crash may have left the temporary file behind, and `create` fails if it exists.
    unlink(files, &new)?;
    let file = files.create(&new)?;
    files.write_at(&file, bytes, 0)?;
    files.sync(&file)?;
    files.rename(&new, &dir.join(name))?;
    files.sync_dir(dir)
}

/// Unlinks a file if it exists.
pub(crate) fn unlink(files: &dyn FileSystem, path: &Path) -> io::Result<()> {
    match files.unlink(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates a directory that only its owner may read, and its parents.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
