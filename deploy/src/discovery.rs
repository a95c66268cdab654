//! Finds the clusters that run on this machine, for commands that are run in other directories.
//!
//! Each `up` keeps the lock file in its directory open, so the list of open files reveals these
//! directories.
//!
//! # Invariants
//! - Only clusters of the same user are found, and none that a console's lab has started for an
//!   experiment.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use meridian_console::cluster::LAB_DIR_PREFIX;
use meridian_control_node::sys::platform::list_open_files;

use crate::cli::target::DEFAULT_DIR;
use crate::cluster::{self, Cluster, ClusterError};
use crate::output::print_notice;

/// Name of the file that an `up` keeps open and locked.
pub(crate) const LOCK_FILE: &str = "up.lock";

/// Returns `dir`. If that is the default directory and has no cluster, returns the directory of the
/// only cluster that runs elsewhere.
pub(crate) fn find_dir(dir: &Path) -> Result<PathBuf, ClusterError> {
    if dir != Path::new(DEFAULT_DIR) || dir.join(cluster::FILE).exists() {
        return Ok(dir.to_owned());
    }
    match Vec::from_iter(cluster_dirs(&list_open_files())).as_slice() {
        [] => Ok(dir.to_owned()), // reading it fails later, with a helpful message
        [only] => {
            print_notice(&format!("using the cluster in {}", only.display()));
            Ok(only.clone())
        }
        several => Err(ClusterError::Ambiguous { dirs: several.to_vec() }),
    }
}

/// Whether a cluster of this user runs on this machine.
pub(crate) fn has_cluster() -> bool {
    !cluster_dirs(&list_open_files()).is_empty()
}

/// The cluster in `dir`, or the only one that runs elsewhere.
pub(crate) fn find_cluster(dir: &Path) -> Result<Cluster, ClusterError> {
    Cluster::read(&find_dir(dir)?)
}

/// The directories of ready clusters whose lock files are among these open files.
fn cluster_dirs(files: &[PathBuf]) -> BTreeSet<PathBuf> {
    let locks = files.iter().filter(|file| file.file_name().is_some_and(|name| name == LOCK_FILE));
    let dirs = locks.filter_map(|lock| Some(lock.parent()?.to_owned()));
    dirs.filter(|dir| dir.join(cluster::FILE).exists() && !is_lab_dir(dir)).collect()
}

fn is_lab_dir(dir: &Path) -> bool {
    let home = dir.parent().and_then(Path::file_name);
    home.is_some_and(|name| name.to_string_lossy().starts_with(LAB_DIR_PREFIX))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::cluster_dirs;

    #[test]
    fn finds_ready_clusters_by_their_open_locks() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let lab = "meridian-lab-1/cluster";
        let mut open = vec![at("other/log")];
        for dir in ["ready", "starting", "ready", lab] {
            open.push(at(dir).join("up.lock"));
        }
        assert!(cluster_dirs(&open).is_empty());
        for dir in ["ready", "other", lab] {
            fs::create_dir_all(at(dir)).unwrap();
            fs::write(at(dir).join("cluster.json"), "{}").unwrap();
        }
        assert_eq!(Vec::from_iter(cluster_dirs(&open)), [at("ready")]);
    }
}
