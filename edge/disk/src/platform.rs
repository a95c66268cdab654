//! OS-specific file operations.

use std::fs::File;
use std::io;

cfg_select! {
    all(target_os = "linux", not(feature = "portable")) => {
        /// Whether some file systems support [`read_cached`].
        pub(crate) const HAS_CACHED_READS: bool = true;

        /// Reads from the page cache, and fails rather than wait for the disk.
        pub(crate) fn read_cached(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
            use rustix::io::{ReadWriteFlags, preadv2};

            Ok(preadv2(file, &mut [io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT)?)
        }
    }
    _ => {
        pub(crate) const HAS_CACHED_READS: bool = false;

        /// Always fails: POSIX has no non-blocking file read. The reader threads then do all reads,
        /// as on overlayfs.
        pub(crate) fn read_cached(_: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
            Err(rustix::io::Errno::OPNOTSUPP.into())
        }
    }
}
