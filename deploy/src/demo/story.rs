//! The record of a demo: its phases, a line per second, and a verdict for each claim.
//!
//! Formats and prints the record; knows nothing about clusters.
//!
//! # Invariants
//! - A demo succeeds if it judged at least one claim and none failed.
//! - Live output goes to standard output, or to standard error if standard output gets a JSON
//!   document.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::error::CommandError;
use crate::output::{Format, notice, write_text};

/// With phases of at least this many seconds, demos use more edges and more clients.
const LONG_FROM: u32 = 8;

/// Width of a line of text.
const WIDTH: usize = 100;

/// The JSON document of a demo.
#[derive(Debug, Serialize)]
pub(crate) struct Story {
    pub(crate) demo: &'static str,
    /// A description in one sentence.
    pub(crate) about: String,
    /// Length of each phase.
    pub(crate) seconds: u32,
    /// Always false; scripts read it.
    judges_times: bool,
    /// Whether the protection that the demo shows is turned off.
    pub(crate) broken: bool,
    /// Whether all claims hold.
    pub(crate) ok: bool,
    /// The steps and their times.
    pub(crate) marks: Vec<Mark>,
    /// Measurements for each second.
    pub(crate) timeline: Vec<Second>,
    /// Claims with their measurements.
    pub(crate) verdicts: Vec<Verdict>,
    #[serde(skip)]
    format: Format,
    #[serde(skip)]
    begun: Instant,
}

/// A step of the demo.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Mark {
    /// Seconds since the start.
    pub(crate) at: f64,
    /// Name of the phase.
    pub(crate) phase: String,
    /// A description in one sentence.
    pub(crate) text: String,
}

/// The measurements of one second.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Second {
    /// Seconds since the start.
    pub(crate) at: f64,
    pub(crate) phase: String,
    /// Finished client requests.
    pub(crate) requests: u64,
    /// Fresh responses from the store.
    pub(crate) hits: u64,
    /// Stale responses from the store.
    pub(crate) stale: u64,
    /// Responses with status 500 or above, and failed requests.
    pub(crate) errors: u64,
    /// Errors on stored paths.
    pub(crate) stored_errors: u64,
    /// Milliseconds from the scheduled start of a request to its last byte.
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    /// For requests to stored paths.
    pub(crate) stored_p99_ms: Option<f64>,
    /// Requests that were due but not sent.
    pub(crate) unsent: u64,
    /// Attempts at the origin, including failed connections.
    pub(crate) attempts: u64,
    /// The worst breaker state of any edge.
    pub(crate) breaker: String,
    /// Sum over all edges.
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

/// The verdict on a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Word {
    #[serde(rename = "ok")]
    Ok,
    #[serde(rename = "FAILED")]
    Failed,
    /// A time or a rate, which depends on the machine.
    #[serde(rename = "measured")]
    Measured,
}

impl Word {
    /// Its text.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "FAILED",
            Self::Measured => "measured",
        }
    }
}

/// A claim with its measurement and verdict.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Verdict {
    pub(crate) verdict: Word,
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
    fn holds(self, value: f64) -> bool {
        match self {
            Self::Exactly(want) => (value - want).abs() < 1e-9,
            Self::AtMost(most) => value <= most,
            Self::AtLeast(least) => value >= least,
        }
    }

    fn text(self, unit: &str) -> String {
        match self {
            Self::Exactly(want) => number(want, unit),
            Self::AtMost(most) => format!("at most {}", number(most, unit)),
            Self::AtLeast(least) => format!("at least {}", number(least, unit)),
        }
    }
}

/// A number without unnecessary digits, and its unit.
fn number(value: f64, unit: &str) -> String {
    let rounded = (value * 100.0).round() / 100.0;
    format!("{rounded} {unit}").trim_end().to_owned()
}

impl Story {
    /// Starts a record.
    pub(crate) fn new(demo: &'static str, seconds: u32, format: Format) -> Self {
        Self {
            demo,
            about: String::new(),
            seconds,
            judges_times: false,
            broken: false,
            ok: false,
            marks: Vec::new(),
            timeline: Vec::new(),
            verdicts: Vec::new(),
            format,
            begun: Instant::now(),
        }
    }

    /// Whether the phases are long enough to use many clients.
    pub(crate) fn is_long(&self) -> bool {
        self.seconds >= LONG_FROM
    }

    /// `regions` in a long demo, and only the first `min` of them in a short one.
    pub(crate) fn regions(&self, regions: &[&str], min: usize) -> String {
        let count = if self.is_long() { regions.len() } else { min };
        regions.iter().copied().take(count).collect::<Vec<_>>().join(",")
    }

    /// Seconds since the start.
    pub(crate) fn now(&self) -> f64 {
        (self.begun.elapsed().as_secs_f64() * 10.0).round() / 10.0
    }

    /// Announces the next step.
    pub(crate) fn narrate(&mut self, phase: &str, text: &str) -> Result<(), CommandError> {
        let mark = Mark { at: self.now(), phase: phase.to_owned(), text: text.to_owned() };
        self.marks.push(mark);
        self.show(&format!("\n{}", wrapped(&format!("[{phase}] {text}"))))
    }

