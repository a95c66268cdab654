//! The folder of a cluster that an experiment has started. What a killed console leaves there is removed by the next
//! one.
//!
//! # Invariants
//! - The log of the cluster is locked for as long as the console or the cluster has it open, so no folder is removed
//!   that one of them still uses.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempDir};

use crate::cluster::LAB_HOME;

/// What the cluster says.
const LOG: &str = "up.log";

/// Characters of it that a page shows.
const MAX_WORDS: usize = 300;

/// See the module.
#[derive(Debug)]
pub(crate) struct Home {
    folder: TempDir,
    log: File,
}

impl Home {
    /// Makes one below `parent`.
    pub(crate) fn new(parent: &Path) -> io::Result<Self> {
        let folder = Builder::new().prefix(LAB_HOME).tempdir_in(parent)?;
        let new = folder.path().join("new.log");
        let log = File::options().append(true).create(true).open(&new)?;
        log.lock()?;
        fs::rename(new, folder.path().join(LOG))?; // under this name it is always locked
        Ok(Self { folder, log })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// The folder for `meridian up`.
    pub(crate) fn cluster(&self) -> PathBuf {
        self.path().join("cluster")
    }

    /// The log, for a process that writes to it and keeps the lock.
    pub(crate) fn log(&self) -> io::Result<File> {
        self.log.try_clone()
    }

    /// The last line of the log.
    pub(crate) fn last_words(&self) -> String {
        let text = fs::read_to_string(self.path().join(LOG)).unwrap_or_default();
        let last = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        last.chars().filter(|one| !one.is_control()).take(MAX_WORDS).collect()
    }
}

/// Removes the folders below `parent` that no process uses any more.
pub(crate) fn remove_left(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let (name, folder) = (entry.file_name(), entry.path());
        if !name.to_string_lossy().starts_with(LAB_HOME) {
            continue;
        }
        // Folders of other users cannot be opened.
        let Ok(log) = File::open(folder.join(LOG)) else { continue };
        if log.try_lock().is_err() {
            continue;
        }
        match fs::remove_dir_all(&folder) {
            Ok(()) => {
                tracing::info!(folder = %folder.display(), "removed the files of an earlier experiment")
            }
            Err(error) => {
                tracing::debug!(%error, folder = %folder.display(), "cannot remove the files of an earlier experiment");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Home, remove_left};

    #[test]
    fn only_folders_without_an_owner_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let homes = [(); 3].map(|()| Home::new(parent.path()).unwrap());
        let paths = homes.each_ref().map(|home| home.path().to_owned());
        let [used, by_cluster, left] = homes;
        let log = by_cluster.log().unwrap(); // a cluster that outlives its console
        for home in [by_cluster, left] {
            let Home { folder, log: _closed } = home;
            let _path = folder.keep(); // the console was killed
        }
        let other = parent.path().join("meridian-lab-without-a-log");
        fs::create_dir(&other).unwrap();
        let there = || paths.each_ref().map(|path| path.exists());
        remove_left(parent.path());
        assert_eq!((there(), other.exists()), ([true, true, false], true));
        drop(log);
        remove_left(parent.path());
        assert_eq!(there(), [true, false, false]);
        drop(used);
    }
}
