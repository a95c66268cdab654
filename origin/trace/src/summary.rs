//! What was understood of a log: the columns that are used and ignored, and what is assumed for
//! missing ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::fields::{ColumnNames, Field};
use crate::outcome::Outcome;
use crate::row::Row;
use crate::values::escape_name;

/// Max hosts that are counted.
const MAX_HOSTS: usize = 1_000;

/// The formats, columns and requests of one or more files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    pub(crate) formats: BTreeSet<&'static str>,
    pub(crate) columns: ColumnNames,
    pub(crate) requests: u64,
    pub(crate) skipped: u64,
    /// Requests that no ratio includes: errors, redirects, and other methods than GET.
    pub other_requests: u64,
    hosts: BTreeSet<String>,
    /// The number of requests that lack each value.
    gaps: BTreeMap<Gap, u64>,
    has_queries: bool,
    /// The number of requests with each outcome.
    outcomes: BTreeMap<Outcome, u64>,
}

/// A value that a request lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    Host,
    Time,
    Size,
    Range,
    FileSize,
    Client,
    Method,
    Status,
}

impl Gap {
    /// The name of the value, and what is assumed without it.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Host => ("host", "assuming one site; with several, the hit ratio is too high"),
            Self::Time => ("time", "assuming that no time passes, so nothing expires"),
            Self::Size => ("size", "assuming the whole body, as in other requests or by default"),
            Self::Range => (
                "Content-Range",
                "assuming that a client reads each file in order, so sizes and bytes are guesses",
            ),
            Self::FileSize => ("file size", "assuming that a file ends with its furthest range"),
            Self::Client => ("client", "assuming a random region"),
            Self::Method => ("method", "assuming GET, so POSTs count as cacheable"),
            Self::Status => ("status", "assuming 200, so errors count as cacheable"),
        }
    }
}

impl Summary {
    pub(crate) fn count_row(&mut self, row: &Row) {
        if row.is_write {
            return;
        }
        self.requests += 1;
        if let Some(outcome) = row.outcome {
            *self.outcomes.entry(outcome).or_default() += 1;
        }
        self.has_queries |= row.path.query().is_some();
        if let Some(host) = &row.host {
            self.add_host(host.as_str());
        }
        let gaps = [
            (Gap::Host, row.host.is_none()),
            (Gap::Time, row.time.is_err()),
            (Gap::Size, row.size.or(row.sent).is_none() && row.part.is_none()),
            (Gap::Range, row.part.is_some_and(|part| part.is_guessed)),
            (Gap::FileSize, row.part.is_some_and(|part| !part.is_guessed && part.total.is_none())),
            (Gap::Client, row.client.is_none() && row.region.is_none()),
            (Gap::Method, row.lacks_method),
            (Gap::Status, row.lacks_status),
        ];
        for (gap, _) in gaps.into_iter().filter(|(_, is_missing)| *is_missing) {
            *self.gaps.entry(gap).or_default() += 1;
        }
    }

    fn add_host(&mut self, host: &str) {
        if self.hosts.len() < MAX_HOSTS && !self.hosts.contains(host) {
            self.hosts.insert(host.to_owned());
        }
    }

    /// Adds another file.
    pub fn merge(&mut self, other: Self) {
        self.formats.extend(other.formats);
        for (name, column) in other.columns.0 {
            self.columns.record(&name, column);
        }
        self.requests += other.requests;
        for (outcome, count) in other.outcomes {
            *self.outcomes.entry(outcome).or_default() += count;
        }
        self.skipped += other.skipped;
        self.other_requests += other.other_requests;
        other.hosts.iter().for_each(|host| self.add_host(host));
        for (gap, count) in other.gaps {
            *self.gaps.entry(gap).or_default() += count;
        }
        self.has_queries |= other.has_queries;
    }

    /// Whether the requests are for more than one host.
    pub fn has_several_hosts(&self) -> bool {
        self.hosts.len() > 1
    }

