//! The activity of a site's functions: the last lines of their log, and counters by version.
//!
//! # Invariants
//! - A log has at most [`MAX_LINES`] lines and [`MAX_BYTES`] bytes: the oldest are dropped first.
//! - No line contains a secret of the function.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use meridian_config::units::CodeName;
use meridian_edge_function::call::FunctionError;
use parking_lot::Mutex;

use crate::function_runtime::last_fetches::LastFetches;

/// Enough for a few minutes of requests during development.
const MAX_LINES: usize = 1_000;
const MAX_BYTES: usize = 256 << 10;
/// Max versions with counters. The most recently deployed ones are retained.
const MAX_VERSIONS: usize = 16;
/// Each warning is logged at most once per period, and at most [`MAX_WARNINGS`] distinct ones per
/// period.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
const MAX_WARNINGS: usize = 32;
/// Min length of a secret to mask: shorter ones would match ordinary words.
const MIN_SECRET_LEN: usize = 4;

/// The outcome of a function call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FunctionOutcome {
    Answered,
    Threw,
    Stopped,
    Memory,
    Shed,
    Lost,
}

impl FunctionOutcome {
    /// All outcomes, in the order of their counters.
    pub const ALL: [Self; 6] =
        [Self::Answered, Self::Threw, Self::Stopped, Self::Memory, Self::Shed, Self::Lost];

    /// The label used in metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Threw => "threw",
            Self::Stopped => "stopped",
            Self::Memory => "memory",
            Self::Shed => "shed",
            Self::Lost => "lost",
        }
    }

    pub(crate) const fn from_error(failure: &FunctionError) -> Self {
        match failure {
            FunctionError::Threw(_) => Self::Threw,
            FunctionError::TimedOut(_) => Self::Stopped,
            FunctionError::OutOfMemory(_) => Self::Memory,
            FunctionError::Shed(_) => Self::Shed,
            FunctionError::ProcessLost(_) => Self::Lost,
        }
    }
}

/// The counters of one version.
#[derive(Debug, Default)]
pub struct VersionCounters {
    /// In the order of [`FunctionOutcome::ALL`].
    outcomes: [AtomicU64; FunctionOutcome::ALL.len()],
    /// CPU time, in nanoseconds.
    cpu_nanos: AtomicU64,
}

impl VersionCounters {
    pub(crate) fn record_call(&self, outcome: FunctionOutcome, cpu_time: Duration) {
        if let Some(count) = self.counter(outcome) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let cpu_time = u64::try_from(cpu_time.as_nanos()).unwrap_or(u64::MAX);
        self.cpu_nanos.fetch_add(cpu_time, Ordering::Relaxed);
    }

    fn counter(&self, outcome: FunctionOutcome) -> Option<&AtomicU64> {
        FunctionOutcome::ALL
            .iter()
            .zip(&self.outcomes)
            .find(|(candidate, _)| **candidate == outcome)
            .map(|(_, n)| n)
    }

    pub fn get(&self, outcome: FunctionOutcome) -> u64 {
        self.counter(outcome).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    pub fn cpu_time(&self) -> Duration {
        Duration::from_nanos(self.cpu_nanos.load(Ordering::Relaxed))
    }
}

/// A line of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Increases by one with each line.
    pub(crate) number: u64,
    pub at: SystemTime,
    /// The short name of the version that logged it.
    pub version: String,
    pub text: String,
}

#[derive(Debug, Default)]
pub struct FunctionActivity {
    log: Mutex<LogBuffer>,
    pub(crate) warnings: RecentLines,
    /// What was copied to the edge's log. Separate, so that warnings cannot crowd out errors.
    pub(crate) copied_warnings: RecentLines,
    pub(crate) copied_errors: RecentLines,
    versions: Mutex<Versions>,
    pub fetches: LastFetches,
}

/// The start of the current period, and its lines.
#[derive(Debug, Default)]
pub(crate) struct RecentLines(Mutex<Option<(Instant, BTreeSet<String>)>>);

