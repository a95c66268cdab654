//! What differs between operating systems.

use std::fs::File;
use std::io;

/// Whether some file systems support [`read_cached`].
pub(crate) const HAS_CACHED_READS: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// Reads from the page cache, and fails rather than wait for the disk.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) fn read_cached(file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
    use rustix::io::{ReadWriteFlags, preadv2};

    Ok(preadv2(file, &mut [io::IoSliceMut::new(into)], at, ReadWriteFlags::NOWAIT)?)
}

/// POSIX has no such read, so the reader threads do all of them, as on overlayfs.
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub(crate) fn read_cached(_file: &File, _into: &mut [u8], _at: u64) -> io::Result<usize> {
    Err(rustix::io::Errno::OPNOTSUPP.into())
}
