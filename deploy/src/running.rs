//! Finds the clusters that run on this machine, for commands in other folders.
//!
//! Each `up` keeps the lock of its folder open, so the list of open files names the folders.
//!
//! # Invariants
//! - Only clusters of the same user count, and none that the lab of a console has started for an experiment.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use meridian_console::cluster::LAB_HOME;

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
    match Vec::from_iter(folders(Path::new("/proc"))).as_slice() {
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
    !folders(Path::new("/proc")).is_empty()
}

/// The cluster in `dir`, or the only one that runs elsewhere.
pub(crate) fn cluster(dir: &Path) -> Result<Cluster, ClusterError> {
    Cluster::read(&folder(dir)?)
}

/// The folders of ready clusters, by the open files in `proc`.
fn folders(proc: &Path) -> BTreeSet<PathBuf> {
    let owner = |process: &Path| fs::metadata(process).ok().map(|process| process.uid());
    let own = owner(&proc.join("self"));
    let processes = fs::read_dir(proc).into_iter().flatten().flatten().map(|entry| entry.path());
    let processes = processes.filter(|process| own.is_some() && owner(process) == own);
    let files = processes.filter_map(|process| fs::read_dir(process.join("fd")).ok()).flatten();
    let files = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    let locks = files.filter(|file| file.file_name().is_some_and(|name| name == LOCK));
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
    use std::os::unix::fs::symlink;

    use super::folders;

    #[test]
    fn finds_ready_clusters_by_their_open_locks() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let lab = "meridian-lab-1/cluster";
        for (process, dir) in
            [("self", "x"), ("12", "ready"), ("13", "starting"), ("14", "ready"), ("15", lab)]
        {
            fs::create_dir_all(at(&format!("proc/{process}/fd"))).unwrap();
            fs::create_dir_all(at(dir)).unwrap();
            symlink(at(dir).join("up.lock"), at(&format!("proc/{process}/fd/5"))).unwrap();
            symlink("/dev/null", at(&format!("proc/{process}/fd/0"))).unwrap();
        }
        assert!(folders(&at("proc")).is_empty());
        for dir in ["ready", lab] {
            fs::write(at(dir).join("cluster.json"), "{}").unwrap();
        }
        assert_eq!(Vec::from_iter(folders(&at("proc"))), [at("ready")]);
    }
}
