//! A child process: its output, signals and end.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, kill_process, setrlimit};

pub use rustix::process::Signal;

use crate::binary::meridian_binary;
use crate::tokens::record_process;
use crate::wait::{WAIT_TIMEOUT, eventually, poll_blocking};

/// Whether the program runs without Linux-only features: memory files, the sandbox, `/proc`.
pub const IS_PORTABLE: bool = cfg!(any(feature = "portable", not(target_os = "linux")));

/// Time limit for a command that works: a replayed day of requests takes long on a busy machine.
const RUN_PATIENCE: Duration = Duration::from_secs(90);

/// A `meridian` process. Dropping it stops it, if necessary by SIGKILL.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    ended: Option<ExitStatus>,
}

/// The exit status and output of a process.
#[derive(Debug, Clone)]
pub struct ProcessOutput {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its complete stdout.
    pub stdout: String,
    /// Its complete stderr.
    pub stderr: String,
}

impl Process {
    /// Starts `meridian` with `arguments` and writes its output to files in `logs`, which is also
    /// its home directory. Its stdin stays open during the test.
    pub fn start<A: AsRef<std::ffi::OsStr>>(logs: &Path, arguments: &[A]) -> Self {
        Self::start_with(&[], logs, arguments)
    }

    /// Like [`Self::start`], with these environment variables.
    pub fn start_with<A: AsRef<std::ffi::OsStr>>(
        variables: &[(&str, &str)],
        logs: &Path,
        arguments: &[A],
    ) -> Self {
        Self::start_as(&meridian_binary(), logs, arguments, variables)
    }

    /// Like [`Self::start_with`], with another binary.
    pub fn start_as<A: AsRef<std::ffi::OsStr>>(
        program: &Path,
        logs: &Path,
        arguments: &[A],
        variables: &[(&str, &str)],
    ) -> Self {
        let (stdout, stderr) = (logs.join("stdout"), logs.join("stderr"));
        // On macOS, a node cannot tell the reservation of its port from another listener.
        let is_node = arguments.get(1).is_some_and(|option| option.as_ref() == "--config");
        let shares = is_node && arguments.len() == 3 && cfg!(not(target_os = "linux"));
        let words = arguments.iter().filter_map(|argument| argument.as_ref().to_str());
        record_process(logs, &Vec::from_iter(words));
        let child = Command::new(program)
            .args(arguments)
            .args(shares.then_some("--take-over"))
            .env_remove("MERIDIAN_DIR")
            .env_remove("MERIDIAN_TOKEN")
            .env_remove("RUST_LOG")
            .env_remove("SUDO_USER")
            .env("HOME", logs)
            .env_remove("XDG_DATA_HOME")
            .env_remove("STATE_DIRECTORY")
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .env_remove("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(File::create(&stdout).unwrap())
            .stderr(File::create(&stderr).unwrap())
            .spawn()
            .unwrap();
        Self { child, stdout, stderr, ended: None }
    }

    /// Runs `meridian` with `arguments` until it exits.
    pub async fn run<A: AsRef<std::ffi::OsStr>>(arguments: &[A]) -> ProcessOutput {
        Self::run_with(&[], arguments).await
    }

    /// Like [`Self::run`], with these environment variables.
    pub async fn run_with<A: AsRef<std::ffi::OsStr>>(
        variables: &[(&str, &str)],
        arguments: &[A],
    ) -> ProcessOutput {
        let logs = tempfile::tempdir().unwrap();
        let mut process = Self::start_with(variables, logs.path(), arguments);
        drop(process.child.stdin.take());
        process.end_within(RUN_PATIENCE).await
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes `text` to its stdin.
    pub fn write_input(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) {
        assert!(self.ended.is_none(), "it has ended already");
        send_signal(self.pid(), signal);
    }

    /// Whether it is still running.
    pub fn is_running(&mut self) -> bool {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().unwrap();
        }
        self.ended.is_none()
    }

    /// Waits until it exits.
    pub async fn wait(&mut self) -> ProcessOutput {
        self.end_within(WAIT_TIMEOUT).await
    }

    async fn end_within(&mut self, limit: Duration) -> ProcessOutput {
        let what = format!("process {} has ended", self.pid());
        eventually(what, limit, async || (!self.is_running()).then_some(())).await;
        ProcessOutput { status: self.ended.unwrap(), stdout: self.stdout(), stderr: self.stderr() }
    }

    /// Its stdout so far.
    pub fn stdout(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stdout).unwrap()).into_owned()
    }

    /// Its stderr so far.
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stderr).unwrap()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Its folder may be gone, and a second panic would abort the test.
            let log = std::fs::read(&self.stderr).unwrap_or_default();
            eprintln!("--- process {} on stderr:\n{}", self.pid(), String::from_utf8_lossy(&log));
        }
        if !self.is_running() {
            return;
        }
        send_signal(self.pid(), Signal::TERM);
        if poll_blocking(WAIT_TIMEOUT, || !self.is_running()) {
            return;
        }
        // The last resort; if this fails, the message below explains more.
        drop(self.child.kill());
        drop(self.child.wait());
        if !std::thread::panicking() {
            panic!("process {} did not end within {WAIT_TIMEOUT:?} of SIGTERM", self.pid());
        }
    }
}

