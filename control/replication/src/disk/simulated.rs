//! The disks of a simulation, by directory: each loses unsynced writes in a crash, all or some of
//! them.
//!
//! Snapshot files use the real disk, because they are renamed only when complete.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::{Builder, Database, StorageBackend};

use crate::disk::faulty::FaultyDisk;
use crate::disk::write_status::WriteStatus;
use crate::disk::{Disk, FileMetadata};
use crate::error::StoreError;

static DISKS: Mutex<BTreeMap<PathBuf, Arc<FaultyDisk>>> = Mutex::new(BTreeMap::new());

fn disks() -> MutexGuard<'static, BTreeMap<PathBuf, Arc<FaultyDisk>>> {
    DISKS.lock()
}

/// A disk and its directory.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedDisk(Arc<FaultyDisk>, PathBuf);

impl SimulatedDisk {
    pub(crate) fn for_dir(dir: &Path) -> Self {
        let disk = Arc::clone(disks().entry(dir.to_owned()).or_default());
        Self(disk, dir.to_owned())
    }
}

impl Disk for SimulatedDisk {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        self.0.open(name, builder)
    }

    fn open_raw(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        self.0.open_raw(name)
    }

    fn metadata(&self, name: &str) -> Option<FileMetadata> {
        self.0.metadata(name)
    }

    fn create_empty(&self, name: &str) -> io::Result<()> {
        self.0.create_empty(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn dir(&self) -> &Path {
        &self.1
    }

    fn is_low_on_space(&self) -> bool {
        self.0.is_low_on_space()
    }

    fn write_status(&self) -> &WriteStatus {
        self.0.write_status()
    }

    fn clone_handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

/// A point-in-time copy of some disks.
#[derive(Debug)]
pub struct DiskBackup(Vec<(PathBuf, FaultyDisk)>);

impl DiskBackup {
    /// Copies what is on disk for `dir` and everything in it.
    pub fn capture(dir: &Path) -> Self {
        let all = disks();
        let within = all.iter().filter(|(one, _)| one.starts_with(dir));
        Self(within.map(|(one, disk)| (one.clone(), disk.duplicate())).collect())
    }

    /// Restores the copy, for the next start of a replica that has crashed.
    pub fn restore(&self) {
        for (dir, disk) in &self.0 {
            disks().insert(dir.clone(), Arc::new(disk.duplicate()));
        }
    }
}

/// Simulates a power failure for `dir` and everything in it. Later writes of its replica are
/// lost; the next start finds the synced data, and unsynced writes as chosen by the bits of `seed`.
pub fn crash(dir: &Path, seed: u64) {
    for (_, disk) in disks().iter_mut().filter(|(one, _)| one.starts_with(dir)) {
        let after = disk.after_crash(seed);
        disk.power_off();
        *disk = Arc::new(after);
    }
}

/// Fills the disks of `dir`, or frees space on them; `is_low` if its replica can see that before a
/// write fails.
pub fn set_full(dir: &Path, full: bool, is_low: bool) {
    for (_, disk) in disks().iter().filter(|(one, _)| one.starts_with(dir)) {
        disk.set_full(full, is_low);
    }
}

/// From now on, syncs in `dir` do nothing: a negative control.
pub fn ignore_syncs(dir: &Path) {
    disks().entry(dir.to_owned()).or_default().ignore_syncs();
}
