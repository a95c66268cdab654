//! Parameters of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use http::HeaderMap;
use http::uri::PathAndQuery;
use meridian_config::units::{NodeName, Region};
use meridian_control_wire::peers::MAX_PEERS;
use tokio::sync::watch;

use crate::endpoint::Endpoint;
use crate::error::LoadError;
use crate::mix::RequestMix;
use crate::policies::Policy;
use crate::recorded::RecordedVisit;
use crate::region_shares::RegionShares;
use crate::sizes::SizeDistribution;

/// The options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The regions of the clients. At least one, each with at least one edge.
    pub regions: Vec<RegionTarget>,
    /// The cluster's other regions. They count only if they have a shield, or serve visitors.
    pub other_regions: Vec<RegionTarget>,
    /// How visitors reach the edges. Other workloads go there directly.
    pub entrance: Entrance,
    /// URLs of the origins' request counters, read before and after the run. If empty, the edges'
    /// counters are used, provided that all have an admin listener.
    pub origins: Vec<OriginStatsUrl>,
    /// The origins do not count requests per edge, so only the total is available.
    pub is_third_party: bool,
    /// The assumed cache of each edge, for the prediction. Default: as reported by their admin
    /// listeners.
    pub caches: Option<CacheSettings>,
    /// The `Host` of all requests.
    pub host: Option<String>,
    /// The `Host` of requests that have none in the trace. Default: the address of the edge.
    pub default_host: Option<String>,
    /// Further headers of all requests. They replace those of the same name.
    pub headers: HeaderMap,
    /// The requested objects.
    pub workload: Workload,
    /// Special requests in a generated workload.
    pub mix: RequestMix,
    /// Number of requests, including the warm-up. Default: [`ZIPF_REQUESTS`], or the entire trace.
    pub requests: Option<NonZeroU64>,
    /// Sends no more requests this long after the warm-up.
    pub duration: Option<Duration>,
    /// Predicts the hit ratio for all eviction policies, not only for that of the caches.
    pub compares_policies: bool,
    /// Number of initial requests that only fill the caches and are not measured.
    pub warm_up: u64,
    /// Visitors make all their visits twice, and only the second time is measured. The result then
    /// does not depend on what was cached before. Takes the place of `warm_up`.
    pub repeats_visits: bool,
    /// The schedule of requests.
    pub pacing: Pacing,
    /// Connections per region.
    pub connections: NonZeroU32,
    /// The protocol.
    pub protocol: Protocol,
    /// Traffic shares of the regions, unless the trace assigns regions.
    pub shares: RegionShares,
    /// Determines all random choices.
    pub seed: u64,
    /// Timeout for a request and its complete response; a timed-out request is counted as an error.
    pub timeout: Duration,
}

/// How visitors reach the edges.
#[derive(Debug, Clone)]
pub enum Entrance {
    /// They connect to the edges of their region.
    Edges,
    /// Through a front door, which proxies or redirects.
    FrontDoor(Endpoint),
    /// Each visit goes to one of the edges that this table has when it starts, as with DNS.
    Steering(watch::Receiver<SteeringTable>),
}

/// The edges that serve the clients of each region.
pub type SteeringTable = BTreeMap<Region, Vec<NodeName>>;

/// The position of an edge in [`Options::list_regions`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EdgeIndex {
    pub(crate) region: usize,
    pub(crate) edge: usize,
}

/// Size and policy of each edge's cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheSettings {
    /// The eviction policy.
    pub policy: Policy,
    /// Size of the memory tier. Default: unlimited.
    pub memory: Option<u64>,
    /// Memory that each object needs in addition to its body.
    pub overhead: u64,
    /// Size of the disk tier. Default: none.
    pub disk: Option<u64>,
}

impl CacheSettings {
    /// Memory that a Meridian edge needs per response in addition to its body: the head, the key
    /// and data structures; an average over traces.
    pub const EDGE_OVERHEAD: u64 = 450;

    /// The policy of a Meridian edge.
    pub const EDGE_POLICY: Policy = Policy::Meridian;
}

/// The schedule of requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pacing {
    /// A closed loop: each connection sends its next request after the previous response and a
    /// pause of `think_time` on average. Slow responses thus reduce the rate.
    ClosedLoop {
        /// Average pause between a response and the next request.
        think_time: Duration,
    },
    /// An open loop: requests at random times, independent of earlier responses. Latency is
    /// measured from the scheduled time.
    Rate {
        /// The average rate.
        per_second: f64,
        /// Length of a simulated day, which starts at midnight. The rate varies with the time of
        /// day.
        day: Option<Duration>,
    },
    /// An open loop with the times of a trace, accelerated by `speed`.
    Trace {
        /// 1 for the original speed.
        speed: f64,
    },
}

