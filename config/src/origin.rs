//! An origin: its content and response headers.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::identity::IdentityConfig;
use crate::pattern::PathPattern;
use crate::shared::traces::Traces;
use crate::shared::{Level, Token};
use crate::units::{ByteSize, Host, HumanDuration, NodeName, Region, deserialize_listen};

mod check;

/// Meridian's own origin server. It serves a directory, the objects of a request trace, or the
/// built-in sample site.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Origin {
    /// The name of this origin.
    /// Example: `"origin-1"`
    pub name: NodeName,
    /// Its region.
    /// Example: `"iad"`
    pub region: Region,
    /// Reloads this file automatically once a change has been stable for a second. Otherwise SIGHUP
    /// or `meridian reload` applies changes.
    #[serde(default)]
    pub watch: bool,
    /// The listener for edges. Port 0 selects a free port.
    /// Example: `"127.0.0.1:8070"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// The admin listener: fault injection, request counts, metrics and health checks. It must be
    /// on loopback unless there is a `[[token]]`. Changes need a token with the scope `operate`,
    /// which the origin generates if it has none.
    /// Example: `"127.0.0.1:9070"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub admin: SocketAddr,
    /// Additional host names for `admin`. On loopback, browsers may otherwise only use an IP
    /// address or `localhost`, because a web page could reach the listener under any other name
    /// (DNS rebinding). Programs other than browsers, and listeners beyond loopback, are not
    /// restricted.
    #[serde(default)]
    pub admin_hosts: Vec<Host>,
    /// See [`Content`].
    pub content: Content,
    /// See [`Rule`].
    #[serde(default)]
    pub rule: Vec<Rule>,
    /// See [`Orders`].
    #[serde(default)]
    pub orders: Orders,
    /// See [`Releases`].
    #[serde(default)]
    pub releases: Releases,
    /// See [`IdentityConfig`]. With `strict`, it only serves edges with a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityConfig>,
    /// See [`Limits`].
    #[serde(default)]
    pub limits: Limits,
    /// See [`Token`].
    #[serde(default)]
    pub token: Vec<Token>,
    /// See [`Log`].
    #[serde(default)]
    pub log: Log,
    /// See [`Traces`].
    #[serde(default)]
    pub telemetry: Traces,
}

/// What the origin serves: exactly one of `folder`, `trace` and `sample`.
#[derive(Debug, Clone, PartialEq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Content {
    /// A directory of static files.
    /// Example: `"site"`
    pub folder: Option<PathBuf>,
    /// A request trace whose objects are generated on demand: a CSV file with the columns `key`,
    /// `size` and optionally `lifetime` (in seconds), or the access log of a web server.
    /// Example: `"trace.csv"`
    pub trace: Option<PathBuf>,
    /// The built-in sample site.
    /// Example: `true`
    pub sample: bool,
    /// The size of objects that have none in the trace. Requires `trace`.
    /// Range: 0B to 1GiB.
    /// Default: `"1KiB"`.
    pub default_size: Option<ByteSize>,
}

/// Response headers by path. There may be any number of rules, and each header comes from the first
/// matching rule that sets it.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Rule {
    /// The pattern for the path. `*` matches any characters, including `/`.
    /// Example: `"/assets/*"`
    pub path: PathPattern,
    /// The `Cache-Control` header. Paths without a matching rule get `max-age=60`.
    /// Example: `"public, max-age=31536000, immutable"`
    #[serde(default)]
    pub cache_control: Option<String>,
    /// The `Surrogate-Key` header: cache tags, separated by spaces.
    /// Example: `"assets"`
    #[serde(default)]
    pub surrogate_key: Option<String>,
}

/// The order service at `/v1/orders`, which demonstrates lost responses and idempotency keys.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Orders {
    /// The database file for orders and keys. Without it there is no order service. With
    /// `content.sample`, the service ends when a release is published.
    /// Example: `"orders.redb"`
    pub file: Option<PathBuf>,
    /// What happens to a request whose `Idempotency-Key` is still being processed.
    pub duplicates: Duplicates,
    /// Maximum number of idempotency keys, each of which is remembered for a day. Beyond it, orders
    /// with a key are rejected.
    /// Range: 1 to 100000000.
    pub max_keys: NonZeroU32,
    /// Maximum number of stored orders. Beyond it, new ones are rejected.
    /// Range: 1 to 100000000.
    pub max_orders: NonZeroU32,
    /// The simulated processing time of an order, not including the disk.
    /// Range: 0s to 1h.
    pub work: HumanDuration,
}

