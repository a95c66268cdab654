//! Detects a data directory that was restored from a copy: see `recovery`.
//!
//! The log stores the creation time of an empty marker file next to it. No tool can copy that time.
//! The file is recreated at each start, so that a copy is also detected when only the content of
//! the same files was replaced.
//!
//! Not detected: a copy of a whole disk or volume, a directory that was moved away and back, and
//! any copy on a file system without creation times.

use std::io;

use crate::disk::Disk;

/// Two files, used alternately: the previous one stays until the log has recorded the new one.
const MARKER_FILES: [&str; 2] = ["raft.mark-1", "raft.mark-2"];

/// The marker file created at this startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CopyMarker {
    /// Whether the data directory was restored from a copy.
    pub(super) is_copy: bool,
    /// The creation time of the new marker; 0 if the file system does not report it.
    pub(super) created_ns: u64,
    last: &'static str,
}

impl CopyMarker {
    /// Creates a new marker. `recorded` is the creation time of the previous one, as recorded in
    /// the log.
    pub(super) fn create(disk: &dyn Disk, recorded: Option<u64>) -> io::Result<Self> {
        let created_ns = |name| disk.metadata(name).map(|metadata| metadata.created_ns);
        let is_last = |name| recorded.is_some() && created_ns(name) == recorded;
        let [one, other] = MARKER_FILES;
        let (last, new) = if is_last(one) { (one, other) } else { (other, one) };
        let is_copy = recorded.is_some_and(|recorded| recorded != 0) && !is_last(last);
        disk.create_empty(new)?;
        Ok(Self { is_copy, created_ns: created_ns(new).unwrap_or_default(), last })
    }

    /// Removes the previous marker, after the log has recorded this one.
    pub(super) fn remove_previous(self, disk: &dyn Disk) -> io::Result<()> {
        disk.remove(self.last)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use meridian_config::control::Journal;

    use super::CopyMarker;
    use crate::disk::{Disk, FsDisk};

    fn disk(folder: &Path) -> FsDisk {
        FsDisk::new(folder.to_owned(), &Journal::default())
    }

    /// Copies files into the folder `to`, over those that are there.
    fn copy(from: &Path, to: &Path) {
        for file in fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }

    /// Returns when new files get a later time than those that exist: a file system counts in milliseconds.
    fn next_moment(disk: &FsDisk) {
        let made_now = || {
            disk.create_empty("clock").unwrap();
            disk.metadata("clock").unwrap().created_ns
        };
        let before = made_now();
        while made_now() == before {}
        disk.remove("clock").unwrap();
    }

    #[test]
    fn recognises_copied_folders() {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (one, other) = (disk(here.path()), disk(there.path()));
        let start = |known| {
            let mark = CopyMarker::create(&one, known).unwrap();
            assert!(!mark.is_copy, "{known:?} {mark:?}");
            mark.remove_previous(&one).unwrap();
            Some(mark.created_ns)
        };
        let first = start(None);
        if first == Some(0) {
            return; // this file system does not tell
        }
        next_moment(&one);
        copy(here.path(), there.path());
        let second = start(first);
        // A crash before the log knows the new mark.
        CopyMarker::create(&one, second).unwrap();
        let third = start(start(second));
        next_moment(&one);
        // In another folder, and over the same files.
        assert!(CopyMarker::create(&other, first).unwrap().is_copy);
        copy(there.path(), here.path());
        assert!(CopyMarker::create(&one, first).unwrap().is_copy);
        assert_ne!(first, third);
    }
}
