//! The results of a run.
//!
//! There are two kinds of hit ratios: *measured* compares the client's requests with the origin's,
//! *claimed* uses `Cache-Status` of each response. They differ for revalidations, background
//! refreshes, and wrong counts.
//!
//! # Invariants
//! - Values that were not measured are absent (`null`), never zero.
//! - Edges, regions and the total are computed in the same way.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use meridian_config::units::{NodeName, Region};
use serde::{Deserialize, Serialize};

use crate::cache_status::ForwardReason;
use crate::counters::EdgeCounters;
use crate::estimate::Estimate;
use crate::machine::Machine;
use crate::predict::{CauseCount, Prediction, RealPace};
use crate::timeline::Step;
use crate::upstream_counts::UpstreamCount;

pub mod document;
pub(crate) mod plots;

/// The report of a run; its JSON format is stable within a `version`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the format: 1.
    pub version: u32,
    /// The host of the site, or else the address of the first edge.
    #[serde(default)]
    pub site: String,
    /// When the measurement started, as in RFC 3339.
    #[serde(default)]
    pub started_at: String,
    /// The order of a list of URLs was taken as their popularity.
    #[serde(default)]
    pub assumes_popularity: bool,
    /// What visitors saw, if the run had them.
    #[serde(default)]
    pub visitors: Option<VisitorStats>,
    /// A sentence for each threshold that failed.
    #[serde(default)]
    pub failed_thresholds: Vec<String>,
    /// Description of the workload.
    pub workload: String,
    /// What was understood of a trace: a heading, the columns, and what is assumed for missing ones.
    #[serde(default)]
    pub input: Vec<String>,
    /// The hit ratios at the pace of the trace, if it has times.
    #[serde(default)]
    pub real_pace: Option<RealPace>,
    /// The shortest and the longest TTL of the responses; absent if none had one.
    #[serde(default)]
    pub ttl_seconds: Option<[u32; 2]>,
    /// The sizes of each edge's memory cache and disk cache; absent if unknown, or without a disk.
    #[serde(default)]
    pub cache_bytes: [Option<u64>; 2],
    /// The seed of all random choices.
    pub seed: u64,
    /// Description of the schedule.
    pub pace: String,
    /// Description of the protocol.
    pub protocol: String,
    /// The shields through which the edges have fetched.
    #[serde(default)]
    pub shields: Vec<String>,
    /// Requests that filled the caches before the measurement.
    pub warm_up: u64,
    /// Connections per region.
    pub connections: u32,
    /// Stopped before all requests were sent.
    pub stopped: bool,
    /// Time from the first request to the last response.
    pub duration_seconds: f64,
    /// Where requests to the origin were counted.
    pub counted_by: CountedBy,
    /// Notes that help to interpret the results; empty in a clean run.
    pub notes: Vec<String>,
    /// Results of a simulation with the same requests.
    pub predicted: Option<Prediction>,
    /// The edges' estimates for other memory sizes, since their start.
    pub estimated: Option<Estimate>,
    /// The edges' estimates for other disk sizes.
    #[serde(default)]
    pub estimated_by_disk: Option<Estimate>,
    /// Causes of the requests to the origin; their sum is the total.
    pub causes: Vec<CauseCount>,
    /// Misses during the run by the cause that the edges report, including those of other clients.
    #[serde(default)]
    pub misses_by_cause: Option<BTreeMap<String, u64>>,
    /// Seconds from the start until the hit ratio (claimed, or else measured) settled at its final
    /// value.
    pub steady_since_seconds: Option<f64>,
    /// Statistics over time.
    pub timeline: Vec<Step>,
    /// Latency of successful responses, by claimed outcome.
    pub latency: Vec<LatencyDistribution>,
    /// Load of the load generator itself.
    pub tool: GeneratorLoad,
    /// The machine of the measurement.
    pub machine: Machine,
    /// Distinct URLs of the whole run.
    #[serde(default)]
    pub urls: u64,
    /// All regions together.
    pub total: TrafficStats,
    /// Each region.
    pub regions: Vec<RegionStats>,
}

/// Latency distribution of the responses with one claimed outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LatencyDistribution {
    /// `hit`, `collapsed`, `forwarded`, or `unclaimed`.
    pub outcome: String,
    /// Number of responses.
    pub answers: u64,
    /// Percentiles.
    pub latency_seconds: Latency,
    /// Pairs of a quantile and its latency in seconds.
    pub curve: Vec<(f64, f64)>,
}

