//! Finds the clusters that run on this machine, for commands in other folders.
//!
//! Each `up` keeps the lock of its folder open, so the list of open files names the folders.
//!
//! # Invariants
//! - Only clusters of the same user count, and none that the lab of a console has started for an experiment.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use meridian_console::cluster::LAB_HOME;
use meridian_control_node::sys::platform::list_open_files;

use crate::cli::target::DEFAULT_DIR;
use crate::cluster::{self, Cluster, ClusterError};
use crate::output::notice;

/// Name of the file that an `up` keeps open and locked.
pub(crate) const LOCK: &str = "up.lock";

/// The folder `dir` of a running cluster. If it is the default one, without a cluster, the folder of
/// the only one that runs elsewhere.
pub(crate) fn folder(dir: &Path) -> Result<PathBuf, ClusterError> {
    if dir != Path::new(DEFAULT_DIR) || dir.join(cluster::FILE).exists() {
        return Ok(dir.to_owned());
    }
    match Vec::from_iter(folders(&list_open_files())).as_slice() {
        [] => Ok(dir.to_owned()), // the attempt to read it explains what to do
        [only] => {
            notice(&format!("using the cluster in {}", only.display()));
            Ok(only.clone())
        }
        several => Err(ClusterError::Several { folders: several.to_vec() }),
    }
}

/// Whether a cluster of this user runs on this machine.
pub(crate) fn has_cluster() -> bool {
    !folders(&list_open_files()).is_empty()
}

/// The cluster in `dir`, or the only one that runs elsewhere.
pub(crate) fn cluster(dir: &Path) -> Result<Cluster, ClusterError> {
    Cluster::read(&folder(dir)?)
}

/// The folders of ready clusters whose locks are among these open files.
fn folders(files: &[PathBuf]) -> BTreeSet<PathBuf> {
    let locks = files.iter().filter(|file| file.file_name().is_some_and(|name| name == LOCK));
    let folders = locks.filter_map(|lock| Some(lock.parent()?.to_owned()));
    folders.filter(|folder| folder.join(cluster::FILE).exists() && !is_of_lab(folder)).collect()
}

fn is_of_lab(folder: &Path) -> bool {
    let home = folder.parent().and_then(Path::file_name);
    home.is_some_and(|name| name.to_string_lossy().starts_with(LAB_HOME))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::folders;

    #[test]
    fn finds_ready_clusters_by_their_open_locks() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let lab = "meridian-lab-1/cluster";
        let mut open = vec![at("other/log")];
        for dir in ["ready", "starting", "ready", lab] {
            open.push(at(dir).join("up.lock"));
        }
        assert!(folders(&open).is_empty());
        for dir in ["ready", "other", lab] {
            fs::create_dir_all(at(dir)).unwrap();
            fs::write(at(dir).join("cluster.json"), "{}").unwrap();
        }
        assert_eq!(Vec::from_iter(folders(&open)), [at("ready")]);
    }
}
