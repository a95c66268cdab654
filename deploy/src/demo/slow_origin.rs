//! The origin takes 30 s for each response, which is worse than an outage. Requests for stored
//! responses are not affected, no client waits longer than the deadline, and all resources stay
//! within their limits.
//!
//! Clients and edges share a machine, and many new connections alone keep it busy. So the same
//! burst of clients comes three times: with a fast origin, to measure this effect on requests for
//! stored responses; with a slow origin, spread over a few seconds; and with a slow origin all at
//! once.

use std::cell::Cell;
use std::time::Duration;

use meridian_load::arrivals::{ClientResult, burst, unique_paths};
use serde_json::json;

use crate::demo::pulse::Pulse;
use crate::demo::scene::{Paths, Phase, STORED, Scene, UNIQUE_SHARE};
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Second, Story, milliseconds};
use crate::demo::wait::{TIMEOUT, repeat_until};
use crate::error::CommandError;
use crate::table::Table;

/// The limits in a cluster.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    deadline: Duration,
    max_requests: u64,
    max_queue: u64,
}

/// The default limits.
const DEFAULTS: Bounds =
    Bounds { deadline: Duration::from_secs(65), max_requests: 256, max_queue: 1_024 };

/// A shorter deadline, so that the demo takes a minute instead of five.
const LARGE: Bounds = Bounds { deadline: Duration::from_secs(5), ..DEFAULTS };

/// The same for a small burst, which should also reach the limits.
const SMALL: Bounds = Bounds { max_requests: 64, max_queue: 64, ..LARGE };

impl Bounds {
    fn settings(self) -> String {
        let Self { deadline, max_requests, max_queue } = self;
        format!(
            "connect_timeout = \"4s\"\nqueue_timeout = \"4s\"\n\
             first_byte_timeout = \"4s\"\ntotal_timeout = \"{}s\"\n\
             max_requests = {max_requests}\nmax_queue = {max_queue}\n\
             [breaker]\nslow_call = \"3s\"\ncool_down_max = \"2s\"\nramp_up = \"2s\"\n",
            deadline.as_secs()
        )
    }
}

/// The delay of the slow origin.
const DELAY: Duration = Duration::from_secs(30);

/// Margin for the random number of permanent clients that wait at one time.
const MARGIN: f64 = 1.5;

/// Memory per waiting client, and the common part, in MiB.
const MEMORY_FOR_CLIENT: f64 = 0.125;
const MEMORY_BESIDE: f64 = 64.0;

/// A connection has a task, and so has its queued or running fetch.
const TASKS_FOR_CONNECTION: u64 = 2;
/// Listeners, idle origin connections, and maintenance.
const TASKS_BESIDE: u64 = 128;

/// The measurements of a burst.
struct Crowd {
    phase: Phase,
    results: Vec<ClientResult>,
}

impl Crowd {
    /// The p99 latency of requests for stored paths.
    fn p99(&self) -> Duration {
        self.phase.seen.stored.latency(0.99).unwrap_or_default()
    }

    /// The longest wait of its clients.
    fn slowest(&self) -> Duration {
        self.results.iter().map(|results| results.took).max().unwrap_or_default()
    }
}

/// All measurements.
struct Course {
    bounds: Bounds,
    clients: usize,
    /// Requests per second of the permanent clients.
    rate: f64,
    edges: u64,
    normal: Phase,
    crowd: Crowd,
    spread: Crowd,
    at_once: Crowd,
    has_closed: bool,
    after: Phase,
    /// The status of the edges when all clients have left.
    left: Pulse,
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let (seconds, is_long) = (story.seconds, story.is_long());
    let (rate, clients, own) = if is_long { (200.0, 2_000, LARGE) } else { (60.0, 200, SMALL) };
    let bounds = if running.is_some() { DEFAULTS } else { own };
    let unlimited = Bounds { max_requests: 10_000, max_queue: 10_000, ..own };
    let settings = if story.broken { unlimited } else { own }.settings();
    let stage = StageRef::of(running, &Setup { settings, ..Setup::new("fra") }).await?;
    let paths = Paths::of(&stage).await?;
    paths.warm(&stage).await?;

    story.narrate("normal", &format!(
        "{STORED} paths are cached. {rate} requests arrive each second, one in five of them for a \
         path that is not cached."
    ))?;
    let patience = bounds.deadline + TIMEOUT;
    let mut scene = Scene::begin(&stage, &paths, rate, UNIQUE_SHARE, patience).await?;
    let normal = scene.watch(story, seconds.div_ceil(2)).await?;
    let comes = Comes { paths: &paths, clients, patience, seconds };
    let within = Duration::from_secs(if is_long { 4 } else { 1 });

