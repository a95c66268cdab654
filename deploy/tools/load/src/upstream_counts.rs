//! Upstream requests of each edge, as counted by the origin or the edges.
//!
//! The origin's count is preferred, because it is independent of the edges. Otherwise the edges'
//! counters are used, and the report notes this.
//!
//! # Invariants
//! - A request to a shield is not one to the origin: the shield counts what it passes on.
//! - Only differences are used, so requests before the run are excluded.
//! - Other traffic through the same edges during the run cannot be separated; requests that reach
//!   the origin in other ways are counted separately.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use http::uri::PathAndQuery;
use meridian_control_wire::edge_admin::StoreView;
use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};
use serde::Deserialize;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::client::fetch_admin;
use crate::endpoint::Endpoint;
use crate::error::LoadError;
use crate::options::{CacheSettings, EdgeTarget, Options, OriginStatsUrl};

/// Max size of an admin response: the status of an edge with thousands of sites.
const MAX_RESPONSE_SIZE: usize = 16 << 20;

/// Timeout of an admin request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// After the run, counters are polled at this interval until they stop changing.
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);

/// Max wait for the counters to stop changing, because there may be other traffic.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The starts of the labels of `edge_fetch_errors_total` for attempts that got no connection. A proxy in
/// front of a stopped origin, such as Docker's, accepts one and closes it.
const CONNECT_ERRORS: [&str; 5] =
    ["connection_refused", "connection_terminated", "connection_timeout", "dns_", "tls_"];

/// Upstream traffic of one edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct UpstreamCount {
    pub(crate) requests: u64,
    /// Absent if bytes are not counted.
    #[serde(rename = "body_bytes", default)]
    pub(crate) bytes: Option<u64>,
    /// Attempts that got no connection. An edge's counter includes them in `requests`; a difference
    /// of two counts does not.
    #[serde(skip)]
    pub(crate) unsent: u64,
}

/// Where requests are counted.
#[derive(Debug)]
pub(crate) enum CounterSource {
    /// Origins, and how often their counts were read.
    Origins(Vec<OriginStatsUrl>, AtomicU64),
    /// Admin listeners of edges, by name.
    Edges(Vec<(String, Endpoint)>),
    /// No counters are available.
    Unavailable,
}

/// The values of all counters at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CounterSnapshot {
    by_edge: BTreeMap<String, UpstreamCount>,
    /// Requests without a known edge.
    unattributed: UpstreamCount,
}

/// An origin's response to `GET /v1/requests`.
#[derive(Deserialize)]
struct OriginRequests {
    #[serde(flatten)]
    total: UpstreamCount,
    #[serde(default)]
    by: BTreeMap<String, UpstreamCount>,
}

impl CounterSource {
    pub(crate) fn from_options(options: &Options) -> Self {
        if !options.origins.is_empty() {
            return Self::Origins(options.origins.clone(), AtomicU64::new(0));
        }
        let edges = options.list_edges();
        let admins =
            edges.filter_map(|(_, edge)| Some((edge.name.to_string(), edge.admin.clone()?)));
        let admins = Vec::from_iter(admins);
        if admins.is_empty() { Self::Unavailable } else { Self::Edges(admins) }
    }

    /// Reads all counters.
    pub(crate) async fn read(&self) -> Result<CounterSnapshot, LoadError> {
        let mut snapshot = CounterSnapshot::default();
        match self {
            Self::Origins(origins, read_count) => {
                let number = read_count.fetch_add(1, Ordering::Relaxed) + 1;
                for origin in origins {
                    snapshot.add_origin(&fetch_origin_counts(origin, number).await?);
                }
            }
            Self::Edges(edges) => {
                for (name, admin) in edges {
                    snapshot.by_edge.insert(name.clone(), fetch_edge_counts(admin).await?);
                }
            }
            Self::Unavailable => {}
        }
        Ok(snapshot)
    }

    /// Reads all counters when they have stopped changing: an origin may count a request slightly
    /// after the client has its last byte.
    pub(crate) async fn read_settled(&self) -> Result<CounterSnapshot, LoadError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut ticker = interval(SETTLE_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticker.tick().await; // the first tick is immediate
        let mut last = self.read().await?;
        loop {
            ticker.tick().await;
            let snapshot = self.read().await?;
            if snapshot == last || Instant::now() >= deadline {
                return Ok(snapshot);
            }
            last = snapshot;
        }
    }
}

