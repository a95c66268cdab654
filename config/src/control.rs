//! Configuration of a control replica and of a front door.

use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::control::acme::Acme;
use crate::control::ap::Ap;
use crate::control::consistency::Consistency;
use crate::control::etcd::{Cp, CpEngine, Etcd};
use crate::control::join::Join;
use crate::control::raft::Raft;
use crate::control::seeds::Seeds;
use crate::control::steering::{Dns, Steering};
use crate::countries::country_location;
use crate::edge::memory::Memory;
use crate::identity::IdentityConfig;
use crate::network::ProxyProtocol;
use crate::network_set::NetworkSet;
use crate::places::{Place, parse_place};
use crate::shared::traces::Traces;
use crate::shared::{Location, Log, Peers, Token};
use crate::tls::{CertificateFiles, Tls};
use crate::units::{
    ByteSize, HumanDuration, NodeName, Region, deserialize_listen, deserialize_optional_listen,
};

pub mod acme;
pub mod ap;
mod check;
pub mod consistency;
pub mod etcd;
pub mod join;
pub mod raft;
pub mod seeds;
pub mod steering;

/// A control replica tracks the health of edges, stores purges and configuration, and serves the
/// control API.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Control {
    /// The name of this replica.
    /// Example: `"control-1"`
    pub name: NodeName,
    /// Its region.
    /// Example: `"iad"`
    pub region: Region,
    /// Reloads this file automatically once a change has been stable for a second. Otherwise SIGHUP
    /// or `meridian reload` applies changes.
    #[serde(default)]
    pub watch: bool,
    /// The listener for the API, metrics and health checks.
    /// Example: `"127.0.0.1:8090"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// Requires a `[[token]]` with the scope `read` also for metrics and the list of edges, and
    /// generates none. Several replicas with etcd then need `[identity]`, because they read from
    /// each other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// The directory for its persistent state.
    /// Example: `"control-1"`
    pub data: PathBuf,
    /// The names of all replicas, including this one, at most 9. If empty, this is the only one.
    /// Changes need a majority: three replicas tolerate one failure, five tolerate two, and an even
    /// number tolerates no more than one replica fewer. The first one creates the cluster once all
    /// of them respond.
    /// Example: `["control-1"]`
    #[serde(default)]
    pub replicas: Vec<NodeName>,
    /// The addresses (`host:port`) of the nodes that this replica connects to, by name: the other
    /// replicas, and the admin listeners of edges.
    /// Example: `{ fra-1 = "127.0.0.1:9081" }`
    #[serde(default)]
    pub peers: Peers,
    /// See [`Prefix`]. It is used for `GET /v1/steer`.
    #[serde(default)]
    pub prefix: Vec<Prefix>,
    /// See [`Steering`].
    #[serde(default)]
    pub steering: Steering,
    /// See [`Consistency`].
    #[serde(default)]
    pub consistency: Consistency,
    /// See [`Cp`].
    #[serde(default)]
    pub cp: Cp,
    /// See [`Raft`].
    #[serde(default)]
    pub raft: Raft,
    /// See [`Ap`].
    #[serde(default)]
    pub ap: Ap,
    /// See [`Etcd`].
    #[serde(default)]
    pub etcd: Etcd,
    /// See [`Health`].
    #[serde(default)]
    pub health: Health,
    /// See [`Journal`].
    #[serde(default)]
    pub journal: Journal,
    /// See [`Stream`].
    #[serde(default)]
    pub stream: Stream,
    /// See [`Seeds`].
    #[serde(default)]
    pub seeds: Seeds,
    /// The file with the key that encrypts the passwords and keys of sites, in the format of
    /// `acme.encryption_key_file`. All replicas and edges need the same one. With `[acme]`, omit it
    /// or name the same file. Without either, these secrets are stored in cleartext.
    /// Example: `"encryption-key"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key_file: Option<PathBuf>,
    /// See [`Acme`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// See [`Join`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join: Option<Join>,
    /// See [`IdentityConfig`]. With `strict`, it rejects node-to-node requests in cleartext or without a
    /// certificate, and tokens that other machines send in cleartext.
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

impl Control {
    /// `encryption_key_file`, falling back to the one in `[acme]`. Without either, secrets are
    /// stored in cleartext.
    pub fn encryption_key_file(&self) -> Option<&Path> {
        let acme_file = self.acme.as_ref().map(|acme| &acme.encryption_key_file);
        self.encryption_key_file.as_ref().or(acme_file).map(PathBuf::as_path)
    }