    story.narrate(
        "crowd",
        &format!(
            "The origin is fast, and {clients} more clients come within {} s, each with its own \
         connection and for a path that is not cached: this measures the effect of the new \
         connections alone.",
            within.as_secs()
        ),
    )?;
    let crowd = comes.come(&mut scene, story, within).await?;

    let slow = json!([{ "delay": format!("{}s", DELAY.as_secs()) }]);
    stage.faults(&slow).await?;
    story.narrate("slow", &format!(
        "The origin now takes 30 s for each response, and {clients} more clients come in the same way."
    ))?;
    let spread = comes.come(&mut scene, story, within).await?;
    let mut has_closed = back(&stage, &mut scene, story).await?;

    stage.faults(&slow).await?;
    story.narrate(
        "slow, at once",
        &format!("The same again, but all {clients} clients come at once."),
    )?;
    let at_once = comes.come(&mut scene, story, Duration::ZERO).await?;
    has_closed &= back(&stage, &mut scene, story).await?;

    story.narrate("after", "Everything works again without a restart.")?;
    let mut after = scene.watch(story, seconds.div_ceil(2)).await?;
    after.seen.add(&scene.end().await?);
    let edges = stage.cluster.edges.len() as u64;
    let left = wait_until_idle(&stage, &normal).await;
    let course = Course {
        bounds,
        clients,
        rate,
        edges,
        normal,
        crowd,
        spread,
        at_once,
        has_closed,
        after,
        left,
    };
    course.show(story)?;
    course.judge(story);
    Ok(())
}

/// A burst that has not started yet.
struct Comes<'a> {
    paths: &'a Paths,
    clients: usize,
    patience: Duration,
    seconds: u32,
}

impl Comes<'_> {
    async fn come(
        &self,
        scene: &mut Scene<'_>,
        story: &mut Story,
        within: Duration,
    ) -> Result<Crowd, CommandError> {
        let Self { paths, clients, patience, seconds } = *self;
        let more = unique_paths(&paths.unique, rand::random(), clients)?;
        let edges = scene.stage.edges()?;
        let has_ended = Cell::new(false);
        let clients = async {
            let results = burst(&edges, &more, clients, within, patience).await;
            has_ended.set(true);
            results
        };
        let is_over = |phase: &Phase| has_ended.get() && phase.seconds.len() >= seconds as usize;
        let (results, watched) = tokio::join!(clients, scene.watch_until(story, is_over));
        let (mut phase, _) = watched?;
        phase.seen.add(&scene.drain().await?); // the longest waits are the last to end
        Ok(Crowd { phase, results: results? })
    }
}

/// Makes the origin fast again. Returns whether all breakers close.
async fn back(
    stage: &Stage,
    scene: &mut Scene<'_>,
    story: &mut Story,
) -> Result<bool, CommandError> {
    stage.faults(&json!([])).await?;
    story.narrate("back", "The origin is fast again. Probes succeed, and the breakers close.")?;
    Ok(scene.watch_recovery(story).await?.1)
}

/// Waits until the edges have noticed that all clients have left. Returns their last status.
async fn wait_until_idle(stage: &Stage, normal: &Phase) -> Pulse {
    let is_idle = |pulse: &Pulse| {
        pulse.in_flight + pulse.queue + pulse.clients == 0
            && pulse.connections <= normal.end.connections
    };
    repeat_until(async || stage.pulse().await, is_idle).await
}

/// Reads one resource from a measurement.
type Read = fn(&Second) -> u64;

/// The resources of an edge.
const RESOURCES: [(&str, Read); 7] = [
    ("client connections", |second| second.connections),
    ("client requests in flight", |second| second.clients),
    ("requests in flight to the origin", |second| second.in_flight),
    ("requests waiting for the origin", |second| second.queue),
    ("tasks", |second| second.tasks),
    ("open files", |second| second.files),
    ("memory, MiB", |second| second.memory_mib.unwrap_or_default()),
];

impl Course {
    /// Prints the resources before, during and after the bursts.
    fn show(&self, story: &Story) -> Result<(), CommandError> {
        let mut table = Table::default()
            .words("maximum per second")
            .numbers("before")
            .numbers("crowd")
            .numbers("slow")
            .numbers("slow, at once")
            .numbers("after");
        let crowds = [&self.crowd, &self.spread, &self.at_once].map(|crowd| &crowd.phase);
        let [crowd, spread, at_once] = crowds;
        let phases = [&self.normal, crowd, spread, at_once, &self.after];
        for (name, of) in RESOURCES {
            let [before, crowd, slow, at_once, after] =
                phases.map(|phase| phase.most(of).to_string());
            table.row([name.to_owned(), before, crowd, slow, at_once, after]);
        }
        let p99 = |phase: &Phase| {
            let p99 = phase.seen.stored.latency(0.99);
            p99.map_or("-".to_owned(), |time| format!("{:.2}", milliseconds(time)))
        };
        let [before, crowd, slow, at_once, after] = phases.map(p99);
        table.row(["p99 of cached paths, ms".to_owned(), before, crowd, slow, at_once, after]);
        story.show(&format!("\n{table}"))
    }

