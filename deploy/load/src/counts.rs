//! Upstream requests of each edge, as counted by the origin or the edges.
//!
//! The origin's count is preferred, because it is independent of the edges. Otherwise the edges'
//! counters are used, and the report says so.
//!
//! # Invariants
//! - Only differences are used, so earlier requests do not count.
//! - Other traffic through the same edges during the run cannot be separated; requests that reach
//!   the origin in other ways are counted separately.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_control_wire::edge_admin::StoreView;
use meridian_control_wire::edge_status::EdgeStatus;
use serde::Deserialize;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::client::fetch;
use crate::endpoint::Endpoint;
use crate::error::LoadError;
use crate::options::{Counts, Options, Stores};

/// Size limit of an admin answer: the status of an edge with thousands of sites.
const LARGEST: usize = 16 << 20;

/// Time limit of an admin answer.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// After the run, counters are read at this interval until they stop changing, ...
const SETTLE_STEP: Duration = Duration::from_millis(50);

/// ... but no longer than this, because there may be other traffic.
const SETTLE: Duration = Duration::from_secs(2);

/// Upstream traffic of one edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct Count {
    pub(crate) requests: u64,
    /// Absent if bytes are not counted.
    #[serde(rename = "body_bytes", default)]
    pub(crate) bytes: Option<u64>,
}

/// Where requests are counted.
#[derive(Debug)]
pub(crate) enum Counter {
    /// Origins, and how often their counts were read.
    Origins(Vec<Counts>, AtomicU64),
    /// Admin listeners of edges, by name.
    Edges(Vec<(String, Endpoint)>),
    /// Nowhere.
    Nobody,
}

/// One reading.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    by: BTreeMap<String, Count>,
    /// Requests without a known edge.
    rest: Count,
}

/// The answer of an origin to `GET /v1/requests`.
#[derive(Deserialize)]
struct OriginRequests {
    #[serde(flatten)]
    total: Count,
    #[serde(default)]
    by: BTreeMap<String, Count>,
}

impl Counter {
    pub(crate) fn of(options: &Options) -> Self {
        if !options.origins.is_empty() {
            return Self::Origins(options.origins.clone(), AtomicU64::new(0));
        }
        let edges = options.regions.iter().flat_map(|region| &region.edges);
        let admins: Option<Vec<_>> = edges
            .map(|edge| edge.admin.clone().map(|admin| (edge.name.to_string(), admin)))
            .collect();
        admins.map_or(Self::Nobody, Self::Edges)
    }

    /// Reads all counters.
    pub(crate) async fn read(&self) -> Result<Reading, LoadError> {
        let mut reading = Reading::default();
        match self {
            Self::Origins(origins, readings) => {
                let number = readings.fetch_add(1, Ordering::Relaxed) + 1;
                for origin in origins {
                    reading.add_origin(&origin_requests(origin, number).await?);
                }
            }
            Self::Edges(edges) => {
                for (name, admin) in edges {
                    reading.by.insert(name.clone(), edge_counters(admin).await?);
                }
            }
            Self::Nobody => {}
        }
        Ok(reading)
    }

    /// Reads all counters when they have stopped changing: an origin may count a request slightly
    /// after the client has its last byte.
    pub(crate) async fn read_settled(&self) -> Result<Reading, LoadError> {
        let end = Instant::now() + SETTLE;
        let mut pace = interval(SETTLE_STEP);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        pace.tick().await; // the first tick is immediate
        let mut last = self.read().await?;
        loop {
            pace.tick().await;
            let reading = self.read().await?;
            if reading == last || Instant::now() >= end {
                return Ok(reading);
            }
            last = reading;
        }
    }
}

impl Reading {
    fn add_origin(&mut self, counted: &OriginRequests) {
        let mut named = Count::default();
        for (edge, count) in &counted.by {
            let sum = self.by.entry(edge.clone()).or_default();
            *sum = sum.plus(*count);
            named = named.plus(*count);
        }
        self.rest = self.rest.plus(counted.total.minus(named).unwrap_or_default());
    }

    /// Total since `before`; `None` if the counters were reset.
    pub(crate) fn all_since(&self, before: &Self) -> Option<Count> {
        let all =
            |reading: &Self| reading.by.values().fold(reading.rest, |sum, one| sum.plus(*one));
        all(self).minus(all(before))
    }

    /// Requests of `edge` since `before`; `None` if the counters were reset by a restart.
    pub(crate) fn since(&self, before: &Self, edge: &str) -> Option<Count> {
        let count = |reading: &Self| reading.by.get(edge).copied().unwrap_or_default();
        count(self).minus(count(before))
    }

    /// Requests of all others than `edges` since `before`; zero if the counters were reset.
    pub(crate) fn others_since(&self, before: &Self, edges: &[&str]) -> u64 {
        let of = |reading: &Self| -> u64 {
            let strangers = reading.by.iter().filter(|(name, _)| !edges.contains(&name.as_str()));
            strangers.map(|(_, count)| count.requests).sum::<u64>() + reading.rest.requests
        };
        of(self).saturating_sub(of(before))
    }
}

impl Default for Count {
    fn default() -> Self {
        Self { requests: 0, bytes: Some(0) }
    }
}

impl Count {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            bytes: self.bytes.zip(other.bytes).map(|(one, other)| one + other),
        }
    }

    fn minus(self, before: Self) -> Option<Self> {
        let bytes = self.bytes.zip(before.bytes).map(|(now, before)| now.checked_sub(before));
        let bytes = match bytes {
            Some(None) => return None,
            Some(known) => known,
            None => None,
        };
        Some(Self { requests: self.requests.checked_sub(before.requests)?, bytes })
    }
}