    /// Max size of the history of a site, in bytes. Escaping can double a site, so this fits two
    /// of the largest and the older revisions.
    pub fn max_history_size(&self) -> usize {
        let size = self.limits.body_size.to_usize().saturating_mul(5);
        match self.cp.engine {
            CpEngine::Raft => size,
            CpEngine::Etcd => size.min(self.etcd.request_size.to_usize()),
        }
    }

    /// How long a call may wait for a majority before it is rejected.
    pub fn quorum_timeout(&self) -> Duration {
        match self.cp.engine {
            CpEngine::Raft => self.raft.quorum_timeout.get(),
            CpEngine::Etcd => self.etcd.quorum_timeout.get(),
        }
    }
}

/// The health of edges, judged by their heartbeats.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    /// An edge is unhealthy after this time without a heartbeat. It must be above
    /// `control.heartbeat_interval` of the edges.
    /// Range: 10ms to 1h.
    pub heartbeat_timeout: HumanDuration,
    /// An edge is healthy again after it has sent heartbeats for this long.
    /// Range: 0s to 1h.
    pub edge_recovery: HumanDuration,
    /// An edge is removed after this time without a heartbeat, and must start with an empty cache
    /// when it returns. It must be above `heartbeat_timeout`.
    /// Range: 10ms to 365d.
    pub edge_expiry: HumanDuration,
    /// How long an edge without contact to the control plane may use cached responses on
    /// `fail_closed` routes. A purge with `?ack=effective` waits no longer than this for a
    /// disconnected edge that has only such routes. Use the same value on all replicas.
    /// Range: 100ms to 1h.
    pub lease: HumanDuration,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            heartbeat_timeout: HumanDuration::secs(1), // four heartbeats of 250 ms: clients move within 2 s
            edge_recovery: HumanDuration::millis(500), // requires two heartbeats, not just one
            edge_expiry: HumanDuration::secs(86_400),
            lease: HumanDuration::secs(3), // outlasts an election, or a dozen heartbeats
        }
    }
}

/// The history of purges and configuration changes on disk.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Journal {
    /// Number of purges and configuration changes that are kept individually, for the history and
    /// for edges that reconnect. Older ones are merged into a snapshot. At least 10000
    /// configuration changes are kept if configuration uses `"cp"` and purges do not.
    /// Range: 1 to 10000000.
    pub keep: NonZeroU32,
    /// Maximum size of these changes. Beyond it, the oldest are merged early.
    /// Range: 1MiB to 16GiB.
    pub keep_size: ByteSize,
    /// Maximum number of purge selectors in the snapshot. An edge that has missed even older ones
    /// drops its whole cache.
    /// Range: 1 to 1000000.
    pub max_folded: NonZeroU32,
    /// How long a repeated `Idempotency-Key` gets the original response.
    /// Range: 10ms to 365d.
    pub key_expiry: HumanDuration,
    /// Repeats each purge after this time, softly, also after a restart or an election. Use it if a
    /// load balancer still sends new connections to the old version of an application just after its deployment, as a
    /// Kubernetes Service does for a second. The Helm chart sets it.
    /// Range: 10ms to 10m.
    /// Example: `"3s"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat_after: Option<HumanDuration>,
    /// Maximum number of remembered idempotency keys. Beyond it, the oldest expire early.
    /// Range: 1 to 100000000.
    pub max_keys: NonZeroU32,
    /// Maximum number of configuration registers, including deleted ones that edges have yet to
    /// learn about. A site uses two with its history, and two more with an ACME certificate.
    /// Range: 1 to 100000.
    pub max_registers: NonZeroU32,
    /// Maximum size of one register, such as a site, as JSON.
    /// Range: 1KiB to 1MiB.
    pub register_size: ByteSize,
    /// Number of revisions in the history of each site. Apart from the newest two, they have at
    /// most 512KiB, and at most half of `limits.body_size`.
    /// Range: 2 to 1000.
    pub site_revisions: NonZeroU32,
    /// The page cache of each database file.
    /// Range: 1MiB to 4GiB.
    pub page_cache: ByteSize,
    /// Changes are rejected (`disk_full`) while the disk of `data` has less free space than this.
    /// Range: 0B to 1TiB.
    pub min_free: ByteSize,
}

