//! An origin server from the view of this edge: its address, connections and limits.
//!
//! - [`exchange`] one request, up to the response head · [`request`] its form · [`body`] response
//!   bodies
//! - [`connect`] a connection for a request · [`origin_tls`] files for its TLS · [`networks`] where it may be
//! - [`http1`] HTTP/1.1 · [`http2`](mod@http2) HTTP/2 · [`s3`] private buckets
//! - [`pinned`] connections that belong to one client · [`pin_key`] their owners
//! - [`field_lines`] the headers of a request, as text
//! - [`repeat`] which requests may be sent more than once · [`subrequest`] those of the edge itself
//! - [`resilience`] breaker, retries, limits, deadlines · [`checks`] active health checks
//! - [`stale_patience`] how long a client with a stale alternative waits
//! - [`shields`], [`shield_response`] other edges as upstreams · [`peer_edges`] the edges of this
//!   CDN

pub(crate) mod body;
pub(crate) mod checks;
mod connect;
pub(crate) mod exchange;
pub(crate) mod field_lines;
mod http1;
mod http2;
pub(crate) mod networks;
pub(crate) mod origin_tls;
pub(crate) mod peer_edges;
pub(crate) mod pin_key;
pub(crate) mod pinned;
pub(crate) mod repeat;
pub(crate) mod request;
pub(crate) mod resilience;
pub(crate) mod s3;
pub(crate) mod shield_response;
pub(crate) mod shields;
pub(crate) mod stale_patience;
pub(crate) mod subrequest;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue};
use meridian_config::edge::origin_tls::Scheme;
use meridian_config::edge::resilience::Health;
use meridian_config::edge::s3::BucketStyle;
use meridian_config::edge::shield::Shield;
use meridian_config::edge::{Edge as EdgeConfig, Upstream as UpstreamConfig};
use meridian_config::origin_url::Transport;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::http1::limits::HeadLimits;
use meridian_control_node::http1::pool::Pools;
use meridian_control_node::identity::Identity;
use meridian_control_node::liveness::{Liveness, Peer};
use tracing::{info, warn};

use crate::error::{FetchError, RunError};
use crate::http::host::without_port;
use crate::http::least_rate::LeastRate;
use crate::http::request_body::RequestBody;
use crate::sys::clock::SharedClock;
use crate::upstream::http2::connections::Connections;
use crate::upstream::networks::AllowedNetworks;
use crate::upstream::origin_tls::OriginTls;
use crate::upstream::peer_edges::TIME;
use crate::upstream::pinned::PinnedConnections;
use crate::upstream::resilience::bulkhead::{Bulkhead, Size};
use crate::upstream::resilience::deadline::Deadline;
use crate::upstream::resilience::guard::Guard;
use crate::upstream::resilience::silence::Silence;
use crate::upstream::s3::Bucket;

/// An origin server.
pub(crate) struct Upstream {
    pub(crate) name: String,
    /// Another edge of this CDN, which is used instead of an origin.
    pub(crate) is_shield: bool,
    /// `host:port`, or the path of a Unix socket.
    pub(crate) address: String,
    pub(crate) is_unix: bool,
    /// The prefix of the paths of all requests; may be empty.
    pub(crate) base_path: String,
    /// Set if it is a private bucket.
    pub(crate) bucket: Option<Bucket>,
    /// Its share among the origins of a site.
    pub(crate) weight: u16,
    /// Where it may be, if the control plane has named it.
    pub(crate) allowed: Option<AllowedNetworks>,
    /// The `Host` in requests to it.
    pub(crate) authority: HeaderValue,
    /// Makes its connections ones of TLS; `None`: they are clear text.
    pub(crate) tls: Option<OriginTls>,
    /// The scheme that it is told for all clients, whatever they use.
    pub(crate) client_scheme: Option<&'static str>,
    /// What this edge shows its shields; `None`: this is an origin.
    pub(crate) certificate: Option<Identity>,
    pub(crate) limits: Limits,
    pub(crate) bulkhead: Arc<Bulkhead>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) silence: Silence,
    /// The configuration of its health checks, if any.
    pub(crate) checks: Health,
    /// The field that tells it the time limit of a response.
    pub(crate) deadline_header: Option<HeaderName>,
    pub(crate) pools: Pools<RequestBody>,
    pub(crate) pinned: PinnedConnections,
    /// Set if it may choose HTTP/2, or speaks it in clear text.
    pub(crate) http2: Option<Connections>,
    /// The longest request body that is buffered.
    pub(crate) retry_buffer: u64,
    /// Whether requests that cannot be repeated use idle connections, too.
    pub(crate) always_reuse: bool,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clock: SharedClock,
    /// Whether the last exchange failed, so that only changes are logged.
    failing: AtomicBool,
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstream").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Time limits of the steps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connect: Duration,
    pub(crate) queue: Duration,
    pub(crate) between_bytes: Duration,
    /// The same for a stream.
    pub(crate) between_events: Duration,
    pub(crate) total: Duration,
    pub(crate) head: HeadLimits,
    /// The minimum transfer rate of bodies.
    pub(crate) least_rate: LeastRate,
}

