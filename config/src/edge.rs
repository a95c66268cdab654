//! An edge: its listeners, cache, origins and sites.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::edge::access_log::AccessLog;
use crate::edge::acme::EdgeAcme;
use crate::edge::compression::Compressor;
use crate::edge::disk::Disk;
use crate::edge::functions::Functions;
use crate::edge::geoip::GeoIp;
use crate::edge::memory::Memory;
use crate::edge::metrics::Metrics;
use crate::edge::origin_networks::OriginNetwork;
use crate::edge::password_checks::PasswordChecks;
use crate::edge::purge::Purge;
use crate::edge::seeding::Seeding;
use crate::edge::shield::Shield;
use crate::edge::traffic::Traffic;
use crate::identity::IdentityConfig;
use crate::places::find_place;
use crate::shared::traces::Traces;
use crate::shared::{Location, Log, Peers, Token};
use crate::tls::{CertificateFiles, Tls};
use crate::units::{
    ByteSize, HumanDuration, NodeName, Ratio, Region, SiteName, deserialize_listen,
};

mod accept;
pub mod access_log;
pub mod acme;
mod check;
mod check_acme;
mod check_shield;
mod check_site;
pub mod client_certificates;
pub mod compression;
pub mod disk;
pub mod functions;
pub mod geoip;
pub mod memory;
pub mod metrics;
pub mod origin_networks;
pub mod origin_tls;
pub mod password_checks;
pub mod purge;
pub mod resilience;
pub mod s3;
pub mod s3_key;
pub mod seeding;
pub mod shield;
mod site;
mod site_cookies;
pub mod site_file;
pub mod site_headers;
pub mod site_json;
mod site_origins;
mod site_preset;
mod site_role;
pub mod site_token;
mod site_warnings;
pub mod statuses;
pub mod traffic;
mod upstream;

pub use crate::edge::accept::{Accept, MAX_RANGES};
pub use crate::edge::site::{Profile, RangeFill, Site};
pub use crate::edge::upstream::Upstream;

/// An edge serves clients from its cache and fetches missing responses from an origin.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Edge {
    /// The name of this edge in `Via`, `Cache-Status` and the control plane.
    /// Example: `"fra-1"`
    pub name: NodeName,
    /// Its region: a code from the built-in table of places, or a label of your own.
    /// Example: `"fra"`
    pub region: Region,
    /// Reloads this file automatically once a change has been stable for a second. Otherwise SIGHUP
    /// or `meridian reload` applies changes.
    #[serde(default)]
    pub watch: bool,
    /// Files with further `[[site]]`, `[[origin]]`, `[[certificate]]`, `[[token]]` and `[peers]`
    /// entries, or with an `include` of their own; or site files. `*` matches any part of a name,
    /// and matches are read in sorted order. Relative paths start at the directory of the file that
    /// contains them. `*` skips names with a leading dot. Includes may be nested 8 deep.
    /// Example: `["sites/*.toml"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<PathBuf>,
    /// The city that is displayed for this edge: 1 to 100 bytes.
    /// Default: the city of `region`, if that is in the table of places.
    /// Example: `"Frankfurt"`
    #[serde(default)]
    pub city: Option<String>,
    /// Latitude and longitude in degrees. Required if the edge has a control plane and `region` is
    /// not in the table of places.
    /// Default: the location of `region`.
    /// Example: `[50.03, 8.57]`
    #[serde(default)]
    pub location: Option<Location>,
    /// The listener for clients: HTTP/1.1 and cleartext HTTP/2. Port 0 selects a free port.
    /// Example: `"127.0.0.1:8081"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// The admin listener: metrics, health checks, `explain` and circuit breakers.
    /// Example: `"127.0.0.1:9081"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub admin: SocketAddr,
    /// The URL at which clients reach `listen`.
    /// Default: `http://` and the address of `listen`.
    /// Example: `"http://fra-1.cdn.example"`
    #[serde(default)]
    pub public_url: Option<String>,
    /// The URL at which visitors reach a front door's `site` listener. For a path on a site with
    /// `preserve_host` and no `default_host`, seeds and `meridian explain` assume its host. If it
    /// has the loopback address of `listen`, requests for the edge's own port get its port.
    /// Default: the first of the site's `hosts`, or else the edge's own address.
    /// Example: `"http://127.0.0.1:8094"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_url: Option<String>,
    /// The URL at which other nodes and operators reach `admin`.
    /// Default: `http://` and the address of `admin`.
    /// Example: `"http://fra-1.internal:9081"`
    #[serde(default)]
    pub admin_url: Option<String>,
    /// Requires a `[[token]]` with the scope `read` also for metrics, and generates none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// Maximum number of open connections at `admin`. Further ones wait in the listen backlog.
    /// Range: 1 to 1000000.
    #[serde(default = "default_admin_connections")]
    pub admin_connections: NonZeroU32,
    /// Number of worker threads that serve clients, each with its own listener.
    /// Range: 1 to 1024.
    /// Default: one per core.
    /// Example: `1`
    #[serde(default)]
    pub cores: Option<NonZeroU16>,
    /// See [`Tls`].
    #[serde(default)]
    pub tls: Option<Tls>,
    /// See [`CertificateFiles`].
    #[serde(default)]
    pub certificate: Vec<CertificateFiles>,
    /// See [`EdgeAcme`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<EdgeAcme>,
    /// See [`Accept`].
    #[serde(default)]
    pub accept: Accept,
    /// See [`Memory`].
    #[serde(default)]
    pub memory: Memory,
    /// See [`Cache`].
    #[serde(default)]
    pub cache: Cache,
    /// See [`Disk`].
    #[serde(default)]
    pub disk: Option<Disk>,
    /// See [`Compressor`].
    #[serde(default)]
    pub compression: Compressor,
    /// See [`Purge`].
    #[serde(default)]
    pub purge: Purge,
    /// See [`PasswordChecks`].
    #[serde(default)]
    pub password_checks: PasswordChecks,
    /// See [`Seeding`].
    #[serde(default)]
    pub seeding: Seeding,
    /// See [`Functions`].
    #[serde(default)]
    pub functions: Functions,
    /// See [`ControlPlane`].
    #[serde(default)]
    pub control: Option<ControlPlane>,
    /// The addresses (`host:port`) of the nodes that this edge connects to, by name. Other tables
    /// refer to nodes only by name. A changed address of a control replica needs a restart.
    /// Example: `{ control-1 = "127.0.0.1:8090", origin-1 = "127.0.0.1:8070" }`
    #[serde(default)]
    pub peers: Peers,
    /// See [`Upstream`].
    #[serde(default)]
    pub origin: Vec<Upstream>,
    /// See [`Shield`].
    #[serde(default)]
    pub shield: Option<Shield>,
    /// See [`IdentityConfig`]. With `strict`, it makes no cleartext connections to other nodes, and
    /// treats edges and front doors without a certificate as ordinary clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityConfig>,
    /// See [`GeoIp`].
    #[serde(default)]
    pub geoip: GeoIp,
    /// See [`Site`].
    #[serde(default)]
    pub site: Vec<Site>,
    /// See [`Token`].
    #[serde(default)]
    pub token: Vec<Token>,
    /// See [`Log`]. Requests are logged by `[access_log]`.
    #[serde(default)]
    pub log: Log,
    /// See [`AccessLog`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_log: Option<AccessLog>,
    /// See [`Metrics`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Metrics>,
    /// See [`Traffic`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// See [`Traces`].
    #[serde(default)]
    pub telemetry: Traces,
}