impl Default for Journal {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            keep: count(200_000), // minutes at a thousand purges per second; about 50 MB of disk
            keep_size: ByteSize::mib(64), // thousands of changes of usual sites
            max_folded: count(50_000), // about 10 MB of memory
            key_expiry: HumanDuration::secs(86_400), // a later retry counts as a new request
            repeat_after: None,
            max_keys: count(1_000_000), // a day at eleven keys per second
            max_registers: count(60_000), // 10,000 sites with histories, certificates and functions
            register_size: ByteSize::kib(1_000), // with its envelope, it fits `limits.body_size`
            site_revisions: count(20),  // same as the number of versions kept per function
            page_cache: ByteSize::mib(16), // tables are read at startup and later only written
            min_free: ByteSize::mib(16), // room for a full write-ahead log and its checkpoint
        }
    }
}

/// The change streams that deliver purges and sites to edges.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Stream {
    /// Maximum time between two frames.
    /// Range: 10ms to 1m.
    pub heartbeat: HumanDuration,
    /// Changes within this time after the last one are sent together, so that an edge does not need
    /// one read per purge. The first change after an idle period is sent at once. With eight or
    /// more changes in a batch, the delay is doubled.
    /// Range: 0s to 1s.
    pub batch_delay: HumanDuration,
    /// Maximum number of queued messages per edge, each with up to 1000 frames.
    /// Range: 1 to 1024.
    pub queue: NonZeroU32,
    /// Timeout for an edge that does not read its stream. It must then reconnect.
    /// Range: 10ms to 1m.
    pub send_timeout: HumanDuration,
    /// The maximum `?timeout=` for which a purge may wait for edges.
    /// Range: 10ms to 1h.
    pub max_wait: HumanDuration,
}

impl Default for Stream {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            heartbeat: HumanDuration::millis(250), // an edge notices within a second that it is isolated
            batch_delay: HumanDuration::millis(20), // at most 50 reads per second for an edge
            queue: count(16),                      // a few MiB for an edge that catches up
            send_timeout: HumanDuration::secs(5),  // longer than a pause of a busy machine
            max_wait: HumanDuration::secs(60),     // the longest that clients and proxies wait
        }
    }
}

