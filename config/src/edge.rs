//! An edge: its listeners, store, origins and sites.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::control_loss::{ControlLoss, default_max_lag};
use crate::edge::access_log::AccessLog;
use crate::edge::compression::{Coding, Compression, Compressor};
use crate::edge::countries::Countries;
use crate::edge::disk::Disk;
use crate::edge::functions::Functions;
use crate::edge::password_checks::PasswordChecks;
use crate::edge::purge::Purge;
use crate::edge::seeding::Seeding;
use crate::edge::shield::Shield;
use crate::edge::statuses::Statuses;
use crate::identity::Identity;
use crate::network::{Network, ProxyProtocol};
use crate::places::place;
use crate::query::Query;
use crate::shared::traces::Traces;
use crate::shared::{Location, Log, Peers, Token};
use crate::site_function::Function;
use crate::site_rule::SiteRule;
use crate::tls::{CertificateFiles, CertificateSource, ClearText, Tls};
use crate::units::{
    Address, ByteSize, Host, HumanDuration, Language, NodeName, Protocol, Ratio, Region, SiteName,
    listen_address,
};

pub mod access_log;
mod check;
mod check_shield;
pub mod compression;
pub mod countries;
pub mod disk;
pub mod functions;
pub mod origin_tls;
pub mod password_checks;
pub mod purge;
pub mod resilience;
pub mod seeding;
pub mod shield;
mod site_cookies;
mod site_origins;
pub mod site_value;
mod site_warnings;
pub mod statuses;
mod upstream;

pub use crate::edge::upstream::Upstream;

/// An edge node.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Edge {
    /// Its name, in `Via`, `Cache-Status` and the register of edges.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// Whether a changed file counts without a signal. Default: no.
    #[serde(default)]
    pub watch: bool,
    /// The city, for people. Default: from the table of places, if `region` is one of its codes.
    #[serde(default)]
    pub city: Option<String>,
    /// Its location. Default: from the table of places, if `region` is one of its codes.
    #[serde(default)]
    pub location: Option<Location>,
    /// Listener for clients.
    #[serde(deserialize_with = "listen_address")]
    pub listen: SocketAddr,
    /// Listener for metrics, health and explain. Must be loopback unless a token is configured.
    #[serde(deserialize_with = "listen_address")]
    pub admin: SocketAddr,
    /// The URL of `listen` for clients. Default: `http://` and `listen`.
    #[serde(default)]
    pub public_url: Option<String>,
    /// The URL of `admin` for other nodes. Default: `http://` and `admin`.
    #[serde(default)]
    pub admin_url: Option<String>,
    /// Additional names for a loopback `admin`: see [`crate::loopback`].
    #[serde(default)]
    pub admin_hosts: Vec<Host>,
    /// Whether reads at `admin` need a token with the scope `read`, except health checks. Default: no.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// Limit of connections to `admin`; more wait in its backlog. Default 256.
    #[serde(default = "default_admin_connections")]
    pub admin_connections: NonZeroU32,
    /// Serving threads, each with its own listener. Default: one per core.
    #[serde(default)]
    pub cores: Option<NonZeroU16>,
    /// HTTPS for clients. Default: none.
    #[serde(default)]
    pub tls: Option<Tls>,
    /// Certificates from files, `[[certificate]]`.
    #[serde(default)]
    pub certificate: Vec<CertificateFiles>,
    /// Limits for clients.
    #[serde(default)]
    pub accept: Accept,
    /// The store.
    #[serde(default)]
    pub cache: Cache,
    /// The disk behind the store. Default: none.
    #[serde(default)]
    pub disk: Option<Disk>,
    /// Limits for compression.
    #[serde(default)]
    pub compression: Compressor,
    /// Limits for remembered purges.
    #[serde(default)]
    pub purge: Purge,
    /// Limits for the passwords of clients.
    #[serde(default)]
    pub password_checks: PasswordChecks,
    /// Limits for seeding.
    #[serde(default)]
    pub seeding: Seeding,
    /// Limits for the code of sites.
    #[serde(default)]
    pub functions: Functions,
    /// The control plane; without it the edge works on its own.
    #[serde(default)]
    pub control: Option<Follow>,
    /// Addresses of other nodes, by name.
    #[serde(default)]
    pub peers: Peers,
    /// Origin servers and shields, `[[origin]]`.
    #[serde(default)]
    pub origin: Vec<Upstream>,
    /// Cooperation with other edges of this CDN; without it they are treated as clients.
    #[serde(default)]
    pub shield: Option<Shield>,
    /// Its certificate for other nodes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Where the countries of clients are known from.
    #[serde(default)]
    pub countries: Countries,
    /// The sites, `[[site]]`.
    #[serde(default)]
    pub site: Vec<Site>,
    /// Tokens for changes at the admin listener.
    #[serde(default)]
    pub token: Vec<Token>,
    /// The log.
    #[serde(default)]
    pub log: Log,
    /// A line for each request, for tools that read such logs. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_log: Option<AccessLog>,
    /// Traces for a collector.
    #[serde(default)]
    pub telemetry: Traces,
}

