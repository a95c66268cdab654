//! Computes the report from all counters.

use std::time::Duration;

use crate::counts::{Count, Counter, Reading};
use crate::drive::Tallies;
use crate::estimate::Estimate;
use crate::machine::Machine;
use crate::options::{Objects, Options, Pace, Protocol, Workload};
use crate::predict::Simulated;
use crate::report::{CountedBy, Distribution, EdgeFigures, Figures, RegionFigures, Report, Tool};
use crate::tally::Tally;
use crate::timeline::{Timeline, steady_since};
use crate::watch::Growth;

/// Upstream requests during the run, if they were counted.
pub(crate) struct Counted {
    by: CountedBy,
    readings: Option<(Reading, Reading)>,
    growth: Growth,
    notes: Vec<String>,
}

impl Counted {
    pub(crate) async fn after(
        counter: Counter,
        before: Reading,
        duration: Duration,
        mut growth: Growth,
    ) -> Self {
        let by = match counter {
            Counter::Origins(..) => CountedBy::Origin,
            Counter::Edges(_) => CountedBy::Edges,
            Counter::Nobody => CountedBy::Nobody,
        };
        let mut notes = Vec::new();
        let readings = match (by, counter.read_settled().await) {
            (CountedBy::Nobody, _) => None,
            (_, Ok(after)) => {
                growth.add(duration.as_secs_f64(), &before, &after);
                if growth.is_broken {
                    let text =
                        "hit ratios are not measured: the counters were reset during the run";
                    notes.push(text.to_owned());
                }
                Some((before, after)).filter(|_| !growth.is_broken)
            }
            (_, Err(error)) => {
                notes.push(format!("hit ratios are not measured: {error}"));
                None
            }
        };
        Self { by, readings, growth, notes }
    }

    fn of(&self, options: &Options, edge: &str) -> Option<Count> {
        let (before, after) = self.readings.as_ref()?;
        if !options.is_foreign {
            return after.since(before, edge);
        }
        // Counted together: usable for a single edge, and for the total.
        let edges: usize = options.regions.iter().map(|region| region.edges.len()).sum();
        self.all().filter(|_| edges == 1)
    }

    fn all(&self) -> Option<Count> {
        let (before, after) = self.readings.as_ref()?;
        after.all_since(before)
    }

    fn others(&self, edges: &[&str]) -> u64 {
        let readings = self.readings.as_ref();
        readings.map_or(0, |(before, after)| after.others_since(before, edges))
    }
}

/// Everything that the run measured.
pub(crate) struct Measured<'a> {
    pub(crate) tallies: &'a Tallies,
    pub(crate) duration: Duration,
    pub(crate) timeline: Timeline,
    /// Processor time of this process.
    pub(crate) worked: Duration,
    /// Time spent waiting for a processor.
    pub(crate) waited: Duration,
    /// Purges applied by the edges.
    pub(crate) purges: u64,
    pub(crate) threads: usize,
    /// It was stopped early.
    pub(crate) stopped: bool,
    /// Estimates of the edges for other sizes of their memory, and of their disks.
    pub(crate) estimated: [Option<Estimate>; 2],
    /// The stores were not empty at the start.
    pub(crate) was_filled: bool,
}

