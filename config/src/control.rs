//! A control replica, and the front door that uses it.

use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::control::acme::Acme;
use crate::control::ap::Ap;
use crate::control::consistency::Consistency;
use crate::control::etcd::{Cp, CpEngine, Etcd};
use crate::control::raft::Raft;
use crate::control::seeds::Seeds;
use crate::control::steering::{Dns, Steering};
use crate::countries::country;
use crate::identity::Identity;
use crate::network::{Network, ProxyProtocol};
use crate::places::{Place, named_place};
use crate::shared::traces::Traces;
use crate::shared::{Location, Log, Peers, Token};
use crate::tls::{CertificateFiles, Tls};
use crate::units::{
    ByteSize, Host, HumanDuration, NodeName, Region, listen_address, some_listen_address,
};

pub mod acme;
pub mod ap;
mod check;
pub mod consistency;
pub mod etcd;
pub mod raft;
pub mod seeds;
pub mod steering;

/// A control replica.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Control {
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// Whether a changed file counts without a signal. Default: no.
    #[serde(default)]
    pub watch: bool,
    /// Listener for the API, metrics and health.
    #[serde(deserialize_with = "listen_address")]
    pub listen: SocketAddr,
    /// Additional names for a loopback `listen`: see [`crate::loopback`].
    #[serde(default)]
    pub admin_hosts: Vec<Host>,
    /// Whether reads need a token with the scope `read`, except health checks. Default: no.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// Folder of the durable state.
    pub data: PathBuf,
    /// All replicas by name, including this one. Several decide by majority.
    #[serde(default)]
    pub replicas: Vec<NodeName>,
    /// Addresses of other replicas and of the admin listeners of edges, by name.
    #[serde(default)]
    pub peers: Peers,
    /// Locations of clients, `[[prefix]]`, for `GET /v1/steer`: as at the front doors.
    #[serde(default)]
    pub prefix: Vec<Prefix>,
    /// More locations of clients, and when an edge is full.
    #[serde(default)]
    pub steering: Steering,
    /// CP or AP, by data class.
    #[serde(default)]
    pub consistency: Consistency,
    /// The engine that orders changes of several replicas.
    #[serde(default)]
    pub cp: Cp,
    /// Timing and limits of Raft.
    #[serde(default)]
    pub raft: Raft,
    /// Timing and limits of AP replicas.
    #[serde(default)]
    pub ap: Ap,
    /// The etcd engine.
    #[serde(default)]
    pub etcd: Etcd,
    /// When an edge is unhealthy.
    #[serde(default)]
    pub health: Health,
    /// The log of purges and configuration registers.
    #[serde(default)]
    pub journal: Journal,
    /// The streams to the edges.
    #[serde(default)]
    pub stream: Stream,
    /// Content that edges fetch before clients ask for it.
    #[serde(default)]
    pub seeds: Seeds,
    /// The file with the secret that seals passwords and keys of sites; see [`Self::seal_file`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seal_file: Option<PathBuf>,
    /// Certificates for sites, ordered from a CA. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// Its certificate for other nodes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Limits of the API.
    #[serde(default)]
    pub limits: Limits,
    /// Tokens for changes.
    #[serde(default)]
    pub token: Vec<Token>,
    /// The log.
    #[serde(default)]
    pub log: Log,
    /// Traces for a collector.
    #[serde(default)]
    pub telemetry: Traces,
}

impl Control {
    /// `seal_file`, or that of `[acme]`, which seals more. Without either, all is stored in clear text.
    pub fn seal_file(&self) -> Option<&Path> {
        let of_acme = self.acme.as_ref().map(|acme| &acme.seal_file);
        self.seal_file.as_ref().or(of_acme).map(PathBuf::as_path)
    }

    /// How long a call may wait for a majority before it is refused.
    pub fn quorum_timeout(&self) -> Duration {
        match self.cp.engine {
            CpEngine::Raft => self.raft.quorum_timeout.get(),
            CpEngine::Etcd => self.etcd.quorum_timeout.get(),
        }
    }
}

/// `[health]`: evaluation of heartbeats.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    /// Without a heartbeat for this long, an edge is unhealthy. Must be above the edges' `beat`.
    pub edge_lapse: HumanDuration,
    /// After heartbeats for this long, it is healthy again.
    pub edge_recovery: HumanDuration,
    /// Without a heartbeat for this long, it is removed from the register, and must start empty
    /// when it returns.
    pub edge_expiry: HumanDuration,
    /// How long an edge may use stored responses on `fail_closed` routes without contact to the
    /// control plane. `ack=effective` waits no longer than this for an isolated edge.
    pub lease: HumanDuration,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            edge_lapse: HumanDuration::secs(1), // four heartbeats of 250 ms: clients move within 2 s
            edge_recovery: HumanDuration::millis(500), // two heartbeats, not just the first
            edge_expiry: HumanDuration::secs(86_400),
            lease: HumanDuration::secs(3), // an election and a dozen heartbeats
        }
    }
}