/// Default of `admin_connections`.
pub fn default_admin_connections() -> NonZeroU32 {
    NonZeroU32::new(256).unwrap_or(NonZeroU32::MIN) // for people, scrapers and replicas, not clients
}

impl Edge {
    /// Its location: `location`, or else that of the place `region`.
    pub fn effective_location(&self) -> Option<Location> {
        self.location.or_else(|| place(self.region.as_str()).map(|place| place.location))
    }

    /// Its city: `city`, or else that of the place `region`.
    pub fn effective_city(&self) -> Option<&str> {
        self.city.as_deref().or_else(|| place(self.region.as_str()).map(|place| place.city))
    }
}

/// `[accept]`: limits per client and in total.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Accept {
    /// Connections of the node; more wait in the backlog.
    pub max_connections: NonZeroU32,
    /// Requests per connection, after which it closes gracefully.
    pub max_requests: NonZeroU32,
    /// Concurrent streams per HTTP/2 connection.
    pub max_streams: NonZeroU32,
    /// Size of a request's head: request line and all fields.
    pub head_size: ByteSize,
    /// Size of a request's target: path and query. A longer one gets 414.
    pub target_size: ByteSize,
    /// Header fields per request.
    pub head_fields: NonZeroU16,
    /// Ranges per request; with more the client gets the complete response.
    pub max_ranges: NonZeroU16,
    /// Time for a head from its first byte; also for the protocol detection.
    pub head_timeout: HumanDuration,
    /// Time without a request.
    pub idle_timeout: HumanDuration,
    /// Time without the client reading any byte of its response.
    pub send_timeout: HumanDuration,
    /// Minimum transfer rate per client connection, in bytes per second. Time spent waiting for the
    /// edge or an origin does not count. 0B: no minimum.
    pub least_rate: ByteSize,
    /// Waiting time over which `least_rate` is averaged.
    pub rate_grace: HumanDuration,
    /// Size of a request's body.
    pub body_size: ByteSize,
    /// Memory for request bodies that are read completely before they are forwarded
    /// (`origin.retry_buffer`); beyond it they are streamed.
    pub body_memory: ByteSize,
    /// Time between the stop and the cutting of requests in flight.
    pub drain_timeout: HumanDuration,
    /// Proxies whose `X-Forwarded-*` and `Forwarded` are kept and extended. Default: none; the
    /// fields of clients are dropped.
    pub trusted_proxies: Vec<Network>,
    /// Whether they send a PROXY protocol header.
    #[serde(skip_serializing_if = "ProxyProtocol::is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// Tunnels of the node (`site.upgrade`); more are refused.
    pub max_tunnels: NonZeroU32,
    /// Time without a byte in either direction of a tunnel.
    pub tunnel_idle_timeout: HumanDuration,
    /// Answers and forwards `TRACE` (RFC 9110 §9.3.8). Default: 405.
    pub trace: bool,
}

