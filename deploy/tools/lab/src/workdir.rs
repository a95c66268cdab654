//! The temporary directory of a private cluster.
//!
//! # Invariants
//! - The log is locked while the cluster or its owner has it open, so [`remove_abandoned`] removes
//!   no directory that is in use.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempDir};

const LOG_FILE: &str = "up.log";

/// A temporary directory with a locked log file. Removed on drop.
#[derive(Debug)]
pub struct Workdir {
    dir: TempDir,
    log: File,
}

impl Workdir {
    /// Creates a directory in `parent` whose name starts with `prefix`.
    ///
    /// # Errors
    /// If the directory or its log cannot be created.
    pub fn create(parent: &Path, prefix: &str) -> io::Result<Self> {
        let dir = Builder::new().prefix(prefix).tempdir_in(parent)?;
        let new = dir.path().join("new.log");
        let log = File::options().append(true).create(true).open(&new)?;
        log.lock()?;
        fs::rename(new, dir.path().join(LOG_FILE))?; // locked before the rename, so that `remove_abandoned` never sees it unlocked
        Ok(Self { dir, log })
    }

    /// The path of the directory. The owner may put its own files there.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The `--dir` of the cluster.
    pub fn cluster_dir(&self) -> PathBuf {
        self.path().join("cluster")
    }

    /// Duplicates the log's handle. A process that inherits it also holds the lock.
    pub(crate) fn clone_log(&self) -> io::Result<File> {
        self.log.try_clone()
    }

    /// The contents of the log; empty if it cannot be read.
    pub fn read_log(&self) -> String {
        fs::read_to_string(self.path().join(LOG_FILE)).unwrap_or_default()
    }
}

/// Removes the work directories with `prefix` that killed owners have left in `parent`.
pub fn remove_abandoned(parent: &Path, prefix: &str) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if !entry.file_name().to_string_lossy().starts_with(prefix) {
            continue;
        }
        let dir = entry.path();
        // Directories of other users cannot be opened.
        let Ok(log) = File::open(dir.join(LOG_FILE)) else { continue };
        if log.try_lock().is_err() {
            continue;
        }
        match fs::remove_dir_all(&dir) {
            Ok(()) => {
                tracing::info!(folder = %dir.display(), "removed the files of an earlier experiment");
            }
            Err(error) => {
                tracing::debug!(%error, folder = %dir.display(), "cannot remove the files of an earlier experiment");
            }
        }
    }
}

/// Keeps tests from spawning while another one checks file locks: until its `exec`, a child process
/// holds all locks of its parent.
#[cfg(test)]
pub(crate) static SPAWN_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{SPAWN_LOCK, Workdir, remove_abandoned};

    const PREFIX: &str = "meridian-lab-";

    #[test]
    fn removes_only_directories_without_an_owner() {
        let _guard = SPAWN_LOCK.lock().unwrap();
        let parent = tempfile::tempdir().unwrap();
        let workdirs = [(); 3].map(|()| Workdir::create(parent.path(), PREFIX).unwrap());
        let paths = workdirs.each_ref().map(|workdir| workdir.path().to_owned());
        let [used, by_cluster, abandoned] = workdirs;
        let log = by_cluster.clone_log().unwrap(); // a cluster that outlives its owner
        for workdir in [by_cluster, abandoned] {
            let Workdir { dir, log: _closed } = workdir;
            let _path = dir.keep(); // the owner was killed
        }
        let other = parent.path().join("meridian-lab-without-a-log");
        fs::create_dir(&other).unwrap();
        let exist = || paths.each_ref().map(|path| path.exists());
        remove_abandoned(parent.path(), PREFIX);
        assert_eq!((exist(), other.exists()), ([true, true, false], true));
        drop(log);
        remove_abandoned(parent.path(), PREFIX);
        assert_eq!(exist(), [true, false, false]);
        drop(used);
    }
}
