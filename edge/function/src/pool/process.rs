//! The process of a function, as the edge sees it: a message, and a [`Turn`] as its answer.
//!
//! The process pauses a script when its turn is over. This side does not rely on that: it looks at the clock of the
//! process, and kills it.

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

use crate::pool::options::{Listed, Options};
use crate::sys::read_cpu_time;
use crate::wire::{HEAD, MAX_HEAD_BYTES, MAX_TURN_BYTES, ToWorker, Turn, framed, message};

/// Large enough to read most turns with one system call.
const READ_BUFFER: usize = 32 << 10;
/// Shortest time between two looks at the clock of a process.
const LOOK: Duration = Duration::from_millis(1);
/// If the kernel does not tell its processor time, a process has this many times as much time.
const PATIENCE: u32 = 20;

/// See the module. It is killed when it is dropped.
pub(super) struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    /// Its processor time, as it says.
    total: Duration,
    /// Length limit of what it sends.
    longest: usize,
    _listed: Option<Listed>,
}

/// Why there are no more turns.
#[derive(Debug)]
pub(super) enum Ended {
    /// It used more processor time than it may.
    Late,
    /// It ended itself, or sent what is no turn.
    Gone(io::Error),
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Late => f.write_str("it did not stop in time"),
            Self::Gone(error) => error.fmt(f),
        }
    }
}

impl Process {
    /// Starts a process without the environment and the files of this one.
    pub(super) async fn start(options: &Options) -> io::Result<Self> {
        let (socket, theirs) = StdStream::pair()?;
        let mut command = Command::new(&options.program);
        command.arg0("meridian").args(&options.arguments).env_clear().kill_on_drop(true);
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null());
        // To start one takes a millisecond, in which other requests would wait.
        let child = tokio::task::spawn_blocking(move || command.spawn()).await??;
        socket.set_nonblocking(true)?;
        let longest = options.limits.body + MAX_HEAD_BYTES + 2 * MAX_TURN_BYTES;
        let socket = BufReader::with_capacity(READ_BUFFER, UnixStream::from_std(socket)?);
        let listed = child.id().map(|pid| options.workers.add(pid));
        Ok(Self { child, socket, total: Duration::ZERO, longest, _listed: listed })
    }

    /// Sends a message, and waits for what comes of it: `limit` of processor time, and `time` in any case.
    pub(super) async fn run_turn(
        &mut self,
        sent: &ToWorker,
        limit: Duration,
        time: Duration,
    ) -> Result<Turn, Ended> {
        let frame = framed(sent).map_err(Ended::Gone)?;
        let (begun, pid, before) = (Instant::now(), self.child.id(), self.total);
        let turn = {
            let mut exchange = pin!(exchange(&mut self.socket, &frame, self.longest));
            let mut wait = limit.min(time);
            loop {
                if let Ok(turn) = timeout(wait, &mut exchange).await {
                    break turn.map_err(Ended::Gone)?;
                }
                // What it says of its own time may be wrong, but then it gains one turn at most.
                let used =
                    pid.and_then(read_cpu_time).map(|now| now.saturating_sub(before.min(now)));
                let used = used.unwrap_or_else(|| begun.elapsed() / PATIENCE);
                let left = limit.saturating_sub(used);
                let rest = time.saturating_sub(begun.elapsed());
                if left.is_zero() || rest.is_zero() {
                    return Err(Ended::Late);
                }
                wait = left.min(rest).max(LOOK);
            }
        };
        self.total = turn.total;
        Ok(Turn { took: turn.took.min(begun.elapsed()), ..turn })
    }
}

async fn exchange(
    socket: &mut BufReader<UnixStream>,
    frame: &[u8],
    longest: usize,
) -> io::Result<Turn> {
    socket.write_all(frame).await?;
    let mut head = [0; HEAD];
    socket.read_exact(&mut head).await?;
    let length = usize::try_from(u32::from_le_bytes(head)).map_err(io::Error::other)?;
    if length > longest {
        return Err(io::Error::other(format!("it wants to send {length} bytes")));
    }
    let mut answer = vec![0; length];
    socket.read_exact(&mut answer).await?;
    message(&answer)
}