/// Sends a signal to a process of this test, by its id.
pub fn send_signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => {} // it has ended already
        Err(error) => panic!("cannot send a signal to {pid:?}: {error}"),
    }
}

/// A process that is stopped until this is dropped: its connections stay open, but it does not
/// respond, like a machine that hangs.
#[derive(Debug)]
pub struct FrozenProcess {
    pid: u32,
}

/// Stops a process of this test with SIGSTOP.
pub fn freeze(pid: u32) -> FrozenProcess {
    let frozen = FrozenProcess { pid };
    send_signal(pid, Signal::STOP);
    let stopped = poll_blocking(WAIT_TIMEOUT, || stat(pid).is_some_and(|stat| stat.stopped));
    assert!(stopped, "process {pid} does not stop");
    frozen
}

impl Drop for FrozenProcess {
    fn drop(&mut self) {
        send_signal(self.pid, Signal::CONT);
    }
}

/// Whether the process with this id runs `meridian`. False for zombies, and for ids that other
/// programs have reused.
pub fn is_meridian_process(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| stat.name == "meridian" && !stat.ended)
}

/// Memory of a process in bytes: `VmRSS` for the current size, `VmHWM` for the peak
/// (proc_pid_status(5)).
pub fn read_proc_memory(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    let size = line.trim_start_matches(':').trim().trim_end_matches(" kB");
    size.parse::<u64>().unwrap() << 10
}

/// The heap and the memory files of a process, as the kernel reports them. The resident size does
/// not include the files, and a file whose descriptor is closed is still mapped.
pub fn measure_memory(pid: u32) -> u64 {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let files = maps.lines().filter(|line| line.contains("memfd:")).map(|line| {
        let mut ends = line.split([' ', '-']).map(|end| u64::from_str_radix(end, 16).unwrap());
        ends.next().unwrap().abs_diff(ends.next().unwrap())
    });
    files.sum::<u64>() + read_proc_memory(pid, "RssAnon")
}

/// Lets this process, and those that it starts, open as many files as the system allows.
pub fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum.or(Some(10_240)); // macOS reports no limit, and allows at least this
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
}

/// The running child processes of `parent`.
pub fn list_children(parent: u32) -> Vec<u32> {
    list_running().filter_map(|(pid, its_parent)| (its_parent == parent).then_some(pid)).collect()
}

/// The running children and grandchildren of a process.
pub fn list_descendants(parent: u32) -> Vec<u32> {
    let all: Vec<(u32, u32)> = list_running().collect();
    let is_below = |pid| pid == parent || all.contains(&(pid, parent));
    all.iter().filter_map(|&(pid, its_parent)| is_below(its_parent).then_some(pid)).collect()
}

/// Each running process with its parent.
fn list_running() -> impl Iterator<Item = (u32, u32)> {
    let all = if IS_PORTABLE {
        run_ps(&["-A"])
    } else {
        let entries = std::fs::read_dir("/proc").unwrap();
        let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        pids.filter_map(|pid| Some((pid, stat(pid)?))).collect()
    };
    all.into_iter().filter(|(_, stat)| !stat.ended).map(|(pid, stat)| (pid, stat.parent))
}

fn run_ps(selection: &[&str]) -> Vec<(u32, Stat)> {
    let columns = ["-opid=", "-oppid=", "-ostate=", "-oucomm="];
    let output = Command::new("ps").args(columns).args(selection).output().unwrap();
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let (pid, parent) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let (state, name) = (fields.next()?, fields.next()?.to_owned());
        let (ended, stopped) = (state.starts_with(['Z', 'X']), state.starts_with('T'));
        Some((pid, Stat { name, ended, stopped, parent }))
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect()
}

/// Fields of `/proc/PID/stat`: proc_pid_stat(5).
struct Stat {
    name: String,
    ended: bool,
    stopped: bool,
    parent: u32,
}

fn stat(pid: u32) -> Option<Stat> {
    if IS_PORTABLE {
        return run_ps(&["-p", &pid.to_string()]).pop().map(|(_, stat)| stat);
    }
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // `pid (name) state ppid ...`; the name may contain anything, and ends at the last parenthesis.
    let (head, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_whitespace();
    let state = fields.next()?;
    // The main thread is a zombie while others still hold the sockets and file locks.
    let has_threads = fields.clone().nth(16)?.parse::<u32>().ok()? > 1;
    Some(Stat {
        name: head.split_once('(')?.1.to_owned(),
        ended: matches!(state, "Z" | "X") && !has_threads,
        stopped: state == "T",
        parent: fields.next()?.parse().ok()?,
    })
}

/// Waits until all these processes have exited.
pub async fn wait_for_exits(pids: &[u32]) {
    let what = format!("processes {pids:?} are gone");
    let gone = async || pids.iter().all(|pid| !is_meridian_process(*pid)).then_some(());
    eventually(what, WAIT_TIMEOUT, gone).await;
}
