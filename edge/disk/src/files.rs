//! The operations on files that everything in this package goes through, so that tests can let
//! some of them fail.
//!
//! Absent on purpose: buffers and retries. What failed once is never tried again on the same file.

use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::platform::read_cached;

/// What is done to files. Each operation does the real thing unless a test replaces it.
pub trait Files: Debug + Send + Sync {
    /// Makes a new file that only its owner may read. One that exists is an error.
    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
    }

    /// Opens a file for reading.
    fn open(&self, path: &Path) -> io::Result<File> {
        File::open(path)
    }

    /// Reads up to the end of `into`; fewer bytes than that, and 0 at the end of the file.
    fn read_at(&self, file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
        file.read_at(into, at)
    }

    /// Reads what is in memory, without waiting for the disk; an error if nothing is.
    fn read_ready(&self, file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
        read_cached(file, into, at)
    }

    /// Writes all of `bytes`.
    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        file.write_all_at(bytes, at)
    }

    /// Waits until all that was written to `file` survives a power failure.
    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    /// Waits until the names in `folder` survive a power failure.
    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    /// Shortens a file to `len` bytes, for good.
    fn cut(&self, path: &Path, len: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(len)?;
        file.sync_all()
    }

    /// Adds `bytes` to the end of a file, for good.
    fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    }

    /// Renames a file; one that has the new name already is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    /// Removes the name of a file. Its bytes stay readable for those that have it open.
    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Bytes that this process may still write to the file system of `folder`.
    fn free_room(&self, folder: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(folder)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }
}

/// The files of the system.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemFiles;

impl Files for SystemFiles {}

/// Reads `into` as far as the file goes, and tells how far that was.
pub(crate) fn fill(
    files: &dyn Files,
    file: &File,
    into: &mut [u8],
    mut at: u64,
) -> io::Result<usize> {
    let mut done = 0;
    while let Some(rest) = into.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match files.read_at(file, rest, at) {
            Ok(0) => break,
            Ok(read) => {
                done += read;
                at += read as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// The whole file; `None` if there is none. More than `most` bytes are an error.
pub(crate) fn read_whole(files: &dyn Files, path: &Path, most: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match files.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let len = file.metadata()?.len();
    if len > most {
        let what = format!("it has {len} bytes, more than {most}");
        return Err(io::Error::new(ErrorKind::FileTooLarge, what));
    }
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = fill(files, &file, &mut bytes, 0)?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

/// Writes a file as a whole: after a power failure it has its old bytes or the new ones.
pub(crate) fn replace(
    files: &dyn Files,
    folder: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let new = folder.join(format!("{name}.new"));
    unlink(files, &new)?;
    let file = files.create(&new)?;
    files.write_at(&file, bytes, 0)?;
    files.sync(&file)?;
    files.rename(&new, &folder.join(name))?;
    files.sync_folder(folder)
}

/// Removes the name of a file, if it is there.
pub(crate) fn unlink(files: &dyn Files, path: &Path) -> io::Result<()> {
    match files.unlink(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Makes a folder that only its owner may read, with those above it.
pub(crate) fn make_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
