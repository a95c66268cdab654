//! The edge's handle to a worker process: it sends a message and receives a [`Turn`].
//!
//! The process pauses a script when its time slice is over. The edge does not rely on that: it
//! polls the process's CPU time, and kills it if needed.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use crate::pool::options::{Options, PidGuard};
use crate::sys::read_cpu_time;
use crate::wire::{
    MAX_HEAD_BYTES, MAX_TURN_BYTES, PREFIX_LEN, ToWorker, Turn, decode_frame, encode_frame,
};

/// Large enough to read most replies with one system call.
const READ_BUFFER: usize = 32 << 10;
/// Min interval between two reads of a process's CPU time.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// If the kernel does not report CPU time, a process gets this many times as much wall-clock time.
const WALL_CLOCK_FACTOR: u32 = 20;

/// A worker process. It is killed when dropped.
pub(super) struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    /// Total CPU time, as the process itself reports it.
    cpu_total: Duration,
    /// Max length of a message from the process.
    max_frame_len: usize,
    _pid_guard: Option<PidGuard>,
}

/// Why a worker process is no longer usable.
#[derive(Debug)]
pub(super) enum WorkerError {
    /// The process exceeded its CPU or wall-clock limit.
    TimedOut,
    /// The process exited, or sent an invalid message.
    Disconnected(io::Error),
}

impl std::fmt::Display for WorkerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::TimedOut => f.write_str("it did not stop in time"),
            Self::Disconnected(error) => error.fmt(f),
        }
    }
}

impl Process {
    /// Starts a process that inherits neither the environment nor the open files.
    pub(super) async fn start(options: &Options) -> io::Result<Self> {
        let (socket, child_socket) = StdStream::pair()?;
        let mut command = Command::new(&options.program);
        command.arg0("meridian").args(&options.arguments).env_clear().kill_on_drop(true);
        command.stdin(OwnedFd::from(child_socket)).stdout(Stdio::null()).stderr(Stdio::null());
        // Spawning takes a millisecond, which would block other requests.
        let child = tokio::task::spawn_blocking(move || command.spawn()).await??;
        socket.set_nonblocking(true)?;
        let max_frame_len = options.limits.max_body + MAX_HEAD_BYTES + 2 * MAX_TURN_BYTES;
        let socket = BufReader::with_capacity(READ_BUFFER, UnixStream::from_std(socket)?);
        let pid_guard = child.id().map(|pid| options.workers.register(pid));
        Ok(Self { child, socket, cpu_total: Duration::ZERO, max_frame_len, _pid_guard: pid_guard })
    }

    /// Sends a message and waits for the reply, within both a CPU time limit and a wall-clock
    /// limit.
    pub(super) async fn run_turn(
        &mut self,
        message: &ToWorker,
        cpu_limit: Duration,
        max_time: Duration,
    ) -> Result<Turn, WorkerError> {
        let frame = encode_frame(message).map_err(WorkerError::Disconnected)?;
        let started_at = Instant::now();
        let pid = self.child.id();
        let before = self.cpu_total;
        let turn = {
            let mut exchange = pin!(exchange(&mut self.socket, &frame, self.max_frame_len));
            let mut wait = cpu_limit.min(max_time);
            loop {
                if let Ok(turn) = timeout(wait, &mut exchange).await {
                    break turn.map_err(WorkerError::Disconnected)?;
                }
                // The process may misreport its CPU time, but gains at most one time slice that
                // way.
                let used =
                    pid.and_then(read_cpu_time).map(|now| now.saturating_sub(before.min(now)));
                let used = used.unwrap_or_else(|| started_at.elapsed() / WALL_CLOCK_FACTOR);
                let cpu_left = cpu_limit.saturating_sub(used);
                let time_left = max_time.saturating_sub(started_at.elapsed());
                if cpu_left.is_zero() || time_left.is_zero() {
                    return Err(WorkerError::TimedOut);
                }
                wait = cpu_left.min(time_left).max(MIN_POLL_INTERVAL);
            }
        };
        self.cpu_total = turn.total_cpu_time;
        Ok(Turn { cpu_time: turn.cpu_time.min(started_at.elapsed()), ..turn })
    }
}

async fn exchange(
    socket: &mut BufReader<UnixStream>,
    frame: &[u8],
    max_frame_len: usize,
) -> io::Result<Turn> {
    socket.write_all(frame).await?;
    let mut prefix = [0; PREFIX_LEN];
    socket.read_exact(&mut prefix).await?;
    let length = usize::try_from(u32::from_le_bytes(prefix)).map_err(io::Error::other)?;
    if length > max_frame_len {
        return Err(io::Error::other(format!("it wants to send {length} bytes")));
    }
    let mut reply = vec![0; length];
    socket.read_exact(&mut reply).await?;
    decode_frame(&reply)
}
