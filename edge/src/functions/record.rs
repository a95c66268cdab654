//! What the functions of a site have said and done: the last lines of their log, and counters by version.
//!
//! # Invariants
//! - A log has at most [`MAX_LINES`] lines and [`MAX_BYTES`] bytes: the oldest go first.
//! - No line has a secret of the function.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use meridian_config::units::CodeName;
use meridian_edge_function::call::Failure;
use parking_lot::Mutex;

use crate::functions::last_fetches::LastFetches;

/// Enough for the requests of some minutes of development.
const MAX_LINES: usize = 1_000;
const MAX_BYTES: usize = 256 << 10;
/// Versions with counters: those in use, and the last ones before.
const MAX_VERSIONS: usize = 16;
/// A warning is logged once in this time, and at most [`MAX_WARNINGS`] different ones are.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
const MAX_WARNINGS: usize = 32;
/// Shorter secrets would mask ordinary words.
const SHORTEST_SECRET: usize = 4;

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Answered,
    Threw,
    Stopped,
    Memory,
    Shed,
    Lost,
}

impl Ending {
    /// All of them, in the order of their counters.
    pub(crate) const ALL: [Self; 6] =
        [Self::Answered, Self::Threw, Self::Stopped, Self::Memory, Self::Shed, Self::Lost];

    /// Its name in metrics and logs.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Threw => "threw",
            Self::Stopped => "stopped",
            Self::Memory => "memory",
            Self::Shed => "shed",
            Self::Lost => "lost",
        }
    }

    pub(crate) const fn of(failure: &Failure) -> Self {
        match failure {
            Failure::Threw(_) => Self::Threw,
            Failure::Stopped(_) => Self::Stopped,
            Failure::Memory(_) => Self::Memory,
            Failure::Shed(_) => Self::Shed,
            Failure::Lost(_) => Self::Lost,
        }
    }
}

/// The counters of one version.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// In the order of [`Ending::ALL`].
    endings: [AtomicU64; Ending::ALL.len()],
    /// Processor time, in nanoseconds.
    time: AtomicU64,
}

impl Counters {
    pub(crate) fn count(&self, ending: Ending, took: Duration) {
        if let Some(count) = self.ending(ending) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.time.fetch_add(took, Ordering::Relaxed);
    }

    fn ending(&self, ending: Ending) -> Option<&AtomicU64> {
        Ending::ALL.iter().zip(&self.endings).find(|(one, _)| **one == ending).map(|(_, n)| n)
    }

    pub(crate) fn of(&self, ending: Ending) -> u64 {
        self.ending(ending).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn time(&self) -> Duration {
        Duration::from_nanos(self.time.load(Ordering::Relaxed))
    }
}

/// A line of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    /// It grows by one with each line.
    pub(crate) number: u64,
    pub(crate) at: SystemTime,
    /// The version that said it, in short.
    pub(crate) version: String,
    pub(crate) text: String,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Record {
    said: Mutex<Said>,
    /// The start of the current period, and its warnings.
    warned: Mutex<Option<(Instant, BTreeSet<String>)>>,
    versions: Mutex<Versions>,
    pub(crate) fetches: LastFetches,
}

#[derive(Debug, Default)]
struct Said {
    next: u64,
    bytes: usize,
    lines: VecDeque<Line>,
}

/// The oldest first.
type Versions = VecDeque<(CodeName, Arc<Counters>)>;

impl Record {
    /// Adds a line.
    pub(crate) fn say(&self, version: &str, text: String, at: SystemTime) {
        let mut said = self.said.lock();
        let line = Line { number: said.next, at, version: version.to_owned(), text };
        said.next += 1;
        said.bytes += line.text.len();
        said.lines.push_back(line);
        while said.lines.len() > MAX_LINES || said.bytes > MAX_BYTES {
            let Some(oldest) = said.lines.pop_front() else { break };
            said.bytes -= oldest.text.len();
        }
    }

    /// Whether to log a warning now. Each request may cause the same one.
    pub(crate) fn admit_warning(&self, text: &str, now: Instant) -> bool {
        let mut warned = self.warned.lock();
        warned.take_if(|(since, _)| now.saturating_duration_since(*since) >= WARNING_PERIOD);
        let (_, texts) = warned.get_or_insert_with(|| (now, BTreeSet::new()));
        texts.len() < MAX_WARNINGS && texts.insert(text.to_owned())
    }

    /// The lines from this number on, and the number of the next one.
    pub(crate) fn since(&self, number: u64) -> (Vec<Line>, u64) {
        let said = self.said.lock();
        let lines = said.lines.iter().filter(|line| line.number >= number);
        (lines.cloned().collect(), said.next)
    }

    /// The counters of a version, which go on when it comes back.
    pub(crate) fn counters(&self, name: &CodeName) -> Arc<Counters> {
        let mut versions = self.versions.lock();
        let known = versions.iter().position(|(known, _)| known == name);
        let last = known.and_then(|at| versions.remove(at));
        let (name, counters) = last.unwrap_or_else(|| (name.clone(), Arc::default()));
        versions.push_back((name, Arc::clone(&counters)));
        if versions.len() > MAX_VERSIONS {
            versions.pop_front();
        }
        counters
    }

    /// All versions with their counters, the newest last.
    pub(crate) fn versions(&self) -> Vec<(CodeName, Arc<Counters>)> {
        self.versions.lock().iter().cloned().collect()
    }
}

/// `text` without `secrets`.
pub(crate) fn masked(text: String, secrets: &BTreeMap<String, String>) -> String {
    let mut text = text;
    for secret in secrets.values().filter(|secret| secret.len() >= SHORTEST_SECRET) {
        if text.contains(secret.as_str()) {
            text = text.replace(secret.as_str(), "***");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn the_log_keeps_the_last_lines() {
        let record = Record::default();
        for n in 0..MAX_LINES + 5 {
            record.say("v", n.to_string(), UNIX_EPOCH);
        }
        let (lines, next) = record.since(0);
        assert_eq!((lines.len(), lines[0].text.as_str(), next), (MAX_LINES, "5", 1_005));
        assert_eq!(record.since(1_003).0.len(), 2);
        record.say("v", "x".repeat(MAX_BYTES), UNIX_EPOCH);
        assert_eq!(record.since(0).0.len(), 1);
        record.say("v", "x".repeat(MAX_BYTES + 1), UNIX_EPOCH);
        assert_eq!(record.since(0), (vec![], 1_007));
    }

    #[test]
    fn counters_go_on_when_a_version_comes_back() {
        let record = Record::default();
        let name = |n: u8| CodeName::of(&[n; 32]);
        record.counters(&name(1)).count(Ending::Threw, Duration::from_millis(2));
        for n in 2..=16 {
            record.counters(&name(n));
        }
        let counters = record.counters(&name(1));
        assert_eq!((counters.of(Ending::Threw), counters.time()), (1, Duration::from_millis(2)));
        record.counters(&name(17));
        assert!(record.versions().iter().all(|(known, _)| *known != name(2)), "the oldest goes");
    }

    #[test]
    fn secrets_are_masked() {
        let secrets = [("A".to_owned(), "hunter22".to_owned()), ("B".to_owned(), "a".to_owned())];
        let text = masked("a key: hunter22!".to_owned(), &secrets.into());
        assert_eq!(text, "a key: ***!");
    }
}