    /// Prints a line of measurements, and the column headers at the start of a phase.
    pub(crate) fn second(&mut self, second: Second) -> Result<(), CommandError> {
        let is_first = self.timeline.last().is_none_or(|last| last.phase != second.phase);
        let line = line(&second);
        self.timeline.push(second);
        if is_first {
            self.show(HEAD)?;
        }
        self.show(&line)
    }

    /// Judges a count.
    pub(crate) fn count(&mut self, claim: &str, value: f64, unit: &str, bound: Bound) {
        let verdict = if bound.holds(value) { Word::Ok } else { Word::Failed };
        self.judge(verdict, claim, number(value, unit), bound.text(unit));
    }

    /// Judges whether something is true.
    pub(crate) fn check(&mut self, claim: &str, is_true: bool) {
        self.count(claim, f64::from(u8::from(is_true)), "", Bound::Exactly(1.0));
    }

    /// Reports a value that depends on the machine.
    pub(crate) fn measure(&mut self, what: &str, value: f64, unit: &str) {
        self.judge(Word::Measured, what, number(value, unit), String::new());
    }

    /// Reports a time.
    pub(crate) fn time(&mut self, what: &str, took: Option<Duration>) {
        let measured = took.map_or("none".to_owned(), |took| number(milliseconds(took), "ms"));
        self.judge(Word::Measured, what, measured, String::new());
    }

    fn judge(&mut self, verdict: Word, claim: &str, measured: String, limit: String) {
        self.verdicts.push(Verdict { verdict, claim: claim.to_owned(), measured, limit });
    }

    /// Finishes the record. Returns whether all claims hold.
    pub(crate) fn conclude(&mut self) -> bool {
        let judged = self.verdicts.iter().any(|verdict| verdict.verdict == Word::Ok);
        self.ok = judged && self.verdicts.iter().all(|verdict| verdict.verdict != Word::Failed);
        self.ok
    }

    /// Prints text at once.
    pub(crate) fn show(&self, text: &str) -> Result<(), CommandError> {
        match self.format {
            Format::Text => write_text(text),
            Format::Json => {
                notice(text);
                Ok(())
            }
        }
    }
}

/// Wraps text to the width of a terminal.
fn wrapped(text: &str) -> String {
    let (mut lines, mut length) = (String::with_capacity(text.len() + 8), 0);
    for word in text.split(' ') {
        let wide = word.chars().count();
        if length > 0 && length + 1 + wide > WIDTH {
            lines.push_str("\n  ");
            length = 2;
        } else if length > 0 {
            lines.push(' ');
            length += 1;
        }
        lines.push_str(word);
        length += wide;
    }
    lines
}

/// As milliseconds.
pub(crate) fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 100_000.0).round() / 100.0
}

const HEAD: &str = "    second phase        requests   hits  stale errors    p50 ms    p99 ms \
                    attempts breaker    in flight queue conns";

fn line(second: &Second) -> String {
    let ms = |time: Option<f64>| time.map_or("-".to_owned(), |time| format!("{time:.2}"));
    format!(
        "{:>10.1} {:<13}{:>7}{:>7}{:>7}{:>7}{:>10}{:>10}{:>9} {:<11}{:>9}{:>6}{:>6}",
        second.at,
        second.phase,
        second.requests,
        second.hits,
        second.stale,
        second.errors,
        ms(second.p50_ms),
        ms(second.p99_ms),
        second.attempts,
        second.breaker,
        second.in_flight,
        second.queue,
        second.connections,
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Bound, Story, WIDTH, Word, wrapped};
    use crate::output::Format;

    #[test]
    fn wraps_text_without_losing_words() {
        let text = "[gone] everything that is stored is marked stale ".repeat(9);
        let lines = wrapped(text.trim());
        assert!(lines.lines().count() > 3 && lines.lines().all(|line| line.len() <= WIDTH));
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&lines), words(&text));
        assert_eq!(wrapped("short"), "short");
        assert_eq!(wrapped(&"x".repeat(300)).lines().count(), 1, "a word is never cut");
    }

    #[test]
    fn succeeds_if_claims_were_judged_and_none_failed() {
        let story = |seconds| Story::new("outage", seconds, Format::Json);
        assert!(!story(10).conclude(), "nothing was judged");
        let ms = Duration::from_millis;

        let mut story = story(10);
        story.time("slow", Some(ms(90_000)));
        assert!(!story.conclude(), "what is only measured proves nothing");
        story.count("none", 0.0, "", Bound::Exactly(0.0));
        assert!(story.conclude(), "a time fails nothing");
        assert_eq!(story.verdicts[0].verdict, Word::Measured);
        story.check("true", false);
        assert!(!story.conclude(), "{:?}", story.verdicts);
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
        for (bound, value, want) in rows {
            assert_eq!(bound.holds(value), want, "{bound:?} {value}");
        }
    }
}
