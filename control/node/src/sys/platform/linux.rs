//! The Linux implementation, based on its system calls and `/proc`.

mod alarm;
mod closing_sockets;
mod memory;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create, sendfile};
use rustix::net::{SendFlags, send};
use rustix::process::Pid;
use rustix::time::ClockId;
use socket2::{SockRef, Socket};
use tokio::net::TcpStream;

use crate::sys::platform::types::ProcessState;

pub use self::alarm::Alarm;
pub use self::closing_sockets::list_closing_queues;
pub use self::memory::{Cgroups, HeapReader, read_machine_memory, read_resident_memory};

/// Time since boot, including sleep.
pub const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// The cheapest monotonic clock.
pub const COARSE_CLOCK: ClockId = ClockId::MonotonicCoarse;
/// Whether `SO_REUSEPORT` spreads connections over the listeners of a port.
pub const BALANCES_LISTENERS: bool = true;
/// Whether [`send_file`] and memory files avoid copies.
pub const HAS_ZERO_COPY: bool = true;
/// The kernel multiplies a requested socket buffer size by this.
pub const BUFFER_FACTOR: usize = 2;
/// The directory that lists the file descriptors of this process.
pub const OPEN_FILES: &str = "/proc/self/fd";
/// The program that opens a URL in the browser.
pub const URL_OPENER: &str = "xdg-open";

fn read_value(path: &str) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

fn read_field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// A UUID that changes with each boot.
pub fn read_boot_id() -> Option<String> {
    read_value("/proc/sys/kernel/random/boot_id")
}

/// The kernel's version.
pub fn read_kernel_release() -> Option<String> {
    read_value("/proc/sys/kernel/osrelease")
}

/// The name of the CPU.
pub fn read_cpu_model() -> Option<String> {
    read_field("/proc/cpuinfo", "model name")
}

/// An open-file limit that applies below the hard limit. Always `None` on Linux.
pub fn read_max_open_files() -> Option<u64> {
    None
}

/// Total time that the threads of this process have waited for a CPU.
pub fn read_cpu_wait() -> Duration {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let read_nanos = |thread: fs::DirEntry| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').nth(1)?.parse::<u64>().ok()
    };
    Duration::from_nanos(threads.filter_map(read_nanos).sum())
}

/// The state of process `pid`. `None` if there is no such process.
pub fn read_process_state(pid: Pid) -> Option<ProcessState> {
    let stat = read_value(&format!("/proc/{}/stat", pid.as_raw_nonzero()))?;
    // The name of the program, in parentheses, may contain spaces.
    ProcessState::parse(stat.rsplit_once(") ")?.1)
}

/// The files that processes of this user have open.
pub fn list_open_files() -> Vec<PathBuf> {
    let owner = |process: &Path| fs::metadata(process).ok().map(|process| process.uid());
    let own_uid = owner(Path::new("/proc/self"));
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
    let processes = processes.filter(|process| own_uid.is_some() && owner(process) == own_uid);
    let files = processes.filter_map(|process| fs::read_dir(process.join("fd")).ok()).flatten();
    files.flatten().filter_map(|file| fs::read_link(file.path()).ok()).collect()
}

/// A path to the running executable, even if a build has replaced its file.
pub fn find_program() -> PathBuf {
    let file = std::env::current_exe().ok().filter(|file| file.exists());
    file.unwrap_or_else(|| "/proc/self/exe".into())
}

/// Whether this process ignores SIGHUP, as under `nohup`.
pub fn ignores_hang_up() -> bool {
    let mask = read_field("/proc/self/status", "SigIgn");
    let mask = mask.and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1) // SIGHUP is signal 1, the lowest bit
}

/// Lowers the priority of the calling thread.
pub fn lower_thread_priority() -> io::Result<()> {
    Ok(rustix::process::nice(10).map(drop)?)
}

/// Creates a file that exists only in memory.
pub fn create_memory_file() -> io::Result<File> {
    Ok(memfd_create("body", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?.into())
}

/// Makes a memory file read-only, and returns a path that opens it.
pub fn seal_memory_file(file: &File) -> io::Result<PathBuf> {
    // Only against future writers: a seal against all writers would wait for pages in use.
    fcntl_add_seals(file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::FUTURE_WRITE)?;
    Ok(format!("{OPEN_FILES}/{}", file.as_raw_fd()).into())
}

/// Sends `heads`, then up to `max` bytes of `file` from `offset`. Returns the total sent.
#[inline]
pub fn send_file(
    stream: &TcpStream,
    heads: &[u8],
    file: BorrowedFd<'_>,
    mut offset: u64,
    max: usize,
) -> io::Result<usize> {
    let mut sent = 0;
    if !heads.is_empty() {
        // `MSG_MORE`: the file data follows, so the heads need no packet of their own.
        sent = send(stream, heads, SendFlags::MORE | SendFlags::NOSIGNAL)?;
        if sent < heads.len() {
            return Ok(sent);
        }
    }
    match sendfile(stream, file, Some(&mut offset), max) {
        Ok(from_file) => Ok(sent + from_file),
        Err(_) if sent > 0 => Ok(sent), // the next call returns the error again
        Err(error) => Err(error.into()),
    }
}

/// Whether [`limit_unsent`] leaves the bytes in transit unlimited.
pub const HAS_UNSENT_LIMIT: bool = true;

/// Limits the unsent bytes in the kernel.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// Ends the connection when sent data is not acknowledged within `timeout`.
pub fn set_ack_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

/// Fails if binding `address` would hide a listener on all addresses. Linux refuses that itself.
pub fn check_wildcard_listener(_address: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Returns a socket that reserves `address` without listening, if it is harmless to keep it open.
pub fn keep_reservation(socket: Socket, _address: SocketAddr) -> Option<Socket> {
    Some(socket)
}