impl Limits {
    fn of(config: &UpstreamConfig) -> Self {
        Self {
            connect: config.connect_timeout.get(),
            queue: config.queue_timeout.get(),
            between_bytes: config.between_bytes_timeout.get(),
            between_events: config.event_stream_timeout.max(config.between_bytes_timeout).get(),
            total: config.total().get(),
            head: HeadLimits {
                fields: usize::from(config.max_headers.get()),
                bytes: config.max_header_size.to_usize(),
            },
            least_rate: LeastRate { bytes: config.min_rate.get(), grace: config.rate_grace.get() },
        }
    }
}

/// Counters of requests and their results.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) requests: AtomicU64,
    pub(crate) body_bytes: AtomicU64,
    pub(crate) connections: AtomicU64,
    /// In the order of [`FetchError::TOKENS`].
    pub(crate) errors: [AtomicU64; FetchError::TOKENS.len()],
}

impl Counters {
    pub(crate) fn failed(&self, error: &FetchError) {
        let token = error.token();
        let counted = FetchError::TOKENS.iter().zip(&self.errors).find(|(name, _)| **name == token);
        if let Some((_, count)) = counted {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The upstreams of an earlier configuration.
#[derive(Clone, Copy)]
pub(crate) struct Earlier<'a> {
    pub(crate) config: &'a EdgeConfig,
    pub(crate) upstreams: &'a [Arc<Upstream>],
}

type ByName<'a> = HashMap<&'a str, (&'a UpstreamConfig, &'a Arc<Upstream>)>;

impl<'a> Earlier<'a> {
    fn index_by_name(self) -> ByName<'a> {
        // `Upstream::all` keeps the order of the configuration.
        let pairs = self.config.origin.iter().zip(self.upstreams);
        pairs.map(|pair| (pair.1.name.as_str(), pair)).collect()
    }

    /// The upstream with the name of `origin`, and whether it can go on as it is.
    fn find(
        self,
        by_name: &ByName<'a>,
        origin: &UpstreamConfig,
        config: &EdgeConfig,
    ) -> Option<(&'a Arc<Upstream>, bool)> {
        let &(before, known) = by_name.get(origin.name.as_str())?;
        let address = |config: &EdgeConfig| config.peers.get(&origin.name).cloned();
        let is_same = before == origin
            && address(self.config) == address(config)
            && self.config.shield == config.shield;
        Some((known, is_same))
    }
}

impl Upstream {
    /// The origins and shields of an edge. Those of an `earlier` configuration go on if theirs is the same;
    /// otherwise their counters do.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub(crate) fn all(
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
        earlier: Option<Earlier<'_>>,
    ) -> Result<Vec<Arc<Self>>, RunError> {
        let earlier = earlier.map(|earlier| (earlier, earlier.index_by_name()));
        let new = |origin: &UpstreamConfig| match earlier
            .as_ref()
            .and_then(|(earlier, by_name)| earlier.find(by_name, origin, config))
        {
            Some((known, true)) => Ok(Arc::clone(known)),
            known => {
                let known = known.map(|(known, _)| &**known);
                let address = config.peers.get(&origin.name);
                let liveness = address.and_then(|address| {
                    watch_shield(config.shield.as_ref(), &origin.name, address, certificate)
                });
                let shield = liveness.map(|liveness| (liveness, certificate));
                Self::new(origin.name.as_str(), origin, address, shield, cores, clock, known)
                    .map(Arc::new)
            }
        };
        config.origin.iter().map(new).collect()
    }

