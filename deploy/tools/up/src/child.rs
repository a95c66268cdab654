//! Runs one node as a child process: starts, monitors, restarts and drains it.
//!
//! # Invariants
//! - A child that dies without a stop request is restarted within a second.
//! - After a stop request, a child ends within its drain time plus [`KILL_AFTER`].
//! - When `up` ends for any reason, the child's standard input closes, and the child stops.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::own_paths;
use meridian_control_node::sys::platform;
use meridian_report::client::Client;
use meridian_support::service_manager::STATE_VARIABLE;
use meridian_support::telemetry::{FUNCTION_TARGET, LogLine};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::log::{LineLimiter, LogFile, read_lines, terminal_message};
use crate::plan::NodeKind;

/// Min interval between readiness checks of a starting node.
const MIN_READY_POLL: Duration = Duration::from_millis(10);

/// Max interval between readiness checks. They slow down because on a busy machine they take CPU
/// from the nodes.
const MAX_READY_POLL: Duration = Duration::from_millis(250);

/// A restarted node that is not ready after this time is reported.
const READY_WARN_AFTER: Duration = Duration::from_secs(10);

/// Max delay before a restart.
const MAX_BACKOFF: Duration = Duration::from_millis(800);

/// The delay before the second restart in a row; then it doubles.
const MIN_BACKOFF: Duration = Duration::from_millis(100);

/// A child that ran at least this long resets the backoff.
const STABLE_UPTIME: Duration = Duration::from_secs(5);

/// Grace period after the drain timeout, before a node is killed.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// How long to read the log of a dead child: another process may still have it open.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// How to run one node.
#[derive(Debug)]
pub(crate) struct ChildSpec {
    /// Its index in the plan.
    pub(crate) index: usize,
    pub(crate) kind: NodeKind,
    /// The arguments after the subcommand.
    pub(crate) arguments: Vec<OsString>,
    pub(crate) log: PathBuf,
    /// The directory for the token that the node generates.
    pub(crate) state: PathBuf,
    /// The URL of the listener that serves `/readyz`.
    pub(crate) health: String,
    pub(crate) drain_timeout: Duration,
}

/// An event of a node.
#[derive(Debug)]
pub(crate) struct Event {
    /// The node's index in the plan.
    pub(crate) index: usize,
    pub(crate) kind: EventKind,
}

/// The types of events.
#[derive(Debug)]
pub(crate) enum EventKind {
    /// The node is ready.
    Ready {
        /// Its process id.
        pid: u32,
    },
    /// It exited without a stop request.
    Died(ExitCause),
    /// It was restarted and is still not ready.
    StillStarting,
    /// It was killed because it did not stop in time.
    Killed,
    /// It stopped as requested.
    Stopped,
    /// An important line of its log.
    Log(String),
    /// A line about the progress of its start.
    Progress(String),
}

/// Why a node's process ended.
#[derive(Debug)]
pub(crate) enum ExitCause {
    /// The process exited.
    Exit(ExitStatus),
    /// It could not be started or monitored.
    SpawnFailed(io::Error),
}

/// Cancellation tokens that stop a node, gracefully or immediately.
#[derive(Debug, Clone)]
pub(crate) struct StopTokens {
    /// Drain, then stop.
    pub(crate) stop: CancellationToken,
    /// Stop immediately.
    pub(crate) kill: CancellationToken,
}

/// Runs a node until it has stopped on request.
pub(crate) async fn supervise(
    spec: Arc<ChildSpec>,
    events: mpsc::Sender<Event>,
    tokens: StopTokens,
) {
    keep_running(&spec, &events, &tokens).await;
    send_event(&spec, &events, EventKind::Stopped).await;
}

async fn keep_running(spec: &ChildSpec, events: &mpsc::Sender<Event>, tokens: &StopTokens) {
    let mut backoff = None;
    loop {
        let started = Instant::now();
        let cause = match ChildProcess::start(spec, events) {
            Ok(running) => match running.wait(spec, events, tokens).await {
                Some(status) => ExitCause::Exit(status),
                None => return, // stopped on request
            },
            Err(error) => ExitCause::SpawnFailed(error),
        };
        send_event(spec, events, EventKind::Died(cause)).await;
        let next = next_backoff(backoff, started.elapsed());
        backoff = Some(next);
        let wait = tokens.stop.run_until_cancelled(sleep(next));
        if wait.await.is_none() || tokens.stop.is_cancelled() {
            return;
        }
    }
}

/// The delay before a restart: zero the first time, then exponential while the child keeps failing
/// early.
fn next_backoff(last: Option<Duration>, uptime: Duration) -> Duration {
    match last {
        Some(last) if uptime < STABLE_UPTIME => (last * 2).clamp(MIN_BACKOFF, MAX_BACKOFF),
        Some(_) | None => Duration::ZERO,
    }
}

async fn send_event(spec: &ChildSpec, events: &mpsc::Sender<Event>, kind: EventKind) {
    // The receiver is dropped only when `up` itself ends.
    events.send(Event { index: spec.index, kind }).await.ok();
}

/// A child and the task that reads its log.
struct ChildProcess {
    child: Child,
    /// Closing it makes the child drain. Held outside `child`, because `Child::wait` would close
    /// it.
    stdin: ChildStdin,
    log_reader: JoinSet<()>,
}