/// Load of the load generator itself.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct GeneratorLoad {
    /// Number of threads.
    pub threads: usize,
    /// CPU utilisation of the threads, from 0 to 1.
    pub busy: f64,
    /// Share of the threads' time spent waiting for a CPU, if the system reports it.
    #[serde(default)]
    pub waited: f64,
    /// 99th percentile of the delay before sending a request.
    pub lag_p99_seconds: f64,
    /// Requests that were due while no connection was free.
    pub queued: u64,
}

/// Where requests to the origin were counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CountedBy {
    /// At the origin.
    Origin,
    /// At the edges, because the origin does not count.
    Edges,
    /// Nowhere: there are only claimed hit ratios.
    Nobody,
}

/// One region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionStats {
    /// The region's name.
    pub region: Region,
    /// Statistics summed over the region's edges.
    #[serde(flatten)]
    pub figures: TrafficStats,
    /// Each edge.
    pub edges: Vec<EdgeStats>,
}

/// One edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EdgeStats {
    /// Its name.
    pub edge: NodeName,
    /// Its statistics.
    #[serde(flatten)]
    pub figures: TrafficStats,
}

/// The statistics of an edge, a region or the entire run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrafficStats {
    /// Finished requests, including errors.
    pub requests: u64,
    /// Complete responses without an error.
    pub served: u64,
    /// Body bytes of the `served` responses.
    pub bytes: u64,
    /// Complete responses of any status and size: the basis of hit ratios.
    pub answered: u64,
    /// Body bytes of the `answered` responses.
    pub answered_bytes: u64,
    /// Requests retried because the edge had closed an idle connection.
    pub retried: u64,
    /// Distinct paths, counted separately at each edge, but once in a region cache.
    pub distinct: u64,
    /// Requests that reached the origin.
    pub origin_requests: Option<u64>,
    /// Body bytes that the origin sent.
    pub origin_bytes: Option<u64>,
    /// Responses with an error status or in an endless chain of redirects, which are neither hits nor misses.
    #[serde(default)]
    pub refused: u64,
    /// Error responses that came from upstream.
    #[serde(default)]
    pub relayed: u64,
    /// Measured: 1 - (requests to the origin - `relayed`) / (`answered` - `refused`). Absent for
    /// edges and regions that fetch for each other.
    pub hit_ratio: Option<f64>,
    /// The measured hit ratio by body bytes.
    pub byte_hit_ratio: Option<f64>,
    /// Claimed: hits and collapsed responses, as a share of all successful responses. Absent if none
    /// reports a cache status.
    pub claimed_hit_ratio: Option<f64>,
    /// The claimed outcomes.
    pub claimed: ClaimedCounts,
    /// Finished requests per second.
    pub requests_per_second: f64,
    /// Time from sending a request to the last byte of its response, for successful responses.
    pub latency_seconds: Option<Latency>,
    /// Errors by kind: `connect`, `broken`, `timeout`, `wrong-size`, `redirect-loop`, `status-404`
    /// and so on.
    pub errors: BTreeMap<String, u64>,
    /// An example path for each kind of error.
    #[serde(default)]
    pub error_examples: BTreeMap<String, String>,
}

/// Claimed outcomes by `Cache-Status` (RFC 9211).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimedCounts {
    /// `hit`, also at the owner in a region cache, or at a shield.
    pub hit: u64,
    /// `fwd` with `collapsed`: served by another request's fetch.
    pub collapsed: u64,
    /// `fwd`, by reason.
    pub forwarded: BTreeMap<ForwardReason, u64>,
    /// Responses without a usable cache status.
    pub nothing: u64,
}

/// Percentiles, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p99_9: f64,
    /// Maximum.
    pub max: f64,
}

/// What visitors saw.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VisitorStats {
    /// Visitors who came.
    pub visits: u64,
    /// Pages that they saw, also from their browser's cache.
    pub page_views: u64,
    /// Responses for pages, including redirects.
    pub pages: HitCounts,
    /// Responses for styles, scripts and images.
    pub assets: HitCounts,
    /// Time from the request for a page to the end of its last asset, without pages from a browser's cache.
    pub page_seconds: Option<Latency>,
    /// The URLs or folders with the most misses.
    pub top_misses: Vec<MissGroup>,
    /// An asset on another host, which was not requested.
    pub external_asset: Option<String>,
    /// Where the start page redirects to, if no page was reached.
    pub redirect: Option<String>,
    /// Requests that another region than the visitor's has served.
    #[serde(default)]
    pub moved_requests: u64,
    /// The same visits were made once before, to fill the caches.
    #[serde(default)]
    pub were_repeated: bool,
}

