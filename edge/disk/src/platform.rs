//! OS-specific file operations.

use std::fs::File;
use std::io;

/// Whether some file systems support [`read_cached`].
pub(crate) const HAS_CACHED_READS: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// Reads from the page cache, and fails rather than wait for the disk.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) fn read_cached(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    use rustix::io::{ReadWriteFlags, preadv2};

    Ok(preadv2(file, &mut [io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT)?)
}

/// Always fails: POSIX has no non-blocking file read. The reader threads then do all reads, as on
/// overlayfs.
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub(crate) fn read_cached(_file: &File, _buf: &mut [u8], _offset: u64) -> io::Result<usize> {
    Err(rustix::io::Errno::OPNOTSUPP.into())
}
