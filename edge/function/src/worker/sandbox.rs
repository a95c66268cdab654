//! Drops all privileges of this process, except communicating with its edge.
//!
//! A script cannot open a file or socket, start or signal a process, or map code, even if it takes
//! over this process through a bug in the engine: the kernel denies the system calls. A Linux
//! kernel without seccomp filters runs no functions. Other systems have only the resource limits:
//! see [`sys::HAS_SANDBOX`].

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::sys;

/// Address space in addition to the script's heap: for messages, bodies and allocator overhead.
const MEMORY_OVERHEAD: u64 = 96 << 20;
/// CPU seconds that the rlimit allows for a single time slice.
const MAX_TURN_SECS: u64 = 60;
const STDERR: RawFd = 2;

/// Enters the sandbox; afterwards only `socket` can be used. `memory` is the script's heap limit.
pub(crate) fn drop_privileges(socket: &UnixStream, memory: usize) -> io::Result<()> {
    // Initialise these now: later they would open a file, which the sandbox denies.
    aws_lc_rs::init();
    aws_lc_rs::rand::fill(&mut [0; 8])
        .map_err(|_unspecified| io::Error::other("no random numbers"))?;
    std::env::set_current_dir("/")?;
    close_inherited(socket.as_raw_fd());
    limit_resources(memory)?;
    sys::enter_sandbox(socket.as_raw_fd())
}

/// Closes the file descriptors inherited from parent processes.
fn close_inherited(socket: RawFd) {
    let open = fs::read_dir(sys::FD_DIR).into_iter().flatten().flatten();
    let open = open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    let others: Vec<RawFd> = open.filter(|fd| *fd != socket && *fd > STDERR).collect();
    for fd in others {
        let _closed = nix::unistd::close(fd); // includes the directory handle, which is already closed
    }
}

fn limit_resources(memory: usize) -> io::Result<()> {
    let hard_limit = |limit: u64| Rlimit { current: Some(limit), maximum: Some(limit) };
    for resource in [Resource::Core, Resource::Fsize, Resource::Nproc, Resource::Nofile] {
        setrlimit(resource, hard_limit(0))?;
    }
    // The executable and its libraries are large, and count against the limit.
    if let Some(mapped) = sys::read_address_space() {
        let memory = u64::try_from(memory).unwrap_or(u64::MAX);
        setrlimit(
            Resource::As,
            hard_limit(mapped.saturating_add(memory.saturating_mul(2)) + MEMORY_OVERHEAD),
        )?;
    }
    Ok(())
}

/// The CPU rlimit of this process, in seconds: a minute plus several times its CPU time so far. The
/// edge kills it long before that; this limit is for a worker whose edge has died. The kernel
/// samples this time in ticks, and may overestimate it greatly.
#[derive(Default)]
pub(super) struct CpuRlimit(u64);

impl CpuRlimit {
    /// Raises the limit if needed. `used` is the total CPU time of the process.
    pub(super) fn extend(&mut self, used: Duration) -> io::Result<()> {
        if used.as_secs() * 4 + MAX_TURN_SECS / 2 <= self.0 {
            return Ok(());
        }
        let max = getrlimit(Resource::Cpu).maximum;
        self.0 = used.as_secs() * 8 + MAX_TURN_SECS;
        let current = max.map_or(self.0, |max| max.min(self.0));
        Ok(setrlimit(Resource::Cpu, Rlimit { current: Some(current), maximum: max })?)
    }
}
