//! Takes all rights from this process but to talk to its edge.
//!
//! A script cannot open a file or socket, start or signal a process, or map code, even if it takes over this process by
//! an error of the engine: the kernel refuses the system calls. A Linux kernel without such filters runs no functions.
//! Other systems have only the resource limits: see [`sys::HAS_SANDBOX`].

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::sys;

/// Address space for what is not memory of the script: messages, bodies, the allocators' own.
const BESIDES: u64 = 96 << 20;
/// Seconds for a turn.
const LONGEST: u64 = 60;
const STDERR: RawFd = 2;

/// From here on, only `socket` can be used. `memory` is the limit of the script.
pub(crate) fn confine(socket: &UnixStream, memory: usize) -> io::Result<()> {
    // What follows would read a file later, which is refused then.
    aws_lc_rs::init();
    aws_lc_rs::rand::fill(&mut [0; 8])
        .map_err(|_unspecified| io::Error::other("no random numbers"))?;
    std::env::set_current_dir("/")?;
    close_inherited(socket.as_raw_fd());
    limit_resources(memory)?;
    sys::enter_sandbox(socket.as_raw_fd())
}

/// Closes what this process has from those that started it.
fn close_inherited(socket: RawFd) {
    let open = fs::read_dir(sys::OPEN_FILES).into_iter().flatten().flatten();
    let open = open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    let others: Vec<RawFd> = open.filter(|fd| *fd != socket && *fd > STDERR).collect();
    for fd in others {
        let _closed = nix::unistd::close(fd); // the list itself is among them, and closed by now
    }
}

fn limit_resources(memory: usize) -> io::Result<()> {
    let most = |limit: u64| Rlimit { current: Some(limit), maximum: Some(limit) };
    for resource in [Resource::Core, Resource::Fsize, Resource::Nproc, Resource::Nofile] {
        setrlimit(resource, most(0))?;
    }
    // Executables and their libraries are large, and count.
    if let Some(mapped) = sys::read_address_space() {
        let memory = u64::try_from(memory).unwrap_or(u64::MAX);
        setrlimit(Resource::As, most(mapped.saturating_add(memory.saturating_mul(2)) + BESIDES))?;
    }
    Ok(())
}

/// How long this process may work: a minute more, and several times what it has worked. The edge ends it long before;
/// this is for one whose edge has died. The kernel counts this time by ticks, which may be far more than it was.
#[derive(Default)]
pub(super) struct Seconds(u64);

impl Seconds {
    /// To be called when the process has worked for `used` in all.
    pub(super) fn allow(&mut self, used: Duration) -> io::Result<()> {
        if used.as_secs() * 4 + LONGEST / 2 <= self.0 {
            return Ok(());
        }
        let most = getrlimit(Resource::Cpu).maximum;
        self.0 = used.as_secs() * 8 + LONGEST;
        let current = most.map_or(self.0, |most| most.min(self.0));
        Ok(setrlimit(Resource::Cpu, Rlimit { current: Some(current), maximum: most })?)
    }
}