/// Successful responses of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HitCounts {
    /// All of them.
    pub responses: u64,
    /// Those that the cache reported as hits.
    pub hits: u64,
    /// Those that it reported as misses.
    pub misses: u64,
}

impl HitCounts {
    pub(crate) fn compute_hit_ratio(self) -> Option<f64> {
        fraction(self.hits, self.responses)
    }
}

/// Misses with one cause, for one URL or in one folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissGroup {
    /// A path without its query, or a folder with `*`.
    pub path: String,
    /// The cause, for people.
    pub cause: String,
    /// Their number.
    pub requests: u64,
}

impl Report {
    /// The hit ratio at the pace of the trace. Without TTLs, the pace changes nothing, and the
    /// measurement is the better figure.
    pub(crate) fn find_paced_hit_ratio(&self) -> Option<f64> {
        Some(self.real_pace.filter(|pace| pace.models_expiry)?.ratios.hit_ratio)
    }
}

impl TrafficStats {
    /// Number of failed requests.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The measured hit ratio, or else the claimed one. Zero if the origin got more requests than the cache.
    pub(crate) fn find_hit_ratio(&self) -> Option<f64> {
        Some(self.hit_ratio.or(self.claimed_hit_ratio)?.max(0.0))
    }

    /// For a part of a cluster whose requests to the origin are not those of its own clients.
    pub(crate) fn without_measured_ratios(self) -> Self {
        Self { hit_ratio: None, byte_hit_ratio: None, ..self }
    }

    /// Computes the statistics; `origin` is absent if requests were not counted there.
    pub(crate) fn new(
        counters: &EdgeCounters,
        distinct: u64,
        origin: Option<UpstreamCount>,
        seconds: f64,
    ) -> Self {
        let claimed = ClaimedCounts {
            hit: counters.hits,
            collapsed: counters.collapsed,
            forwarded: counters.forwarded.clone(),
            nothing: counters.unclaimed,
        };
        let examples =
            counters.examples.iter().map(|(kind, path)| (kind.to_string(), path.clone()));
        // Errors are neither hits nor misses, and neither are the requests to the origin that they
        // caused.
        let refused = counters.error_responses;
        let relayed = counters.relayed;
        let successful =
            (counters.responses - refused.responses, counters.response_bytes - refused.bytes);
        let cost = |count: UpstreamCount| count.requests.saturating_sub(relayed.responses);
        let cost_bytes = |count: UpstreamCount| Some(count.bytes?.saturating_sub(relayed.bytes));
        Self {
            requests: counters.requests,
            served: counters.served,
            bytes: counters.bytes,
            answered: counters.responses,
            answered_bytes: counters.response_bytes,
            retried: counters.retried,
            distinct,
            origin_requests: origin.map(|count| count.requests),
            origin_bytes: origin.and_then(|count| count.bytes),
            refused: refused.responses,
            relayed: relayed.responses,
            hit_ratio: origin.and_then(|count| saved_fraction(cost(count), successful.0)),
            byte_hit_ratio: origin
                .and_then(|count| saved_fraction(cost_bytes(count)?, successful.1)),
            // Caches leave the header out where they do not cache, so such a response is no hit.
            claimed_hit_ratio: fraction(claimed.hit + claimed.collapsed, successful.0)
                .filter(|_| counters.unclaimed < successful.0),
            claimed,
            requests_per_second: if seconds > 0.0 {
                counters.requests as f64 / seconds
            } else {
                0.0
            },
            latency_seconds: Latency::from_histogram(&counters.total_latency()),
            errors: counters
                .errors
                .iter()
                .map(|(kind, count)| (kind.to_string(), *count))
                .collect(),
            error_examples: examples.collect(),
        }
    }
}

impl Latency {
    pub(crate) fn from_histogram(micros: &Histogram<u64>) -> Option<Self> {
        let value_at = |quantile| micros.value_at_quantile(quantile) as f64 / 1e6;
        (!micros.is_empty()).then(|| Self {
            p50: value_at(0.5),
            p90: value_at(0.9),
            p99: value_at(0.99),
            p99_9: value_at(0.999),
            max: micros.max() as f64 / 1e6,
        })
    }
}

impl LatencyDistribution {
    /// One distribution for each outcome that occurred.
    pub(crate) fn by_outcome(counters: &EdgeCounters) -> Vec<Self> {
        let names = ["hit", "collapsed", "forwarded", "unclaimed"];
        let build = |(outcome, micros): (&str, &Histogram<u64>)| {
            let value_at = |share: &f64| (*share, micros.value_at_quantile(*share) as f64 / 1e6);
            Some(Self {
                outcome: outcome.to_owned(),
                answers: micros.len(),
                latency_seconds: Latency::from_histogram(micros)?,
                curve: QUANTILES.iter().map(value_at).collect(),
            })
        };
        names.into_iter().zip(&counters.latency).filter_map(build).collect()
    }
}