    /// An origin that the site `site` brings as `name`.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub(crate) fn of_site(
        site: &str,
        name: &str,
        config: &UpstreamConfig,
        allowed: Option<AllowedNetworks>,
        cores: usize,
        clock: &SharedClock,
        known: Option<&Self>,
    ) -> Result<Arc<Self>, RunError> {
        let name = format!("{site}/{}", name.strip_prefix("http://").unwrap_or(name));
        Ok(Arc::new(Self { allowed, ..Self::new(&name, config, None, None, cores, clock, known)? }))
    }

    /// Whether a site has brought it. No name in the edge's file has a slash.
    pub(crate) fn is_of_site(&self) -> bool {
        self.name.contains('/')
    }

    /// Whether both are known to be the same server.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        let fold = |address: &str| address.replace("localhost:", "127.0.0.1:");
        let name = |one: &Self| {
            fold(one.authority.to_str().ok().filter(|_| !one.is_unix).unwrap_or(&one.address))
        };
        fold(&self.address) == fold(&other.address) || name(self) == name(other)
    }

    /// Goes on with the counters of `known`, and with what an operator has told its breaker.
    ///
    /// # Errors
    /// If `[peers]` does not contain its name, its authority is not a valid field value, or a file of
    /// `[origin.tls]` cannot be used.
    fn new(
        name: &str,
        config: &UpstreamConfig,
        peer: Option<&Address>,
        shield: Option<(Liveness, &Identity)>,
        cores: usize,
        clock: &SharedClock,
        known: Option<&Self>,
    ) -> Result<Self, RunError> {
        let breaks =
            |rule| RunError::Config { key: "origin.name".to_owned(), value: name.to_owned(), rule };
        let config = &config.clone().with_url_defaults();
        let url = config.url.as_ref();
        let address = url.map(|url| url.address.as_str()).or(peer.map(Address::as_str));
        let address = address.ok_or_else(|| breaks("must be a name in [peers]"))?;
        let is_unix = url.is_some_and(|url| url.transport == Transport::Unix);
        let base_path = url.map_or("", |url| &url.base_path);
        let bucket = config.s3.as_ref().map(|s3| Bucket::open(name, s3, base_path)).transpose()?;
        let authority = &*format_authority(config, if is_unix { "localhost" } else { address });
        let host = without_port(authority).unwrap_or(authority);
        let tls = config.secured().map(|tls| OriginTls::open(name, tls, host));
        let tls = tls.transpose()?;
        // Browsers leave out the default port, and applications compare the field with their own name.
        let default_port = tls.as_ref().map_or("", |_| ":443");
        let authority = authority.strip_suffix(default_port).unwrap_or(authority);
        let (liveness, certificate) = shield.unzip();
        let is_shield = liveness.is_some();
        let deadline_header = config.deadline_header.as_ref().filter(|_| !is_shield);
        let invalid = |_| breaks("its deadline_header is not a valid header name");
        let deadline_header =
            deadline_header.map(HeaderName::try_from).transpose().map_err(invalid)?;
        Ok(Self {
            name: name.to_owned(),
            is_shield,
            address: address.to_owned(),
            is_unix,
            base_path: if bucket.is_some() { "" } else { base_path }.to_owned(),
            bucket,
            weight: config.weight.map_or(1, u16::from),
            allowed: None,
            authority: HeaderValue::from_str(authority)
                .map_err(|_invalid| breaks("its authority is not a valid Host"))?,
            tls,
            certificate: certificate.cloned(),
            client_scheme: config.secured().and_then(|tls| tls.client_scheme).map(Scheme::token),
            limits: Limits::of(config),
            bulkhead: Bulkhead::new(Size::of(config)),
            guard: Guard::new(
                name,
                config,
                liveness,
                clock.mono(),
                known.map(|known| &*known.guard),
            ),
            silence: Silence::new(clock.mono()),
            checks: config.health.clone(),
            deadline_header: deadline_header.or(is_shield.then_some(TIME)),
            pools: Pools::new(cores, config.max_idle.get(), config.idle_timeout.get()),
            pinned: PinnedConnections::new(config.max_requests.get(), config.idle_timeout.get()),
            http2: http2(config, cores),
            retry_buffer: config.retry_buffer.get(),
            always_reuse: config.always_reuse,
            counters: known.map(|known| Arc::clone(&known.counters)).unwrap_or_default(),
            clock: Arc::clone(clock),
            failing: AtomicBool::new(false),
        })
    }

    /// The deadline and the timeout for the response headers. A gRPC server sends them with its first message.
    pub(crate) fn limit_response(
        &self,
        deadline: Deadline,
        is_grpc_call: bool,
        now: Instant,
    ) -> (Deadline, Duration) {
        let first_byte = self.guard.first_byte(now);
        let of_call = self.limits.between_events.max(first_byte);
        if is_grpc_call { (Deadline::after(now, of_call), of_call) } else { (deadline, first_byte) }
    }

    /// Closes connections that were idle for too long.
    pub(crate) fn reap(&self, now: Instant) {
        self.pools.reap(now);
        self.pinned.reap(now);
        if let Some(http2) = &self.http2 {
            http2.reap(now);
        }
    }

    /// Takes over changed files of `[origin.tls]` for new connections, and lets those of HTTP/2 end with their
    /// requests. `now` counts since 1970. Reads files.
    pub(crate) fn renew(&self, now: Duration) {
        self.bucket.iter().for_each(|bucket| bucket.reload_key(&self.name));
        let is_new = self.tls.as_ref().is_some_and(|tls| tls.renew(now));
        if let Some(http2) = self.http2.as_ref().filter(|_| is_new) {
            http2.retire();
        }
    }

    /// The number of idle connections.
    pub(crate) fn idle(&self) -> usize {
        self.pools.idle() + self.http2.as_ref().map_or(0, Connections::idle)
    }

    /// Records a new connection.
    pub(crate) fn count_connection(&self) {
        self.counters.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed exchange.
    pub(crate) fn failed(&self, error: &FetchError) {
        self.counters.failed(error);
        if !error.is_of_client() && !self.failing.swap(true, Ordering::Relaxed) {
            warn!(target: "event", origin = self.name, %error, "origin requests started to fail");
        }
    }

    /// Records a successful exchange.
    pub(crate) fn recovered(&self) {
        if self.failing.load(Ordering::Relaxed) && self.failing.swap(false, Ordering::Relaxed) {
            info!(target: "event", origin = self.name, "origin requests succeed again");
        }
    }
}

