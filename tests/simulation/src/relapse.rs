//! A replica is put back from an older copy of its disk, while the replicas that know more are down.
//!
//! Half of the others are cut off while the rest accept changes. Then the rest die, and the replica
//! comes back as it was before: if it voted at once, it would elect a leader without these changes.
//! It is the same replica each time: of three, only one may forget something.

use std::path::{Path, PathBuf};

use meridian_config::control::consistency::{Consistency, Engine};
use meridian_control_replication::disk::simulated::DiskBackup;

use crate::cluster::controls;

/// What happens when the cut ends.
pub(crate) struct Relapse {
    /// The replica that forgets.
    pub(crate) victim: &'static str,
    /// Those that know what it has forgotten.
    pub(crate) ahead: Vec<&'static str>,
    /// Those that were cut off.
    pub(crate) behind: Vec<&'static str>,
    copy: DiskBackup,
    folder: PathBuf,
}

/// The folder of the data that replicas agree on, if there is any.
fn agreed(folder: &Path, classes: Consistency) -> Option<PathBuf> {
    match (classes.uses(Engine::Cp), classes.uses(Engine::Ap)) {
        (false, _) => None,
        (true, false) => Some(folder.to_owned()),
        (true, true) => Some(folder.join("agreed")),
    }
}

impl Relapse {
    /// Copies the disk of the victim; `folder` has the data of all. `None` if these replicas do not
    /// agree on anything: what only one of them had is lost with its disk.
    pub(crate) fn prepare(folder: &Path, classes: Consistency) -> Option<Self> {
        let (victim, others) = controls().split_first()?;
        let folder = agreed(&folder.join(victim), classes)?;
        let (ahead, behind) = others.split_at(others.len() / 2);
        let (ahead, behind) = (ahead.to_vec(), behind.to_vec());
        Some(Self { victim, ahead, behind, copy: DiskBackup::capture(&folder), folder })
    }

    /// Puts the copy back, after the victim has crashed. Its last snapshot may be newer.
    pub(crate) fn put_back(&self, with_snapshot: bool) {
        self.copy.restore();
        if !with_snapshot {
            // There may be none yet.
            drop(std::fs::remove_dir_all(self.folder.join("snapshots")));
        }
    }
}
