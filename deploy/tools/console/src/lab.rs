//! `/v1/lab`: interactive experiments on a real cluster, whose responses decide each verdict.
//!
//! - `experiment` the trait that `partition`, `stale_pages`, `idempotency` and `breaker` implement
//! - `record` what the page shows · `cluster` calls to nodes · `faults` fault injection at the origin
//!   · `undo` cleanup after the console was killed
//!
//! # Invariants
//! - One experiment runs at a time, and one step of it.
//! - Its faults are undone when it ends: on request, after [`UNVIEWED_TIMEOUT`] or [`IDLE_TIMEOUT`],
//!   and when the console stops.

mod breaker;
pub(crate) mod cluster;
mod experiment;
mod faults;
mod idempotency;
mod partition;
pub(crate) mod record;
mod stale_pages;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_lab::workdir::remove_abandoned;
use meridian_report::cluster::{LAB_DIR_PREFIX, Role};
use meridian_report::view::ActiveFault;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::event_feed::EventFeed;
use crate::lab::breaker::Breaker;
use crate::lab::cluster::{LabCluster, Launcher};
use crate::lab::experiment::{Experiment, unknown_step};
use crate::lab::idempotency::Idempotency;
use crate::lab::partition::Partition;
use crate::lab::record::{Cell, LabView, Note, Record};
use crate::lab::stale_pages::StalePages;
use crate::lab::undo::UndoFile;
use crate::nodes::Nodes;
use crate::subscriptions::Subscriptions;

/// An experiment ends when no page has shown it for this long.
const UNVIEWED_TIMEOUT: Duration = Duration::from_secs(45);

/// An experiment ends this long after its last step.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Interval between checks of these timeouts, and between attempts to undo faults.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polls between two removals of the directories that killed consoles have left.
const CLEANUP_EVERY: u32 = 10;

/// Attempts to undo a fault: a busy node responds late, and a killed one restarts.
const MAX_TRIES: u32 = 5;

/// The name of an experiment, its variants, and the row labels of its findings table.
struct Spec {
    name: &'static str,
    variants: &'static [&'static str],
    notes: &'static [&'static str],
}

const EXPERIMENTS: [Spec; 4] = [
    Spec { name: "cap", variants: &["cp", "ap"], notes: &partition::NOTES },
    Spec { name: "copies", variants: &["folder"], notes: &stale_pages::NOTES },
    Spec { name: "orders", variants: &["book"], notes: &idempotency::NOTES },
    Spec { name: "breaker", variants: &breaker::VARIANTS, notes: &breaker::NOTES },
];

/// The body of `POST /v1/lab`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LabOrder")]
pub(crate) struct StartRequest {
    /// `cap`, `copies`, `orders` or `breaker`.
    experiment: String,
    /// The variant to run, such as `ap`; the first one by default.
    #[serde(default)]
    variant: Option<String>,
}

/// The body of `POST /v1/lab/ID/steps`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StepOrder")]
pub(crate) struct StepRequest {
    /// The name of one of its steps.
    step: String,
}

enum Command {
    Start(StartRequest),
    Step(String),
    End,
}

/// Runs the experiments of this console.
pub(crate) struct Lab {
    launcher: Launcher,
    /// The console's main cluster.
    nodes: Arc<Nodes>,
    feed: Arc<EventFeed>,
    subscriptions: Arc<Subscriptions>,
    /// Tasks that run a [`Command`].
    steps: TaskTracker,
    /// Background traffic of experiments.
    clients: TaskTracker,
    undo_file: UndoFile,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The record of the last experiment; it stays after the experiment ends.
    record: Option<Arc<Record>>,
    /// The running experiment. Taken out while a step runs, so that the lock is not held meanwhile.
    running: Option<Running>,
    /// A [`Command`] is running.
    is_busy: bool,
    viewed_at: Option<Instant>,
    stepped_at: Option<Instant>,
    faults: Vec<ActiveFault>,
    /// The findings table of each experiment.
    notes: BTreeMap<&'static str, Vec<Note>>,
}

struct Running {
    cluster: Arc<LabCluster>,
    experiment: Box<dyn Experiment>,
    /// Names of the steps that have succeeded.
    completed: BTreeSet<String>,
}

impl std::fmt::Debug for Lab {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lab").finish_non_exhaustive()
    }
}

