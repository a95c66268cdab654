//! `GET /v1/status` of an edge: small enough to be read every second. Counters start with the edge;
//! readers compute rates from two samples.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::node_problem::NodeProblem;
use crate::seed::Timestamp;

/// The status of an edge.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EdgeStatus {
    /// Its name.
    pub name: String,
    /// Its region.
    #[serde(default)]
    pub region: String,
    /// The address of its listener for clients without TLS.
    #[serde(default)]
    pub listen: String,
    /// The scheme and host that a path stands for in commands, if the edge knows a host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_url: Option<String>,
    /// Its version of Meridian.
    pub version: String,
    /// Since it started.
    pub uptime_seconds: f64,
    /// The process that an upgrade has replaced still finishes transfers.
    #[serde(default)]
    pub has_old_process: bool,
    /// Whether it accepts clients, as in `/readyz`.
    pub ready: bool,
    /// What is wrong at this edge.
    #[serde(default)]
    pub problems: Vec<NodeProblem>,
    /// Requests of all sites. At a shield, they include those of other edges.
    pub requests: RequestCounts,
    /// Only those of clients, so the counts of several edges add up.
    #[serde(default)]
    pub clients: ClientCounts,
    /// Requests that are not completely answered yet.
    pub requests_in_flight: u64,
    /// Requests for an unknown host.
    pub misdirected_requests: u64,
    /// Open connections of clients.
    pub client_connections: u64,
    /// Each site.
    pub sites: Vec<SiteStatus>,
    /// The memory cache.
    pub store: CacheStatus,
    /// The memory budget.
    #[serde(default)]
    pub memory: MemoryStatus,
    /// The disk cache; `null` without one.
    #[serde(default)]
    pub disk: Option<DiskStatus>,
    /// Estimated hit ratio with other memory sizes; empty without enough data.
    pub hit_ratio_estimates: Vec<HitRatioEstimate>,
    /// The same with other sizes of the disk; empty without one.
    #[serde(default)]
    pub disk_hit_ratio_estimates: Vec<DiskHitRatioEstimate>,
    /// Each origin and shield.
    pub origins: Vec<OriginStatus>,
    /// The purges that it has applied.
    pub purges: PurgeStatus,
    /// The control plane; `null` if the edge uses none.
    pub control: Option<ControlStatus>,
    /// When the mTLS certificate of this node expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<Timestamp>,
    /// Resources of the process.
    pub process: ProcessStatus,
}

/// Requests that were answered, or whose client has left.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RequestCounts {
    /// All of them.
    pub total: u64,
    /// Answered without a separate fetch: from the cache, or by sharing another request's fetch.
    pub hits: u64,
    /// `hits` of `total`; `null` without requests.
    pub hit_ratio: Option<f64>,
    /// Responses with a status of 500 or more.
    pub server_errors: u64,
    /// By the outcome in `Cache-Status`.
    pub by_outcome: BTreeMap<String, u64>,
    /// Those that went upstream, by cause.
    #[serde(default)]
    pub by_cause: BTreeMap<String, u64>,
}

/// Requests of clients that were answered completely, or whose client has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClientCounts {
    /// All of them.
    pub requests: u64,
    /// Those that needed no fetch of their own.
    pub hits: u64,
    /// Those answered by a stale response.
    pub stale: u64,
    /// Those answered with a status of 500 or more.
    pub errors: u64,
}

/// One site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SiteStatus {
    /// Its name.
    pub name: String,
    /// Its requests.
    pub requests: RequestCounts,
}

/// The memory cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CacheStatus {
    /// The memory that they take.
    pub bytes: u64,
    /// The memory that they may take.
    pub capacity_bytes: u64,
    /// Cached URLs, each with all of its variants.
    pub urls: u64,
    /// URLs that were evicted or not admitted because the cache was full.
    pub evictions: u64,
    /// Pinned URLs, which stay even if the cache is full.
    #[serde(default)]
    pub pinned_urls: u64,
}

/// The memory budget, and the parts that use it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemoryStatus {
    /// The limit.
    pub limit_bytes: u64,
    /// Where it comes from: `memory.limit`, `cgroup` or `machine`.
    pub limit_source: String,
    /// Memory in use, as measured.
    pub used_bytes: u64,
    /// What the edge does about it.
    pub pressure: MemoryPressure,
    /// What the cache may use now: `cache.capacity`, or less under pressure.
    pub cache_capacity_bytes: u64,
    /// Cached and pinned responses.
    pub cache_bytes: u64,
    /// Reserved for bodies that are arriving.
    pub arriving_bytes: u64,
    /// Evicted bodies that clients still read.
    pub evicted_bytes: u64,
    /// Buffered request bodies.
    pub request_body_bytes: u64,
    /// Reserved for running compression jobs.
    pub compression_bytes: u64,
    /// The processes of functions.
    pub function_bytes: u64,
    /// The kernel's socket buffers; 0 without a limit of cgroup version 2.
    pub socket_bytes: u64,
    /// The rest: connections, sites, indexes and the allocator.
    pub other_bytes: u64,
}