/// `[journal]`: how much history is kept.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Journal {
    /// Purges and configuration changes that are kept individually. An edge that missed only these
    /// gets exactly them; older ones are folded into a snapshot.
    pub keep: NonZeroU32,
    /// The bytes of these changes; beyond this the oldest are folded early.
    pub keep_size: ByteSize,
    /// Selectors in the snapshot. An edge that missed older ones drops all stored responses.
    pub max_folded: NonZeroU32,
    /// How long a repeated `Idempotency-Key` gets the first answer.
    pub key_expiry: HumanDuration,
    /// Remembered `Idempotency-Key`s; beyond this the oldest are dropped early.
    pub max_keys: NonZeroU32,
    /// Configuration registers, including deleted ones that edges must still learn about.
    pub max_registers: NonZeroU32,
    /// Size of a register's value as JSON.
    pub register_size: ByteSize,
    /// Changes in the write queue; more wait at the API.
    pub max_queue: NonZeroU32,
    /// Page cache of each database file.
    pub page_cache: ByteSize,
    /// Changes are refused while the disk has less room than this, which is left for writes that
    /// are under way.
    pub min_free: ByteSize,
}

impl Default for Journal {
    fn default() -> Self {
        let some = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            keep: some(200_000), // minutes at a thousand purges per second; about 50 MB of disk
            keep_size: ByteSize::mib(64), // a thousand of the largest values of registers
            max_folded: some(50_000), // about 10 MB of memory
            key_expiry: HumanDuration::secs(86_400), // a later repetition is a new order
            max_keys: some(1_000_000), // a day at eleven per second
            max_registers: some(1_000),
            register_size: ByteSize::kib(64), // a site with long lists takes a few KiB
            max_queue: some(1_024),           // one sync writes this many
            page_cache: ByteSize::mib(16),    // tables are read at startup and later only written
            min_free: ByteSize::mib(16), // a full write-ahead log, and its move to the database
        }
    }
}

/// `[stream]`: the streams to edges.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Stream {
    /// Longest time between two frames.
    pub heartbeat: HumanDuration,
    /// After sending a change, further ones are gathered for this time. The first change after a
    /// pause is sent at once; while eight or more arrive in this time, it is doubled.
    pub gather: HumanDuration,
    /// Queued pieces per edge, each with at most 1,000 frames.
    pub queue: NonZeroU32,
    /// An edge that reads nothing for this long must reconnect.
    pub patience: HumanDuration,
    /// Longest time that a purge may wait for edges, `?timeout=`.
    pub max_wait: HumanDuration,
    /// Purges whose delivery and latency are tracked per edge.
    pub tracked: NonZeroU32,
}

impl Default for Stream {
    fn default() -> Self {
        let some = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            heartbeat: HumanDuration::millis(250), // an edge notices within a second that it is isolated
            gather: HumanDuration::millis(20),     // at most 50 reads per second for an edge
            queue: some(16),                       // a few MiB for an edge that catches up
            patience: HumanDuration::secs(5),      // longer than a pause of a busy machine
            max_wait: HumanDuration::secs(60),     // what clients and proxies tolerate
            tracked: some(1_024),
        }
    }
}

/// `[limits]` of a control replica.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Limits {
    /// Connections; more wait in the backlog.
    pub max_connections: NonZeroU32,
    /// Size of a request's head.
    pub head_size: ByteSize,
    /// Header fields per request.
    pub head_fields: NonZeroU16,
    /// Concurrent streams per HTTP/2 connection.
    pub max_streams: NonZeroU32,
    /// Time for a head from its first byte.
    pub head_timeout: HumanDuration,
    /// Size of a request's body.
    pub body_size: ByteSize,
    /// Registered edges.
    pub max_edges: NonZeroU32,
    /// Time for an API call, including forwarding.
    pub call_timeout: HumanDuration,
    /// Time between the stop and the closing of idle connections: until then requests are answered
    /// and clients told to reconnect.
    pub lame_duck: HumanDuration,
    /// Time between the stop and the cutting of requests in flight.
    pub drain_timeout: HumanDuration,
}

impl Default for Limits {
    fn default() -> Self {
        let some = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_connections: some(4_096),
            head_size: ByteSize::kib(32),
            head_fields: NonZeroU16::new(128).unwrap_or(NonZeroU16::MIN), // proxies add a few
            max_streams: some(128), // RFC 9113 §6.5.2 advises no less than 100
            head_timeout: HumanDuration::secs(10),
            body_size: ByteSize::mib(1),
            max_edges: some(1_000),
            call_timeout: HumanDuration::secs(2),
            lame_duck: HumanDuration::secs(0), // useful only if another process takes over
            drain_timeout: HumanDuration::secs(5),
        }
    }
}