pub(crate) fn report(
    options: &Options,
    measured: &Measured<'_>,
    counted: Counted,
    simulated: Option<Simulated>,
) -> Report {
    let seconds = measured.duration.as_secs_f64();
    let mut total = Sum::new();
    let mut regions = Vec::new();
    for (at, region) in options.regions.iter().enumerate() {
        let mut sum = Sum::new();
        let mut edges = Vec::new();
        for (place, edge) in region.edges.iter().enumerate() {
            let origin = counted.of(options, edge.name.as_str());
            measured.tallies.with(at, place, |tally| {
                let distinct = tally.asked.len() as u64;
                let figures = Figures::new(tally, distinct, origin, seconds);
                edges.push(EdgeFigures { edge: edge.name.clone(), figures });
                for sum in [&mut sum, &mut total] {
                    sum.add(tally, distinct, origin);
                }
            });
        }
        let (region, figures) = (region.name.clone(), sum.figures(seconds));
        regions.push(RegionFigures { region, figures, edges });
    }
    if options.is_foreign {
        total.origin = counted.all();
    }
    let tool = tool(measured, &total.tally);
    let timeline = measured.timeline.steps(&counted.growth);
    let [estimated, estimated_by_disk] = measured.estimated;
    // The simulation assumes empty stores and no failures; otherwise its parts would be wrong.
    let is_clean = !measured.was_filled && !is_marred(&total.tally);
    let causes = simulated.as_ref().zip(total.origin).filter(|_| is_clean);
    let causes = causes.map(|(simulated, origin)| simulated.causes(&total.tally, origin.requests));
    Report {
        version: 1,
        workload: describe(&options.workload),
        seed: options.seed,
        pace: pace(options.pace),
        protocol: protocol(options.protocol),
        warm_up: options.warm_up,
        connections: options.connections.get(),
        stopped: measured.stopped,
        duration_seconds: seconds,
        counted_by: counted.by,
        notes: notes(options, counted, &total, measured, &tool),
        predicted: simulated.map(|simulated| simulated.prediction),
        estimated,
        estimated_by_disk,
        causes: causes.unwrap_or_default(),
        misses_by_cause: None,
        steady_since_seconds: steady_since(&timeline),
        timeline,
        latency: Distribution::all(&total.tally),
        tool,
        machine: Machine::here(),
        total: total.figures(seconds),
        regions,
    }
}

fn tool(measured: &Measured<'_>, tally: &Tally) -> Tool {
    let had = measured.duration.as_secs_f64() * measured.threads as f64;
    let share = |time: Duration| if had > 0.0 { time.as_secs_f64() / had } else { 0.0 };
    Tool {
        threads: measured.threads,
        busy: share(measured.worked),
        waited: share(measured.waited),
        lag_p99_seconds: tally.lag.value_at_quantile(0.99) as f64 / 1e6,
        queued: tally.queued,
    }
}

/// The sum of several edges.
struct Sum {
    tally: Tally,
    distinct: u64,
    /// Absent if one of them was not counted.
    origin: Option<Count>,
}

impl Sum {
    fn new() -> Self {
        Self { tally: Tally::new(), distinct: 0, origin: Some(Count::default()) }
    }

    fn add(&mut self, tally: &Tally, distinct: u64, origin: Option<Count>) {
        self.tally.add(tally);
        self.distinct += distinct;
        self.origin = self.origin.zip(origin).map(|(sum, more)| sum.plus(more));
    }

    fn figures(&self, seconds: f64) -> Figures {
        Figures::new(&self.tally, self.distinct, self.origin, seconds)
    }
}

/// So many requests failed that the other figures mean little.
fn is_marred(tally: &Tally) -> bool {
    tally.failed() * 100 > tally.requests
}

/// Above this share of processor time the tool itself may be the bottleneck.
const BUSY: f64 = 0.9;

/// The same if it waits this share of time for a processor. Some waiting is normal if it shares a
/// laptop with the server.
const STARVED: f64 = 0.5;

/// Shorter runs are not checked.
const TELLING: Duration = Duration::from_secs(1);

/// Requests sent later than this appear slower than they are.
const LATE: f64 = 0.005;

