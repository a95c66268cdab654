//! The folder of the disk: whether this process has it.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::edge::disk::Disk as Config;
use meridian_control_node::sys::handover;
use meridian_edge_disk::{Folder, OpenError, Options, Waiting};
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::sys::clock::boot_id;

pub(super) const UNUSABLE: &str = "the disk cache cannot be used: the edge works without it";

/// A folder that this process has.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) folder: Folder,
    /// When the last process wrote to it, by the time of day.
    pub(super) written: Option<SystemTime>,
    /// How it was while another process had it.
    pub(crate) before: Option<Arc<Waiting>>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Place {
    pub(super) config: Config,
    /// `config.capacity`, which may change.
    capacity: AtomicU64,
    /// The name of the edge: another one must not use its folder.
    owner: String,
    /// Which run of the machine this is.
    pub(super) boot: [u8; 16],
    /// The last attempt to get the folder failed.
    is_refused: AtomicBool,
    /// Another process has it, or this one.
    is_in_use: AtomicBool,
    /// While another process has it.
    waiting: Mutex<Option<Arc<Waiting>>>,
}

impl Place {
    /// `None`: the edge has no disk.
    pub(crate) fn of(config: &EdgeConfig) -> Option<Self> {
        let disk = config.disk.clone()?;
        Some(Self {
            capacity: disk.capacity.get().into(),
            config: disk,
            owner: config.name.to_string(),
            boot: boot_id(),
            is_refused: AtomicBool::new(false),
            is_in_use: AtomicBool::new(false),
            waiting: Mutex::default(),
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
            folder: folder.clone(),
            capacity: self.capacity(),
            keep_free: keep_free.get(),
            write_rate: write_rate.get(),
            readers: readers.get().into(),
        }
    }

    /// Tries to get the folder. `None`: not now. Blocks.
    pub(crate) fn take(&self) -> Option<Taken> {
        let written = last_written(&self.config.folder);
        let opened = Folder::open(&self.options(), &self.owner, self.boot);
        let is_in_use = matches!(opened, Err(OpenError::InUse { .. }));
        self.is_in_use.store(is_in_use || opened.is_ok(), Ordering::Relaxed);
        let is_news = !self.is_refused.swap(opened.is_err(), Ordering::Relaxed);
        if is_in_use {
            self.wait();
            if !handover::is_preparing() {
                self.mark();
            }
        }
        match opened {
            Ok(folder) => return Some(Taken { folder, written, before: self.before() }),
            Err(error) if is_in_use && is_news => {
                info!(%error, "waiting for the disk cache folder");
            }
            Err(error) if is_news => warn!(%error, "{UNUSABLE}"),
            Err(_told) => {}
        }
        None
    }

    /// Notes in the folder that this process works without it. To be called before it purges anything. Blocks.
    pub(crate) fn mark(&self) {
        if let Some(before) = self.before()
            && let Err(error) = before.mark()
        {
            warn!(%error, "{UNUSABLE}");
            *self.waiting.lock() = None;
        }
    }

    /// Looks at the folder as another process has it, once.
    fn wait(&self) {
        let mut waiting = self.waiting.lock();
        if waiting.is_none() {
            match Waiting::begin(&self.options(), &self.owner, self.boot) {
                Ok(begun) => *waiting = begun.map(Arc::new),
                Err(error) => warn!(%error, "{UNUSABLE}"),
            }
        }
    }

    /// The folder as another process has it, if it is that of this edge.
    pub(crate) fn before(&self) -> Option<Arc<Waiting>> {
        self.waiting.lock().clone()
    }

    /// This process has the folder now, and its journal.
    pub(super) fn has_taken(&self, taken: Taken) {
        let Taken { folder, before, .. } = taken;
        *self.waiting.lock() = None;
        drop(before); // the last one gives the mark free
        folder.forget_passing_over();
    }

    /// Whether another process has the folder, or this one: then its content may be used at a later start.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }
}

/// When a file in `folder` was changed last.
fn last_written(folder: &Path) -> Option<SystemTime> {
    let files = fs::read_dir(folder).ok()?.filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()?.modified().ok()).max()
}
