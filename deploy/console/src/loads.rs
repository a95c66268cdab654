//! `/v1/loads`: load tests. Each is a process of its own, `meridian load`, so that the console goes on to answer.
//!
//! # Invariants
//! - One runs at a time, and for [`LONGEST`] at most. The console takes it with it when it ends.
//! - The last [`MAX_KEPT`] are kept in memory, with their reports.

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

use crate::feed::Feed;

/// Runs that are kept.
const MAX_KEPT: usize = 8;

/// Requests of one run.
const MAX_REQUESTS: u64 = 10_000_000;

/// Requests a second.
const HIGHEST_RATE: f64 = 100_000.0;

/// How long one runs.
const LONGEST: Duration = Duration::from_secs(600);

/// Time for the report after the stop.
const GRACE: Duration = Duration::from_secs(20);

/// The largest report.
const LARGEST_REPORT: u64 = 8 << 20;

/// Lines of errors that are kept.
const MAX_WORDS: usize = 8;

/// Steps of the course that are told while it runs; then two of them become one.
const MAX_STEPS: usize = 150;

/// How to run `meridian load` for this cluster.
#[derive(Debug, Clone, Default)]
pub struct LoadCommand {
    /// The program.
    pub program: PathBuf,
    /// What follows `load`.
    pub arguments: Vec<OsString>,
}

/// The load tests since the console started.
#[derive(Debug)]
pub(crate) struct Loads {
    command: LoadCommand,
    feed: Arc<Feed>,
    runs: Mutex<Runs>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Runs {
    count: u64,
    /// The newest first.
    kept: VecDeque<Run>,
}

#[derive(Debug)]
struct Run {
    view: LoadView,
    stop: CancellationToken,
}

/// The body of `POST /v1/loads`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoadOrder {
    /// How many.
    requests: u64,
    /// Requests per second; unlimited if absent.
    #[serde(default)]
    rate: Option<f64>,
}

/// A load test.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct LoadView {
    id: String,
    running: bool,
    /// Requests that were sent.
    sent: u64,
    /// Requests in total.
    of: u64,
    /// As in the report. The origin's counts are added when the report is ready.
    timeline: Vec<Value>,
    /// The output of `meridian load --json`.
    report: Option<Value>,
    /// Why there is no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
}

/// The load tests since the console started.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct LoadList {
    /// The newest first, without their timelines and reports.
    loads: Vec<LoadView>,
}

/// A line of its progress.
#[derive(Deserialize)]
struct StepLine {
    sent: u64,
    of: u64,
    step: Value,
}

impl LoadOrder {
    fn check(&self) -> Result<(), Problem> {
        let bad = |rule: String| Err(Problem::new(Code::BadRequest, rule));
        if !(1..=MAX_REQUESTS).contains(&self.requests) {
            return bad(format!("requests = {}: must be 1 to {MAX_REQUESTS}", self.requests));
        }
        match self.rate {
            Some(rate) if !(rate > 0.0 && rate <= HIGHEST_RATE) => {
                bad(format!("rate = {rate}: must be above 0 and at most {HIGHEST_RATE}"))
            }
            _ => Ok(()),
        }
    }
}

impl Loads {
    pub(crate) fn new(command: LoadCommand, feed: Arc<Feed>, stop: CancellationToken) -> Self {
        Self { command, feed, runs: Mutex::default(), tasks: TaskTracker::new(), stop }
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.runs.lock()
    }

    /// Waits until no process is left.
    pub(crate) async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// All of them, the newest first, without their courses and reports.
    pub(crate) fn list(&self) -> LoadList {
        let short = |run: &Run| LoadView { timeline: Vec::new(), report: None, ..run.view.clone() };
        LoadList { loads: self.runs().kept.iter().map(short).collect() }
    }

    /// One of them.
    pub(crate) fn one(&self, id: &str) -> Result<LoadView, Problem> {
        let runs = self.runs();
        let run = runs.kept.iter().find(|run| run.view.id == id);
        run.map(|run| run.view.clone()).ok_or_else(|| unknown(id))
    }

    /// Stops one, which then reports what it has.
    pub(crate) fn stop(&self, id: &str) -> Result<LoadView, Problem> {
        if let Some(run) = self.runs().kept.iter().find(|run| run.view.id == id) {
            run.stop.cancel();
        }
        self.one(id)
    }

    /// Starts one.
    pub(crate) fn start(self: &Arc<Self>, order: &LoadOrder) -> Result<LoadView, Problem> {
        order.check()?;
        let mut runs = self.runs();
        if runs.kept.iter().any(|run| run.view.running) {
            let detail = "a load test is running: stop it first";
            return Err(Problem::new(Code::Conflict, detail));
        }
        let child = self.spawn(order).map_err(|error| {
            Problem::new(Code::Conflict, format!("meridian load cannot be started: {error}"))
        })?;
        runs.count += 1;
        let id = runs.count.to_string();
        let view =
            LoadView { id: id.clone(), running: true, of: order.requests, ..LoadView::default() };
        let stop = self.stop.child_token();
        runs.kept.push_front(Run { view: view.clone(), stop: stop.clone() });
        runs.kept.truncate(MAX_KEPT);
        drop(runs);
        let loads = Arc::clone(self);
        self.tasks.spawn(async move { loads.follow(&id, child, stop).await });
        Ok(view)
    }

