//! `GET /v1/series?range=&site=` of an edge: its responses to clients over time.
//!
//! # Invariants
//! - Everything is a count, so the series of several edges add up. Percentiles come from the sum.
//! - The buckets never change, as edges of different versions share a cluster.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Seconds between two samples of an edge's counters.
pub const SAMPLE_SECONDS: u64 = 5;
/// Buckets of the time to first byte: two for each doubling from 64 µs to 67 s, and one at each end.
pub const BUCKETS: usize = 42;

/// The period that a series covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub enum SeriesRange {
    /// Steps of 5 seconds.
    #[default]
    #[serde(rename = "5m")]
    FiveMinutes,
    /// Steps of a minute.
    #[serde(rename = "1h")]
    Hour,
    /// Steps of 15 minutes.
    #[serde(rename = "24h")]
    Day,
}

impl SeriesRange {
    /// Its name in queries and in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::FiveMinutes => "5m",
            Self::Hour => "1h",
            Self::Day => "24h",
        }
    }

    /// Its length.
    pub const fn seconds(self) -> u64 {
        match self {
            Self::FiveMinutes => 300,
            Self::Hour => 3_600,
            Self::Day => 86_400,
        }
    }

    /// The length of a step, in seconds.
    pub const fn step(self) -> u64 {
        match self {
            Self::FiveMinutes => SAMPLE_SECONDS,
            Self::Hour => 60,
            Self::Day => 900,
        }
    }

    /// The start of the first step of a series that ends at `until`.
    pub const fn find_start(self, until: u64) -> u64 {
        until.div_ceil(self.step()).saturating_mul(self.step()).saturating_sub(self.seconds())
    }
}

impl FromStr for SeriesRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::FiveMinutes, Self::Hour, Self::Day]
            .into_iter()
            .find(|range| range.name() == text);
        found.ok_or_else(|| format!("range = {text:?}: must be 5m, 1h or 24h"))
    }
}

/// How a request was answered. Each has exactly one.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ResponseKind {
    /// Fresh from the cache, or by the fetch of another request.
    Hit,
    /// Stale from the cache, also in place of an error.
    Stale,
    /// From upstream, as the cache had no usable response.
    Miss,
    /// From upstream, because of a rule, the method or a request header.
    Bypass,
    /// With a status of 500 or more.
    Error,
    /// By the edge itself: redirects, refusals, functions.
    Local,
    /// Not at all: the client left first.
    Abandoned,
}

impl ResponseKind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 7] = [
        Self::Hit,
        Self::Stale,
        Self::Miss,
        Self::Bypass,
        Self::Error,
        Self::Local,
        Self::Abandoned,
    ];
}

/// The series of one edge, for one site or for all. Times are seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EdgeSeries {
    /// The time of the last sample.
    pub until: u64,
    /// Earlier data is missing, as the edge has started or dropped it. `null`: it has no such site.
    pub complete_from: Option<u64>,
    /// The steps with traffic.
    pub steps: Vec<SeriesStep>,
    /// The requests of its busiest sites since its start, whichever site was asked for.
    pub sites: BTreeMap<String, u64>,
}

/// The responses to clients in one step. Responses to other edges are left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SeriesStep {
    /// Its start.
    pub at: u64,
    /// Responses by kind, without `abandoned`.
    pub results: BTreeMap<ResponseKind, u64>,
    /// Requests whose client left before there was a response.
    #[serde(default)]
    pub abandoned: u64,
    /// Only in the newest step: requests that still wait for a response, after at least 5 s.
    #[serde(default)]
    pub waiting: u64,
    /// Body bytes sent to clients.
    pub client_bytes: u64,
    /// Body bytes received from origins, but not from shields.
    pub origin_bytes: u64,
    /// Responses by status code; uncommon codes are `other`.
    pub statuses: BTreeMap<String, u64>,
    /// Responses by time to first byte. The buckets end at 64, 96, 128, 192, 256 µs and so on.
    pub first_byte: Vec<u64>,
}

impl SeriesStep {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        let add = |sum: &mut u64, count: &u64| *sum = sum.saturating_add(*count);
        add(&mut self.abandoned, &other.abandoned);
        add(&mut self.waiting, &other.waiting);
        add(&mut self.client_bytes, &other.client_bytes);
        add(&mut self.origin_bytes, &other.origin_bytes);
        for (kind, count) in &other.results {
            add(self.results.entry(*kind).or_default(), count);
        }
        for (status, count) in &other.statuses {
            add(self.statuses.entry(status.clone()).or_default(), count);
        }
        self.first_byte.resize(BUCKETS, 0);
        self.first_byte.iter_mut().zip(&other.first_byte).for_each(|(sum, count)| add(sum, count));
    }

    /// The number of responses of these kinds.
    pub fn count(&self, kinds: &[ResponseKind]) -> u64 {
        let counts = kinds.iter().filter_map(|kind| match kind {
            ResponseKind::Abandoned => Some(&self.abandoned),
            _ => self.results.get(kind),
        });
        counts.fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The time to first byte that `share` of the responses do not exceed, in microseconds. It is
    /// interpolated within its bucket. `None` without responses.
    pub fn find_quantile(&self, share: f64) -> Option<f64> {
        let counts = || self.first_byte.iter().take(BUCKETS).map(|count| *count as f64);
        let mut rank = counts().sum::<f64>() * share;
        let mut start = 0.0;
        for (bucket, count) in counts().enumerate() {
            let end = (if bucket % 2 == 0 { 64_u64 } else { 96 } << (bucket / 2)) as f64;
            if count > 0.0 && rank <= count {
                return Some(start + (end - start) * rank / count);
            }
            rank -= count;
            start = end;
        }
        None
    }
}

/// The index of `time` in [`SeriesStep::first_byte`].
#[inline]
pub fn find_bucket(time: Duration) -> usize {
    let micros = time.as_secs().min(100) * 1_000_000 + u64::from(time.subsec_micros());
    if micros < 64 {
        return 0;
    }
    let log = micros.ilog2() as usize;
    let is_upper_half = (micros >> (log - 1)) & 1 == 1;
    ((log - 6) * 2 + 1 + usize::from(is_upper_half)).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_in_the_bucket_of_its_time() {
        for (micros, start, end) in [
            (0, 0, 64),
            (63, 0, 64),
            (64, 64, 96),
            (127, 96, 128),
            (50_000, 49_152, 65_536),
            (u64::MAX, 64 << 20, 96 << 20),
        ] {
            let mut step = SeriesStep { first_byte: vec![0; BUCKETS], ..SeriesStep::default() };
            assert_eq!(step.find_quantile(0.5), None);
            step.first_byte[find_bucket(Duration::from_micros(micros))] = 1;
            let got = [0.0, 1.0].map(|share| step.find_quantile(share).unwrap());
            assert_eq!(got, [start, end].map(f64::from), "{micros}");
        }
    }
}
