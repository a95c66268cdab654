//! Distinguishes versions of a file without reading it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use meridian_edge_semantics::time::HttpDate;

/// Minimum age of a change before its time is reliable: file systems use the kernel's tick (up to
/// 10 ms), so two changes within one tick look alike.
const SETTLED_AFTER: Duration = Duration::from_millis(20);

/// A version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileVersion {
    device: u64,
    inode: u64,
    length: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileVersion {
    pub(crate) fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            length: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Time of the last modification. `None` before 1970.
    pub(crate) fn modified(&self) -> Option<HttpDate> {
        to_system_time(self.modified.0, self.modified.1).map(HttpDate::from)
    }

    /// Whether the content equals that of `other`, the same file at another time. Renaming changes
    /// the version but not the content, so a replaced file is still sent completely.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        let file = |version: &Self| (version.device, version.inode);
        let content = |version: &Self| (version.length, version.modified);
        file(self) == file(other) && content(self) == content(other)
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