    fn spawn(&self, order: &LoadOrder) -> io::Result<Child> {
        let mut command = Command::new(&self.command.program);
        command.arg("load").args(&self.command.arguments).args(["--json", "--steps"]);
        command.arg("--requests").arg(order.requests.to_string());
        if let Some(rate) = order.rate {
            command.arg("--rate").arg(rate.to_string());
        }
        // Its input closes when the console ends, even if it is killed: then the load test stops.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn()
    }

    /// Changes a run, and tells it.
    fn update(&self, id: &str, change: impl FnOnce(&mut LoadView)) {
        let mut runs = self.runs();
        let Some(run) = runs.kept.iter_mut().find(|run| run.view.id == id) else { return };
        change(&mut run.view);
        let view = run.view.clone();
        drop(runs);
        self.feed.tell("load", Some(id), &view);
    }

    /// Follows a process to its end.
    async fn follow(&self, id: &str, mut child: Child, stop: CancellationToken) {
        let (out, err) = (child.stdout.take(), child.stderr.take());
        let mut words = VecDeque::new();
        let mut report = Vec::new();
        let reading = async {
            tokio::join!(read_all(out, &mut report), self.read_steps(id, err, &mut words));
        };
        let pid = child.id();
        let stopping = async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = sleep(LONGEST) => {}
            }
            let pid = pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
            if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
                tracing::debug!(%error, "a load test has ended already");
            }
            sleep(GRACE).await;
        };
        tokio::select! { // what is not read any more is of a process that is killed
            () = reading => {}
            () = stopping => {}
        }
        // It has closed its output, so it ends now.
        let ended = timeout(GRACE, child.wait()).await;
        let report: Option<Value> = serde_json::from_slice(&report).ok();
        let words = Vec::from(words).join(" ");
        self.update(id, |view| {
            view.running = false;
            if let Some(total) =
                report.as_ref().and_then(|report| report.pointer("/total/requests"))
            {
                view.sent = total.as_u64().unwrap_or(view.sent);
            }
            if report.is_none() {
                let status = ended.ok().and_then(Result::ok);
                let status =
                    status.map_or_else(|| "it was killed".to_owned(), |status| status.to_string());
                view.failure = Some(if words.is_empty() { status } else { words });
            }
            view.report = report;
        });
    }

    /// Reads the progress, and the words of an error.
    async fn read_steps(
        &self,
        id: &str,
        err: Option<impl AsyncRead + Unpin>,
        words: &mut VecDeque<String>,
    ) {
        let Some(err) = err else { return };
        let mut lines = BufReader::new(err).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match serde_json::from_str::<StepLine>(&line) {
                Ok(StepLine { sent, of, step }) => self.update(id, |view| {
                    (view.sent, view.of) = (sent, of);
                    view.timeline.push(step);
                    if view.timeline.len() > MAX_STEPS {
                        view.timeline = halved(std::mem::take(&mut view.timeline));
                    }
                }),
                Err(_) => {
                    words.push_back(line);
                    if words.len() > MAX_WORDS {
                        words.pop_front();
                    }
                }
            }
        }
    }
}

async fn read_all(out: Option<impl AsyncRead + Unpin>, report: &mut Vec<u8>) {
    let Some(out) = out else { return };
    if let Err(error) = out.take(LARGEST_REPORT).read_to_end(report).await {
        tracing::warn!(%error, "the report of a load test cannot be read");
    }
}

fn unknown(id: &str) -> Problem {
    Problem::new(Code::NotFound, format!("no load test {id}"))
}

/// Joins each two steps: counts add up, and of the rest the later one counts.
fn halved(steps: Vec<Value>) -> Vec<Value> {
    let mut steps = steps.into_iter();
    let mut joined = Vec::new();
    while let Some(first) = steps.next() {
        let Some(mut second) = steps.next() else {
            joined.push(first);
            break;
        };
        for count in ["requests", "errors", "bytes"] {
            let of = |step: &Value| step.get(count).and_then(Value::as_u64).unwrap_or(0);
            let sum = of(&first) + of(&second);
            if let Some(step) = second.as_object_mut() {
                step.insert(count.to_owned(), sum.into());
            }
        }
        joined.push(second);
    }
    joined
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{LoadOrder, halved};

    #[test]
    fn limits_load_tests() {
        let rows = [
            (r#"{"requests":1}"#, true),
            (r#"{"requests":10000000,"rate":0.5}"#, true),
            (r#"{"requests":0}"#, false),
            (r#"{"requests":10000001}"#, false),
            (r#"{"requests":1,"rate":0}"#, false),
            (r#"{"requests":1,"rate":1e9}"#, false),
            (r#"{"requests":1,"rate":null}"#, true),
        ];
        for (text, want) in rows {
            let order: LoadOrder = serde_json::from_str(text).unwrap();
            assert_eq!(order.check().is_ok(), want, "{text}");
        }
        assert!(
            serde_json::from_str::<LoadOrder>(r#"{"requests":1,"--target":"http://a"}"#).is_err()
        );
    }

    #[test]
    fn long_courses_lose_no_requests() {
        let step =
            |seconds: u64| json!({"seconds": seconds, "requests": 3, "errors": 1, "bytes": 9});
        let steps = halved((1..=5).map(step).collect());
        let seconds: Vec<_> = steps.iter().map(|step| step["seconds"].as_u64().unwrap()).collect();
        assert_eq!(seconds, [2, 4, 5]);
        let requests: u64 = steps.iter().map(|step| step["requests"].as_u64().unwrap()).sum();
        assert_eq!(requests, 15);
    }
}
