//! macOS: POSIX calls, and the programs `ps`, `lsof` and `sysctl` in place of `/proc`.
//!
//! Those programs run only at startup and in commands, never for a request. A value that would need
//! them more often is `None`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustix::process::{Pid, geteuid};
use rustix::time::ClockId;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use crate::sys::platform::types::ProcessState;

/// Time since boot. On macOS it includes sleep.
pub const BOOT_CLOCK: ClockId = ClockId::Monotonic;
/// POSIX has only one monotonic clock.
pub const COARSE_CLOCK: ClockId = ClockId::Monotonic;
/// With BSD's `SO_REUSEPORT`, one listener gets all connections.
pub const BALANCES_LISTENERS: bool = false;
/// [`send_file`] copies, and there are no memory files.
pub const HAS_ZERO_COPY: bool = false;
/// A socket buffer gets the requested size.
pub const BUFFER_FACTOR: usize = 1;
/// The directory that lists the file descriptors of this process.
pub const OPEN_FILES: &str = "/dev/fd";
/// The program that opens a URL in the browser.
pub const URL_OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// The output of a system program, if any. Its status is ignored: `lsof` fails after partial results.
fn run_program(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", "/usr/bin:/bin:/usr/sbin:/sbin");
    let output = command.output().ok()?.stdout;
    Some(String::from_utf8_lossy(&output).trim().to_owned()).filter(|text| !text.is_empty())
}

fn read_sysctl(name: &str) -> Option<String> {
    run_program("sysctl", &["-n", name])
}

/// A UUID that changes with each boot.
pub fn read_boot_id() -> Option<String> {
    ["kern.bootsessionuuid", "kernel.random.boot_id"].into_iter().find_map(read_sysctl)
}

/// The kernel's version.
pub fn read_kernel_release() -> Option<String> {
    run_program("uname", &["-r"])
}

/// The name of the CPU.
pub fn read_cpu_model() -> Option<String> {
    read_sysctl("machdep.cpu.brand_string")
}

/// The real limit of open files: macOS reports the hard limit as unlimited.
pub fn read_max_open_files() -> Option<u64> {
    read_sysctl("kern.maxfilesperproc")?.parse().ok()
}

/// Total RAM of the machine, in bytes.
pub fn read_machine_memory() -> Option<u64> {
    read_sysctl("hw.memsize").and_then(|bytes| bytes.parse().ok()).or_else(|| {
        let pages: u64 = run_program("getconf", &["_PHYS_PAGES"])?.parse().ok()?;
        pages.checked_mul(rustix::param::page_size() as u64)
    })
}

/// Always `None`: POSIX reports only the peak.
pub fn read_resident_memory() -> Option<u64> {
    None
}

/// Always zero: POSIX does not report time spent waiting for a CPU.
pub fn read_cpu_wait() -> Duration {
    Duration::ZERO
}

/// The state of process `pid`. `None` if there is no such process.
pub fn read_process_state(pid: Pid) -> Option<ProcessState> {
    let pid = pid.as_raw_nonzero().to_string();
    ProcessState::parse(&run_program("ps", &["-o", "state=", "-o", "ppid=", "-p", &pid])?)
}

/// The open files of this user's processes. Covers only processes named `meridian*`, since listing
/// all would take seconds.
pub fn list_open_files() -> Vec<PathBuf> {
    let user = geteuid().as_raw().to_string();
    let list = run_program("lsof", &["-nPw", "-Fn", "-a", "-u", &user, "-c", "meridian"]);
    let names = list.iter().flat_map(|list| list.lines()).filter_map(|line| line.strip_prefix('n'));
    let unescape = |name: &str| {
        // Bytes outside ASCII are written as `\xNN`.
        let name = name.replace('%', "%25").replace(r"\\", "%5c").replace(r"\x", "%");
        OsString::from_vec(percent_decode_str(&name).collect()).into()
    };
    names.map(unescape).collect()
}