/// Upper limit of [`Accept::max_ranges`].
pub const MOST_RANGES: u16 = 1_024;

impl Default for Accept {
    fn default() -> Self {
        let some = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_connections: some(16_384), // at 10 kB an idle connection: 160 MB
            max_requests: some(1_000_000), // rare enough to cost nothing, but clients move eventually
            max_streams: some(128),        // RFC 9113 §6.5.2 advises no less than 100
            head_size: ByteSize::kib(32),  // twice what large cookies need
            target_size: ByteSize::kib(8), // RFC 9112 §3 advises no less than 8000 bytes
            head_fields: NonZeroU16::new(100).unwrap_or(NonZeroU16::MIN), // browsers send about 20
            max_ranges: NonZeroU16::new(16).unwrap_or(NonZeroU16::MIN), // document viewers request a few
            head_timeout: HumanDuration::secs(10), // tolerates a slow phone, but not a slowloris attack
            idle_timeout: HumanDuration::secs(60), // same as browsers
            send_timeout: HumanDuration::secs(30), // a stalled reader occupies memory
            least_rate: ByteSize::bytes(256),      // a tenth of the slowest mobile networks
            rate_grace: HumanDuration::secs(60),   // a train in a tunnel
            body_size: ByteSize::mib(64),          // the origin limits uploads itself
            body_memory: ByteSize::mib(64),        // a thousand bodies of the maximum size
            drain_timeout: HumanDuration::secs(10), // below the 30 s that orchestrators allow
            trusted_proxies: Vec::new(),           // any client can send these fields
            proxy_protocol: ProxyProtocol::Optional,
            max_tunnels: some(1_024), // each needs two connections and a slot at its origin
            tunnel_idle_timeout: HumanDuration::secs(120), // twice the interval of browsers' pings
            trace: false,             // it reveals fields that proxies have added
        }
    }
}

/// `[cache]`: the store.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Cache {
    /// Memory for stored responses, heads and bodies.
    pub capacity: ByteSize,
    /// The largest stored body; larger ones are passed through.
    pub max_body: ByteSize,
    /// Memory for arriving bodies; beyond it they are passed through.
    pub in_flight: ByteSize,
    /// Variants per URL; the oldest is dropped first.
    pub max_variants: NonZeroU16,
    /// Parts per incomplete response; the smallest is dropped first.
    pub max_parts: NonZeroU16,
    /// Number of large bodies in memory files, which the kernel sends without copying; others are
    /// copied.
    pub memory_files: u32,
    /// After the last client has left, a body is still fetched and stored if at most this much is
    /// missing.
    pub finish_abandoned: ByteSize,
    /// Background fetches at once; beyond this, stale responses are refreshed later.
    pub max_background: NonZeroU32,
    /// How long requests for a URL are not collapsed after a response that could not be shared.
    pub uncacheable_for: HumanDuration,
}

impl Cache {
    /// A store with this capacity, and limits in proportion to it.
    pub fn of(capacity: ByteSize) -> Self {
        let default = Self::default();
        let at_most = |size: ByteSize, part: u64| size.min(ByteSize::bytes(capacity.get() / part));
        Self {
            capacity,
            max_body: at_most(default.max_body, 4),
            finish_abandoned: at_most(default.finish_abandoned, 16),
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
            max_variants: NonZeroU16::new(32).unwrap_or(NonZeroU16::MIN), // codings times languages
            max_parts: NonZeroU16::new(16).unwrap_or(NonZeroU16::MIN), // head, index and some seeks
            memory_files: 16_384,         // 1GiB of the smallest
            finish_abandoned: ByteSize::mib(16), // a few seconds on a common line
            // A quarter of the default `max_requests` of an origin.
            max_background: NonZeroU32::new(64).unwrap_or(NonZeroU32::MIN),
            uncacheable_for: HumanDuration::secs(30), // a page that becomes cacheable is soon collapsed
        }
    }
}

