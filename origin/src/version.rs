//! Distinguishes versions of a file without reading it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use meridian_edge_semantics::time::HttpDate;

/// Minimum age of a change before its time is reliable: file systems use the kernel's tick (up to
/// 10 ms), so two changes within one tick look alike.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_millis(20);

/// 2 January 2000. Reproducible builds give every version of a file the same earlier date: 1970
/// (Nix, ko), 1980 (ZIP, buildpacks), 1985 (npm) or the day before (Bazel).
const FIRST_REAL_DATE: i64 = 946_771_200;

/// A version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileVersion {
    device: u64,
    inode: u64,
    length: u64,
    modified: (i64, i64),
    changed: (i64, i64),
    /// The number of links, the mode, the owner and the group.
    attributes: (u64, u32, u32, u32),
}

impl FileVersion {
    pub(crate) fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            length: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            attributes: (metadata.nlink(), metadata.mode(), metadata.uid(), metadata.gid()),
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Time of the last modification, unless it is a placeholder.
    pub(crate) fn modified(&self) -> Option<HttpDate> {
        let time = to_system_time(self.modified.0, self.modified.1)?;
        (self.modified.0 >= FIRST_REAL_DATE).then(|| time.into())
    }

    /// Whether nothing has written, replaced or moved the file after `time`.
    pub(crate) fn is_unchanged_since(&self, time: SystemTime) -> bool {
        to_system_time(self.changed.0, self.changed.1).is_some_and(|changed| changed <= time)
    }

    /// A text that differs for each version. It omits the device, whose number depends on the mount.
    pub(crate) fn format_identity(&self) -> String {
        let Self { inode, length, modified, changed, .. } = self;
        format!("{inode} {length} {}.{} {}.{}", modified.0, modified.1, changed.0, changed.1)
    }

    pub(crate) fn is_same_file(&self, other: &Metadata) -> bool {
        self.device == other.dev() && self.inode == other.ino()
    }

    /// Whether the content equals that of `later`, the same file at another time. A writer can
    /// restore the modification time, as `cp -p` does, so a new change time needs another cause:
    /// the file was replaced, deleted or moved, or got other permissions.
    pub(crate) fn has_same_content(&self, later: &Self, is_moved: impl FnOnce() -> bool) -> bool {
        self.length == later.length
            && self.modified == later.modified
            && (self.changed == later.changed || self.attributes != later.attributes || is_moved())
    }

    /// How long until the file's timestamps are reliable; `None` if they already are at `now`.
    pub(crate) fn settle_delay(&self, now: SystemTime) -> Option<Duration> {
        let age = now.duration_since(to_system_time(self.changed.0, self.changed.1)?);
        // A change in the future comes from another machine's clock: do not wait.
        let remaining = SETTLED_AFTER.checked_sub(age.ok()?)?;
        (!remaining.is_zero()).then_some(remaining)
    }
}

fn to_system_time(seconds: i64, nanoseconds: i64) -> Option<SystemTime> {
    let elapsed = Duration::new(u64::try_from(seconds).ok()?, u32::try_from(nanoseconds).ok()?);
    SystemTime::UNIX_EPOCH.checked_add(elapsed)
}
