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

use meridian_control_node::sys::platform;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::telemetry::{FUNCTION_TARGET, Parsed};
use crate::up::log::{Attention, LogFile, for_people, read_lines};
use crate::up::plan::Kind;

/// Min interval between readiness checks of a starting node.
const MIN_READY_STEP: Duration = Duration::from_millis(10);

/// The interval grows up to this: on a busy machine the checks take CPU from the nodes.
const MAX_READY_STEP: Duration = Duration::from_millis(250);

/// A restarted node that is not ready after this time is reported.
const READY_LATE: Duration = Duration::from_secs(10);

/// The longest pause before a restart.
const LONGEST_PAUSE: Duration = Duration::from_millis(800);

/// The pause before the second restart in a row; then it doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// A child that lived at least this long did not fail at its start.
const LIVED: Duration = Duration::from_secs(5);

/// Time beyond the drain time until a node is killed.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// How long to read the log of a dead child: another process may still have it open.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// How to run one node.
#[derive(Debug)]
pub(crate) struct Spec {
    /// Its index in the plan.
    pub(crate) index: usize,
    pub(crate) kind: Kind,
    /// What follows the name of its command.
    pub(crate) arguments: Vec<OsString>,
    pub(crate) log: PathBuf,
    /// The listener that answers `/readyz`.
    pub(crate) health: String,
    /// Its drain time.
    pub(crate) drain: Duration,
}

/// An event of a node.
#[derive(Debug)]
pub(crate) struct Event {
    /// The node's index in the plan.
    pub(crate) index: usize,
    pub(crate) what: What,
}

/// The types of events.
#[derive(Debug)]
pub(crate) enum What {
    /// The node is ready.
    Ready {
        /// Its process id.
        pid: u32,
    },
    /// It ended without a stop request.
    Died(Death),
    /// It was restarted and is still not ready.
    Late,
    /// It was killed because it did not stop in time.
    Killed,
    /// It stopped as requested.
    Gone,
    /// An important line of its log.
    Said(String),
    /// A line about the progress of its start.
    Progress(String),
}

/// How a node ended.
#[derive(Debug)]
pub(crate) enum Death {
    /// Its process ended.
    Exit(ExitStatus),
    /// It could not be started or monitored.
    Unstarted(io::Error),
}

/// Requests to a node.
#[derive(Debug, Clone)]
pub(crate) struct Orders {
    /// Drain, then stop.
    pub(crate) stop: CancellationToken,
    /// Stop at once.
    pub(crate) kill: CancellationToken,
}

/// Runs a node until it has stopped on request.
pub(crate) async fn supervise(spec: Arc<Spec>, events: mpsc::Sender<Event>, orders: Orders) {
    keep_running(&spec, &events, &orders).await;
    send_event(&spec, &events, What::Gone).await;
}

async fn keep_running(spec: &Spec, events: &mpsc::Sender<Event>, orders: &Orders) {
    let mut pause = None;
    loop {
        let started = Instant::now();
        let death = match Running::start(spec, events) {
            Ok(running) => match running.live(spec, events, orders).await {
                Some(status) => Death::Exit(status),
                None => return, // stopped on request
            },
            Err(error) => Death::Unstarted(error),
        };
        send_event(spec, events, What::Died(death)).await;
        let next = next_pause(pause, started.elapsed());
        pause = Some(next);
        let wait = orders.stop.run_until_cancelled(sleep(next));
        if wait.await.is_none() || orders.stop.is_cancelled() {
            return;
        }
    }
}

/// Restarts at once the first time, and with a growing pause if it keeps failing early.
fn next_pause(last: Option<Duration>, lived: Duration) -> Duration {
    match last {
        Some(last) if lived < LIVED => (last * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE),
        Some(_) | None => Duration::ZERO,
    }
}

async fn send_event(spec: &Spec, events: &mpsc::Sender<Event>, what: What) {
    // The receiver is dropped only when `up` itself ends.
    events.send(Event { index: spec.index, what }).await.ok();
}

/// A child and the task that reads its log.
struct Running {
    child: Child,
    /// Closing it requests the drain. Separate from the child, whose `wait` would close it.
    stdin: ChildStdin,
    hearing: JoinSet<()>,
}

