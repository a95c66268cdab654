//! `/v1/lab`: experiments on a running cluster. Each click is sent to it, and each verdict comes from its answers.
//!
//! - `record` what the pages show · `stage` the cluster, in its `home` · `faults` of its origin · `remedies` for a
//!   killed console
//! - `experiment` what all of them have in common: `cut_off`, `old_copies`, `ordered_twice`, `sick_origin`
//!
//! # Invariants
//! - One experiment runs at a time, and one step of it.
//! - What it broke is healed when it ends: by a click, when no page has shown it for [`UNSEEN`], [`LONGEST`] after its
//!   last step, and with the console.

mod cut_off;
mod experiment;
mod faults;
mod home;
mod old_copies;
mod ordered_twice;
pub(crate) mod record;
mod remedies;
mod sick_origin;
pub(crate) mod stage;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::answers::Answers;
use crate::cluster::Role;
use crate::feed::Feed;
use crate::lab::cut_off::CutOff;
use crate::lab::experiment::{Experiment, no_step};
use crate::lab::home::remove_left;
use crate::lab::old_copies::OldCopies;
use crate::lab::ordered_twice::OrderedTwice;
use crate::lab::record::{Cell, LabView, Note, Record};
use crate::lab::remedies::Remedies;
use crate::lab::sick_origin::SickOrigin;
use crate::lab::stage::{Stage, Starter};
use crate::nodes::Nodes;
use crate::view::Broken;

/// Time without a page that shows it, until an experiment ends.
const UNSEEN: Duration = Duration::from_secs(45);

/// Time from the last step.
const LONGEST: Duration = Duration::from_secs(600);

/// Pause between looks at these times, and between tries to heal.
const LOOK: Duration = Duration::from_secs(1);

/// Looks after which folders are removed that killed consoles have left.
const TIDY_EVERY: u32 = 10;

/// How often healing is tried: a busy node answers late, and a killed one starts again.
const MAX_TRIES: u32 = 5;

/// An experiment, its variants, and the rows of its notes.
struct Plan {
    name: &'static str,
    variants: &'static [&'static str],
    notes: &'static [&'static str],
}

const PLANS: [Plan; 4] = [
    Plan { name: "cap", variants: &["cp", "ap"], notes: &cut_off::NOTES },
    Plan { name: "copies", variants: &["folder"], notes: &old_copies::NOTES },
    Plan { name: "orders", variants: &["book"], notes: &ordered_twice::NOTES },
    Plan { name: "breaker", variants: &sick_origin::VARIANTS, notes: &sick_origin::NOTES },
];

/// The body of `POST /v1/lab`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LabOrder {
    /// `cap`, `copies`, `orders` or `breaker`.
    experiment: String,
    /// The variant to run, such as `ap`; the first one by default.
    #[serde(default, alias = "consistency")]
    variant: Option<String>,
}

/// The body of `POST /v1/lab/ID/steps`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepOrder {
    /// The name of one of its steps.
    step: String,
}

/// What a request wants of the lab.
enum Wish {
    Begin(LabOrder),
    Step(String),
    End,
}

/// The experiments of this start.
pub(crate) struct Lab {
    starter: Starter,
    main: Arc<Nodes>,
    feed: Arc<Feed>,
    answers: Arc<Answers>,
    /// Starts, steps and ends.
    steps: TaskTracker,
    /// Clients of experiments.
    clients: TaskTracker,
    remedies: Remedies,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// What the pages show, also after its end.
    record: Option<Arc<Record>>,
    /// Taken out while a step is made.
    running: Option<Running>,
    /// A step, the start or the end is being made.
    is_busy: bool,
    seen: Option<Instant>,
    acted: Option<Instant>,
    broken: Vec<Broken>,
    /// The notes of each experiment.
    notes: BTreeMap<&'static str, Vec<Note>>,
}

struct Running {
    stage: Arc<Stage>,
    play: Box<dyn Experiment>,
    /// Steps that were made.
    tried: BTreeSet<String>,
}

impl std::fmt::Debug for Lab {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lab").finish_non_exhaustive()
    }
}