/// `[control]` of an edge: its control plane.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Follow {
    /// Control replicas by name: the edge uses one, and another if that fails.
    pub replicas: Vec<NodeName>,
    /// The file with the token of scope `edge` for registration.
    pub token_file: PathBuf,
    /// Interval between heartbeats. Default 250ms: clients are redirected within a second after
    /// three missed ones.
    #[serde(default = "default_beat")]
    pub beat: HumanDuration,
    /// Pause between two acknowledgements of purges; those in between share the next one. The first
    /// after a pause is sent at once; after eight or more purges the pause is four times as long.
    #[serde(default = "default_ack_pause")]
    pub ack_pause: HumanDuration,
    /// The edge leaves a replica that lags behind another one for longer than this.
    #[serde(default = "default_patience")]
    pub patience: HumanDuration,
    /// A starting edge becomes ready after this time, even without the purges. Default 3s.
    #[serde(default = "default_ready_after")]
    pub ready_after: HumanDuration,
    /// Folder for the last valid sites from the control plane, and for the secrets of TLS sessions.
    /// Default: none; after a restart the edge then begins with the sites in its own file.
    #[serde(default)]
    pub state: Option<PathBuf>,
    /// The file with the secret that seals private keys, the same as `acme.seal_file` of the replicas.
    /// Default: none; the edge then gets no certificates from the control plane.
    #[serde(default)]
    pub seal_file: Option<PathBuf>,
}

fn default_beat() -> HumanDuration {
    HumanDuration::millis(250)
}

/// At most a hundred acknowledgements per second.
fn default_ack_pause() -> HumanDuration {
    HumanDuration::millis(10)
}

/// Longer than a replica takes to answer; without a control plane, edges should still start.
fn default_ready_after() -> HumanDuration {
    HumanDuration::secs(3)
}

/// Longer than replicas usually lag, shorter than a purge should take.
fn default_patience() -> HumanDuration {
    HumanDuration::secs(1)
}

