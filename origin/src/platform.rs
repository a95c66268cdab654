//! File operations that fail instead of waiting for a disk, so that they need no other thread.

use std::fs::File;
use std::io;
use std::path::Path;

cfg_select! {
    all(target_os = "linux", not(feature = "portable")) => {
        use std::io::IoSliceMut;
        use std::os::fd::AsFd;

        use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstatfs, openat2};
        use rustix::io::{ReadWriteFlags, preadv2};

        /// The magic numbers of ext4, XFS, Btrfs, F2FS, ZFS, tmpfs and overlayfs.
        const LOCAL_FILE_SYSTEMS: [i128; 7] =
            [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x0102_1994, 0x794c_7630];

        /// Whether the other functions are safe for the file system of `file`. NFS and FUSE can wait
        /// for their server in any call. Blocks.
        pub(crate) fn is_local(file: &File) -> bool {
            fstatfs(file).is_ok_and(|system| LOCAL_FILE_SYSTEMS.contains(&system.f_type.into()))
        }

        /// Opens `path` in `root`, if the kernel has cached it, and it crosses no link or mount.
        pub(crate) fn open_cached(root: &Path, path: &Path) -> io::Result<File> {
            let open = |dir, path: &Path, flags: OFlags, resolve: ResolveFlags| {
                let resolve = resolve | ResolveFlags::CACHED;
                openat2(dir, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)
            };
            let root = open(CWD, root, OFlags::PATH, ResolveFlags::empty())?;
            let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
            // It may be a pipe or a device.
            Ok(open(root.as_fd(), path, OFlags::NONBLOCK | OFlags::NOCTTY, inside)?.into())
        }

        /// Fills `buffer` from the page cache, and returns whether that had all of it.
        pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
            let length = buffer.len();
            preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) == Ok(length)
        }
    }
    // POSIX has no such operations.
    _ => {
        pub(crate) fn is_local(_file: &File) -> bool {
            false
        }

        pub(crate) fn open_cached(_root: &Path, _path: &Path) -> io::Result<File> {
            Err(rustix::io::Errno::OPNOTSUPP.into())
        }

        pub(crate) fn read_cached(_file: &File, _buffer: &mut [u8], _offset: u64) -> bool {
            false
        }
    }
}