/// Quantiles of a distribution, denser in the tail, which matters most to users.
const QUANTILES: [f64; 22] = [
    0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.75, 0.8, 0.85, 0.9, 0.925, 0.95, 0.975, 0.99, 0.995,
    0.9975, 0.999, 0.9995, 0.9999, 1.0,
];

pub(crate) fn fraction(part: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| part as f64 / total as f64)
}

/// `1 - part / total`. Deliberately negative if there were more upstream requests than responses.
fn saved_fraction(part: u64, total: u64) -> Option<f64> {
    fraction(part, total).map(|share| 1.0 - share)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::TrafficStats;
    use crate::cache_status::{CacheClaim, ForwardReason};
    use crate::client::{RequestError, ResponseSummary};
    use crate::counters::{EdgeCounters, RequestTiming};
    use crate::upstream_counts::UpstreamCount;
    use crate::workload::{Job, ObjectKind};

    fn tally(claims: &[(u64, CacheClaim)], timeouts: u64) -> EdgeCounters {
        let mut tally = EdgeCounters::new();
        let (path, kind) = ("/".parse().unwrap(), ObjectKind::Cacheable);
        let job =
            Job { region: 0, edge: 0, path, size: None, key: 1, due: None, kind, logged: None };
        let times = |latency| {
            let (sent_at, lag) = (Instant::now(), Duration::ZERO);
            RequestTiming { sent_at, response_time: latency, latency, lag, queued: false }
        };
        for (at, (bytes, claim)) in (1_u64..).zip(claims) {
            let answer = ResponseSummary {
                ttl: None,
                upstream: None,
                status: http::StatusCode::OK,
                bytes: *bytes,
                claim: *claim,
                stale: false,
                relayed: false,
                retried: false,
                redirect: None,
            };
            tally.record(&job, times(Duration::from_millis(at)), Ok(answer));
        }
        for _ in 0..timeouts {
            tally.record(&job, times(Duration::from_secs(9)), Err(RequestError::Timeout));
        }
        tally
    }

    #[test]
    fn measured_and_claimed_ratios_differ() {
        let forwarded = CacheClaim::Forwarded(ForwardReason::UriMiss);
        let collapsed = CacheClaim::Collapsed(ForwardReason::UriMiss);
        let tally = tally(
            &[(100, forwarded), (100, collapsed), (100, CacheClaim::Hit), (700, CacheClaim::Hit)],
            1,
        );
        let figures = TrafficStats::new(
            &tally,
            3,
            Some(UpstreamCount { requests: 1, bytes: Some(100), unsent: 0 }),
            2.0,
        );
        assert_eq!(figures.hit_ratio, Some(0.75));
        assert_eq!(figures.byte_hit_ratio, Some(0.9));
        assert_eq!(figures.claimed_hit_ratio, Some(0.75));
        assert_eq!((figures.requests, figures.served, figures.failed()), (5, 4, 1));
        assert_eq!(figures.requests_per_second, 2.5);
        let latency = figures.latency_seconds.unwrap();
        assert!((latency.p50 - 0.002).abs() < 1e-5 && (latency.max - 0.004).abs() < 1e-5);
    }

    #[test]
    fn unmeasured_values_are_absent() {
        let silent = TrafficStats::new(&tally(&[(1, CacheClaim::Unknown)], 0), 1, None, 1.0);
        assert_eq!((silent.hit_ratio, silent.byte_hit_ratio), (None, None));
        assert_eq!((silent.origin_requests, silent.claimed_hit_ratio), (None, None));

        let nothing = TrafficStats::new(&tally(&[], 3), 1, Some(UpstreamCount::default()), 1.0);
        assert_eq!((nothing.hit_ratio, nothing.claimed_hit_ratio), (None, None));
        assert_eq!(nothing.latency_seconds, None, "no answer: no hit ratio of 100 %");
    }

    #[test]
    fn more_upstream_requests_than_answers_give_a_negative_ratio() {
        let figures = TrafficStats::new(
            &tally(&[(10, CacheClaim::Hit)], 0),
            1,
            Some(UpstreamCount { requests: 3, bytes: Some(10), unsent: 0 }),
            1.0,
        );
        assert_eq!((figures.hit_ratio, figures.byte_hit_ratio), (Some(-2.0), Some(0.0)));
    }
}
