//! Adds up the series of all edges, for the charts.
//!
//! # Invariants
//! - Percentiles come from the sum of the histograms, never from other percentiles.
//! - An edge that fails is listed and left out.
//! - Requests that fail at front doors count too, but for no site or region, which are not known.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_control_wire::series::{
    EdgeSeries, ResponseKind, SAMPLE_SECONDS, SeriesRange, SeriesStep,
};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::edges::{Edge, Unreachable, build_target, call_edges};
use crate::memo::Memo;

const TIMEOUT: Duration = Duration::from_millis(1_500);
/// Max sites in the list.
const MAX_SITES: usize = 200;

/// The responses to clients over time. Times are seconds since 1970.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SeriesView {
    range: SeriesRange,
    /// Seconds from one point to the next.
    step: u64,
    site: Option<String>,
    region: Option<String>,
    /// The 200 busiest sites, whichever was asked for.
    sites: BTreeSet<String>,
    /// All regions, whichever was asked for.
    regions: BTreeSet<String>,
    /// The number of edges whose counts are included.
    edges: usize,
    /// The edges whose counts are not.
    missing: Vec<Unreachable>,
    /// Earlier points are incomplete: an edge has started then, or has dropped older counts.
    complete_from: u64,
    /// Oldest first, without gaps.
    points: Vec<SeriesPoint>,
    /// The whole range.
    total: SeriesPoint,
    /// The whole range, by region.
    by_region: BTreeMap<String, SeriesPoint>,
}

/// The counts of a period.
#[derive(Debug, Serialize, JsonSchema)]
struct SeriesPoint {
    /// Its start.
    at: u64,
    /// Its length. The last point may be shorter than a step.
    seconds: u64,
    requests: u64,
    /// They add up to `requests`. `hit` is fresh from the cache, or shared with another request's
    /// fetch. `stale` includes copies that replace an error. `miss` found no usable response, and
    /// `bypass` skipped the cache. `local` came from the edge itself, such as a redirect. `error`
    /// is any status of 500 or more, and `abandoned` means that the client left first.
    results: BTreeMap<ResponseKind, u64>,
    /// Further requests that still wait for a response, after at least 5 s. Only in the newest point
    /// and in totals.
    waiting: u64,
    /// Body bytes sent to clients.
    client_bytes: u64,
    /// Body bytes received from origins.
    origin_bytes: u64,
    /// By status code; uncommon codes are `other`, and errors of front doors `5xx`.
    statuses: BTreeMap<String, u64>,
    /// The time to first byte at the edges, in milliseconds; `null` without requests.
    ttfb_ms: Option<FirstBytePercentiles>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct FirstBytePercentiles {
    p50: f64,
    p95: f64,
    p99: f64,
}

impl SeriesPoint {
    fn new(sum: &SeriesStep, start: u64, end: u64) -> Self {
        let find = |share| sum.find_quantile(share).map(|micros| micros.round() / 1_000.0);
        let find_all =
            || Some(FirstBytePercentiles { p50: find(0.5)?, p95: find(0.95)?, p99: find(0.99)? });
        Self {
            at: start,
            seconds: end.saturating_sub(start),
            requests: sum.count(&ResponseKind::ALL),
            results: ResponseKind::ALL.map(|kind| (kind, sum.count(&[kind]))).into(),
            waiting: sum.waiting,
            client_bytes: sum.client_bytes,
            origin_bytes: sum.origin_bytes,
            statuses: sum.statuses.clone(),
            ttfb_ms: find_all(),
        }
    }
}

/// The response of one edge.
#[derive(Debug)]
pub(crate) struct EdgeResponse {
    pub(crate) edge: String,
    pub(crate) region: String,
    pub(crate) series: Result<EdgeSeries, String>,
}

/// Fetches the series of the edges.
#[derive(Debug)]
pub struct SeriesSource {
    responses: Memo<Vec<EdgeResponse>>,
    /// By seconds since 1970. Front doors remember only the last ones.
    front_failures: Mutex<BTreeMap<u64, u64>>,
}

impl Default for SeriesSource {
    fn default() -> Self {
        let responses = Memo::new(Duration::from_secs(SAMPLE_SECONDS));
        Self { responses, front_failures: Mutex::default() }
    }
}

impl SeriesSource {
    /// Keeps the `front_failures` of a tick for a day.
    pub fn record_failures(&self, failures: &BTreeMap<u64, u64>) {
        let now = sys::wall().as_secs();
        let mut all = self.front_failures.lock();
        *all = all.split_off(&now.saturating_sub(SeriesRange::Day.seconds()));
        for (second, count) in failures.range(..=now) {
            let known = all.entry(*second).or_default();
            *known = (*known).max(*count);
        }
    }