/// Remarks that readers need to interpret the figures.
fn notes(
    options: &Options,
    counted: Counted,
    total: &Sum,
    measured: &Measured<'_>,
    tool: &Tool,
) -> Vec<String> {
    let edges: Vec<&str> = options
        .regions
        .iter()
        .flat_map(|region| region.edges.iter().map(|edge| edge.name.as_str()))
        .collect();
    let others = if options.is_foreign { 0 } else { counted.others(&edges) };
    let (lost, tally) = (counted.readings.is_some() && total.origin.is_none(), &total.tally);
    let unanswered = tally.requests.saturating_sub(tally.answered);
    let queued = tally.queued * 100 > tally.requests;
    let figures = total.figures(1.0);
    let beyond = figures.hit_ratio.zip(figures.claimed_hit_ratio).map(|(hit, said)| hit - said);
    let reported = [
        (
            options.is_foreign && beyond.is_some_and(|more| more > 0.05),
            "the responses claim fewer hits than were measured: perhaps --origin-stats does not \
             belong to the origin of this cache"
                .to_owned(),
        ),
        (
            measured.purges > 0,
            format!(
                "{} purges were applied during the run: the simulation does not include the additional \
                 fetches",
                measured.purges
            ),
        ),
        (
            queued,
            format!(
                "{} requests were due while every connection was busy, which adds to their latency: \
                 try more connections to see whether the server is the cause",
                tally.queued
            ),
        ),
        (lost, "some hit ratios are not measured: counters were reset during the run".to_owned()),
        (
            others > 0,
            format!("{others} more requests reached the origin by other ways than these edges"),
        ),
        (
            measured.was_filled,
            "the caches were not empty at the start, as the prediction assumes: expect more hits"
                .to_owned(),
        ),
        (
            unanswered > 0,
            format!(
                "{unanswered} requests got no response: what they cost the origin lowers the measured ratios"
            ),
        ),
    ];
    let all = list_generator_notes(options, total, measured, tool).into_iter().chain(reported);
    let reported = all.filter(|(holds, _)| *holds).map(|(_, text)| text);
    counted.notes.into_iter().chain(reported).collect()
}

/// Remarks on failed requests and on the load generator itself, each with whether it applies.
fn list_generator_notes(
    options: &Options,
    total: &Sum,
    measured: &Measured<'_>,
    tool: &Tool,
) -> [(bool, String); 4] {
    let tally = &total.tally;
    let is_late = tool.lag_p99_seconds > LATE && !matches!(options.pace, Pace::Closed { .. });
    let is_long = measured.duration >= TELLING;
    [
        (
            tally.failed() > 0,
            format!(
                "{} of {} requests failed: hit ratios and latencies are those of the others",
                tally.failed(),
                tally.requests
            ),
        ),
        (
            is_long && tool.busy > BUSY,
            format!(
                "the load generator was at its limit: {} threads, {:.0} % busy; the server may be even faster",
                tool.threads,
                tool.busy * 100.0
            ),
        ),
        (
            is_long && tool.waited > STARVED,
            format!(
                "the machine is busy: the tool waited for a processor in {:.0} % of its time, so the \
                 real latencies may be lower",
                tool.waited * 100.0
            ),
        ),
        (
            is_late,
            format!(
                "requests were sent up to {:.1} ms late: latencies are too long by as much",
                tool.lag_p99_seconds * 1e3
            ),
        ),
    ]
}

fn pace(pace: Pace) -> String {
    match pace {
        Pace::Closed { think } if think.is_zero() => "closed loop".to_owned(),
        Pace::Closed { think } => format!("closed loop, pauses of {think:?}"),
        Pace::Rate { per_second, day: None } => format!("open loop, {per_second} requests/s"),
        Pace::Rate { per_second, day: Some(day) } => {
            format!("open loop, {per_second} requests/s on average, a day in {day:?}")
        }
        Pace::Trace { speed } => format!("open loop, the trace at {speed} times its speed"),
    }
}

fn protocol(protocol: Protocol) -> String {
    match protocol {
        Protocol::Http1 => "HTTP/1.1".to_owned(),
        Protocol::Http2 { streams } => format!("HTTP/2, {streams} streams each"),
    }
}

fn describe(workload: &Workload) -> String {
    match workload {
        Workload::Trace { file } => format!("trace {}", file.display()),
        Workload::Zipf { objects: Objects::Listed(list), alpha } => {
            format!("zipf over {} listed objects, alpha {alpha}", list.len())
        }
        Workload::Zipf { objects: Objects::Numbered { count, sizes }, alpha } => {
            let sizes = sizes.as_ref().map(|sizes| format!(", sizes {sizes}")).unwrap_or_default();
            format!("zipf over {count} numbered objects{sizes}, alpha {alpha}")
        }
    }
}