impl CounterSnapshot {
    fn add_origin(&mut self, counted: &OriginRequests) {
        let mut named = UpstreamCount::default();
        for (edge, count) in &counted.by {
            let sum = self.by_edge.entry(edge.clone()).or_default();
            *sum = sum.plus(*count);
            named = named.plus(*count);
        }
        self.unattributed = self.unattributed.plus(counted.total.minus(named).unwrap_or_default());
    }

    /// Total since `before`; `None` if the counters were reset.
    pub(crate) fn total_since(&self, before: &Self) -> Option<UpstreamCount> {
        let all = |snapshot: &Self| {
            snapshot.by_edge.values().fold(snapshot.unattributed, |sum, count| sum.plus(*count))
        };
        all(self).minus(all(before))
    }

    /// Requests of `edge` since `before`; `None` if the counters were reset by a restart.
    pub(crate) fn edge_since(&self, before: &Self, edge: &str) -> Option<UpstreamCount> {
        let count = |snapshot: &Self| snapshot.by_edge.get(edge).copied().unwrap_or_default();
        count(self).minus(count(before))
    }

    /// Requests since `before` that did not come from `edges`; zero if the counters were reset.
    pub(crate) fn others_since(&self, before: &Self, edges: &[&str]) -> u64 {
        let count_others = |snapshot: &Self| -> u64 {
            let others =
                snapshot.by_edge.iter().filter(|(name, _)| !edges.contains(&name.as_str()));
            others.map(|(_, count)| count.requests).sum::<u64>() + snapshot.unattributed.requests
        };
        count_others(self).saturating_sub(count_others(before))
    }
}

impl Default for UpstreamCount {
    fn default() -> Self {
        Self { requests: 0, bytes: Some(0), unsent: 0 }
    }
}

impl UpstreamCount {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            bytes: self.bytes.zip(other.bytes).map(|(own, other)| own + other),
            unsent: self.unsent + other.unsent,
        }
    }

    fn minus(self, before: Self) -> Option<Self> {
        let bytes = self.bytes.zip(before.bytes).map(|(now, before)| now.checked_sub(before));
        let bytes = match bytes {
            Some(None) => return None,
            Some(known) => known,
            None => None,
        };
        let unsent = self.unsent.checked_sub(before.unsent)?;
        let requests = self.requests.checked_sub(before.requests)?.saturating_sub(unsent);
        Some(Self { requests, bytes, unsent })
    }
}

/// Reads the counts of an origin. `read_count` is the number of reads so far, including this one.
async fn fetch_origin_counts(
    origin: &OriginStatsUrl,
    read_count: u64,
) -> Result<OriginRequests, LoadError> {
    let OriginStatsUrl { server, path } = origin;
    let what = "the origin's request counts";
    let to_error = |reason| LoadError::Admin { what, url: server.clone(), reason };
    let body =
        fetch_admin(server, path, MAX_RESPONSE_SIZE, ADMIN_TIMEOUT).await.map_err(to_error)?;
    if let Some(requests) = parse_stub_status(&body) {
        // nginx also counts our own requests for its status page.
        let total =
            UpstreamCount { requests: requests.saturating_sub(read_count), bytes: None, unsent: 0 };
        return Ok(OriginRequests { total, by: BTreeMap::new() });
    }
    serde_json::from_slice(&body).map_err(|error| to_error(error.to_string()))
}

/// Parses the number of requests from nginx's `stub_status`: the third number in the line after
/// `server accepts handled requests`.
fn parse_stub_status(body: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(body).ok()?;
    let (_, counts) = text.split_once("accepts handled requests")?;
    counts.split_whitespace().nth(2)?.parse().ok()
}

/// Leaves out the other regions that cannot take part in the run, and the admin listeners of edges
/// that are down, if the run can do without them.
pub(crate) async fn select_counted_edges(options: &mut Options) {
    let is_steered = options.is_steered();
    if !is_steered && !options.other_regions.is_empty() {
        let edges = Vec::from_iter(options.regions.iter().flat_map(|region| &region.edges));
        let shields = fetch_shields(&edges).await;
        let is_shield = |edge: &EdgeTarget| shields.contains_key(edge.name.as_str());
        options.other_regions.retain(|region| region.edges.iter().any(is_shield));
    }
    let own = options.regions.iter_mut().filter(|_| is_steered);
    let optional = own.chain(&mut options.other_regions).flat_map(|region| &mut region.edges);
    let optional = Vec::from_iter(optional);
    let statuses = join_all(optional.iter().map(|edge| find_edge_status(edge))).await;
    // If none responds, the first read reports why.
    if is_steered && statuses.iter().all(Option::is_none) {
        return;
    }
    for (edge, _) in optional.into_iter().zip(statuses).filter(|(_, status)| status.is_none()) {
        edge.admin = None;
    }
}