/// The front door.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Front {
    /// Its name.
    pub name: NodeName,
    /// Whether a changed file counts without a signal. Default: no.
    #[serde(default)]
    pub watch: bool,
    /// Listener for clients.
    #[serde(deserialize_with = "listen_address")]
    pub listen: SocketAddr,
    /// The address that browsers stay on: requests are passed on to the nearest edge. Default: none.
    #[serde(
        default,
        deserialize_with = "some_listen_address",
        skip_serializing_if = "Option::is_none"
    )]
    pub site: Option<SocketAddr>,
    /// How long a client of `site` waits for the beginning of an answer, after its last byte. Default 5m.
    #[serde(default = "default_site_timeout")]
    pub site_timeout: HumanDuration,
    /// The file with the secret that nodes of this CDN show each other, `shield.secret_file` of the edges:
    /// with it they believe what `site` says of its clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Whose word `site` takes on where a request comes from: `X-Forwarded-*` and `Forwarded` of these are
    /// kept and added to. Default: none.
    #[serde(default)]
    pub trusted_proxies: Vec<Network>,
    /// Whether they send a PROXY protocol header.
    #[serde(default, skip_serializing_if = "ProxyProtocol::is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// Listener for metrics and health. Must be loopback unless a token is configured.
    #[serde(deserialize_with = "listen_address")]
    pub admin: SocketAddr,
    /// Additional names for a loopback `admin`: see [`crate::loopback`].
    #[serde(default)]
    pub admin_hosts: Vec<Host>,
    /// Whether reads need a token with the scope `read`, except health checks. Default: no.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// Socket of `meridian hold`, which keeps the sockets of `listen`, `site` and `dns.listen`
    /// open during restarts. Default, or if empty: none.
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    pub holder: Option<PathBuf>,
    /// Control replicas by name, in the order in which they are tried.
    pub replicas: Vec<NodeName>,
    /// The file with a token of scope `read`, for replicas that require one. Not needed with `[identity]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Their addresses, by name.
    #[serde(default)]
    pub peers: Peers,
    /// Trusts a client's `Meridian-From` header.
    #[serde(default)]
    pub trust_from: bool,
    /// Locations of clients, `[[prefix]]`: the longest match wins.
    #[serde(default)]
    pub prefix: Vec<Prefix>,
    /// Location of clients if nothing else is known. Default: the first region.
    #[serde(default)]
    pub default_from: Option<Region>,
    /// Interval between requests for the edges. Default 200ms.
    #[serde(default = "default_poll")]
    pub poll: HumanDuration,
    /// More locations of clients, and when an edge is full.
    #[serde(default)]
    pub steering: Steering,
    /// HTTPS for clients. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Certificates from files, `[[certificate]]`.
    #[serde(default)]
    pub certificate: Vec<CertificateFiles>,
    /// The file with the secret that seals private keys: the same as `acme.seal_file` of the replicas. Default: none;
    /// then only edges show the certificates that the control plane orders.
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    pub seal_file: Option<PathBuf>,
    /// The folder for certificates of the control plane, and for the secrets of TLS sessions. Default: none.
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    pub state: Option<PathBuf>,
    /// Host names that resolve to the nearest edges. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
    /// Its certificate for other nodes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Limits for clients.
    #[serde(default)]
    pub limits: Limits,
    /// Tokens for changes at the admin listener.
    #[serde(default)]
    pub token: Vec<Token>,
    /// The log.
    #[serde(default)]
    pub log: Log,
    /// Traces for a collector.
    #[serde(default)]
    pub telemetry: Traces,
}

fn default_site_timeout() -> HumanDuration {
    HumanDuration::secs(300) // edges give up sooner: this is for one that hangs
}

fn default_poll() -> HumanDuration {
    HumanDuration::millis(200)
}

/// Reads an empty path as `None`, because an environment variable cannot omit a key.
fn unless_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    let path = PathBuf::deserialize(from)?;
    Ok((!path.as_os_str().is_empty()).then_some(path))
}

/// `[[prefix]]`: the location of a network.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Prefix {
    /// Addresses in CIDR form: `"192.0.2.0/24"`, `"2001:db8::/32"`.
    pub net: String,
    /// A place by code or city, a country such as `"DE"`, or `"lat,lon"`.
    pub from: String,
}

impl Prefix {
    /// The network's address and prefix length, or the rule that it breaks.
    pub fn network(&self) -> Result<(IpAddr, u32), String> {
        let rule = "must be a network in CIDR form, such as \"192.0.2.0/24\" or \"2001:db8::/32\"";
        let (address, length) = self.net.split_once('/').ok_or(rule)?;
        let address: IpAddr = address.parse().map_err(|error| format!("{rule}: {error}"))?;
        let length: u32 = length.parse().map_err(|error| format!("{rule}: {error}"))?;
        // The address, aligned to the left of 128 bits.
        let (bits, most) = match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
            IpAddr::V6(address) => (address.to_bits(), 128),
        };
        if length > most {
            return Err(format!("must have a prefix of at most {most} bits"));
        }
        if bits.checked_shl(length).unwrap_or(0) != 0 {
            return Err(format!("must have no bit set after the first {length}"));
        }
        Ok((address, length))
    }

    /// The place that the network is at, if it is one of the table.
    pub fn place(&self) -> Option<&'static Place> {
        named_place(&self.from)
    }

    /// The location of the network.
    pub fn location(&self) -> Option<Location> {
        let place = self.place().map(|place| place.location);
        place.or_else(|| country(&self.from)).or_else(|| self.from.parse().ok())
    }
}
