//! macOS: only what POSIX has, so no sandbox.

use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

/// The directory that lists the file descriptors of this process.
pub(crate) const FD_DIR: &str = "/dev/fd";

/// The path of the running executable. An upgrade may replace the file.
pub(crate) fn find_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default() // an empty path fails when a worker starts
}

/// Always `None`: POSIX does not report another process's CPU time, so callers use the elapsed
/// time.
pub(crate) fn read_cpu_time(_pid: u32) -> Option<Duration> {
    None
}

/// Always `None`, so only the JavaScript engine limits memory.
pub(crate) fn read_address_space() -> Option<u64> {
    None
}

/// There is no sandbox. The edge has already decided that workers may run without one.
pub(crate) fn enter_sandbox(_socket: RawFd) -> io::Result<()> {
    Ok(())
}
