//! Acquires the directory of the disk cache, which only one process can hold at a time.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::edge::disk::Disk as Config;
use meridian_control_node::sys::handover;
use meridian_edge_base::sys::clock::boot_id;
use meridian_edge_disk::{CacheDir, OpenError, Options, StandbyDir};
use parking_lot::Mutex;
use tracing::{info, warn};

pub(super) const UNUSABLE: &str = "the disk cache cannot be used: the edge works without it";

/// A directory that this process holds.
#[derive(Debug)]
pub(crate) struct AcquiredDir {
    pub(crate) dir: CacheDir,
    /// Wall-clock time of the previous process's last write.
    pub(super) modified_at: Option<SystemTime>,
    /// A view of the directory from when another process held it.
    pub(crate) handover: Option<Arc<StandbyDir>>,
}

#[derive(Debug)]
pub(crate) struct DirManager {
    pub(super) config: Config,
    /// `config.capacity`, which may change.
    capacity: AtomicU64,
    /// The name of the edge: no other edge may use its directory.
    owner: String,
    /// Identifies the current boot of the machine.
    pub(super) boot_id: [u8; 16],
    /// The last attempt to acquire the directory failed.
    has_failed: AtomicBool,
    /// This or another process holds the directory.
    is_in_use: AtomicBool,
    /// Set while another process holds the directory.
    handover: Mutex<Option<Arc<StandbyDir>>>,
}

impl DirManager {
    /// `None`: the edge has no disk.
    pub(crate) fn from_config(config: &EdgeConfig) -> Option<Self> {
        let disk = config.disk.clone()?;
        Some(Self {
            capacity: disk.capacity.get().into(),
            config: disk,
            owner: config.name.to_string(),
            boot_id: boot_id(),
            has_failed: AtomicBool::new(false),
            is_in_use: AtomicBool::new(false),
            handover: Mutex::default(),
        })
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    pub(super) fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    pub(super) fn options(&self) -> Options {
        let Config { folder, keep_free, write_rate, readers, .. } = &self.config;
        Options {
            dir: folder.clone(),
            capacity: self.capacity(),
            keep_free: keep_free.get(),
            write_rate: write_rate.get(),
            readers: readers.get().into(),
        }
    }

    /// Tries to acquire the directory. `None`: it is unavailable for now. Blocks.
    pub(crate) fn try_acquire(&self) -> Option<AcquiredDir> {
        let modified_at = last_modified(&self.config.folder);
        let opened = CacheDir::open(&self.options(), &self.owner, self.boot_id);
        let is_in_use = matches!(opened, Err(OpenError::InUse { .. }));
        self.is_in_use.store(is_in_use || opened.is_ok(), Ordering::Relaxed);
        let is_first_failure = !self.has_failed.swap(opened.is_err(), Ordering::Relaxed);
        if is_in_use {
            self.begin_handover();
            if !handover::is_preparing() {
                self.mark_bypassed();
            }
        }
        match opened {
            Ok(dir) => return Some(AcquiredDir { dir, modified_at, handover: self.handover() }),
            Err(error) if is_in_use && is_first_failure => {
                info!(%error, "waiting for the disk cache folder");
            }
            Err(error) if is_first_failure => warn!(%error, "{UNUSABLE}"),
            Err(_already_logged) => {}
        }
        None
    }

    /// Records in the directory that this process serves without it. Call it before any purge is
    /// applied. Blocks.
    pub(crate) fn mark_bypassed(&self) {
        if let Some(handover) = self.handover()
            && let Err(error) = handover.create_marker()
        {
            warn!(%error, "{UNUSABLE}");
            *self.handover.lock() = None;
        }
    }

    /// Opens a standby view of the directory that another process holds, unless one is already
    /// open.
    pub(super) fn begin_handover(&self) {
        let mut handover = self.handover.lock();
        if handover.is_none() {
            match StandbyDir::open(&self.options(), &self.owner, self.boot_id) {
                Ok(started) => *handover = started.map(Arc::new),
                Err(error) => warn!(%error, "{UNUSABLE}"),
            }
        }
    }

    /// The view of the directory that another process holds, if it belongs to this edge.
    pub(crate) fn handover(&self) -> Option<Arc<StandbyDir>> {
        self.handover.lock().clone()
    }

    /// Ends the handover and removes the standby markers. Call it once this process holds the
    /// directory and its journal.
    pub(super) fn finish_handover(&self, acquired: AcquiredDir) {
        let AcquiredDir { dir, handover, .. } = acquired;
        *self.handover.lock() = None;
        drop(handover); // the last reference releases the standby marker
        dir.remove_standby_markers();
    }

    /// Whether this or another process holds the directory, so that its content may be used at a
    /// later start.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }
}

/// The latest modification time of the files in `dir`.
fn last_modified(dir: &Path) -> Option<SystemTime> {
    let files = fs::read_dir(dir).ok()?.filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()?.modified().ok()).max()
}
