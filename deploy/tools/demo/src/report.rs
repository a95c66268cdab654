//! The report of a demo: its phases, a sample per second, and a check for each claim.
//!
//! # Invariants
//! - A demo succeeds if at least one check passed and none failed.
//! - A step says what the demo does, or has measured, never what it expects.

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::args::DemoName;
use crate::results::{Cell, Results};
use crate::story::{Story, describe_demo, select_story};
use crate::width::print_step;

/// With phases of at least this many seconds, demos use more edges and more clients.
const MIN_LONG_SECONDS: u32 = 8;

/// The results of a demo. Also serialized as its JSON output.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) demo: String,
    /// A description in one sentence.
    pub(crate) about: String,
    /// Length of each phase in seconds.
    pub(crate) seconds: u32,
    /// Whether the protection that the demo shows is turned off.
    pub(crate) broken: bool,
    /// Whether all claims hold.
    pub(crate) ok: bool,
    /// The steps and their times.
    pub(crate) marks: Vec<Step>,
    /// Measurements for each second.
    pub(crate) timeline: Vec<Sample>,
    /// Claims with their measurements.
    pub(crate) verdicts: Vec<Check>,
    #[serde(skip)]
    pub(crate) story: Story,
    #[serde(skip)]
    pub(crate) results: Results,
    /// The title of the column that [`Self::show`] fills.
    #[serde(skip)]
    pub(crate) column: &'static str,
    /// Whether steps are not printed.
    #[serde(skip)]
    pub(crate) is_quiet: bool,
    #[serde(skip)]
    started: Instant,
}

/// A step of the demo.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Step {
    /// Seconds since the start.
    pub(crate) at: f64,
    /// Name of the phase.
    pub(crate) phase: String,
    /// A description in one sentence.
    pub(crate) text: String,
}

/// The measurements of one second.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Sample {
    /// Seconds since the start.
    pub(crate) at: f64,
    pub(crate) phase: String,
    /// Finished client requests.
    pub(crate) requests: u64,
    /// Fresh responses from the cache.
    pub(crate) hits: u64,
    /// Stale responses from the cache.
    pub(crate) stale: u64,
    /// Responses with status 500 or above, and failed requests.
    pub(crate) errors: u64,
    /// Errors on cached paths.
    pub(crate) stored_errors: u64,
    /// Median latency in milliseconds, from the scheduled start of a request to its last byte.
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    /// The p99 latency of requests for cached paths.
    pub(crate) stored_p99_ms: Option<f64>,
    /// Requests that were due but not sent.
    pub(crate) unsent: u64,
    /// Attempts at the origin, including failed connections.
    pub(crate) attempts: u64,
    /// The worst breaker state of any edge.
    pub(crate) breaker: String,
    /// Requests in flight to the origin. Like the gauges below, summed over all edges.
    pub(crate) in_flight: u64,
    pub(crate) queue: u64,
    pub(crate) connections: u64,
    /// Client requests in flight.
    pub(crate) clients: u64,
    pub(crate) tasks: u64,
    pub(crate) files: u64,
    /// Memory of all edges, if known.
    pub(crate) memory_mib: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Verdict {
    #[serde(rename = "ok")]
    Ok,
    #[serde(rename = "FAILED")]
    Failed,
    /// A time or a rate, which depends on the machine.
    #[serde(rename = "measured")]
    Measured,
}

impl Verdict {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "FAILED",
            Self::Measured => "measured",
        }
    }
}

/// A claim with its measurement, limit and verdict.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Check {
    pub(crate) verdict: Verdict,
    pub(crate) claim: String,
    pub(crate) measured: String,
    pub(crate) limit: String,
}

/// The limit of a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Bound {
    Exactly(f64),
    AtMost(f64),
    AtLeast(f64),
}

impl Bound {
    fn allows(self, value: f64) -> bool {
        match self {
            Self::Exactly(expected) => (value - expected).abs() < 1e-9,
            Self::AtMost(max) => value <= max,
            Self::AtLeast(min) => value >= min,
        }
    }

    fn text(self, unit: &str) -> String {
        match self {
            Self::Exactly(expected) => format_number(expected, unit),
            Self::AtMost(max) => format!("at most {}", format_number(max, unit)),
            Self::AtLeast(min) => format!("at least {}", format_number(min, unit)),
        }
    }
}

/// A number without unnecessary digits, and its unit.
fn format_number(value: f64, unit: &str) -> String {
    let rounded = if value < 100.0 { (value * 100.0).round() / 100.0 } else { value.round() };
    format!("{rounded} {unit}").trim_end().to_owned()
}

impl Report {
    pub(crate) fn new(name: DemoName, seconds: u32, broken: bool) -> Self {
        let [demo, about] = describe_demo(name);
        let story = select_story(name);
        let [protected, unprotected] = story.columns.unwrap_or_default();
        Self {
            demo,
            about,
            seconds,
            broken,
            ok: false,
            marks: Vec::new(),
            timeline: Vec::new(),
            verdicts: Vec::new(),
            story,
            results: Results::default(),
            column: if broken { unprotected } else { protected },
            is_quiet: false,
            started: Instant::now(),
        }
    }