/// The file of the running program. A build may have replaced it.
pub fn find_program() -> PathBuf {
    let file = std::env::current_exe().ok().filter(|file| file.exists());
    file.unwrap_or_else(|| std::env::args_os().next().unwrap_or_default().into())
}

/// Whether this process ignores SIGHUP, as under `nohup`. Tested in a child process, which inherits
/// the setting, because `sigaction` needs `unsafe`.
pub fn ignores_hang_up() -> bool {
    run_program("sh", &["-c", "kill -HUP $$; echo ignored"]).is_some()
}

/// Does nothing: POSIX's `nice` would change the whole process.
pub fn lower_thread_priority() -> io::Result<()> {
    Ok(())
}

/// Fails: see [`HAS_ZERO_COPY`].
pub fn create_memory_file() -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Fails: see [`HAS_ZERO_COPY`].
pub fn seal_memory_file(_file: &File) -> io::Result<PathBuf> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Sends `heads` or, if there are none, up to `max` bytes of `file` from `offset`.
pub fn send_file(
    stream: &TcpStream,
    heads: &[u8],
    file: BorrowedFd<'_>,
    offset: u64,
    max: usize,
) -> io::Result<usize> {
    if !heads.is_empty() {
        return SockRef::from(stream).send(heads);
    }
    let mut buffer = vec![0; max.min(64 << 10)];
    let length = rustix::io::pread(file, buffer.as_mut_slice(), offset)?;
    buffer.truncate(length);
    SockRef::from(stream).send(&buffer)
}

/// Whether [`limit_unsent`] leaves the bytes in transit unlimited.
pub const HAS_UNSENT_LIMIT: bool = false;

/// Limits the whole send buffer, as POSIX has no limit for its unsent part. This also limits the rate.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    SockRef::from(stream).set_send_buffer_size((bytes as usize).max(128 << 10))
}

/// Lists none. Without containers, the network outlives the process.
pub fn list_closing_queues(_ports: &[u16]) -> io::Result<BTreeMap<u64, u64>> {
    Ok(BTreeMap::new())
}

/// Does nothing: the system's own retransmission timeout applies.
pub fn set_ack_timeout(_stream: &TcpStream, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// Fails if binding `address` would hide a listener on all addresses, which BSD's `SO_REUSEADDR` allows.
pub fn check_wildcard_listener(mut address: SocketAddr) -> io::Result<()> {
    address.set_ip(match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    });
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

/// Returns a socket that reserves `address` without listening, if it is harmless to keep it open.
///
/// BSD picks a socket for a connection whether or not it listens (`in_pcblookup_hash`): the newest
/// at a specific address, but the oldest on all addresses.
pub fn keep_reservation(socket: Socket, address: SocketAddr) -> Option<Socket> {
    (!address.ip().is_unspecified()).then_some(socket)
}

/// A timer for one task: the runtime's own, with millisecond resolution.
#[derive(Debug)]
pub struct Alarm;

impl Alarm {
    /// Creates a timer.
    pub fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Returns at `due`, or immediately if that has passed. Cancel safe.
    #[expect(clippy::disallowed_methods, reason = "a sleep would wait for the next millisecond")]
    pub async fn wait_until(&mut self, due: Instant) -> io::Result<()> {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        Ok(())
    }
}

/// A stub: only Linux has cgroups.
#[derive(Debug)]
pub struct Cgroups;

impl Cgroups {
    /// An empty set.
    pub fn for_process() -> Self {
        Self
    }

    /// No limit.
    pub fn limit(&self) -> Option<u64> {
        None
    }

    /// Socket buffers are not charged to the process.
    pub fn socket_memory(&self) -> Option<u64> {
        None
    }
}

/// Never constructed: POSIX does not report the heap size, so callers use their own accounting.
#[derive(Debug)]
pub enum HeapReader {}

impl HeapReader {
    /// Always `None`.
    pub fn open(_pid: u32) -> Option<Self> {
        None
    }

    /// Cannot be called.
    pub fn read(&self) -> Option<u64> {
        match *self {}
    }
}