async fn find_edge_status(edge: &EdgeTarget) -> Option<EdgeStatus> {
    fetch_edge_status(edge.admin.as_ref()?).await.ok()
}

/// The shields of `edges` by name, each with the attempts that it has got from them so far.
pub(crate) async fn fetch_shields(edges: &[&EdgeTarget]) -> BTreeMap<String, u64> {
    let statuses = join_all(edges.iter().map(|edge| find_edge_status(edge))).await;
    let upstreams = statuses.into_iter().flatten().flat_map(|status| status.origins);
    let mut shields = BTreeMap::new();
    for shield in upstreams.filter(|upstream| upstream.shield) {
        *shields.entry(shield.name).or_default() += shield.attempts;
    }
    shields
}

/// The size of the edges' caches, and whether they already have content, if all edges report it.
/// The smallest cache is used.
pub(crate) async fn fetch_cache_settings(options: &Options) -> Option<(CacheSettings, bool)> {
    let mut min_capacity = u64::MAX;
    let mut is_warm = false;
    let mut disks = Vec::new();
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        let path = PathAndQuery::from_static("/v1/store");
        let body = fetch_admin(edge.admin.as_ref()?, &path, MAX_RESPONSE_SIZE, ADMIN_TIMEOUT)
            .await
            .ok()?;
        let store: StoreView = serde_json::from_slice(&body).ok()?;
        let disk =
            fetch_edge_status(edge.admin.as_ref()?).await.ok().and_then(|status| status.disk);
        min_capacity = min_capacity.min(store.capacity);
        is_warm |= store.urls > 0 || disk.as_ref().is_some_and(|disk| disk.urls > 0);
        disks.push(disk.map(|disk| disk.capacity_bytes));
    }
    let settings = CacheSettings {
        policy: CacheSettings::EDGE_POLICY,
        memory: Some(min_capacity),
        overhead: CacheSettings::EDGE_OVERHEAD,
        disk: disks.into_iter().min().flatten(),
    };
    Some((settings, is_warm))
}

/// The highest number of purges that any edge reports as applied.
pub(crate) async fn fetch_purge_count(options: &Options) -> u64 {
    let mut max = 0;
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        let Some(admin) = &edge.admin else { continue };
        let status = fetch_edge_status(admin).await;
        max = max.max(status.map_or(0, |status| status.purges.applied));
    }
    max
}

/// The requests that all edges have sent upstream, by cause; `None` if an edge does not respond.
pub(crate) async fn read_miss_causes(options: &Options) -> Option<BTreeMap<String, u64>> {
    let mut causes = BTreeMap::new();
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        for (cause, count) in fetch_edge_status(edge.admin.as_ref()?).await.ok()?.requests.by_cause
        {
            *causes.entry(cause).or_default() += count;
        }
    }
    Some(causes)
}

/// The misses since the snapshot `before`, by cause.
pub(crate) async fn count_causes_since(
    options: &Options,
    before: Option<BTreeMap<String, u64>>,
) -> Option<BTreeMap<String, u64>> {
    subtract_causes(read_miss_causes(options).await?, &before?)
}

/// The increase per cause, omitting zeros; `None` if a restart has reset the counters.
fn subtract_causes(
    mut after: BTreeMap<String, u64>,
    before: &BTreeMap<String, u64>,
) -> Option<BTreeMap<String, u64>> {
    for (cause, earlier) in before {
        let count = after.entry(cause.clone()).or_default();
        *count = count.checked_sub(*earlier)?;
    }
    after.retain(|_, count| *count > 0);
    Some(after)
}

async fn fetch_edge_counts(admin: &Endpoint) -> Result<UpstreamCount, LoadError> {
    let upstreams = fetch_edge_status(admin).await?.origins;
    let (shields, origins): (Vec<_>, Vec<_>) =
        upstreams.into_iter().partition(|upstream| upstream.shield);
    // A replay follows an attempt on a connection that the origin had closed.
    let attempts =
        origins.iter().map(|origin| origin.attempts.saturating_sub(origin.replays)).sum();
    let bytes = origins.iter().map(|origin| origin.body_bytes).sum();
    let has_failures = origins.iter().any(|origin| origin.failures > 0);
    let unsent = if has_failures { fetch_connect_errors(admin, &shields).await? } else { 0 };
    Ok(UpstreamCount { requests: attempts, bytes: Some(bytes), unsent })
}

