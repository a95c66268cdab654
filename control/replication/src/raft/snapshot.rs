//! Snapshot files, read and written in chunks.
//!
//! # Invariants
//! - An open snapshot stays readable after its file was removed from the directory.
//! - A file that is being received has a name that is ignored at startup.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Suffix of a file that is being received.
const PARTIAL: &str = "part";

/// An open file and its path. Clones share the file.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<File>,
    path: Arc<PathBuf>,
}

impl SnapshotFile {
    /// Opens an existing file.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: Arc::new(File::open(path)?), path: Arc::new(path.to_owned()) })
    }

    /// Creates an empty file `name` in `dir`, and replaces an existing one.
    pub(crate) fn create(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(name).with_extension(PARTIAL);
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
        Ok(Self { file: Arc::new(file), path: Arc::new(path) })
    }

    /// The path at which the file was opened or created.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The file size, in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Reads at most `max` bytes from `offset`; empty at the end of the file.
    pub(crate) fn read(&self, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.len()?.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; max.min(left)];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// Writes `bytes` at `offset`.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    /// Reads from the beginning.
    pub(crate) fn reader(&self) -> impl Read + use<> {
        BufReader::with_capacity(
            256 << 10,
            FilePosition { file: Arc::clone(&self.file), offset: 0 },
        )
    }

    /// Writes from the beginning.
    pub(crate) fn writer(&self) -> impl Write + use<> {
        FilePosition { file: Arc::clone(&self.file), offset: 0 }
    }

    /// Waits until the file is on disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// A position in the file for one reader or writer.
struct FilePosition {
    file: Arc<File>,
    offset: u64,
}

impl FilePosition {
    fn advance(&mut self, len: usize) -> usize {
        self.offset = self.offset.saturating_add(u64::try_from(len).unwrap_or(u64::MAX));
        len
    }
}

impl Read for FilePosition {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(bytes, self.offset)?;
        Ok(self.advance(read))
    }
}

impl Write for FilePosition {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write_at(bytes, self.offset)?;
        Ok(self.advance(written))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::SnapshotFile;

    #[test]
    fn pieces_may_differ_and_the_name_may_be_gone() {
        let folder = tempfile::tempdir().unwrap();
        let made = SnapshotFile::create(folder.path(), "a").unwrap();
        made.write(0, b"hello ").unwrap();
        made.write(6, b"world").unwrap();
        made.sync().unwrap();
        let opened = SnapshotFile::open(made.path()).unwrap();
        std::fs::remove_file(made.path()).unwrap();
        assert_eq!(opened.len().unwrap(), 11);
        assert_eq!(opened.read(0, 4).unwrap(), b"hell");
        assert_eq!(opened.read(4, 100).unwrap(), b"o world");
        assert_eq!(opened.read(11, 100).unwrap(), b"");
        assert_eq!(opened.read(12, 100).unwrap(), b"");
    }
}