impl ChildProcess {
    fn start(spec: &ChildSpec, events: &mpsc::Sender<Event>) -> io::Result<Self> {
        let mut log = LogFile::new(&spec.log);
        let mut child = Command::new(platform::find_program())
            .arg(spec.kind.subcommand())
            .args(&spec.arguments)
            .arg("--supervised")
            .env(own_paths::VARIABLE, own_paths::join_all())
            .env(STATE_VARIABLE, &spec.state)
            .stdin(Stdio::piped()) // closes when `up` ends
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0) // Ctrl-C only reaches `up`, which stops its nodes
            .kill_on_drop(true)
            .spawn()?;
        let no_pipe = || io::Error::other("the child has no pipe");
        let stdin = child.stdin.take().ok_or_else(no_pipe)?;
        let stderr = child.stderr.take().ok_or_else(no_pipe)?;
        let index = spec.index;
        let events = events.clone();
        let mut log_reader = JoinSet::new();
        log_reader.spawn(async move {
            let mut limiter = LineLimiter::new(Instant::now());
            let mut function_limiter = LineLimiter::for_functions(Instant::now());
            read_lines(stderr, |line| {
                let written = log.write(line);
                let write_error =
                    written.err().map(|error| format!("cannot write its log: {error}"));
                let is_progress = LogLine::parse(line).is_some_and(|line| line.is_progress());
                let kind = if is_progress { EventKind::Progress } else { EventKind::Log };
                let is_function_log =
                    LogLine::parse(line).is_some_and(|line| line.target == FUNCTION_TARGET);
                let limiter = if is_function_log { &mut function_limiter } else { &mut limiter };
                for message in terminal_message(line).into_iter().chain(write_error) {
                    show_line(index, &events, limiter, message, kind);
                }
            })
            .await;
        });
        Ok(Self { child, stdin, log_reader })
    }

    /// Waits for the child to exit; `None` if it was stopped on request.
    async fn wait(
        mut self,
        spec: &ChildSpec,
        events: &mpsc::Sender<Event>,
        tokens: &StopTokens,
    ) -> Option<ExitStatus> {
        let pid = self.child.id().unwrap_or_default();
        let mut readiness = std::pin::pin!(report_ready(spec, events, pid));
        let mut is_ready = false;
        loop {
            tokio::select! { // all of these are cancel-safe
                status = self.child.wait() => {
                    timeout(LOG_DRAIN_TIMEOUT, self.log_reader.join_next()).await.ok();
                    return Some(status.unwrap_or_default());
                }
                () = &mut readiness, if !is_ready => is_ready = true,
                () = tokens.stop.cancelled() => break,
                () = tokens.kill.cancelled() => break,
            }
        }
        self.drain(spec, events, tokens).await;
        None
    }

    /// Requests the drain, and kills the child if it does not stop.
    async fn drain(mut self, spec: &ChildSpec, events: &mpsc::Sender<Event>, tokens: &StopTokens) {
        drop(self.stdin); // requests the drain
        let in_time = timeout(spec.drain_timeout + KILL_AFTER, self.child.wait());
        match tokens.kill.run_until_cancelled(in_time).await {
            Some(Ok(_)) => {}
            Some(Err(_)) => {
                self.child.kill().await.ok(); // fails only if it has already ended
                send_event(spec, events, EventKind::Killed).await;
            }
            None => {
                self.child.kill().await.ok();
            }
        }
        timeout(LOG_DRAIN_TIMEOUT, self.log_reader.join_next()).await.ok();
    }
}

/// Forwards a log line to the terminal, subject to the rate limit.
fn show_line(
    index: usize,
    events: &mpsc::Sender<Event>,
    limiter: &mut LineLimiter,
    message: String,
    kind: fn(String) -> EventKind,
) {
    let Some(omitted) = limiter.admit(Instant::now()) else { return };
    let text = match omitted {
        0 => message,
        more => format!("{message} ({more} earlier lines suppressed; see `meridian logs`)"),
    };
    // Drop the line if the channel is full because the terminal is slow. It is still in the log
    // file.
    events.try_send(Event { index, kind: kind(text) }).ok();
}

/// Sends `Ready` when the node is ready, preceded by one `StillStarting` if that takes too long.
async fn report_ready(spec: &ChildSpec, events: &mpsc::Sender<Event>, pid: u32) {
    let ready = wait_ready(&spec.health, "/readyz");
    tokio::pin!(ready);
    if timeout(READY_WARN_AFTER, &mut ready).await.is_err() {
        send_event(spec, events, EventKind::StillStarting).await;
        ready.await;
    }
    send_event(spec, events, EventKind::Ready { pid }).await;
}

/// Polls until the node is ready.
pub(crate) async fn wait_ready(health: &str, target: &str) {
    let Ok(client) = Client::new(health, None) else { return };
    let started = Instant::now();
    loop {
        if client.probe(target).await.is_ok_and(|(status, _)| status.is_success()) {
            return;
        }
        sleep((started.elapsed() / 20).clamp(MIN_READY_POLL, MAX_READY_POLL)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MAX_BACKOFF, STABLE_UPTIME, next_backoff};

    #[test]
    fn restarts_at_once_unless_it_keeps_failing() {
        assert_eq!(next_backoff(None, Duration::ZERO), Duration::ZERO, "the first time");
        let (mut pause, mut all) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..10 {
            pause = next_backoff(Some(pause), Duration::ZERO);
            all += pause;
            assert!(pause <= MAX_BACKOFF, "within a second, with time to start");
        }
        assert_eq!(pause, MAX_BACKOFF);
        assert!(all > Duration::from_secs(5), "not a busy loop");
        assert_eq!(next_backoff(Some(pause), STABLE_UPTIME), Duration::ZERO, "forgiven");
    }
}