/// Reads the counts of an origin, for the `reading`th time.
async fn origin_requests(origin: &Counts, reading: u64) -> Result<OriginRequests, LoadError> {
    let Counts { server, path } = origin;
    let what = "the origin's request counts";
    let failed = |reason| LoadError::Admin { what, url: server.clone(), reason };
    let body = fetch(server, path, LARGEST, ADMIN_TIMEOUT).await.map_err(failed)?;
    if let Some(requests) = stub_status(&body) {
        // nginx also counts these readings.
        let total = Count { requests: requests.saturating_sub(reading), bytes: None };
        return Ok(OriginRequests { total, by: BTreeMap::new() });
    }
    serde_json::from_slice(&body).map_err(|error| failed(error.to_string()))
}

/// The number of requests in nginx's `stub_status`: the third number in the line after `server
/// accepts handled requests`.
fn stub_status(body: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(body).ok()?;
    let (_, counts) = text.split_once("accepts handled requests")?;
    counts.split_whitespace().nth(2)?.parse().ok()
}

/// Size of the edges' stores, and whether they were already in use, if all edges report it. The
/// smallest store counts.
pub(crate) async fn stores(options: &Options) -> Option<(Stores, bool)> {
    let (mut least, mut filled, mut disks) = (u64::MAX, false, Vec::new());
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        let path = PathAndQuery::from_static("/v1/store");
        let body = fetch(edge.admin.as_ref()?, &path, LARGEST, ADMIN_TIMEOUT).await.ok()?;
        let store: StoreView = serde_json::from_slice(&body).ok()?;
        let disk = edge_status(edge.admin.as_ref()?).await.ok().and_then(|status| status.disk);
        least = least.min(store.capacity);
        filled |= store.urls > 0 || disk.as_ref().is_some_and(|disk| disk.urls > 0);
        disks.push(disk.map(|disk| disk.capacity_bytes));
    }
    let stores = Stores {
        policy: Stores::EDGE_POLICY,
        memory: Some(least),
        overhead: Stores::EDGE_OVERHEAD,
        disk: disks.into_iter().min().flatten(),
    };
    Some((stores, filled))
}

/// Number of purges that the edges have applied, if they report it.
pub(crate) async fn purges(options: &Options) -> u64 {
    let mut most = 0;
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        let Some(admin) = &edge.admin else { continue };
        let status = edge_status(admin).await;
        most = most.max(status.map_or(0, |status| status.purges.applied));
    }
    most
}

/// The requests that all edges have sent upstream, by cause; `None` if one of them does not answer.
pub(crate) async fn read_miss_causes(options: &Options) -> Option<BTreeMap<String, u64>> {
    let mut causes = BTreeMap::new();
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        for (cause, count) in edge_status(edge.admin.as_ref()?).await.ok()?.requests.by_cause {
            *causes.entry(cause).or_default() += count;
        }
    }
    Some(causes)
}

/// The misses since the reading `before`, by cause.
pub(crate) async fn count_causes_since(
    options: &Options,
    before: Option<BTreeMap<String, u64>>,
) -> Option<BTreeMap<String, u64>> {
    subtract_causes(read_miss_causes(options).await?, &before?)
}

/// The causes that have grown; `None` if a restart has reset the counters.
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

async fn edge_counters(admin: &Endpoint) -> Result<Count, LoadError> {
    let EdgeStatus { origins, .. } = edge_status(admin).await?;
    let (attempts, bytes) = (
        origins.iter().map(|origin| origin.attempts).sum(),
        origins.iter().map(|origin| origin.body_bytes).sum(),
    );
    Ok(Count { requests: attempts, bytes: Some(bytes) })
}

/// The status of an edge from its admin listener.
pub(crate) async fn edge_status(admin: &Endpoint) -> Result<EdgeStatus, LoadError> {
    let what = "the edge's counters";
    let path = PathAndQuery::from_static("/v1/status");
    let failed = |reason| LoadError::Admin { what, url: admin.clone(), reason };
    let body = fetch(admin, &path, LARGEST, ADMIN_TIMEOUT).await.map_err(failed)?;
    serde_json::from_slice(&body).map_err(|error| failed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Count, OriginRequests, Reading, stub_status, subtract_causes};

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

    fn reading(json: &str) -> Reading {
        let counted: OriginRequests = serde_json::from_str(json).unwrap();
        let mut reading = Reading::default();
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
        let count = |requests, bytes| Some(Count { requests, bytes: Some(bytes) });
        assert_eq!(after.all_since(&before), count(11, 100));
        assert_eq!(after.since(&before, "fra-1"), count(4, 40));
        assert_eq!(after.since(&before, "iad-1"), count(5, 9));
        assert_eq!(after.since(&before, "nrt-1"), count(0, 0));
        // 11 more in total, 9 of them from the two edges.
        assert_eq!(after.others_since(&before, &["fra-1", "iad-1"]), 2);
        assert_eq!(before.since(&after, "fra-1"), None, "the counts have gone back");
    }

    #[test]
    fn nginx_counts_requests_but_no_bytes() {
        let text =
            b"Active connections: 1 \nserver accepts handled requests\n 10 10 23 \nReading: 0";
        assert_eq!(stub_status(text), Some(23));
        assert_eq!(stub_status(b"{}"), None);
        let blind = |requests| Count { requests, bytes: None };
        assert_eq!(blind(9).minus(blind(4)), Some(blind(5)));
        assert_eq!(blind(4).minus(blind(9)), None);
    }
}
