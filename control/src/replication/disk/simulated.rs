//! Disks of a simulation, by folder: each loses unsynced writes in a crash, all or some of them.
//!
//! Snapshot files use the real disk, because they are renamed only when complete.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::{Builder, Database, StorageBackend};

use crate::error::StoreError;
use crate::replication::disk::lying::LyingDisk;
use crate::replication::disk::trouble::Trouble;
use crate::replication::disk::{Disk, FileFacts};

static DISKS: Mutex<BTreeMap<PathBuf, Arc<LyingDisk>>> = Mutex::new(BTreeMap::new());

fn disks() -> MutexGuard<'static, BTreeMap<PathBuf, Arc<LyingDisk>>> {
    DISKS.lock()
}

/// A disk and its folder.
#[derive(Debug, Clone)]
pub(crate) struct Simulated(Arc<LyingDisk>, PathBuf);

impl Simulated {
    pub(crate) fn of(folder: &Path) -> Self {
        let disk = Arc::clone(disks().entry(folder.to_owned()).or_default());
        Self(disk, folder.to_owned())
    }
}

impl Disk for Simulated {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        self.0.open(name, builder)
    }

    fn bytes(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        self.0.bytes(name)
    }

    fn facts(&self, name: &str) -> Option<FileFacts> {
        self.0.facts(name)
    }

    fn make(&self, name: &str) -> io::Result<()> {
        self.0.make(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn folder(&self) -> &Path {
        &self.1
    }

    fn is_short(&self) -> bool {
        self.0.is_short()
    }

    fn trouble(&self) -> &Trouble {
        self.0.trouble()
    }

    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

/// Disks as they were at some moment.
#[derive(Debug)]
pub struct Copied(Vec<(PathBuf, LyingDisk)>);

impl Copied {
    /// Copies what is on disk for `folder` and everything in it.
    pub fn of(folder: &Path) -> Self {
        let all = disks();
        let within = all.iter().filter(|(one, _)| one.starts_with(folder));
        Self(within.map(|(one, disk)| (one.clone(), disk.copied())).collect())
    }

    /// Puts the copy back, for the next start of a replica that has crashed.
    pub fn put_back(&self) {
        for (folder, disk) in &self.0 {
            disks().insert(folder.clone(), Arc::new(disk.copied()));
        }
    }
}

/// Simulates a power failure for `folder` and everything in it. Later writes of its replica are
/// lost; the next start finds the synced data, and unsynced writes as chosen by the bits of `luck`.
pub fn crash(folder: &Path, luck: u64) {
    for (_, disk) in disks().iter_mut().filter(|(one, _)| one.starts_with(folder)) {
        let after = disk.after_the_crash(luck);
        disk.power_off();
        *disk = Arc::new(after);
    }
}

/// Fills the disks of `folder`, or makes room on them; `short` if its replica can see that before a
/// write fails.
pub fn fill(folder: &Path, full: bool, short: bool) {
    for (_, disk) in disks().iter().filter(|(one, _)| one.starts_with(folder)) {
        disk.set_full(full, short);
    }
}

/// From now on, syncs in `folder` do nothing: a negative control.
pub fn lie(folder: &Path) {
    disks().entry(folder.to_owned()).or_default().lie();
}