impl Running {
    fn start(spec: &Spec, events: &mpsc::Sender<Event>) -> io::Result<Self> {
        let mut log = LogFile::open(&spec.log)?;
        let mut child = Command::new(platform::find_program())
            .arg(spec.kind.word())
            .args(&spec.arguments)
            .arg("--supervised")
            .stdin(Stdio::piped()) // closes when `up` ends
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0) // Ctrl-C only reaches `up`, which stops its nodes
            .kill_on_drop(true)
            .spawn()?;
        let no_pipe = || io::Error::other("the child has no pipe");
        let stdin = child.stdin.take().ok_or_else(no_pipe)?;
        let stderr = child.stderr.take().ok_or_else(no_pipe)?;
        let (index, events) = (spec.index, events.clone());
        let mut hearing = JoinSet::new();
        hearing.spawn(async move {
            let mut attention = Attention::new(Instant::now());
            let mut of_functions = Attention::for_functions(Instant::now());
            read_lines(stderr, |line| {
                let written = log.write(line);
                let unwritten = written.err().map(|error| format!("cannot write its log: {error}"));
                let is_progress = Parsed::parse(line).is_some_and(|line| line.is_progress());
                let what = if is_progress { What::Progress } else { What::Said };
                let is_of_function =
                    Parsed::parse(line).is_some_and(|line| line.target == FUNCTION_TARGET);
                let attention = if is_of_function { &mut of_functions } else { &mut attention };
                for shown in for_people(line).into_iter().chain(unwritten) {
                    show_line(index, &events, attention, shown, what);
                }
            })
            .await;
        });
        Ok(Self { child, stdin, hearing })
    }

    /// Waits for its end; `None` if it was requested.
    async fn live(
        mut self,
        spec: &Spec,
        events: &mpsc::Sender<Event>,
        orders: &Orders,
    ) -> Option<ExitStatus> {
        let pid = self.child.id().unwrap_or_default();
        let mut getting_ready = std::pin::pin!(report_ready(spec, events, pid));
        let mut is_ready = false;
        loop {
            tokio::select! { // all of these are cancel-safe
                status = self.child.wait() => {
                    timeout(LAST_WORDS, self.hearing.join_next()).await.ok();
                    return Some(status.unwrap_or_default());
                }
                () = &mut getting_ready, if !is_ready => is_ready = true,
                () = orders.stop.cancelled() => break,
                () = orders.kill.cancelled() => break,
            }
        }
        self.drain(spec, events, orders).await;
        None
    }

    /// Requests the drain, and kills the child if it does not stop.
    async fn drain(mut self, spec: &Spec, events: &mpsc::Sender<Event>, orders: &Orders) {
        drop(self.stdin); // requests the drain
        let in_time = timeout(spec.drain + KILL_AFTER, self.child.wait());
        match orders.kill.run_until_cancelled(in_time).await {
            Some(Ok(_)) => {}
            Some(Err(_)) => {
                self.child.kill().await.ok(); // fails only if it has already ended
                send_event(spec, events, What::Killed).await;
            }
            None => {
                self.child.kill().await.ok();
            }
        }
        timeout(LAST_WORDS, self.hearing.join_next()).await.ok();
    }
}

/// Shows a line, unless there are too many.
fn show_line(
    index: usize,
    events: &mpsc::Sender<Event>,
    attention: &mut Attention,
    shown: String,
    what: fn(String) -> What,
) {
    let Some(kept_back) = attention.admit(Instant::now()) else { return };
    let text = match kept_back {
        0 => shown,
        more => format!("{shown} (after {more} omitted lines, see its log)"),
    };
    // The channel is full because the terminal is slow. The line is in the log file.
    events.try_send(Event { index, what: what(text) }).ok();
}

/// Reports when the node is ready, or once that it takes too long.
async fn report_ready(spec: &Spec, events: &mpsc::Sender<Event>, pid: u32) {
    let ready = wait_ready(&spec.health, "/readyz");
    tokio::pin!(ready);
    if timeout(READY_LATE, &mut ready).await.is_err() {
        send_event(spec, events, What::Late).await;
        ready.await;
    }
    send_event(spec, events, What::Ready { pid }).await;
}

/// Polls until the node is ready.
pub(super) async fn wait_ready(health: &str, target: &str) {
    let Ok(client) = Client::new(health, None) else { return };
    let started = Instant::now();
    loop {
        if client.probe(target).await.is_ok_and(|(status, _)| status.is_success()) {
            return;
        }
        sleep((started.elapsed() / 20).clamp(MIN_READY_STEP, MAX_READY_STEP)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{LIVED, LONGEST_PAUSE, next_pause};

    #[test]
    fn restarts_at_once_unless_it_keeps_failing() {
        assert_eq!(next_pause(None, Duration::ZERO), Duration::ZERO, "the first time");
        let (mut pause, mut all) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..10 {
            pause = next_pause(Some(pause), Duration::ZERO);
            all += pause;
            assert!(pause <= LONGEST_PAUSE, "within a second, with time to start");
        }
        assert_eq!(pause, LONGEST_PAUSE);
        assert!(all > Duration::from_secs(5), "not a busy loop");
        assert_eq!(next_pause(Some(pause), LIVED), Duration::ZERO, "forgiven");
    }
}