impl Pacing {
    pub(crate) const fn think_time(self) -> Duration {
        match self {
            Self::ClosedLoop { think_time } => think_time,
            Self::Rate { .. } | Self::Trace { .. } => Duration::ZERO,
        }
    }
}

/// The protocol of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1 with one request at a time.
    Http1,
    /// HTTP/2 with several requests at a time.
    Http2 {
        /// Concurrent streams.
        streams: NonZeroU32,
    },
}

/// Where the request counters of an origin are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginStatsUrl {
    /// The listener.
    pub server: Endpoint,
    /// The path: JSON with `requests`, `body_bytes` and optionally `by`, as in Meridian's origin,
    /// or the text of nginx's `stub_status`.
    pub path: PathAndQuery,
}

impl OriginStatsUrl {
    /// The counters of a Meridian origin, at its admin listener.
    pub fn for_origin(server: Endpoint) -> Self {
        Self { server, path: PathAndQuery::from_static("/v1/requests") }
    }
}

impl FromStr for OriginStatsUrl {
    type Err = String;

    /// A URL; without a path it is the admin listener of a Meridian origin.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let server = format!("{scheme}://{server}").parse()?;
        if path.len() < 2 {
            return Ok(Self::for_origin(server));
        }
        let path = path.parse().map_err(|error| format!("{text:?} has no usable path: {error}"))?;
        Ok(Self { server, path })
    }
}

/// Default number of requests with a Zipf distribution: a few seconds on a laptop.
pub const ZIPF_REQUESTS: u64 = 100_000;

/// One region.
#[derive(Debug, Clone)]
pub struct RegionTarget {
    /// The region's name.
    pub name: Region,
    /// The region's edges. If they act as one cache, a request goes to any of them. Otherwise a path
    /// always goes to the same edge, as with the front door.
    pub edges: Vec<EdgeTarget>,
}

impl RegionTarget {
    /// Whether its edges act as one cache.
    pub(crate) fn is_one_cache(&self) -> bool {
        (2..=MAX_PEERS).contains(&self.edges.len()) && self.edges.iter().all(|edge| edge.is_member)
    }
}

/// An edge, or any other HTTP cache.
#[derive(Debug, Clone)]
pub struct EdgeTarget {
    /// Its name, under which the origin counts its requests.
    pub name: NodeName,
    /// The listener for clients.
    pub url: Endpoint,
    /// Its admin listener, if it has one.
    pub admin: Option<Endpoint>,
    /// It is a member of its region's cache.
    pub is_member: bool,
}

/// The requested objects.
#[derive(Debug, Clone)]
pub enum Workload {
    /// Objects with a Zipf distribution: the object of rank `r` is requested in proportion to `1 /
    /// r^alpha`.
    Zipf {
        /// The objects, most popular first.
        objects: Objects,
        /// The exponent.
        alpha: Alpha,
    },
    /// The requests of a trace, in order.
    Trace {
        /// The file: a table or a log.
        file: PathBuf,
    },
    /// Visitors who browse the site, in a closed loop over HTTP/1.1.
    Visitors {
        /// How many browse at a time.
        count: NonZeroU32,
        /// The visits that they repeat, in turn. Without any, they follow links.
        visits: Vec<RecordedVisit>,
    },
}

/// Objects for a Zipf distribution.
#[derive(Debug, Clone)]
pub enum Objects {
    /// `/o/1` to `/o/N`, served by an origin from a file written by
    /// [`crate::catalogue::write_trace`].
    Numbered {
        /// Number of objects.
        count: NonZeroU64,
        /// Their sizes; a response of another size is counted as an error.
        sizes: Option<SizeDistribution>,
    },
    /// A list, whose order is assumed to be its popularity.
    Listed(Vec<ListedObject>),
}

/// One object of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// The path.
    pub path: PathAndQuery,
    /// The size of the complete body, if known; a response of another size is counted as an error.
    pub size: Option<u64>,
}

/// The exponent of the Zipf distribution: 0 to 10. Web traffic has 0.6 to 1.2.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Alpha(f64);

impl Alpha {
    /// The exponent as a number.
    pub fn get(self) -> f64 {
        self.0
    }
}

impl Default for Alpha {
    fn default() -> Self {
        Self(0.9) // the middle of typical web traces
    }
}

impl FromStr for Alpha {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<f64>() {
            Ok(alpha) if (0.0..=10.0).contains(&alpha) => Ok(Self(alpha)),
            _ => Err(format!("{text:?} is not an exponent between 0 and 10")),
        }
    }
}