/// A front door redirects each client (307) to the nearest healthy edge that is not drained. It can
/// also proxy requests to that edge, and answer DNS queries.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Front {
    /// The name of this front door.
    /// Example: `"front-1"`
    pub name: NodeName,
    /// Reloads this file automatically once a change has been stable for a second. Otherwise SIGHUP
    /// or `meridian reload` applies changes.
    #[serde(default)]
    pub watch: bool,
    /// The listener that redirects clients. Port 0 selects a free port.
    /// Example: `"127.0.0.1:8080"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub listen: SocketAddr,
    /// A listener that browsers stay on: it proxies each request to the nearest edge, including
    /// WebSockets. Browsers that open a page at `listen` are redirected here. With `secret_file`,
    /// purge requests (`PURGE`, `BAN`) at `listen` are proxied, too.
    /// Example: `"127.0.0.1:8081"`
    #[serde(
        default,
        deserialize_with = "deserialize_optional_listen",
        skip_serializing_if = "Option::is_none"
    )]
    pub site: Option<SocketAddr>,
    /// A second address for `site`, such as an earlier one that clients still use.
    /// Example: `"127.0.0.1:8082"`
    #[serde(
        default,
        deserialize_with = "deserialize_optional_listen",
        skip_serializing_if = "Option::is_none"
    )]
    pub site_alias: Option<SocketAddr>,
    /// Number of worker threads. Raise it if `site` keeps them busy.
    /// Range: 1 to 1024.
    #[serde(default = "default_front_cores")]
    pub cores: NonZeroU16,
    /// How long a client of `site` waits for the response to start, after the last byte of its
    /// request. Edges time out sooner, and `probe_timeout` covers an edge that hangs.
    /// Range: 10ms to 1h.
    #[serde(default = "default_site_timeout")]
    pub site_timeout: HumanDuration,
    /// How long an edge may be silent while a probe (`OPTIONS *`) is unanswered. Then its waiting
    /// reads from `site` go to another edge. Other requests fail after five times as
    /// long. Probes start when a request has waited for a third of this time.
    /// Range: 10ms to 1h.
    #[serde(default = "crate::edge::shield::default_probe_timeout")]
    pub probe_timeout: HumanDuration,
    /// How long a download from `site` whose edge has stopped or failed waits for an edge that can
    /// continue it. Then it is cut off.
    /// Range: 10ms to 1h.
    #[serde(default = "default_resume_timeout")]
    pub resume_timeout: HumanDuration,
    /// The file with the secret that the edges have in `shield.secret_file`. With it, they trust
    /// what `site` reports of a client's address, scheme and host. Without it, they see the front
    /// door as the client.
    /// Example: `"node-secret"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Networks or addresses of load balancers and TLS proxies in front of `site`. Their
    /// `X-Forwarded-*` headers are kept and extended, `X-Real-IP` is forwarded, and
    /// they may name the client in a PROXY protocol header.
    /// Example: `["10.0.0.5/32"]`
    #[serde(default)]
    pub trusted_proxies: NetworkSet,
    /// Whether trusted proxies send a PROXY protocol header. Use `"required"` behind a TCP load
    /// balancer: if it sends no header, a client could send its own. Use `"off"` behind an HTTP
    /// proxy.
    #[serde(default, skip_serializing_if = "ProxyProtocol::is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// The admin listener: metrics and health checks.
    /// Example: `"127.0.0.1:9080"`
    #[serde(deserialize_with = "deserialize_listen")]
    pub admin: SocketAddr,
    /// Requires a `[[token]]` with the scope `read` also for metrics, and generates none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// The socket at which `meridian hold` hands over the sockets of `listen`, `site`, `tls.listen`
    /// and `dns.listen`. They stay open when this process exits, so clients wait for the next
    /// process, or reach another one that has them too. If it is unset or empty, the front door
    /// opens its own sockets.
    /// Example: `"holder"`
    #[serde(
        default,
        deserialize_with = "deserialize_optional_path",
        skip_serializing_if = "Option::is_none"
    )]
    pub holder: Option<PathBuf>,
    /// The control replicas, by their names in `[peers]`, in the order in which they are tried.
    /// Example: `["control-1"]`
    pub replicas: Vec<NodeName>,
    /// The file with a token of scope `read`, for replicas with `require_read_token`. It is not
    /// needed with `[identity]`.
    /// Example: `"read-token"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The addresses (`host:port`) of the control replicas, by name. An entry for an edge replaces
    /// its public URL for requests to `site`.
    /// Example: `{ control-1 = "127.0.0.1:8090" }`
    #[serde(default)]
    pub peers: Peers,
    /// Trusts the location in a client's `Meridian-From` header. Use it only if all clients are
    /// trusted.
    #[serde(default)]
    pub trust_from: bool,
    /// See [`Prefix`].
    #[serde(default)]
    pub prefix: Vec<Prefix>,
    /// The region of clients whose location is unknown.
    /// Default: the first region by label.
    /// Example: `"iad"`
    #[serde(default)]
    pub default_from: Option<Region>,
    /// Time between requests to the control plane for the list of edges.
    /// Range: 10ms to 1m.
    #[serde(default = "default_poll")]
    pub poll: HumanDuration,
    /// See [`Steering`].
    #[serde(default)]
    pub steering: Steering,
    /// See [`Tls`]. HTTPS requests are handled as at `site`, or as at `listen` if there is no
    /// `site`. Those two listeners also accept HTTPS on their own ports. Clients that arrive over
    /// HTTPS are sent to the HTTPS listeners of edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// See [`CertificateFiles`].
    #[serde(default)]
    pub certificate: Vec<CertificateFiles>,
    /// The file with the key that encrypts private keys and other secrets of the control plane: the
    /// same as `acme.encryption_key_file` of the replicas. If it is unset or empty, only edges
    /// serve the certificates that the control plane orders, and only they answer ACME challenges.
    /// Example: `"encryption-key"`
    #[serde(
        default,
        deserialize_with = "deserialize_optional_path",
        skip_serializing_if = "Option::is_none"
    )]
    pub encryption_key_file: Option<PathBuf>,
    /// The directory for the list of edges, these certificates and TLS session secrets, so that it
    /// can start without the control plane. No other node may use the same one. If it is unset or
    /// empty, it is `state` in the directory `STATE_DIRECTORY`, which systemd sets, or else none.
    /// Example: `"state"`
    #[serde(
        default,
        deserialize_with = "deserialize_optional_path",
        skip_serializing_if = "Option::is_none"
    )]
    pub state: Option<PathBuf>,
    /// See [`Dns`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
    /// See [`IdentityConfig`]. With `strict`, it makes no cleartext connections to other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityConfig>,
    /// See [`Limits`].
    #[serde(default)]
    pub limits: Limits,
    /// See [`Memory`].
    #[serde(default)]
    pub memory: Memory,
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

const fn default_front_cores() -> NonZeroU16 {
    NonZeroU16::MIN.saturating_add(1)
}

fn default_site_timeout() -> HumanDuration {
    HumanDuration::secs(300) // edges time out sooner
}

/// Default of `resume_timeout`.
pub fn default_resume_timeout() -> HumanDuration {
    HumanDuration::secs(30) // outlasts the restart of an edge
}