/// What happens to a duplicate of a request that is still being processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Duplicates {
    /// It waits up to 10 s for the response to the first request.
    Wait,
    /// It gets a 409.
    Refuse,
}

impl Default for Orders {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            file: None,
            duplicates: Duplicates::Wait, // a client that retries wants the response
            max_keys: count(1_000_000),
            max_orders: count(1_000_000), // at some 300 bytes each: 300 MB
            work: HumanDuration::secs(0),
        }
    }
}

/// Releases with versioned URLs, from `meridian publish`. The latest release replaces `[content]`.
/// Publishing needs a `[[token]]` with the scope `publish`.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Releases {
    /// The directory for releases. Without it, publishing is disabled.
    /// Example: `"releases"`
    pub folder: Option<PathBuf>,
    /// Number of releases whose assets stay available, for pages that are still open in browsers.
    /// Range: 2 to 1000.
    pub keep: NonZeroU32,
    /// Maximum number of files per release.
    /// Range: 1 to 1000000.
    pub max_files: NonZeroU32,
    /// Maximum size of a file.
    /// Range: 1KiB to 1TiB.
    pub max_file: ByteSize,
    /// Maximum size of the manifest of a release.
    /// Range: 1KiB to 1GiB.
    pub max_manifest: ByteSize,
}

impl Default for Releases {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            folder: None,
            keep: count(10),          // pages opened ten deployments ago still work
            max_files: count(50_000), // each costs about 300 bytes of memory per kept release
            max_file: ByteSize::gib(4),
            max_manifest: ByteSize::mib(16), // enough for `max_files` with usual names
        }
    }
}

/// The origin's log, on standard error.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Log {
    /// The lowest level that is logged.
    pub level: Level,
    /// Logs one line per request, at some cost in throughput.
    pub access: bool,
}

impl Default for Log {
    fn default() -> Self {
        Self { level: Level::Info, access: false }
    }
}

/// Limits and timeouts for the clients of an origin.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum number of open connections. Further ones wait in the listen backlog.
    /// Range: 1 to 1000000.
    pub max_connections: NonZeroU32,
    /// Maximum size of the request line and all request headers together. Keep it above the limit
    /// of the edges, which add headers.
    /// Range: 8KiB to 1MiB.
    pub max_header_size: ByteSize,
    /// Timeout for receiving the request headers, from their first byte.
    /// Range: 10ms to 5m.
    pub header_timeout: HumanDuration,
    /// Keep-alive timeout: how long a connection may stay open without a request. Keep it above
    /// `origin.idle_timeout` of the edges, so that they close first.
    /// Range: 10ms to 1h.
    pub idle_timeout: HumanDuration,
    /// Timeout for a client that reads nothing of its response.
    /// Range: 10ms to 1h.
    pub send_timeout: HumanDuration,
    /// Maximum size of a request body at the admin listener.
    /// Range: 1KiB to 1MiB.
    pub body_size: ByteSize,
    /// Maximum number of files whose content hash is remembered. Beyond it, the oldest are hashed
    /// again.
    /// Range: 1 to 10000000.
    pub max_hashed_files: NonZeroU32,
    /// Maximum number of requests that faults delay or block. Further ones are shed.
    /// Range: 1 to 1000000.
    pub max_held: NonZeroU32,
    /// Graceful shutdown: how long requests in flight may take to finish.
    /// Range: 0s to 1h.
    pub drain_timeout: HumanDuration,
}

impl Default for Limits {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_connections: count(8_192), // edges have their own limits; this is the last defence
            max_header_size: ByteSize::kib(64), // twice the edge's limit: edges add headers
            header_timeout: HumanDuration::secs(10),
            idle_timeout: HumanDuration::secs(75), // edges keep idle connections for 30 s, common proxies for 60 s
            send_timeout: HumanDuration::secs(60), // an edge may read at the pace of a slow client
            body_size: ByteSize::kib(64),          // a hundred detailed faults
            max_hashed_files: count(100_000),      // at some 300 bytes each: 30 MB
            max_held: count(1_024),                // an edge has at most 256 in flight by default
            drain_timeout: HumanDuration::secs(5),
        }
    }
}