/// Only the metrics have the failures of an edge by their cause.
async fn fetch_connect_errors(
    admin: &Endpoint,
    shields: &[OriginStatus],
) -> Result<u64, LoadError> {
    let to_error =
        |reason| LoadError::Admin { what: "the edge's metrics", url: admin.clone(), reason };
    let path = PathAndQuery::from_static("/metrics");
    let body =
        fetch_admin(admin, &path, MAX_RESPONSE_SIZE, ADMIN_TIMEOUT).await.map_err(to_error)?;
    let parse_line = |line: &str| {
        let labels = line.strip_prefix("edge_fetch_errors_total{upstream=\"")?;
        let (upstream, error) = labels.split_once("\",error=\"")?;
        if shields.iter().any(|shield| shield.name == upstream) {
            return None;
        }
        CONNECT_ERRORS.iter().find(|start| error.starts_with(**start))?;
        error.rsplit(' ').next()?.parse::<u64>().ok()
    };
    Ok(String::from_utf8_lossy(&body).lines().filter_map(parse_line).sum())
}

/// The status of an edge from its admin listener.
pub(crate) async fn fetch_edge_status(admin: &Endpoint) -> Result<EdgeStatus, LoadError> {
    let what = "the edge's counters";
    let path = PathAndQuery::from_static("/v1/status");
    let to_error = |reason| LoadError::Admin { what, url: admin.clone(), reason };
    let body =
        fetch_admin(admin, &path, MAX_RESPONSE_SIZE, ADMIN_TIMEOUT).await.map_err(to_error)?;
    serde_json::from_slice(&body).map_err(|error| to_error(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{
        CounterSnapshot, OriginRequests, UpstreamCount, parse_stub_status, subtract_causes,
    };

    #[test]
    fn causes_count_from_the_start_of_the_run() {
        let causes = |rows: &[(&str, u64)]| -> BTreeMap<String, u64> {
            rows.iter().map(|(cause, count)| ((*cause).to_owned(), *count)).collect()
        };
        let before = causes(&[("first", 5), ("rule", 2)]);
        let after = causes(&[("first", 8), ("rule", 2), ("expired", 1)]);
        assert_eq!(subtract_causes(after, &before), Some(causes(&[("first", 3), ("expired", 1)])));
        assert_eq!(subtract_causes(causes(&[("first", 9)]), &before), None, "a restart");
    }

    fn reading(json: &str) -> CounterSnapshot {
        let counted: OriginRequests = serde_json::from_str(json).unwrap();
        let mut reading = CounterSnapshot::default();
        reading.add_origin(&counted);
        reading
    }

    #[test]
    fn computes_differences_by_edge() {
        let before = reading(
            r#"{"path":null,"requests":5,"body_bytes":50,
                "by":{"fra-1":{"requests":2,"body_bytes":20}}}"#,
        );
        let after = reading(
            r#"{"path":null,"requests":16,"body_bytes":150,
                "by":{"fra-1":{"requests":6,"body_bytes":60},"iad-1":{"requests":5,"body_bytes":9},
                "probe":{"requests":1,"body_bytes":1}}}"#,
        );
        let count =
            |requests, bytes| Some(UpstreamCount { requests, bytes: Some(bytes), unsent: 0 });
        assert_eq!(after.total_since(&before), count(11, 100));
        assert_eq!(after.edge_since(&before, "fra-1"), count(4, 40));
        assert_eq!(after.edge_since(&before, "iad-1"), count(5, 9));
        assert_eq!(after.edge_since(&before, "nrt-1"), count(0, 0));
        // 11 more in total, 9 of them from the two edges.
        assert_eq!(after.others_since(&before, &["fra-1", "iad-1"]), 2);
        assert_eq!(before.edge_since(&after, "fra-1"), None, "the counts have gone back");
    }

    #[test]
    fn nginx_counts_requests_but_no_bytes() {
        let text =
            b"Active connections: 1 \nserver accepts handled requests\n 10 10 23 \nReading: 0";
        assert_eq!(parse_stub_status(text), Some(23));
        assert_eq!(parse_stub_status(b"{}"), None);
        let blind = |requests| UpstreamCount { requests, bytes: None, unsent: 0 };
        assert_eq!(blind(9).minus(blind(4)), Some(blind(5)));
        assert_eq!(blind(4).minus(blind(9)), None);
    }
}