impl RecentLines {
    /// Whether to log a line now. Each request may cause the same one.
    pub(crate) fn admit_line(&self, text: &str, now: Instant) -> bool {
        let mut recent = self.0.lock();
        recent.take_if(|(since, _)| now.saturating_duration_since(*since) >= WARNING_PERIOD);
        let (_, texts) = recent.get_or_insert_with(|| (now, BTreeSet::new()));
        texts.len() < MAX_WARNINGS && texts.insert(text.to_owned())
    }
}

#[derive(Debug, Default)]
struct LogBuffer {
    next: u64,
    bytes: usize,
    lines: VecDeque<LogLine>,
}

/// The counters of each version, oldest first.
type Versions = VecDeque<(CodeName, Arc<VersionCounters>)>;

impl FunctionActivity {
    pub(crate) fn push_line(&self, version: &str, text: String, at: SystemTime) {
        let mut log = self.log.lock();
        let line = LogLine { number: log.next, at, version: version.to_owned(), text };
        log.next += 1;
        log.bytes += line.text.len();
        log.lines.push_back(line);
        while log.lines.len() > MAX_LINES || log.bytes > MAX_BYTES {
            let Some(oldest) = log.lines.pop_front() else { break };
            log.bytes -= oldest.text.len();
        }
    }

    /// The lines from this number on, and the number of the next one.
    pub fn lines_from(&self, number: u64) -> (Vec<LogLine>, u64) {
        let log = self.log.lock();
        let lines = log.lines.iter().filter(|line| line.number >= number);
        (lines.cloned().collect(), log.next)
    }

    /// The counters of a version. They continue if it is deployed again.
    pub(crate) fn counters(&self, name: &CodeName) -> Arc<VersionCounters> {
        let mut versions = self.versions.lock();
        let existing = versions.iter().position(|(existing, _)| existing == name);
        let last = existing.and_then(|index| versions.remove(index));
        let (name, counters) = last.unwrap_or_else(|| (name.clone(), Arc::default()));
        versions.push_back((name, Arc::clone(&counters)));
        if versions.len() > MAX_VERSIONS {
            versions.pop_front();
        }
        counters
    }

    /// All versions with their counters, the newest last.
    pub fn versions(&self) -> Vec<(CodeName, Arc<VersionCounters>)> {
        self.versions.lock().iter().cloned().collect()
    }
}

/// Replaces each of `secrets` in `text` with `***`.
pub(crate) fn mask_secrets(text: String, secrets: &BTreeMap<String, String>) -> String {
    let mut text = text;
    for secret in secrets.values().filter(|secret| secret.len() >= MIN_SECRET_LEN) {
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
        let record = FunctionActivity::default();
        for n in 0..MAX_LINES + 5 {
            record.push_line("v", n.to_string(), UNIX_EPOCH);
        }
        let (lines, next) = record.lines_from(0);
        assert_eq!((lines.len(), lines[0].text.as_str(), next), (MAX_LINES, "5", 1_005));
        assert_eq!(record.lines_from(1_003).0.len(), 2);
        record.push_line("v", "x".repeat(MAX_BYTES), UNIX_EPOCH);
        assert_eq!(record.lines_from(0).0.len(), 1);
        record.push_line("v", "x".repeat(MAX_BYTES + 1), UNIX_EPOCH);
        assert_eq!(record.lines_from(0), (vec![], 1_007));
    }

    #[test]
    fn counters_go_on_when_a_version_comes_back() {
        let record = FunctionActivity::default();
        let name = |n: u8| CodeName::from_digest(&[n; 32]);
        record.counters(&name(1)).record_call(FunctionOutcome::Threw, Duration::from_millis(2));
        for n in 2..=16 {
            record.counters(&name(n));
        }
        let counters = record.counters(&name(1));
        assert_eq!(
            (counters.get(FunctionOutcome::Threw), counters.cpu_time()),
            (1, Duration::from_millis(2))
        );
        record.counters(&name(17));
        assert!(record.versions().iter().all(|(known, _)| *known != name(2)), "the oldest goes");
    }

    #[test]
    fn secrets_are_masked() {
        let secrets = [("A".to_owned(), "hunter22".to_owned()), ("B".to_owned(), "a".to_owned())];
        let text = mask_secrets("a key: hunter22!".to_owned(), &secrets.into());
        assert_eq!(text, "a key: ***!");
    }
}