    /// The responses of all edges. They are fetched once for each sample, a second after it is due.
    pub(crate) async fn fetch(
        &self,
        cluster: &Cluster,
        range: SeriesRange,
        site: Option<&str>,
    ) -> Arc<Vec<EdgeResponse>> {
        let mut parameters = BTreeMap::from([("range", range.name().to_owned())]);
        parameters.extend(site.map(|site| ("site", site.to_owned())));
        let target = build_target("/v1/series", &parameters);
        let sample = sys::wall().as_secs().saturating_sub(1) / SAMPLE_SECONDS;
        let count = cluster.nodes.len(); // it grows while the cluster is being discovered
        let edges = cluster.connect_edges(Scope::Read, TIMEOUT);
        self.responses
            .get(&format!("{sample} {count} {target}"), fetch_series(&edges, &target))
            .await
    }

    /// The charts for `site` and `region`, or for all.
    pub async fn fetch_view(
        &self,
        cluster: &Cluster,
        range: SeriesRange,
        site: Option<String>,
        region: Option<String>,
    ) -> Result<SeriesView, Problem> {
        let responses = self.fetch(cluster, range, site.as_deref()).await;
        let lacks_site = |response: &EdgeResponse| {
            response.series.as_ref().is_ok_and(|series| series.complete_from.is_none())
        };
        let unknown = if region
            .as_ref()
            .is_some_and(|region| responses.iter().all(|it| it.region != *region))
        {
            "is in this region"
        } else if responses.iter().all(lacks_site) {
            "has this site"
        } else {
            ""
        };
        if !unknown.is_empty() && !responses.is_empty() {
            return Err(Problem::new(Code::NotFound, format!("no edge {unknown}")));
        }
        let failures = self.front_failures.lock();
        let failures = (site.is_none() && region.is_none()).then_some(&*failures);
        let view = merge_series(&responses, failures, range, region, sys::wall().as_secs());
        Ok(SeriesView { site, ..view })
    }
}

pub(crate) async fn fetch_series(edges: &[Edge], target: &str) -> Vec<EdgeResponse> {
    let responses = call_edges(edges, |edge| edge.api.get(target)).await;
    let responses =
        responses.into_iter().zip(edges).map(|((edge, series), Edge { region, .. })| {
            EdgeResponse {
                edge,
                region: region.clone(),
                series: series.map_err(|error| error.to_string()),
            }
        });
    responses.collect()
}

fn merge_series(
    responses: &[EdgeResponse],
    front_failures: Option<&BTreeMap<u64, u64>>,
    range: SeriesRange,
    region: Option<String>,
    now: u64,
) -> SeriesView {
    let selected =
        || responses.iter().filter(|it| region.as_ref().is_none_or(|region| it.region == *region));
    let answered = || selected().filter_map(|it| Some((&it.region, it.series.as_ref().ok()?)));
    // The median, so that one edge with a wrong clock does not move the charts.
    let mut ends: Vec<u64> =
        answered().filter_map(|(_, it)| it.complete_from.and(Some(it.until))).collect();
    ends.sort_unstable();
    let until = ends.get(ends.len() / 2).copied().unwrap_or(now - now % SAMPLE_SECONDS);
    let start = range.find_start(until);
    let starts = (0..range.seconds() / range.step()).map(|index| start + index * range.step());
    let mut steps: BTreeMap<_, _> = starts.map(|at| (at, SeriesStep::default())).collect();
    let mut total = SeriesStep::default();
    let mut by_region = BTreeMap::<&String, SeriesStep>::new();
    for (region, series) in answered() {
        let of_region = by_region.entry(region).or_default();
        for step in &series.steps {
            if let Some(sum) = steps.get_mut(&step.at) {
                sum.add(step);
                of_region.add(step);
                total.add(step);
            }
        }
    }
    for (second, count) in front_failures.into_iter().flat_map(|all| all.range(start..until)) {
        let step = SeriesStep {
            results: [(ResponseKind::Error, *count)].into(),
            statuses: [("5xx".to_owned(), *count)].into(),
            ..SeriesStep::default()
        };
        if let Some(sum) = steps.get_mut(&(second - second % range.step())) {
            sum.add(&step);
            total.add(&step);
        }
    }
    let missing = selected().filter_map(|it| {
        Some(Unreachable { edge: it.edge.clone(), error: it.series.as_ref().err()?.clone() })
    });
    let complete_from = answered().filter_map(|(_, series)| series.complete_from).max();
    let to_point = |(at, sum): (&u64, _)| SeriesPoint::new(sum, *at, until.min(at + range.step()));
    let to_total = |sum| SeriesPoint::new(sum, start, until);
    SeriesView {
        range,
        step: range.step(),
        site: None,
        sites: list_busiest(responses),
        regions: responses.iter().map(|it| it.region.clone()).collect(),
        edges: answered().count(),
        missing: missing.collect(),
        complete_from: complete_from.unwrap_or(until).max(start),
        points: steps.iter().map(to_point).collect(),
        total: to_total(&total),
        by_region: by_region
            .iter()
            .map(|(region, sum)| ((*region).clone(), to_total(sum)))
            .collect(),
        region: region.clone(),
    }
}

fn list_busiest(responses: &[EdgeResponse]) -> BTreeSet<String> {
    let mut sums = BTreeMap::<&String, u64>::new();
    for (site, requests) in
        responses.iter().flat_map(|it| &it.series).flat_map(|series| &series.sites)
    {
        let sum = sums.entry(site).or_default();
        *sum = sum.saturating_add(*requests);
    }
    let mut sites = Vec::from_iter(sums);
    sites.sort_by_key(|(_, requests)| Reverse(*requests));
    sites.into_iter().take(MAX_SITES).map(|(site, _)| site.clone()).collect()
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::series::{BUCKETS, find_bucket};

    use super::*;

    fn respond(region: &str, until: u64, requests: u64, millis: u64) -> EdgeResponse {
        let mut first_byte = vec![0; BUCKETS];
        first_byte[find_bucket(Duration::from_millis(millis))] = requests;
        let results = [(ResponseKind::Hit, requests)].into();
        let step =
            SeriesStep { at: until - until % 60, results, first_byte, ..SeriesStep::default() };
        let series = EdgeSeries {
            until,
            complete_from: Some(0),
            steps: vec![step],
            ..EdgeSeries::default()
        };
        EdgeResponse { edge: region.to_owned(), region: region.to_owned(), series: Ok(series) }
    }

    #[test]
    fn adds_histograms_and_survives_old_edges_and_wrong_clocks() {
        let responses = [
            respond("fra", 7_210, 980, 1),
            respond("iad", 7_210, 20, 400),
            respond("ahead", 99_999, 5, 1),
            EdgeResponse { series: Err("old".to_owned()), ..respond("old", 0, 0, 0) },
        ];
        let view = merge_series(&responses, None, SeriesRange::Hour, None, 0);
        let last = view.points.last().unwrap();
        assert_eq!(
            (view.points.len(), last.at, last.seconds, last.requests),
            (60, 7_200, 10, 1_000)
        );
        // Averages of the edges' percentiles would be 200 ms, or 9 ms if weighted.
        let FirstBytePercentiles { p50, p95, p99 } = view.total.ttfb_ms.unwrap();
        assert!(p50 < 1.1 && p95 < 1.1 && (393.0..525.0).contains(&p99), "{p50} {p95} {p99}");
        assert_eq!(view.missing.iter().map(|it| &*it.edge).collect::<Vec<_>>(), ["old"]);
        let view = merge_series(&responses, None, SeriesRange::Hour, Some("iad".to_owned()), 0);
        assert_eq!((view.total.requests, view.missing.len(), view.regions.len()), (20, 0, 4));
    }
}
