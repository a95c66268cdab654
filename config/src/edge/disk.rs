//! `[disk]`: the disk cache, which keeps responses across a restart.
//!
//! The directory is not checked against those of other nodes: edges on different hosts may use the
//! same path, and on one host the second edge finds it locked.

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range};
use crate::role::resolve;
use crate::units::{ByteSize, HumanDuration};
use crate::violation::{KeyPath, Violation};

/// The max use count that the cache tracks per response.
const MAX_USES: NonZeroU16 = match NonZeroU16::new(63) {
    Some(max) => max,
    None => NonZeroU16::MIN,
};

/// The disk cache behind the memory cache. Its content survives a restart. Without this table the
/// edge caches only in memory.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Disk {
    /// The cache directory. It belongs to this edge alone, only the edge's user may read it, and it
    /// must not contain `control.state`.
    /// Example: `"disk"`
    pub folder: PathBuf,
    /// Disk space for cached responses. Each of them also takes about 20 bytes of memory, in
    /// addition to `cache.capacity`.
    /// Range: 1GiB to 64TiB.
    #[serde(default = "default_capacity")]
    pub capacity: ByteSize,
    /// Nothing is written while the file system has less free space than this.
    /// Range: 0B to 1TiB.
    #[serde(default = "default_keep_free")]
    pub keep_free: ByteSize,
    /// Number of requests after which a response is written to disk. Most URLs are requested only
    /// once.
    /// Range: 1 to 63.
    /// Example: `2`
    /// Default: `1` while the disk has free space and half of its `write_rate` budget, else `2`.
    #[serde(default)]
    pub min_uses: Option<NonZeroU16>,
    /// Maximum bytes written per second, averaged over an hour, to limit flash wear. `"0B"` means
    /// unlimited.
    /// Range: 0B to 64GiB.
    #[serde(default = "default_write_rate")]
    pub write_rate: ByteSize,
    /// Number of threads that read from disk.
    /// Range: 1 to 256.
    #[serde(default = "default_readers")]
    pub readers: NonZeroU16,
    /// After a restart, how long a request for a previously cached response waits for the edge to
    /// learn which purges it has missed. If no replica responds, the edge then revalidates the
    /// response, and `site.control_loss` decides only if the origin fails too.
    ///
    /// After a reboot of the machine, the control replicas may be starting too. If this key is not
    /// set, the edge then fetches from the origin once the timeout has passed, and uses its
    /// disk only after 30s.
    /// Range: 0s to 1m.
    /// Default: `"1s"`.
    #[serde(default)]
    pub purge_sync_timeout: Option<HumanDuration>,
}

fn default_capacity() -> ByteSize {
    ByteSize::gib(100) // four hundred times the default memory cache
}

fn default_keep_free() -> ByteSize {
    ByteSize::gib(2) // for system logs and updates
}

fn default_write_rate() -> ByteSize {
    ByteSize::mib(32) // a petabyte a year: half the life of a common data centre SSD of 1 TB
}

fn default_readers() -> NonZeroU16 {
    NonZeroU16::new(4).unwrap_or(NonZeroU16::MIN) // a slow read delays a quarter of the others
}

impl Disk {
    /// A disk cache in `dir` with default settings.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            folder: dir,
            capacity: default_capacity(),
            keep_free: default_keep_free(),
            min_uses: None,
            write_rate: default_write_rate(),
            readers: default_readers(),
            purge_sync_timeout: None,
        }
    }

    /// `min_uses`, or its default for a full disk.
    pub fn effective_min_uses(&self) -> u16 {
        self.min_uses.map_or(2, NonZeroU16::get)
    }

    /// `purge_sync_timeout`, or its default.
    pub fn effective_purge_sync_timeout(&self) -> HumanDuration {
        // A replica responds within milliseconds, or not at all.
        self.purge_sync_timeout.unwrap_or(HumanDuration::secs(1))
    }

    /// `state` is the directory `control.state`.
    pub(super) fn check(
        &self,
        root: &KeyPath<'_>,
        state: Option<&Path>,
        errors: &mut Vec<Violation>,
    ) {
        let at = root.key("disk");
        check_path(&at.key("folder"), &self.folder, errors);
        if state.is_some_and(|state| state.starts_with(&self.folder)) {
            // The edge renames the whole directory if it cannot use it.
            let rule =
                "must not contain control.state: the disk cache needs a directory of its own";
            let other = root.key("control").key("state");
            errors.push(at.key("folder").invalid(&self.folder, rule).with(&other));
        }
        let min = ByteSize::gib(1);
        let max = ByteSize::tib(64);
        check_range(&at.key("capacity"), self.capacity, min, max, errors);
        let zero = ByteSize::bytes(0);
        check_range(&at.key("keep_free"), self.keep_free, zero, ByteSize::tib(1), errors);
        if let Some(uses) = self.min_uses {
            check_range(&at.key("min_uses"), uses, NonZeroU16::MIN, MAX_USES, errors);
        }
        check_range(&at.key("write_rate"), self.write_rate, zero, ByteSize::gib(64), errors);
        let max = NonZeroU16::new(256).unwrap_or(NonZeroU16::MAX);
        check_range(&at.key("readers"), self.readers, NonZeroU16::MIN, max, errors);
        let min = HumanDuration::secs(0);
        let max = HumanDuration::secs(60);
        if let Some(timeout) = self.purge_sync_timeout {
            check_range(&at.key("purge_sync_timeout"), timeout, min, max, errors);
        }
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        resolve(&mut self.folder, dir);
    }
}