/// Gives the state back when a step ends, however it ends.
struct Busy<'l>(&'l Lab);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.state().is_busy = false;
    }
}

impl Lab {
    pub(crate) fn new(
        starter: Starter,
        main: Arc<Nodes>,
        feed: Arc<Feed>,
        answers: Arc<Answers>,
        left: Option<PathBuf>,
    ) -> Arc<Self> {
        let (steps, clients, state) = (TaskTracker::new(), TaskTracker::new(), Mutex::default());
        let remedies = Remedies(left);
        Arc::new(Self { starter, main, feed, answers, steps, clients, remedies, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// What the running experiment has broken in the cluster of the console.
    pub(crate) fn broken(&self) -> Vec<Broken> {
        self.state().broken.clone()
    }

    /// After all links were healed by another button: an experiment that had cut some goes on without the cut.
    pub(crate) async fn links_are_healed(self: &Arc<Self>) {
        for _ in 0..MAX_TRIES {
            if !self.broken().iter().any(|broken| broken.what == cut_off::CUT) {
                return;
            }
            match self.alone(Wish::Step(cut_off::HEAL.to_owned())).await {
                Ok(_) => return,
                Err(problem) => {
                    tracing::debug!(reason = problem.detail, "the lab keeps a link cut")
                }
            }
            sleep(LOOK).await; // another step is being made
        }
    }

    /// Heals everything, after the stop.
    pub(crate) async fn ended(&self) {
        self.steps.close();
        self.steps.wait().await;
        self.stop().await;
        self.clients.close();
        self.clients.wait().await;
    }

    /// The record of the last experiment, and that a page shows it.
    pub(crate) fn look(&self) -> Option<LabView> {
        let mut state = self.state();
        let view = state.record.as_ref()?.view();
        state.seen = Some(sys::now());
        Some(view)
    }

    /// The same for one experiment.
    pub(crate) fn experiment(&self, id: &str) -> Result<LabView, Problem> {
        let unknown = || Problem::new(Code::NotFound, format!("no experiment {id}"));
        self.look().filter(|view| view.id == id).ok_or_else(unknown)
    }

    /// Begins an experiment, and ends the one before.
    pub(crate) async fn begin(self: &Arc<Self>, order: LabOrder) -> Result<LabView, Problem> {
        self.alone(Wish::Begin(order)).await
    }

    /// Makes a step.
    pub(crate) async fn step(
        self: &Arc<Self>,
        id: &str,
        order: StepOrder,
    ) -> Result<LabView, Problem> {
        self.experiment(id)?;
        self.alone(Wish::Step(order.step)).await
    }

    /// Ends an experiment, and heals what it broke.
    pub(crate) async fn end(self: &Arc<Self>, id: &str) -> Result<LabView, Problem> {
        self.experiment(id)?;
        self.alone(Wish::End).await
    }

    /// Does something that no other request may do meanwhile, and completes it when its client has left.
    async fn alone(self: &Arc<Self>, wish: Wish) -> Result<LabView, Problem> {
        if std::mem::replace(&mut self.state().is_busy, true) {
            return Err(Problem::new(Code::Conflict, "the previous step is still running"));
        }
        let lab = Arc::clone(self);
        let doing = self.steps.spawn(async move {
            let busy = Busy(&lab);
            let done = match wish {
                Wish::Begin(order) => lab.start(&order).await,
                Wish::Step(step) => lab.act(&step).await,
                Wish::End => {
                    lab.stop().await;
                    Ok(())
                }
            };
            drop(busy);
            done
        });
        doing
            .await
            .map_err(|error| Problem::new(Code::Conflict, format!("the step failed: {error}")))??;
        self.look().ok_or_else(|| Problem::new(Code::NotFound, "there is no experiment"))
    }

    /// Ends what runs, and starts an experiment.
    async fn start(&self, order: &LabOrder) -> Result<(), Problem> {
        let plan = PLANS.iter().find(|plan| plan.name == order.experiment.trim());
        let known = || PLANS.map(|plan| plan.name).join(", ");
        let unknown =
            || Problem::new(Code::BadRequest, format!("experiment must be one of {}", known()));
        let plan = plan.ok_or_else(unknown)?;
        let variant =
            order.variant.as_deref().or(plan.variants.first().copied()).unwrap_or_default();
        let column = plan.variants.iter().position(|one| *one == variant);
        let unknown = || {
            Problem::new(
                Code::BadRequest,
                format!("variant must be one of {}", plan.variants.join(", ")),
            )
        };
        let column = column.ok_or_else(unknown)?;
        self.stop().await;
        let stage = Arc::new(self.stage(plan, variant).await?);
        let record = Arc::new(self.record(plan, column, stage.dir()));
        match self.play(plan, variant, &stage, &record).await {
            Ok(play) => {
                if !stage.is_own() {
                    self.remedies.keep(&play.remedies());
                }
                let mut state = self.state();
                (state.record, state.seen) = (Some(Arc::clone(&record)), Some(sys::now()));
                state.acted = state.seen;
                drop(state);
                self.keep(Running { stage, play, tried: BTreeSet::new() });
                Ok(())
            }
            Err(problem) => {
                stage.end().await;
                Err(problem)
            }
        }
    }

    /// The cluster of the console if it fits, else one that is started now.
    async fn stage(&self, plan: &Plan, variant: &str) -> Result<Stage, Problem> {
        let cluster = self.main.cluster();
        let has = |role| {
            cluster.nodes.iter().filter(|node| node.role == role && node.api.is_some()).count()
        };
        let fits = match plan.name {
            "cap" => {
                cluster.consistency == variant && cluster.net.is_some() && has(Role::Control) >= 3
            }
            "orders" => has(Role::Origin) > 0 && has(Role::Edge) > 0,
            _ => false, // real visitors would get old pages and errors
        };
        if fits {
            return Ok(Stage::main(Arc::clone(&self.main)));
        }
        let is_cap = plan.name == "cap";
        let consistency = if is_cap { variant } else { "cp" }.to_owned();
        Stage::own(&self.starter, |home| {
            let more = match plan.name {
                "copies" => old_copies::site(home)?,
                "breaker" => sick_origin::options(home, variant)?,
                _ => Vec::new(),
            };
            let replicas = if is_cap { "3" } else { "1" }; // one is ready sooner
            let size = ["--replicas", replicas, "--consistency"].map(str::to_owned);
            Ok(size.into_iter().chain([consistency]).chain(more).collect())
        })
        .await
    }

    fn record(&self, plan: &Plan, column: usize, dir: Option<String>) -> Record {
        let cells = vec![Cell::default(); plan.variants.len()];
        let anew = || plan.notes.iter().map(|name| Note { name, cells: cells.clone() }).collect();
        let mut notes: Vec<Note> = self.state().notes.get(plan.name).cloned().unwrap_or_else(anew);
        for cell in notes.iter_mut().filter_map(|note| note.cells.get_mut(column)) {
            *cell = Cell::default();
        }
        let view = LabView {
            id: format!("{:x}", sys::random_u64()), // also new after another start
            change: 0,
            experiment: plan.name,
            variant: plan.variants.get(column).copied().unwrap_or_default(),
            running: true,
            own_cluster: dir.is_some(),
            dir,
            lines: Vec::new(),
            wall: plan.name == "cap",
            rows: Vec::new(),
            steps: Vec::new(),
            next: None,
            notes,
        };
        Record::new(Arc::clone(&self.answers), column, view)
    }

    async fn play(
        &self,
        plan: &Plan,
        variant: &str,
        stage: &Arc<Stage>,
        record: &Arc<Record>,
    ) -> Result<Box<dyn Experiment>, Problem> {
        let mut play: Box<dyn Experiment> = match plan.name {
            "cap" => Box::new(CutOff::begin(stage, variant == "ap").await?),
            "copies" => Box::new(OldCopies::begin(stage).await?),
            "orders" => Box::new(OrderedTwice::begin(stage).await?),
            _ => {
                let (feed, clients) = (&self.feed, &self.clients);
                Box::new(SickOrigin::begin(stage, record, feed, clients, variant).await?)
            }
        };
        record.change(|view| view.lines = play.lines());
        play.introduce(stage, record).await?;
        Ok(play)
    }

    /// Shows the steps that are left, and waits for the next one.
    fn keep(&self, running: Running) {
        let (mut steps, next) = (running.play.steps(), running.play.next(&running.tried));
        if let Some(dir) = running.stage.dir() {
            for step in steps.iter_mut().filter(|step| !step.command.is_empty()) {
                step.command += &format!(" --dir {dir}");
            }
        }
        let broken = if running.stage.is_own() { Vec::new() } else { running.play.broken() };
        let mut state = self.state();
        state.broken = broken;
        state.running = Some(running);
        let record = state.record.clone();
        drop(state);
        if let Some(record) = record {
            record.change(|view| (view.steps, view.next) = (steps, next));
        }
    }

    async fn act(&self, step: &str) -> Result<(), Problem> {
        let (running, record) = {
            let mut state = self.state();
            state.acted = Some(sys::now());
            (state.running.take(), state.record.clone())
        };
        let (Some(mut running), Some(record)) = (running, record) else {
            return Err(Problem::new(Code::Conflict, "this experiment has ended: start it again"));
        };
        let may = running.play.steps().iter().any(|one| one.name == step && one.may);
        let acted = if may {
            running.play.act(&running.stage, &record, step).await
        } else {
            Err(no_step(step))
        };
        if acted.is_ok() {
            running.tried.insert(step.to_owned());
        }
        self.keep(running);
        acted
    }

    /// Ends the experiment, if one runs.
    async fn stop(&self) {
        let running = self.state().running.take();
        if let Some(running) = running {
            self.heal(running).await;
        }
    }

    async fn heal(&self, mut running: Running) {
        // A cluster of its own ends, with all that is broken in it.
        let tries = if running.stage.is_own() { 0 } else { MAX_TRIES };
        for left in (0..tries).rev() {
            let Err(problem) = running.play.heal(&running.stage).await else {
                self.remedies.forget();
                break;
            };
            if left == 0 {
                tracing::warn!(
                    reason = problem.detail,
                    "could not undo the faults of an experiment"
                );
            } else {
                sleep(LOOK).await;
            }
        }
        drop(running.play); // its clients leave
        running.stage.end().await;
        let mut state = self.state();
        state.broken.clear();
        let record = state.record.clone();
        if let Some(record) = record {
            record.change(|view| (view.running, view.steps, view.next) = (false, Vec::new(), None));
            let view = record.view();
            state.notes.insert(view.experiment, view.notes);
        }
    }

    /// Whether people have left the experiment that runs.
    fn is_left(&self) -> bool {
        let state = self.state();
        let past = |since: Option<Instant>, limit| {
            since.is_some_and(|since| sys::now().saturating_duration_since(since) > limit)
        };
        state.running.is_some() && (past(state.seen, UNSEEN) || past(state.acted, LONGEST))
    }

    /// Heals what a killed console has left. Meanwhile no experiment begins.
    async fn recover(&self) {
        let left = self.remedies.kept();
        if left.is_empty() {
            return;
        }
        self.state().is_busy = true;
        let _busy = Busy(self);
        while self.main.cluster().nodes.is_empty() {
            sleep(LOOK).await; // it is not known yet
        }
        for remedy in &left {
            for _ in 0..MAX_TRIES {
                let Err(problem) = remedy.apply(&self.main).await else { break };
                tracing::warn!(
                    reason = problem.detail,
                    "cannot undo the faults that a killed console left behind"
                );
                sleep(LOOK).await;
            }
        }
        self.remedies.forget();
    }

    /// Ends experiments that people have left, until the stop.
    pub(crate) async fn watch(self: &Arc<Self>) {
        self.recover().await;
        for look in 0_u32.. {
            if look % TIDY_EVERY == 0
                && let Err(error) = spawn_blocking(|| remove_left(&env::temp_dir())).await
            {
                tracing::error!(%error, "removing old folders failed");
            }
            sleep(LOOK).await;
            if self.is_left()
                && let Err(problem) = self.alone(Wish::End).await
            {
                tracing::debug!(reason = problem.detail, "an experiment ends later");
            }
        }
    }
}