/// Default of `admin_connections`.
pub fn default_admin_connections() -> NonZeroU32 {
    NonZeroU32::new(256).unwrap_or(NonZeroU32::MIN) // for people, scrapers and replicas, not clients
}

impl Edge {
    /// `location`, falling back to the location of the place named by `region`.
    pub fn effective_location(&self) -> Option<Location> {
        self.location.or_else(|| find_place(self.region.as_str()).map(|place| place.location))
    }

    /// `city`, falling back to the city of the place named by `region`.
    pub fn effective_city(&self) -> Option<&str> {
        self.city.as_deref().or_else(|| find_place(self.region.as_str()).map(|place| place.city))
    }
}

/// The memory cache.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Cache {
    /// Memory for cached responses, including their headers. The cache gets less while
    /// `memory.limit` has no room for this much.
    /// Range: 1MiB to 1TiB.
    pub capacity: ByteSize,
    /// The largest body that is cached. Larger ones are passed through. It must not exceed
    /// `capacity`.
    pub max_body: ByteSize,
    /// Memory for bodies that are still arriving, and for evicted ones that clients still read. When
    /// it is used up, bodies above 1MiB are passed through without being cached. Smaller ones may
    /// use up to a quarter more.
    /// Range: 64KiB to 1TiB.
    pub in_flight: ByteSize,
    /// Maximum number of cached variants (`Vary`) per URL. The oldest is evicted first.
    /// Range: 1 to 1024.
    pub max_variants: NonZeroU16,
    /// How many cached bodies of 64KiB or more are kept in memory files, which the kernel sends
    /// without copying. Other bodies are copied. Each needs a file descriptor, and at most an
    /// eighth of the process limit (`ulimit -n`) is used. 0 turns this off. It has no effect on
    /// macOS.
    /// Range: 0 to 1000000.
    pub memory_files: u32,
    /// After the last client has disconnected, the edge still fetches and caches a body if at most
    /// this much of it is missing.
    pub finish_abandoned: ByteSize,
    /// Maximum number of concurrent background fetches, which refresh stale responses and make
    /// guest checks. At the limit, such a fetch is left to a later request.
    /// Range: 1 to 65536.
    pub max_background: NonZeroU32,
    /// After an uncacheable response, requests for its URL go to the origin in parallel for this
    /// long instead of being collapsed (hit-for-miss). With `"0s"` they are always collapsed.
    /// Range: 0s to 1d.
    pub uncacheable_for: HumanDuration,
    /// The max share of a full cache for responses that are kept only for a rule's `last_resort`.
    /// Range: 0 to 1.
    pub last_resort: Ratio,
}