/// The `Host` for the server at `address`.
fn format_authority(config: &UpstreamConfig, address: &str) -> String {
    let is_http_url = config.url.is_some() && config.secured().is_none();
    let own = address.strip_suffix(":80").filter(|_| is_http_url).unwrap_or(address);
    let server = config.authority.as_ref().map_or(own, Address::as_str);
    let s3 = config.s3.as_ref().filter(|s3| s3.style == BucketStyle::Host);
    s3.and_then(|s3| s3.bucket.as_ref())
        .map_or_else(|| server.to_owned(), |bucket| format!("{bucket}.{server}"))
}

/// The liveness of the upstream `name`, if it is a shield.
fn watch_shield(
    shields: Option<&Shield>,
    name: &NodeName,
    address: &Address,
    identity: &Identity,
) -> Option<Liveness> {
    let shields = shields.filter(|shields| shields.nodes.contains(name))?;
    Some(Liveness::new(Peer {
        name: name.to_string(),
        address: address.to_string(),
        identity: identity.clone(),
        probe_timeout: shields.probe_timeout.get(),
        is_marked_unhealthy: Box::new(|| false), // edges do not receive the health of other edges
    }))
}

/// Connections for an origin that may choose HTTP/2.
fn http2(config: &UpstreamConfig, cores: usize) -> Option<Connections> {
    let has_http2 = config.h2c || config.secured().is_some_and(|tls| tls.http2);
    has_http2.then(|| Connections::new(cores, config.max_idle.get(), config.idle_timeout.get()))
}
