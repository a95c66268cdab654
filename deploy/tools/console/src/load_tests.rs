//! `/v1/loads`: load tests. Each runs as a separate `meridian load` process, so that the console
//! stays responsive.
//!
//! # Invariants
//! - One test runs at a time, for at most [`MAX_DURATION`]. It ends when the console exits.
//! - The last [`MAX_RUNS`] tests stay in memory, with their reports.

pub(crate) mod request;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::problem::{Code, Problem};
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::event_feed::EventFeed;
use crate::load_tests::request::{LoadRequest, MAX_DURATION};
use crate::nodes::Nodes;
use crate::site_host::find_site_host;

/// Max runs in the history.
const MAX_RUNS: usize = 8;

/// Time that a stopped process has to write its report.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

const MAX_REPORT_SIZE: u64 = 8 << 20;

/// Number of stderr lines that are kept.
const MAX_MESSAGES: usize = 8;

/// Max timeline steps of a running test; beyond that, pairs are merged.
const MAX_STEPS: usize = 150;

/// How to run `meridian load` for this cluster.
#[derive(Debug, Clone, Default)]
pub struct LoadCommand {
    /// The program.
    pub program: PathBuf,
    /// The arguments after `load`.
    pub arguments: Vec<OsString>,
}

/// Runs load tests, and stores the most recent ones.
#[derive(Debug)]
pub(crate) struct LoadTests {
    command: LoadCommand,
    feed: Arc<EventFeed>,
    runs: Mutex<Runs>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Runs {
    count: u64,
    /// The newest first.
    recent: VecDeque<Run>,
}

#[derive(Debug)]
struct Run {
    view: LoadView,
    stop: CancellationToken,
}

/// A load test.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct LoadView {
    id: String,
    running: bool,
    /// Requests that were sent.
    sent: u64,
    /// Requests in total; an estimate, unless their number was given.
    of: u64,
    /// As in the report. The origin's counts are added when the report is ready.
    timeline: Vec<Value>,
    /// The output of `meridian load --json`.
    report: Option<Value>,
    /// What the command has said about the run, such as which URLs it requests.
    notices: Vec<String>,
    /// Why it has failed. There may still be a report.
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
}

/// The load tests since the console started.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct LoadList {
    /// The newest first, without their timelines and reports.
    loads: Vec<LoadView>,
}

/// A progress line on the stderr of the process.
#[derive(Deserialize)]
struct StepLine {
    sent: u64,
    of: u64,
    step: Value,
}

impl LoadTests {
    pub(crate) fn new(command: LoadCommand, feed: Arc<EventFeed>, stop: CancellationToken) -> Self {
        Self { command, feed, runs: Mutex::default(), tasks: TaskTracker::new(), stop }
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.runs.lock()
    }