/// Clears `is_busy` when a command ends, even if it panics.
struct BusyGuard<'l>(&'l Lab);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.state().is_busy = false;
    }
}

impl Lab {
    pub(crate) fn new(
        launcher: Launcher,
        nodes: Arc<Nodes>,
        feed: Arc<EventFeed>,
        subscriptions: Arc<Subscriptions>,
        undo_path: Option<PathBuf>,
    ) -> Arc<Self> {
        Arc::new(Self {
            launcher,
            nodes,
            feed,
            subscriptions,
            steps: TaskTracker::new(),
            clients: TaskTracker::new(),
            undo_file: UndoFile(undo_path),
            state: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The faults that the running experiment has injected into the main cluster.
    pub(crate) fn active_faults(&self) -> Vec<ActiveFault> {
        self.state().faults.clone()
    }

    /// Call after all links were healed outside the lab, so that the experiment learns that its
    /// partition has ended.
    pub(crate) async fn on_links_healed(self: &Arc<Self>) {
        for _ in 0..MAX_TRIES {
            if !self.active_faults().iter().any(|fault| fault.what == partition::CUT) {
                return;
            }
            match self.run_exclusive(Command::Step(partition::HEAL.to_owned())).await {
                Ok(_) => return,
                Err(problem) => {
                    tracing::debug!(reason = problem.detail, "the lab keeps a link cut")
                }
            }
            sleep(POLL_INTERVAL).await; // another step is running
        }
    }

    /// Waits for running steps, and ends the experiment.
    pub(crate) async fn shutdown(&self) {
        self.steps.close();
        self.steps.wait().await;
        self.stop().await;
        self.clients.close();
        self.clients.wait().await;
    }

    /// The record of the last experiment. Also resets [`UNVIEWED_TIMEOUT`].
    pub(crate) fn view(&self) -> Option<LabView> {
        let mut state = self.state();
        let view = state.record.as_ref()?.view();
        state.viewed_at = Some(sys::now());
        Some(view)
    }

    pub(crate) fn view_by_id(&self, id: &str) -> Result<LabView, Problem> {
        let unknown = || Problem::new(Code::NotFound, format!("no experiment {id}"));
        self.view().filter(|view| view.id == id).ok_or_else(unknown)
    }

    /// Starts an experiment, after ending the running one.
    pub(crate) async fn start(self: &Arc<Self>, request: StartRequest) -> Result<LabView, Problem> {
        self.run_exclusive(Command::Start(request)).await
    }

    pub(crate) async fn step(
        self: &Arc<Self>,
        id: &str,
        request: StepRequest,
    ) -> Result<LabView, Problem> {
        self.view_by_id(id)?;
        self.run_exclusive(Command::Step(request.step)).await
    }

    /// Ends an experiment, and undoes its faults.
    pub(crate) async fn end(self: &Arc<Self>, id: &str) -> Result<LabView, Problem> {
        self.view_by_id(id)?;
        self.run_exclusive(Command::End).await
    }

    /// Runs `command`, or fails if another one is running. Uses a task, so that the command
    /// completes even if the client disconnects.
    async fn run_exclusive(self: &Arc<Self>, command: Command) -> Result<LabView, Problem> {
        if std::mem::replace(&mut self.state().is_busy, true) {
            return Err(Problem::new(Code::Conflict, "the previous step is still running"));
        }
        let lab = Arc::clone(self);
        let task = self.steps.spawn(async move {
            let busy = BusyGuard(&lab);
            let result = match command {
                Command::Start(request) => lab.start_experiment(&request).await,
                Command::Step(step) => lab.run_step(&step).await,
                Command::End => {
                    lab.stop().await;
                    Ok(())
                }
            };
            drop(busy);
            result
        });
        task.await
            .map_err(|error| Problem::new(Code::Conflict, format!("the step failed: {error}")))??;
        self.view().ok_or_else(|| Problem::new(Code::NotFound, "there is no experiment"))
    }

    async fn start_experiment(&self, request: &StartRequest) -> Result<(), Problem> {
        let spec = EXPERIMENTS.iter().find(|spec| spec.name == request.experiment.trim());
        let names = || EXPERIMENTS.map(|spec| spec.name).join(", ");
        let unknown =
            || Problem::new(Code::BadRequest, format!("experiment must be one of {}", names()));
        let spec = spec.ok_or_else(unknown)?;
        let variant =
            request.variant.as_deref().or(spec.variants.first().copied()).unwrap_or_default();
        let column = spec.variants.iter().position(|candidate| *candidate == variant);
        let unknown = || {
            Problem::new(
                Code::BadRequest,
                format!("variant must be one of {}", spec.variants.join(", ")),
            )
        };
        let column = column.ok_or_else(unknown)?;
        self.stop().await;
        let cluster = Arc::new(self.select_cluster(spec, variant).await?);
        let record = Arc::new(self.new_record(spec, column, cluster.dir()));
        match self.create_experiment(spec, variant, &cluster, &record).await {
            Ok(experiment) => {
                if !cluster.is_private() {
                    self.undo_file.save(&experiment.undo_actions());
                }
                let mut state = self.state();
                state.record = Some(Arc::clone(&record));
                state.viewed_at = Some(sys::now());
                state.stepped_at = state.viewed_at;
                drop(state);
                self.publish_steps(Running { cluster, experiment, completed: BTreeSet::new() });
                Ok(())
            }
            Err(problem) => {
                cluster.stop().await;
                Err(problem)
            }
        }
    }

    /// The main cluster if it suits the experiment, or else a new private one.
    async fn select_cluster(&self, spec: &Spec, variant: &str) -> Result<LabCluster, Problem> {
        let main = self.nodes.cluster();
        let count_role =
            |role| main.nodes.iter().filter(|node| node.role == role && node.api.is_some()).count();
        let is_suitable = match spec.name {
            "cap" => {
                main.consistency == variant && main.net.is_some() && count_role(Role::Control) >= 3
            }
            "orders" => count_role(Role::Edge) > 0 && idempotency::has_orders(&self.nodes).await,
            _ => false, // on the main cluster, real clients would get stale pages and errors
        };
        if is_suitable {
            return Ok(LabCluster::attach(Arc::clone(&self.nodes)));
        }
        let is_cap = spec.name == "cap";
        let consistency = if is_cap { variant } else { "cp" }.to_owned();
        LabCluster::start_private(&self.launcher, |dir| {
            let extra = match spec.name {
                "copies" => stale_pages::prepare_cluster(dir)?,
                "breaker" => breaker::prepare_cluster(dir, variant)?,
                _ => Vec::new(),
            };
            let replicas = if is_cap { "3" } else { "1" }; // a single replica starts faster
            let size = ["--replicas", replicas, "--consistency"].map(str::to_owned);
            Ok(size.into_iter().chain([consistency]).chain(extra).collect())
        })
        .await
    }

    fn new_record(&self, spec: &Spec, column: usize, dir: Option<String>) -> Record {
        let cells = vec![Cell::default(); spec.variants.len()];
        let empty_notes =
            || spec.notes.iter().map(|name| Note { name, cells: cells.clone() }).collect();
        let mut notes: Vec<Note> =
            self.state().notes.get(spec.name).cloned().unwrap_or_else(empty_notes);
        for cell in notes.iter_mut().filter_map(|note| note.cells.get_mut(column)) {
            *cell = Cell::default();
        }
        let view = LabView {
            id: format!("{:x}", sys::random_u64()), // unique across restarts of the console
            change: 0,
            experiment: spec.name,
            variant: spec.variants.get(column).copied().unwrap_or_default(),
            running: true,
            own_cluster: dir.is_some(),
            dir,
            lines: Vec::new(),
            wall: spec.name == "cap",
            rows: Vec::new(),
            steps: Vec::new(),
            next: None,
            notes,
        };
        Record::new(Arc::clone(&self.subscriptions), column, view)
    }

    async fn create_experiment(
        &self,
        spec: &Spec,
        variant: &str,
        cluster: &Arc<LabCluster>,
        record: &Arc<Record>,
    ) -> Result<Box<dyn Experiment>, Problem> {
        let mut experiment: Box<dyn Experiment> = match spec.name {
            "cap" => Box::new(Partition::start(cluster, variant == "ap").await?),
            "copies" => Box::new(StalePages::start(cluster).await?),
            "orders" => Box::new(Idempotency::start(cluster).await?),
            _ => {
                Box::new(Breaker::start(cluster, record, &self.feed, &self.clients, variant).await?)
            }
        };
        record.update(|view| view.lines = experiment.participants());
        experiment.show_initial_state(cluster, record).await?;
        Ok(experiment)
    }

    /// Shows the available steps, and puts the experiment back into the state.
    fn publish_steps(&self, running: Running) {
        let mut steps = running.experiment.steps();
        let next = running.experiment.next_step(&running.completed);
        if let Some(dir) = running.cluster.dir() {
            for step in steps.iter_mut().filter(|step| !step.command.is_empty()) {
                step.command += &format!(" --dir {dir}");
            }
        }
        let faults = if running.cluster.is_private() {
            Vec::new()
        } else {
            running.experiment.active_faults()
        };
        let mut state = self.state();
        state.faults = faults;
        state.running = Some(running);
        let record = state.record.clone();
        drop(state);
        if let Some(record) = record {
            record.update(|view| (view.steps, view.next) = (steps, next));
        }
    }

    async fn run_step(&self, step: &str) -> Result<(), Problem> {
        let (running, record) = {
            let mut state = self.state();
            state.stepped_at = Some(sys::now());
            (state.running.take(), state.record.clone())
        };
        let (Some(mut running), Some(record)) = (running, record) else {
            return Err(Problem::new(Code::Conflict, "this experiment has ended: start it again"));
        };
        let is_enabled =
            running.experiment.steps().iter().any(|offered| offered.name == step && offered.may);
        let result = if is_enabled {
            running.experiment.run_step(&running.cluster, &record, step).await
        } else {
            Err(unknown_step(step))
        };
        if result.is_ok() {
            running.completed.insert(step.to_owned());
        }
        self.publish_steps(running);
        result
    }

    /// Ends the experiment, if one runs.
    async fn stop(&self) {
        let running = self.state().running.take();
        if let Some(running) = running {
            self.tear_down(running).await;
        }
    }

    async fn tear_down(&self, mut running: Running) {
        // The faults of a private cluster end with it.
        let tries = if running.cluster.is_private() { 0 } else { MAX_TRIES };
        for left in (0..tries).rev() {
            let Err(problem) = running.experiment.undo(&running.cluster).await else {
                self.undo_file.remove();
                break;
            };
            if left == 0 {
                tracing::warn!(
                    reason = problem.detail,
                    "could not undo the faults of an experiment"
                );
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
        drop(running.experiment); // stops its background traffic
        running.cluster.stop().await;
        let mut state = self.state();
        state.faults.clear();
        let record = state.record.clone();
        if let Some(record) = record {
            record.update(|view| (view.running, view.steps, view.next) = (false, Vec::new(), None));
            let view = record.view();
            state.notes.insert(view.experiment, view.notes);
        }
    }

    fn is_abandoned(&self) -> bool {
        let state = self.state();
        let is_expired = |since: Option<Instant>, limit| {
            since.is_some_and(|since| sys::now().saturating_duration_since(since) > limit)
        };
        state.running.is_some()
            && (is_expired(state.viewed_at, UNVIEWED_TIMEOUT)
                || is_expired(state.stepped_at, IDLE_TIMEOUT))
    }

    /// Undoes the faults that a killed console has left. No experiment can start meanwhile.
    async fn recover(&self) {
        let actions = self.undo_file.load();
        if actions.is_empty() {
            return;
        }
        self.state().is_busy = true;
        let _busy = BusyGuard(self);
        while self.nodes.cluster().nodes.is_empty() {
            sleep(POLL_INTERVAL).await; // the cluster is not known yet
        }
        for action in &actions {
            for _ in 0..MAX_TRIES {
                let Err(problem) = action.apply(&self.nodes).await else { break };
                tracing::warn!(
                    reason = problem.detail,
                    "cannot undo the faults that a killed console left behind"
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        self.undo_file.remove();
    }

    /// Ends abandoned experiments and removes abandoned directories, until it is cancelled.
    pub(crate) async fn run_cleanup(self: &Arc<Self>) {
        self.recover().await;
        for tick in (0..CLEANUP_EVERY).cycle() {
            if tick == 0
                && let Err(error) =
                    spawn_blocking(|| remove_abandoned(&env::temp_dir(), LAB_DIR_PREFIX)).await
            {
                tracing::error!(%error, "removing old folders failed");
            }
            sleep(POLL_INTERVAL).await;
            if self.is_abandoned()
                && let Err(problem) = self.run_exclusive(Command::End).await
            {
                tracing::debug!(reason = problem.detail, "an experiment ends later");
            }
        }
    }
}