    fn judge(&self, story: &mut Story) {
        let Self { normal, spread, at_once, after, left, .. } = self;
        let none = Bound::Exactly(0.0);
        let errors = spread.phase.seen.stored.errors + at_once.phase.seen.stored.errors;
        story.count("slow: errors on cached paths", errors as f64, "", none);
        // The burst itself costs latency, so compare it with the burst at a fast origin.
        story.time("crowd: p99 of cached paths", Some(self.crowd.p99()));
        story.time("slow: p99 of cached paths", Some(spread.p99()));
        self.waits(story);
        self.holds(story);

        story.check("after: all breakers are closed", self.has_closed);
        story.count("after: failed requests", after.seen.all().errors as f64, "", none);
        let waiting = (left.in_flight + left.queue + left.clients) as f64;
        story.count("after: requests in flight or waiting", waiting, "", none);
        let most = Bound::AtMost(normal.end.connections as f64);
        story.count("after: client connections", left.connections as f64, "", most);
        // Idle connections to the origin have a task each.
        let most = normal.end.tasks + self.bounds.max_requests * self.edges + TASKS_BESIDE;
        story.count("after: tasks", left.tasks as f64, "", Bound::AtMost(most as f64));
    }

    /// Judges the requests for paths that are not stored.
    fn waits(&self, story: &mut Story) {
        let (results, none) =
            (self.spread.results.iter().chain(&self.at_once.results), Bound::Exactly(0.0));
        let count =
            |status| results.clone().filter(|result| result.status == status).count() as f64;
        story.count("slow: clients without any response", count(None), "", none);
        if self.bounds.deadline < DELAY {
            story.count("slow: clients that waited for the origin", count(Some(200)), "", none);
        }
        story.time(
            "slow: the longest wait",
            Some(self.spread.slowest().max(self.at_once.slowest())),
        );
    }

    /// One for each client of the burst, and for each permanent client that waits: as many as come
    /// during the longest wait, for the origin or for a stored response on the busy machine.
    fn most_connections(&self) -> f64 {
        let mut seen = self.spread.phase.seen.clone();
        seen.add(&self.at_once.phase.seen);
        let [origin, stored] = [&seen.unique, &seen.stored]
            .map(|class| class.latency(1.0).unwrap_or_default().as_secs_f64());
        let origin = origin.max(self.bounds.deadline.as_secs_f64());
        let waiting = self.rate * (UNIQUE_SHARE * origin + (1.0 - UNIQUE_SHARE) * stored);
        self.normal.most(|second| second.connections) + self.clients as f64 + MARGIN * waiting
    }

    /// Judges the resources of the edges.
    fn holds(&self, story: &mut Story) {
        let slow = [&self.spread.phase, &self.at_once.phase];
        let most = |of: Read| slow.map(|phase| phase.most(of)).into_iter();
        let most = |of| most(of).fold(0.0, f64::max);
        let at_most = |bound: u64| Bound::AtMost((bound * self.edges) as f64);
        let connections = self.most_connections();
        let [by_clients, _, in_flight, queue, tasks, _, memory] = RESOURCES.map(|(_, of)| most(of));
        story.count("slow: client connections", by_clients, "", Bound::AtMost(connections));
        let claim = "slow: requests in flight to the origin";
        story.count(claim, in_flight, "", at_most(self.bounds.max_requests));
        let claim = "slow: requests waiting for the origin";
        story.count(claim, queue, "", at_most(self.bounds.max_queue));
        let bound = connections * TASKS_FOR_CONNECTION as f64 + TASKS_BESIDE as f64;
        story.count("slow: tasks", tasks, "", Bound::AtMost(bound));
        let before = self.normal.most(|second| second.memory_mib.unwrap_or_default());
        let bound = before + self.clients as f64 * MEMORY_FOR_CLIENT + MEMORY_BESIDE;
        let claim = "slow: memory of the edges, limit 128 KiB per client plus 64 MiB";
        story.count(claim, memory, "MiB", Bound::AtMost(bound));
    }
}