    /// Waits until all load test processes have exited.
    pub(crate) async fn join(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// All load tests, newest first, without their timelines and reports.
    pub(crate) fn list(&self) -> LoadList {
        let summarize =
            |run: &Run| LoadView { timeline: Vec::new(), report: None, ..run.view.clone() };
        LoadList { loads: self.runs().recent.iter().map(summarize).collect() }
    }

    /// The load test with this ID.
    pub(crate) fn get(&self, id: &str) -> Result<LoadView, Problem> {
        let runs = self.runs();
        let run = runs.recent.iter().find(|run| run.view.id == id);
        run.map(|run| run.view.clone()).ok_or_else(|| not_found(id))
    }

    /// Stops a load test, which then reports its results so far.
    pub(crate) fn stop(&self, id: &str) -> Result<LoadView, Problem> {
        if let Some(run) = self.runs().recent.iter().find(|run| run.view.id == id) {
            run.stop.cancel();
        }
        self.get(id)
    }

    /// Starts a load test.
    pub(crate) async fn start(
        self: &Arc<Self>,
        nodes: &Nodes,
        mut request: LoadRequest,
    ) -> Result<LoadView, Problem> {
        request.validate()?;
        if request.host.is_none() && request.count_visitors().is_some() {
            request.host = find_site_host(nodes).await;
        }
        self.start_run(&request)
    }

    fn start_run(self: &Arc<Self>, request: &LoadRequest) -> Result<LoadView, Problem> {
        let mut runs = self.runs();
        if runs.recent.iter().any(|run| run.view.running) {
            let detail = "a load test is running: stop it first";
            return Err(Problem::new(Code::Conflict, detail));
        }
        let child = self.spawn(request).map_err(|error| {
            Problem::new(Code::Conflict, format!("meridian load cannot be started: {error}"))
        })?;
        runs.count += 1;
        let id = runs.count.to_string();
        let of = request.requests.unwrap_or_default();
        let view = LoadView { id: id.clone(), running: true, of, ..LoadView::default() };
        let stop = self.stop.child_token();
        runs.recent.push_front(Run { view: view.clone(), stop: stop.clone() });
        runs.recent.truncate(MAX_RUNS);
        drop(runs);
        let loads = Arc::clone(self);
        self.tasks.spawn(async move { loads.supervise(&id, child, stop).await });
        Ok(view)
    }

    fn spawn(&self, request: &LoadRequest) -> io::Result<Child> {
        let mut command = Command::new(&self.command.program);
        command.arg("load").args(&self.command.arguments).args(["--json", "--steps"]);
        command.args(request.list_arguments());
        // Its stdin closes when the console exits, even if it is killed: then the load test stops.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn()
    }

    /// Updates a run, and publishes its new state.
    fn update(&self, id: &str, change: impl FnOnce(&mut LoadView)) {
        let mut runs = self.runs();
        let Some(run) = runs.recent.iter_mut().find(|run| run.view.id == id) else { return };
        change(&mut run.view);
        let view = run.view.clone();
        drop(runs);
        self.feed.publish("load", Some(id), &view);
    }

    /// Reads the output of a process until it exits, and records the result.
    async fn supervise(&self, id: &str, mut child: Child, stop: CancellationToken) {
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();
        let mut report = Vec::new();
        let reading = async {
            tokio::join!(read_report(stdout, &mut report), self.read_steps(id, stderr));
        };
        let pid = child.id();
        let stopping = async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = sleep(MAX_DURATION) => {}
            }
            let pid = pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
            if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
                tracing::debug!(%error, "a load test has ended already");
            }
            sleep(GRACE_PERIOD).await;
        };
        tokio::select! { // if reading is cancelled, the process is killed anyway
            () = reading => {}
            () = stopping => {}
        }
        // The process has closed its output, so it is about to exit.
        let ended = timeout(GRACE_PERIOD, child.wait()).await;
        let report: Option<Value> = serde_json::from_slice(&report).ok();
        let status = ended.ok().and_then(Result::ok);
        self.update(id, |view| {
            view.running = false;
            if let Some(total) =
                report.as_ref().and_then(|report| report.pointer("/total/requests"))
            {
                view.sent = total.as_u64().unwrap_or(view.sent);
            }
            if report.is_none() || status.is_some_and(|status| !status.success()) {
                let errors = std::mem::take(&mut view.notices).join(" ");
                let status =
                    status.map_or_else(|| "it was killed".to_owned(), |status| status.to_string());
                view.failure = Some(if errors.is_empty() { status } else { errors });
            }
            view.report = report;
        });
    }

    /// Reads progress lines and messages from stderr.
    async fn read_steps(&self, id: &str, stderr: Option<impl AsyncRead + Unpin>) {
        let Some(stderr) = stderr else { return };
        let mut lines = BufReader::new(stderr).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match serde_json::from_str::<StepLine>(&line) {
                Ok(StepLine { sent, of, step }) => self.update(id, |view| {
                    (view.sent, view.of) = (sent, of);
                    view.timeline.push(step);
                    if view.timeline.len() > MAX_STEPS {
                        view.timeline = merge_step_pairs(std::mem::take(&mut view.timeline));
                    }
                }),
                Err(_) => self.update(id, |view| {
                    view.notices.push(line);
                    if view.notices.len() > MAX_MESSAGES {
                        view.notices.remove(0);
                    }
                }),
            }
        }
    }
}

async fn read_report(stdout: Option<impl AsyncRead + Unpin>, report: &mut Vec<u8>) {
    let Some(stdout) = stdout else { return };
    if let Err(error) = stdout.take(MAX_REPORT_SIZE).read_to_end(report).await {
        tracing::warn!(%error, "the report of a load test cannot be read");
    }
}

fn not_found(id: &str) -> Problem {
    Problem::new(Code::NotFound, format!("no load test {id}"))
}

/// Merges each pair of steps: counts are added, other values come from the later step.
fn merge_step_pairs(steps: Vec<Value>) -> Vec<Value> {
    let mut steps = steps.into_iter();
    let mut merged = Vec::new();
    while let Some(first) = steps.next() {
        let Some(mut second) = steps.next() else {
            merged.push(first);
            break;
        };
        for count in ["requests", "errors", "bytes"] {
            let get = |step: &Value| step.get(count).and_then(Value::as_u64).unwrap_or(0);
            let sum = get(&first) + get(&second);
            if let Some(step) = second.as_object_mut() {
                step.insert(count.to_owned(), sum.into());
            }
        }
        merged.push(second);
    }
    merged
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::merge_step_pairs;

    #[test]
    fn long_courses_lose_no_requests() {
        let step =
            |seconds: u64| json!({"seconds": seconds, "requests": 3, "errors": 1, "bytes": 9});
        let steps = merge_step_pairs((1..=5).map(step).collect());
        let seconds: Vec<_> = steps.iter().map(|step| step["seconds"].as_u64().unwrap()).collect();
        assert_eq!(seconds, [2, 4, 5]);
        let requests: u64 = steps.iter().map(|step| step["requests"].as_u64().unwrap()).sum();
        assert_eq!(requests, 15);
    }
}