    /// The share of the logged outcomes that `matches` accepts. `None`: the log has no outcomes.
    pub fn find_share(&self, matches: impl Fn(Outcome) -> bool) -> Option<f64> {
        let all: u64 = self.outcomes.values().sum();
        let matching = self.outcomes.iter().filter(|(outcome, _)| matches(**outcome));
        (all > 0).then(|| matching.map(|(_, count)| count).sum::<u64>() as f64 / all as f64)
    }

    /// The share of the requests that have no outcome.
    pub fn find_unknown_share(&self) -> f64 {
        1.0 - self.outcomes.values().sum::<u64>() as f64 / self.requests.max(1) as f64
    }

    /// The lines for a report. The first is a heading for the others.
    pub fn describe(&self) -> Vec<String> {
        let formats = Vec::from_iter(self.formats.iter().copied()).join(" and ");
        let mut lines = vec![format!("read {} requests as {formats}", self.requests)];
        lines.extend(self.describe_columns());
        if self.has_several_hosts() {
            let count = self.hosts.len();
            let more = if count == MAX_HOSTS { " or more" } else { "" };
            let examples = Vec::from_iter(self.hosts.iter().take(2).cloned()).join(" and ");
            lines.push(format!("hosts: {count}{more}, such as {examples}"));
        }
        if let Some(share) = self.find_share(Outcome::is_hit) {
            let count: u64 = self.outcomes.values().sum();
            lines.push(format!(
                "hits in the log itself: {:.2} % of {count} requests",
                share * 100.0
            ));
        }
        if self.skipped > 0 {
            let count = self.skipped;
            let share = count as f64 / (count + self.requests) as f64 * 100.0;
            lines.push(format!("not in the ratios: {count} lines ({share:.1} %), such as errors, redirects and POSTs"));
        }
        lines.extend(self.describe_gaps(|_| true));
        lines
    }

    fn describe_columns(&self) -> Vec<String> {
        let mut used = Vec::new();
        let mut ignored = Vec::new();
        for (name, column) in &self.columns.0 {
            match column {
                Some((Field::Host, _)) if self.hosts.is_empty() => {}
                Some(column) => used.push((*column, escape_name(name))),
                None => ignored.push(escape_name(name)),
            }
        }
        used.sort_unstable();
        let used = used.into_iter().map(|((field, _), name)| {
            let meaning = field.describe();
            if name.to_lowercase().contains(&meaning.to_lowercase()) {
                name
            } else {
                format!("{name} ({meaning})")
            }
        });
        let mut lines = vec![format!("columns used: {}", Vec::from_iter(used).join(", "))];
        if !ignored.is_empty() {
            lines.push(format!("columns ignored: {}", ignored.join(", ")));
        }
        lines
    }

    /// What this log lacks that usual logs have, and that changes hits or sizes.
    pub fn list_doubts(&self) -> Vec<String> {
        // Report only gaps in more than 5 % of the requests: a few do not change a result.
        let is_common = |gap| self.gaps.get(&gap).is_some_and(|count| count * 20 > self.requests);
        self.describe_gaps(|gap| {
            matches!(gap, Gap::Time | Gap::Range | Gap::Method | Gap::Status) && is_common(gap)
        })
    }

    fn describe_gaps(&self, is_wanted: impl Fn(Gap) -> bool) -> Vec<String> {
        let mut lines = Vec::new();
        for (gap, count) in self.gaps.iter().filter(|(gap, _)| is_wanted(**gap)) {
            let (name, assumption) = gap.describe();
            let some = if *count < self.requests {
                format!(" in {count} of the requests")
            } else {
                String::new()
            };
            lines.push(format!("no {name}{some}: {assumption}"));
        }
        let has = |wanted| self.columns.0.values().flatten().any(|(field, _)| *field == wanted);
        if !has(Field::Key) && !has(Field::Query) && !self.has_queries {
            let line = "no query in any URL: if the log omits queries, the hit ratio is too high";
            lines.push(line.to_owned());
        }
        lines
    }
}