impl fmt::Display for Alpha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Options {
    /// The regions of the clients, then the others.
    pub(crate) fn list_regions(&self) -> impl Iterator<Item = &RegionTarget> {
        self.regions.iter().chain(&self.other_regions)
    }

    pub(crate) fn list_edges(&self) -> impl Iterator<Item = (EdgeIndex, &EdgeTarget)> {
        self.list_regions().enumerate().flat_map(|(region, target)| {
            let edges = target.edges.iter().enumerate();
            edges.map(move |(edge, target)| (EdgeIndex { region, edge }, target))
        })
    }

    pub(crate) fn find_edge(&self, index: EdgeIndex) -> Option<&EdgeTarget> {
        self.list_regions().nth(index.region)?.edges.get(index.edge)
    }

    pub(crate) const fn has_visitors(&self) -> bool {
        matches!(self.workload, Workload::Visitors { .. })
    }

    /// Whether the cluster chooses the edges, so that the run works without some of them.
    pub(crate) const fn is_steered(&self) -> bool {
        self.has_visitors() && !matches!(self.entrance, Entrance::Edges)
    }

    /// The scheme and host of the site, as clients name it.
    pub(crate) fn find_site(&self) -> (&'static str, &str) {
        let edge =
            self.regions.iter().flat_map(|region| &region.edges).next().map(|edge| &edge.url);
        let host = self.host.as_deref().or(self.default_host.as_deref());
        let scheme = if edge.is_some_and(|url| url.tls().is_some()) { "https" } else { "http" };
        (scheme, host.or(edge.map(Endpoint::host)).unwrap_or_default())
    }

    /// Checks for contradictions before anything is opened.
    pub(crate) fn validate(&self) -> Result<(), LoadError> {
        if self.regions.is_empty() {
            return Err(LoadError::options("there is no region to send requests to"));
        }
        for region in &self.regions {
            if region.edges.is_empty() {
                return Err(LoadError::options(format!("region {} has no edge", region.name)));
            }
        }
        if self.timeout.is_zero() {
            return Err(LoadError::options("the timeout must be above 0s"));
        }
        if self.duration.is_some_and(|duration| duration.is_zero()) {
            return Err(LoadError::options("--duration must be above 0s"));
        }
        let is_trace = matches!(self.workload, Workload::Trace { .. });
        match self.pacing {
            Pacing::Rate { per_second: number, .. } if !number.is_finite() || number <= 0.0 => {
                let rule = format!("the rate is {number} requests per second: it must be above 0");
                return Err(LoadError::options(rule));
            }
            Pacing::Trace { speed: number } if !number.is_finite() || number <= 0.0 => {
                let rule = format!("the speed is {number} times the trace's: it must be above 0");
                return Err(LoadError::options(rule));
            }
            Pacing::Trace { .. } if !is_trace => {
                return Err(LoadError::options("a speed can only be set for a trace"));
            }
            Pacing::ClosedLoop { .. } | Pacing::Rate { .. } | Pacing::Trace { .. } => {}
        }
        if is_trace && self.mix != RequestMix::default() {
            return Err(LoadError::options(
                "a trace is replayed unchanged: special requests cannot be mixed in",
            ));
        }
        self.mix.validate().map_err(LoadError::options)?;
        if let Workload::Zipf { objects: Objects::Listed(list), .. } = &self.workload
            && list.is_empty()
        {
            return Err(LoadError::options("the list of paths is empty: nothing to request"));
        }
        self.validate_names()
    }

    /// Edges need different names, because the origin counts by name.
    fn validate_names(&self) -> Result<(), LoadError> {
        let mut edges = Vec::from_iter(self.list_edges().map(|(_, edge)| edge.name.as_str()));
        edges.sort_unstable();
        if let Some([duplicate, _]) = edges.array_windows().find(|[a, b]| a == b) {
            return Err(LoadError::options(format!("two edges are named {duplicate}")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::OriginStatsUrl;

    #[test]
    fn counters_have_a_url() {
        let rows = [
            ("http://127.0.0.1:8086", "127.0.0.1:8086", "/v1/requests"),
            ("http://127.0.0.1:8086/", "127.0.0.1:8086", "/v1/requests"),
            ("http://nginx/status?a", "nginx:80", "/status?a"),
        ];
        for (text, server, path) in rows {
            let counts: OriginStatsUrl = text.parse().unwrap();
            assert_eq!((counts.server.address(), counts.path.as_str()), (server, path), "{text}");
        }
        assert!("nginx/status".parse::<OriginStatsUrl>().is_err());
    }
}