impl Cache {
    /// A cache with this capacity, and limits in proportion to it.
    pub fn with_capacity(capacity: ByteSize) -> Self {
        let default = Self::default();
        let cap =
            |size: ByteSize, divisor: u64| size.min(ByteSize::bytes(capacity.get() / divisor));
        Self {
            capacity,
            max_body: cap(default.max_body, 4),
            finish_abandoned: cap(default.finish_abandoned, 16),
            ..default
        }
    }
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            capacity: ByteSize::mib(256), // three edges, an origin and a browser fit into 4 GiB
            max_body: ByteSize::mib(64),  // a quarter of the capacity
            in_flight: ByteSize::mib(128), // half of the capacity
            max_variants: NonZeroU16::new(32).unwrap_or(NonZeroU16::MIN), // encodings times languages
            memory_files: 16_384, // 1GiB of bodies at the min size of 64KiB
            finish_abandoned: ByteSize::mib(16), // a few seconds on a typical link
            // A quarter of the lowest default `max_requests` of an origin.
            max_background: NonZeroU32::new(64).unwrap_or(NonZeroU32::MIN),
            uncacheable_for: HumanDuration::secs(30), // a page that becomes cacheable is soon collapsed
            last_resort: Ratio::new(0.1),
        }
    }
}

/// The control plane that sends purges and sites to this edge. Without this table the edge runs
/// standalone.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct ControlPlane {
    /// The control replicas, by their names in `[peers]`. The edge follows any one of them, and
    /// fails over to the next in this order.
    /// Example: `["control-1"]`
    pub replicas: Vec<NodeName>,
    /// The file with the token for registration, which needs the scope `edge`: one line.
    /// Example: `"token"`
    pub token_file: PathBuf,
    /// Time between heartbeats to each replica. It must be below `health.heartbeat_timeout` of the
    /// replicas, which shorten it to leave a margin. `init`, Compose and Helm use `"2s"`.
    /// Range: 10ms to 1m.
    #[serde(default = "default_heartbeat_interval")]
    pub heartbeat_interval: HumanDuration,
    /// The edge leaves a replica whose change stream has lacked changes for this long that another
    /// replica has reported. Such a replica may be partitioned from the others.
    /// Range: 100ms to 1m.
    #[serde(default = "default_lag_timeout")]
    pub lag_timeout: HumanDuration,
    /// A starting edge is ready (`/readyz`) when it has caught up with the purges and sites, or
    /// after this time in which no replica has sent it sites. It waits at most 5 minutes longer.
    /// Range: 10ms to 1h.
    #[serde(default = "default_ready_after")]
    pub ready_after: HumanDuration,
    /// The directory for the last sites and certificates received from the control plane, and for
    /// TLS session secrets. If it is unset, it is `state` in the directory `STATE_DIRECTORY`, which
    /// systemd sets, unless that is in `disk.folder`. Without any, a restarted edge begins with the
    /// sites in its own file.
    /// Example: `"state"`
    #[serde(default)]
    pub state: Option<PathBuf>,
    /// The file with the key that encrypts private keys and site secrets in the control plane. It
    /// must match that of the replicas. Without it, the edge rejects sites with encrypted secrets,
    /// gets no certificates from the control plane, and does not answer ACME challenges, which
    /// makes orders fail.
    /// Example: `"encryption-key"`
    #[serde(default)]
    pub encryption_key_file: Option<PathBuf>,
    /// Where the origins may be that sites from the control plane give as URLs: networks,
    /// `"public"` for all addresses on the internet, or `"unix:"` and a directory of sockets. Each
    /// address is checked after name resolution. If the list is empty, such sites are rejected.
    /// The edge's own listeners are never allowed.
    /// Example: `["public", "10.0.0.0/24"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origin_networks: Vec<OriginNetwork>,
    /// Maximum number of such origins in all sites. A site that would exceed it is rejected.
    #[serde(default = "default_max_origins")]
    pub max_origins: u32,
    /// A site of this file that is only a first version, as `meridian up` writes it from its
    /// options. The first change by a command or in the console moves it to the control plane. All
    /// other sites of the file are changed only in the file.
    /// Example: `"default"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_site: Option<SiteName>,
}

fn default_max_origins() -> u32 {
    1_024 // each has connection pools and a circuit breaker
}

fn default_heartbeat_interval() -> HumanDuration {
    HumanDuration::millis(250)
}

/// Longer than a replica takes to respond; without a control plane, edges should still start.
fn default_ready_after() -> HumanDuration {
    HumanDuration::secs(3)
}

/// Longer than replicas usually lag, shorter than a purge should take.
fn default_lag_timeout() -> HumanDuration {
    HumanDuration::secs(1)
}