fn default_poll() -> HumanDuration {
    HumanDuration::millis(200)
}

/// Reads an empty path as `None`, because an environment variable cannot omit a key.
fn deserialize_optional_path<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    let path = PathBuf::deserialize(deserializer)?;
    Ok((!path.as_os_str().is_empty()).then_some(path))
}

/// Limits and timeouts for the API of a control replica, or for the clients of a front door.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum number of open connections. Further ones wait in the listen backlog.
    /// Range: 1 to 1000000.
    /// Default: 4096, or at a front door one per 128KiB of its memory if that is more.
    /// Example: `4096`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<NonZeroU32>,
    /// Maximum size of the request line and all request headers together.
    /// Range: 8KiB to 1MiB.
    pub max_header_size: ByteSize,
    /// Maximum number of request headers.
    /// Range: 1 to 4096.
    pub max_headers: NonZeroU16,
    /// Maximum number of concurrent streams on one HTTP/2 connection.
    /// Range: 1 to 65536.
    pub max_streams: NonZeroU32,
    /// Timeout for receiving the request headers, from their first byte.
    /// Range: 10ms to 5m.
    pub header_timeout: HumanDuration,
    /// Maximum size of a request body. A front door that redirects a request reads and discards its
    /// body.
    /// Range: 4KiB to 64MiB.
    pub body_size: ByteSize,
    /// Maximum number of edges that a replica registers, or a front door remembers.
    /// Range: 1 to 100000.
    pub max_edges: NonZeroU32,
    /// On a replica, the timeout for an API call, including forwarding. Round trips to other
    /// replicas extend it, and so do large changes on their way, by up to a minute. On a front door,
    /// the timeout for a call to a replica.
    /// Range: 10ms to 5m.
    pub call_timeout: HumanDuration,
    /// How long idle connections stay open at shutdown. A request in this time is answered, and
    /// then its connection is closed. This helps when another node takes over. It must not exceed
    /// `drain_timeout`.
    pub lame_duck: HumanDuration,
    /// Graceful shutdown: how long requests in flight may take to finish.
    /// Range: 0s to 1h.
    pub drain_timeout: HumanDuration,
}

impl Default for Limits {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_connections: None,
            max_header_size: ByteSize::kib(32),
            max_headers: NonZeroU16::new(128).unwrap_or(NonZeroU16::MIN), // proxies add a few
            max_streams: count(128), // RFC 9113 §6.5.2 advises no less than 100
            header_timeout: HumanDuration::secs(10),
            body_size: ByteSize::mib(1),
            max_edges: count(1_000),
            call_timeout: HumanDuration::secs(2),
            lame_duck: HumanDuration::secs(0), // useful only if another process takes over
            drain_timeout: HumanDuration::secs(5),
        }
    }
}

/// The location of the clients in a network. There may be any number, and the longest matching
/// prefix wins. Use the same ones on replicas and front doors.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Prefix {
    /// The network in CIDR notation.
    /// Example: `"192.0.2.0/24"`
    pub net: String,
    /// Its location: a place by code or city, a country such as `"DE"`, or `"latitude,longitude"`.
    /// Example: `"nrt"`
    pub from: String,
}

impl Prefix {
    /// The network's address and prefix length, or why it is invalid.
    pub fn network(&self) -> Result<(IpAddr, u32), String> {
        let rule = "must be a network in CIDR form, such as \"192.0.2.0/24\" or \"2001:db8::/32\"";
        let (address, length) = self.net.split_once('/').ok_or(rule)?;
        let address: IpAddr = address.parse().map_err(|error| format!("{rule}: {error}"))?;
        let length: u32 = length.parse().map_err(|error| format!("{rule}: {error}"))?;
        // The address, aligned to the left of 128 bits.
        let (bits, max) = match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
            IpAddr::V6(address) => (address.to_bits(), 128),
        };
        if length > max {
            return Err(format!("must have a prefix of at most {max} bits"));
        }
        if bits.checked_shl(length).unwrap_or(0) != 0 {
            return Err(format!("must have no host bits set after the first {length}"));
        }
        Ok((address, length))
    }

    /// The network's place, if it is in the built-in table of places.
    pub fn place(&self) -> Option<&'static Place> {
        parse_place(&self.from)
    }

    /// The location of the network.
    pub fn location(&self) -> Option<Location> {
        let place = self.place().map(|place| place.location);
        place.or_else(|| country_location(&self.from)).or_else(|| self.from.parse().ok())
    }
}
