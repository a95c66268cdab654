//! Decides which directory a command uses, and finds the clusters that run on this machine.
//!
//! Each `up` keeps the lock file in its directory open, so the list of open files reveals these
//! directories.
//!
//! # Invariants
//! - `--dir`, `MERIDIAN_DIR` and a cluster in the current directory are final.
//! - Only a command that reads may use a cluster from elsewhere.
//! - Only clusters of the same user are found, and none that a console's lab has started for an
//!   experiment.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use meridian_control_node::sys::platform::list_open_files;
use meridian_report::cluster::LAB_DIR_PREFIX;

use crate::args::DEFAULT_DIR;
use crate::cluster;
use crate::cluster::ClusterError;
use crate::output::print_notice;
use crate::running_edges::list_running_edges;

/// Name of the file that an `up` keeps open and locked.
pub const LOCK_FILE: &str = "up.lock";

/// The default directory of `meridian init`.
const REPLICA_DIR: &str = "meridian-control";

/// Where a command looks for a cluster if the user has chosen none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Search {
    /// Only in the current directory: for commands that change something.
    Here,
    /// Also among the clusters that run on this machine: for commands that only read.
    Machine,
}

/// The directory that the user has chosen: `dir`, which is the value of `--dir` or `MERIDIAN_DIR`,
/// or else that of a cluster in the current directory.
pub fn find_chosen_dir(dir: Option<&Path>) -> Option<&Path> {
    let local = || Some(Path::new(DEFAULT_DIR)).filter(|dir| dir.join(cluster::FILE).exists());
    let replica = || Some(Path::new(REPLICA_DIR)).filter(|dir| dir.is_dir());
    dir.or_else(local).or_else(replica)
}

/// The directory of the cluster for a command. `dir` is the value of `--dir` or `MERIDIAN_DIR`.
pub fn find_dir(dir: Option<&Path>, search: Search) -> Result<PathBuf, ClusterError> {
    if let Some(dir) = find_chosen_dir(dir) {
        return Ok(dir.to_owned());
    }
    if let Some(edge) = list_running_edges(Path::new(".")).pop() {
        return Err(ClusterError::SingleEdge { admin: edge.admin });
    }
    match (Vec::from_iter(cluster_dirs(&list_open_files())).as_slice(), search) {
        ([], _) => Ok(DEFAULT_DIR.into()), // reading it fails later, with a helpful message
        ([only], Search::Machine) => {
            print_notice(&format!("using the cluster in {}", only.display()));
            Ok(only.clone())
        }
        (dirs, _) => Err(ClusterError::Elsewhere { dirs: dirs.to_vec() }),
    }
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