/// `[[site]]`: a customer's hosts, or the default site for all other hosts.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Site {
    /// Its name, in metrics and logs.
    pub name: SiteName,
    /// Its hosts.
    #[serde(default)]
    pub hosts: Vec<Host>,
    /// Takes every host without a site. At most one site.
    #[serde(default)]
    pub default: bool,
    /// The defaults: a careful CDN, or RFC 9111 to the letter.
    #[serde(default)]
    pub profile: Profile,
    /// What it does with requests in clear text.
    #[serde(default)]
    pub https: ClearText,
    /// How long browsers use only HTTPS for its hosts (`Strict-Transport-Security`). Default: 0s, no
    /// such field.
    #[serde(default = "default_hsts")]
    pub hsts: HumanDuration,
    /// Where its certificate comes from.
    #[serde(default)]
    pub certificate: CertificateSource,
    /// Its origin servers by name, in order of preference.
    pub origins: Vec<NodeName>,
    /// Origins that are used only if the others are down.
    #[serde(default)]
    pub backup_origins: Vec<NodeName>,
    /// Uses the shields, if the edge has any (`shield.nodes`). Default: yes.
    #[serde(default = "default_shielded")]
    pub shielded: bool,
    /// Treats its origins as equal: each request goes to the better of two random ones.
    #[serde(default)]
    pub spread: bool,
    /// If a smaller share of its origins is up, all are used. Default 0.5.
    #[serde(default = "default_panic_threshold")]
    pub panic_threshold: Ratio,
    /// Retries and breakers at its origins. Default: yes in `cdn`, no in `rfc`.
    #[serde(default)]
    pub resilience: Option<bool>,
    /// Time limit for the head of an answer to clients. Default: the origin's limit.
    #[serde(default)]
    pub total_timeout: Option<HumanDuration>,
    /// How long a failure is shared by all requests for its URL. Default: 1s in `cdn`, 0s in `rfc`.
    #[serde(default)]
    pub failure_lifetime: Option<HumanDuration>,
    /// How long to wait for an origin if there is a stale response. Default: 1s in `cdn`.
    #[serde(default)]
    pub stale_patience: Option<HumanDuration>,
    /// Forwards the client's `Host`, which then becomes part of the key.
    #[serde(default)]
    pub preserve_host: bool,
    /// The `Host` of requests whose answer may be shared; all others then have the client's. With
    /// `preserve_host`, the host that seeds and `explain` mean by a path or an address. Default: none.
    #[serde(default)]
    pub default_host: Option<Address>,
    /// Lifetime of a response without a stated or heuristic one. Default: none.
    #[serde(default)]
    pub default_lifetime: Option<HumanDuration>,
    /// Cookies that do not change responses; `*` matches any text. Others rule out `default_lifetime` and `negative`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harmless_cookies: Vec<String>,
    /// Cap of heuristic lifetimes (RFC 9111 §4.2.2). Default: 2m in `cdn`, 1d in `rfc`.
    #[serde(default)]
    pub heuristic_max: Option<HumanDuration>,
    /// Stores responses with `Set-Cookie`. Default: no in `cdn`, yes in `rfc`.
    #[serde(default)]
    pub store_set_cookie: Option<bool>,
    /// Stores errors caused by a single request, such as 400 and 431, if they state a lifetime.
    /// Default: by profile.
    #[serde(default)]
    pub store_provoked_errors: Option<bool>,
    /// Obeys a client's `Cache-Control` on requests. Default: no.
    #[serde(default)]
    pub honour_client_directives: Option<bool>,
    /// How long a stale response may replace an error, if it does not say so itself (RFC 5861 §4).
    /// Default: 1d in `cdn`, 0s in `rfc`.
    #[serde(default)]
    pub stale_if_error: Option<HumanDuration>,
    /// Limit of `stale-if-error` and `stale-while-revalidate` in responses. Default 7d.
    #[serde(default)]
    pub stale_max: Option<HumanDuration>,
    /// Share of the time since `Last-Modified` that a response without a stated lifetime stays
    /// fresh (RFC 9111 §4.2.2); 0: no heuristics. Default 0.1.
    #[serde(default)]
    pub heuristic_fraction: Option<Ratio>,
    /// How long a stale response may be used while no origin can be reached, if it does not say so
    /// itself (RFC 9111 §4.2.4). Default: 1d in `cdn`, 7d in `rfc`.
    #[serde(default)]
    pub stale_if_disconnected: Option<HumanDuration>,
    /// Obeys `stale-while-revalidate` and `stale-if-error` despite `s-maxage`, which alone forbids
    /// stale use. Default: yes in `cdn`, no in `rfc`.
    #[serde(default)]
    pub stale_beside_s_maxage: Option<bool>,
    /// Obeys `CDN-Cache-Control` (RFC 9213). Default: yes.
    #[serde(default)]
    pub obey_cdn_cache_control: Option<bool>,
    /// Obeys `Surrogate-Control`. Default: yes in `cdn`, no in `rfc`.
    #[serde(default)]
    pub obey_surrogate_control: Option<bool>,
    /// Stores the answer to a POST for later GETs, if it names its own target and a lifetime (RFC
    /// 9110 §9.3.3). Default: no in `cdn`, yes in `rfc`.
    #[serde(default)]
    pub store_post: Option<bool>,
    /// The order of languages with equal weight in `Accept-Language` distinguishes requests.
    /// Default: yes in `cdn`, no in `rfc`.
    #[serde(default)]
    pub language_order: Option<bool>,
    /// A response that varies by `Accept-Language` also answers requests that prefer its
    /// `Content-Language`. Default: no in `cdn`, yes in `rfc`.
    #[serde(default)]
    pub match_content_language: Option<bool>,
    /// Languages of the site, the default one first. `Accept-Language` is reduced to the best of
    /// them, for variants and for the origin. Default: it stays unchanged.
    #[serde(default)]
    pub languages: Vec<Language>,
    /// Lifetimes by status or class for responses that state none and have no `Last-Modified`.
    /// Default: 3s for 404 and 410 and 1s for 5xx in `cdn`, none in `rfc`.
    #[serde(default)]
    pub negative: Option<BTreeMap<Statuses, HumanDuration>>,
    /// Protocols for upgrades over HTTP/1.1 (RFC 9110 §7.8), such as `websocket`. Default: none;
    /// `Upgrade` is ignored.
    #[serde(default)]
    pub upgrade: Vec<Protocol>,
    /// Forwards interim responses (1xx) to HTTP/1.1 clients, such as 103 Early Hints. Default: no
    /// in `cdn`, yes in `rfc`.
    #[serde(default)]
    pub interim_responses: Option<bool>,
    /// What to fetch when a client asks for a `Range` that is not stored. Default: `whole` in
    /// `cdn`, `pass` in `rfc`.
    #[serde(default)]
    pub range_fill: Option<RangeFill>,
    /// Size of a slice, if `range_fill` is `slices`. Default 1MiB.
    #[serde(default = "default_slice_size")]
    pub slice_size: ByteSize,
    /// With `range_fill` `whole`: a range that begins further than this behind the received bytes
    /// is fetched separately. Default 4MiB.
    #[serde(default = "default_range_skip")]
    pub range_skip: ByteSize,
    /// Stores a 206 that was cut off before the end of its `Content-Range`. Default: no in `cdn`,
    /// yes in `rfc`.
    #[serde(default)]
    pub store_short_parts: Option<bool>,
    /// How to use stored responses if purges of the last `max_control_lag` may be missing.
    #[serde(default)]
    pub control_loss: ControlLoss,
    /// See `control_loss`; default 10s.
    #[serde(default = "default_max_lag")]
    pub max_control_lag: HumanDuration,
    /// Whether its responses may be written to the edge's disk. Default: yes.
    #[serde(default)]
    pub disk: Option<bool>,
    /// Keeps `Surrogate-Key`, `Cache-Tag` and `Surrogate-Control` in responses to clients.
    #[serde(default)]
    pub expose_surrogate_fields: bool,
    /// The query string in the cache key.
    #[serde(default)]
    pub query: Query,
    /// Compression of its responses.
    #[serde(default)]
    pub compression: Compression,
    /// Sends `Cache-Status` to clients.
    #[serde(default = "default_cache_status")]
    pub cache_status: bool,
    /// Includes the key in `Cache-Status`.
    #[serde(default)]
    pub cache_status_key: bool,
    /// Exceptions for some requests, `[[site.rule]]`.
    #[serde(default)]
    pub rule: Vec<SiteRule>,
    /// Code that handles its requests.
    #[serde(default)]
    pub function: Option<Function>,
}