    /// Whether the phases are long enough to use many clients.
    pub(crate) fn is_long(&self) -> bool {
        self.seconds >= MIN_LONG_SECONDS
    }

    /// `regions` in a long demo, and only the first `min` of them in a short one.
    pub(crate) fn regions(&self, regions: &[&str], min: usize) -> String {
        let count = if self.is_long() { regions.len() } else { min };
        regions.iter().copied().take(count).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn elapsed_seconds(&self) -> f64 {
        (self.started.elapsed().as_secs_f64() * 10.0).round() / 10.0
    }

    pub(crate) fn begin_phase(&mut self, phase: &str, text: &str) {
        let step =
            Step { at: self.elapsed_seconds(), phase: phase.to_owned(), text: text.to_owned() };
        self.marks.push(step);
        if !self.is_quiet {
            print_step(&format!("[{phase}] {text}"));
        }
    }

    /// Sets the first line of the output: `figure`, and the `rest` of its sentence.
    pub(crate) fn set_answer(&mut self, figure: impl Display, rest: &str) {
        self.results.figure = figure.to_string();
        self.results.answer = format!("{figure} {rest}.");
    }

    /// Adds a measurement to the table.
    pub(crate) fn show(&mut self, phase: &'static str, label: &'static str, value: impl Display) {
        let value = value.to_string();
        self.results.cells.push(Cell { row: [phase, label], column: self.column, value });
    }

    pub(crate) fn check_count(&mut self, claim: &str, value: f64, bound: Bound) {
        self.check_amount(claim, value, "", bound);
    }

    /// Records whether `value` is within `bound`. `unit`, such as `MiB` or `of 20`, is printed
    /// after the value and the limit.
    pub(crate) fn check_amount(&mut self, claim: &str, value: f64, unit: &str, bound: Bound) {
        let verdict = if bound.allows(value) { Verdict::Ok } else { Verdict::Failed };
        self.add_check(verdict, claim, format_number(value, unit), bound.text(unit));
    }

    pub(crate) fn check(&mut self, claim: &str, is_true: bool) {
        self.check_text(claim, if is_true { "yes" } else { "no" }, "yes");
    }

    pub(crate) fn check_text(&mut self, claim: &str, found: &str, expected: &str) {
        let verdict = if found == expected { Verdict::Ok } else { Verdict::Failed };
        self.add_check(verdict, claim, found.to_owned(), expected.to_owned());
    }

    /// Records a value that depends on the machine, and so has no limit.
    pub(crate) fn record_value(&mut self, label: &str, value: f64, unit: &str) {
        self.add_check(Verdict::Measured, label, format_number(value, unit), String::new());
    }

    pub(crate) fn record_time(&mut self, label: &str, elapsed: Option<Duration>) {
        let measured =
            elapsed.map_or("none".to_owned(), |elapsed| format_number(milliseconds(elapsed), "ms"));
        self.add_check(Verdict::Measured, label, measured, String::new());
    }

    fn add_check(&mut self, verdict: Verdict, claim: &str, measured: String, limit: String) {
        self.verdicts.push(Check { verdict, claim: claim.to_owned(), measured, limit });
    }

    /// Sets `ok` from the checks, and returns it.
    pub(crate) fn finish(&mut self) -> bool {
        let any_passed = self.verdicts.iter().any(|check| check.verdict == Verdict::Ok);
        self.ok = any_passed && self.verdicts.iter().all(|check| check.verdict != Verdict::Failed);
        self.ok
    }
}

/// `time` in milliseconds, rounded to two decimals.
pub(crate) fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 100_000.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Bound, Report, Verdict};
    use crate::args::DemoName;

    #[test]
    fn succeeds_if_claims_were_judged_and_none_failed() {
        let new_report = |seconds| Report::new(DemoName::Outage, seconds, false);
        assert!(!new_report(10).finish(), "nothing was judged");
        let ms = Duration::from_millis;

        let mut report = new_report(10);
        report.record_time("slow", Some(ms(90_000)));
        assert!(!report.finish(), "what is only measured proves nothing");
        report.check_count("none", 0.0, Bound::Exactly(0.0));
        assert!(report.finish(), "a time fails nothing");
        assert_eq!(report.verdicts[0].verdict, Verdict::Measured);
        report.check("true", false);
        assert!(!report.finish(), "{:?}", report.verdicts);
    }

    #[test]
    fn limits_are_inclusive() {
        let rows = [
            (Bound::AtMost(1.2), 1.2, true),
            (Bound::AtMost(1.2), 1.21, false),
            (Bound::AtLeast(3.0), 3.0, true),
            (Bound::AtLeast(3.0), 2.9, false),
            (Bound::Exactly(1.0), 1.0, true),
            (Bound::Exactly(1.0), 2.0, false),
        ];
        for (bound, value, expected) in rows {
            assert_eq!(bound.allows(value), expected, "{bound:?} {value}");
        }
    }
}
