//! Linux: the seccomp filter and `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use libc::STDERR_FILENO as STDERR;
use rustix::process::Resource;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// The directory that lists the file descriptors of this process.
pub(crate) const FD_DIR: &str = "/proc/self/fd";

/// The path of the running executable, valid even if an upgrade has replaced its file.
pub(crate) fn find_program() -> PathBuf {
    "/proc/self/exe".into()
}

/// The CPU time of a process.
pub(crate) fn read_cpu_time(pid: u32) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    let read_thread = |thread: io::Result<fs::DirEntry>| {
        let text = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    };
    threads.map(read_thread).sum()
}

/// The bytes that this process has mapped.
pub(crate) fn read_address_space() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    Some(text.split(' ').next()?.parse::<u64>().ok()? * rustix::param::page_size() as u64)
}

/// Installs the seccomp filter. Afterwards only system calls for memory, time, random numbers and
/// `socket` are allowed.
pub(crate) fn enter_sandbox(socket: RawFd) -> io::Result<()> {
    let filter = build_filter(socket).map_err(io::Error::other)?;
    seccompiler::apply_filter_all_threads(&filter).map_err(io::Error::other)
}

/// A condition on a system call argument: its index, a bit mask, and the required value.
type Argument = (u8, u64, u64);

fn build_filter(socket: RawFd) -> Result<BpfProgram, seccompiler::BackendError> {
    let number = |fd: RawFd| u64::try_from(fd).unwrap_or(u64::MAX);
    let on = |fd: RawFd| vec![(0, u64::MAX, number(fd))];
    let data = vec![(2, EXECUTABLE, 0)];
    let cpu = Resource::Cpu as u64;
    let pid = u64::from(std::process::id());
    let restricted: [(i64, Vec<Vec<Argument>>); 13] = [
        (libc::SYS_read, vec![on(socket)]),
        (libc::SYS_readv, vec![on(socket)]),
        (libc::SYS_recvfrom, vec![on(socket)]),
        (libc::SYS_write, vec![on(socket), on(STDERR)]),
        (libc::SYS_writev, vec![on(socket), on(STDERR)]),
        (libc::SYS_sendto, vec![on(socket)]),
        (libc::SYS_close, vec![on(socket)]),
        (libc::SYS_mmap, vec![data.clone()]),
        (libc::SYS_mprotect, vec![data]),
        (libc::SYS_prlimit64, vec![vec![(0, u64::MAX, 0), (1, u64::MAX, cpu)]]),
        (libc::SYS_getrlimit, vec![]),
        (libc::SYS_setrlimit, vec![vec![(0, u64::MAX, cpu)]]),
        (libc::SYS_tgkill, vec![vec![(0, u64::MAX, pid)]]), // to abort
    ];
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> =
        ALWAYS_ALLOWED.iter().map(|call| (*call, vec![])).collect();
    for (call, alternatives) in restricted {
        rules.insert(call, alternatives.into_iter().map(build_rule).collect::<Result<_, _>>()?);
    }
    let denied = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    let arch = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(rules, denied, SeccompAction::Allow, arch)?.try_into()
}

fn build_rule(arguments: Vec<Argument>) -> Result<SeccompRule, seccompiler::BackendError> {
    let condition = |(index, mask, value): Argument| {
        // File descriptors and similar arguments have 32 bits; the upper bits may hold garbage.
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(mask), value)
    };
    SeccompRule::new(arguments.into_iter().map(condition).collect::<Result<_, _>>()?)
}

const EXECUTABLE: u64 = 4; // PROT_EXEC

/// System calls for memory, time, random numbers and exiting.
const ALWAYS_ALLOWED: [i64; 20] = [
    libc::SYS_brk,
    libc::SYS_clock_getres,
    libc::SYS_clock_gettime,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getpid,
    libc::SYS_getrandom,
    libc::SYS_getrusage,
    libc::SYS_gettid,
    libc::SYS_gettimeofday,
    libc::SYS_madvise,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sched_yield,
    libc::SYS_sigaltstack,
];