fn default_cache_status() -> bool {
    true
}

fn default_hsts() -> HumanDuration {
    HumanDuration::secs(0) // browsers cannot be told to forget it
}

fn default_shielded() -> bool {
    true
}

impl Site {
    /// Codings for its stored responses, in order of preference.
    pub fn codings(&self) -> &[Coding] {
        match (&self.compression.codings, self.profile) {
            (Some(codings), _) => codings,
            // Users expect it of a CDN; an origin can send `no-transform`.
            (None, Profile::Cdn) => &Coding::ALL,
            // RFC 9111 does not ask for transformations.
            (None, Profile::Rfc) => &[],
        }
    }
}

fn default_slice_size() -> ByteSize {
    ByteSize::mib(1) // one round trip on a fast line; a 10 GB film has 10,000 of them
}
fn default_range_skip() -> ByteSize {
    ByteSize::mib(4) // what a fast origin sends during another request
}

/// What to fetch when a client asks for a `Range` that is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RangeFill {
    /// The complete response: the client reads its part as it arrives.
    Whole,
    /// Every slice that overlaps the range; also used without `Range`.
    Slices,
    /// Only the range; parts are stored and combined if validators allow it.
    Pass,
}

fn default_panic_threshold() -> Ratio {
    Ratio::new(0.5)
}

/// The defaults of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// Careful defaults that users expect of a CDN.
    #[default]
    Cdn,
    /// RFC 9111 to the letter, with every option that the standards allow.
    Rfc,
}