impl MemoryStatus {
    /// The parts by name.
    pub const fn parts(&self) -> [(&'static str, u64); 8] {
        [
            ("cache", self.cache_bytes),
            ("arriving", self.arriving_bytes),
            ("evicted", self.evicted_bytes),
            ("request_bodies", self.request_body_bytes),
            ("compression", self.compression_bytes),
            ("functions", self.function_bytes),
            ("sockets", self.socket_bytes),
            ("other", self.other_bytes),
        ]
    }
}

/// How close an edge is to its memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryPressure {
    /// The cache may use `cache.capacity`.
    #[default]
    Normal,
    /// The cache gets less.
    High,
    /// The cache is at its minimum, and new connections wait.
    Critical,
}

/// The disk cache.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskStatus {
    /// `loading` after a start, then `on`; `off` after a fault.
    pub state: String,
    /// Why it is off.
    pub reason: Option<String>,
    /// URLs on disk, each with all of its variants. Most of them are in memory, too.
    pub urls: u64,
    /// Bytes in use.
    pub bytes: u64,
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// Bytes waiting to be written: `kill -9` loses them.
    pub waiting_bytes: u64,
}

/// The hit ratio with a multiple of the cache's capacity.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HitRatioEstimate {
    /// The multiple: 1 is the current capacity.
    pub memory: f64,
    /// The share of all requests that would be hits, 0 to 1.
    pub hit_ratio: f64,
}

/// The hit ratio with a multiple of the disk's capacity.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskHitRatioEstimate {
    /// The multiple: 1 is the current capacity.
    pub disk: f64,
    /// The share of all requests that would be hits, 0 to 1.
    pub hit_ratio: f64,
}

/// An origin as the edge sees it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct OriginStatus {
    /// Its name.
    pub name: String,
    /// `host:port`, or a path.
    #[serde(default)]
    pub address: String,
    /// Another edge of this CDN, in place of an origin.
    pub shield: bool,
    /// Whether it is considered reachable.
    pub up: bool,
    /// Blocks requests while it fails.
    pub breaker: BreakerStatus,
    /// Requests for it, each counted once.
    pub requests: u64,
    /// Attempts, including failed connections.
    pub attempts: u64,
    /// Requests that were repeated after a failure.
    pub retries: u64,
    /// Retries that the budget did not allow.
    pub retries_denied: u64,
    /// Requests that were repeated because a reused connection had closed.
    pub replays: u64,
    /// Requests without a usable response.
    pub failures: u64,
    /// Requests in flight.
    pub requests_in_flight: u64,
    /// Requests that wait to be sent.
    pub requests_waiting: u64,
    /// Bytes of bodies that came from it.
    pub body_bytes: u64,
    /// The median time to its response headers; `null` before the first one.
    #[serde(default)]
    pub latency_seconds: Option<f64>,
    /// Its last failure, even if it has recovered.
    #[serde(default)]
    pub last_error: Option<OriginError>,
    /// Since when it has failed without a success, in seconds since 1970.
    #[serde(default)]
    pub failing_since: Option<u64>,
    /// When it passed a connection check, in seconds since 1970; `null` unless that was its last
    /// check, and in the last 30 seconds.
    #[serde(default)]
    pub reached_at: Option<u64>,
    /// A connection check has failed in the last 30 seconds, and nothing has succeeded since.
    #[serde(default)]
    pub check_failed: bool,
    /// It gets no connection checks: it is a shield, no site has it, or only shields have used it.
    #[serde(default)]
    pub check_skipped: bool,
}

/// A failed request or check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OriginError {
    /// The error as in `Proxy-Status`, such as `connection_refused`; or `status` or `health_check`.
    pub kind: String,
    /// One line for people.
    pub message: String,
    /// Its time, in seconds since 1970.
    pub at: u64,
}

/// The breaker of an origin.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct BreakerStatus {
    /// `closed`, `ramping-up`, `open` or `half-open`.
    pub state: String,
    /// The operator's setting: `auto`, `open` or `closed`.
    pub set: String,
    /// Why the state last changed.
    pub reason: Option<String>,
    /// Requests that it blocked.
    pub refusals: u64,
    /// Requests that it let through while half open.
    pub probes: u64,
    /// Changes of its state, by reason.
    pub changes: BTreeMap<String, u64>,
}

/// The purges that an edge has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PurgeStatus {
    /// Since it started, each counted once.
    pub applied: u64,
    /// The number of the newest one at this edge.
    pub epoch: u64,
}

/// Connection between edge and control plane.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ControlStatus {
    /// Whether a replica answers.
    pub reachable: bool,
    /// Why the control plane refuses to register this edge; absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Whether the purge stream is open.
    pub stream_open: bool,
    /// Every purge acknowledged longer ago than this is applied. `null` if unknown.
    pub staleness_seconds: Option<f64>,
    /// Remaining time of the lease; `null` if no route needs one.
    pub lease_seconds: Option<f64>,
}

/// Resources of a process; `null` if the system does not report them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProcessStatus {
    /// Tasks that have not ended.
    pub tasks: Option<u64>,
    /// Open files, nearly all of them connections.
    pub open_files: Option<u64>,
    /// Resident memory.
    pub resident_memory_bytes: Option<u64>,
}
