//! An origin or shield as this edge sees it: its address, connections and limits.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue};
use meridian_config::edge::origin_tls::Scheme;
use meridian_config::edge::resilience::Health;
use meridian_config::edge::s3::BucketStyle;
use meridian_config::edge::{Edge as EdgeConfig, Upstream as UpstreamConfig};
use meridian_config::origin_url::Transport;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::liveness::{Liveness, ProbeTarget};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_edge_base::error::{FetchError, RunError};
use meridian_edge_base::message::host::without_port;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_base::sys::default_limits::MIN_REQUESTS;
use meridian_edge_http::file_server::FileServer;
use meridian_edge_http::http1::limits::HeadLimits;
use meridian_edge_http::http1::pool::Pools;
use meridian_edge_http::rate_meter::MinRate;
use tracing::{info, warn};

use crate::bypasses::Bypasses;
use crate::directory::open_directory;
use crate::http1_support::Http1Support;
use crate::http2::pool::Http2Pool;
use crate::networks::AllowedNetworks;
use crate::origin_tls::OriginTls;
use crate::pinned::PinnedConnections;
use crate::resilience::bulkhead::Bulkhead;
use crate::resilience::bulkhead_limits::BulkheadLimits;
use crate::resilience::check_results::CheckResults;
use crate::resilience::deadline::Deadline;
use crate::resilience::guard::UpstreamGuard;
use crate::resilience::restart::RestartTracker;
use crate::resilience::silence::SilenceDetector;
use crate::s3::Bucket;
use crate::shield_protocol::TIMEOUT_HEADER;

/// An origin server.
pub struct Upstream {
    pub name: String,
    /// Another edge of this CDN, which is used instead of an origin.
    pub is_shield: bool,
    /// Set if that edge is known from the control plane, not from the configuration.
    pub discovered: Option<Discovered>,
    /// The sites for which that edge does not use its cache.
    pub bypasses: Bypasses,
    /// `host:port`, or the path of a Unix socket.
    pub address: String,
    pub(crate) is_unix: bool,
    /// The prefix of the paths of all requests; may be empty.
    pub base_path: String,
    /// Set if the origin is a private S3 bucket.
    pub bucket: Option<Bucket>,
    /// Set if the origin is a directory of this machine.
    pub directory: Option<FileServer>,
    /// Load balancing weight among the origins of a site.
    pub weight: u16,
    /// The networks that the address must be in. Set if the origin was defined through the control
    /// plane.
    pub allowed: Option<AllowedNetworks>,
    /// The `Host` header of requests to this upstream.
    pub authority: HeaderValue,
    /// Whether `authority` takes precedence over the site's `preserve_host` and `default_host`.
    pub has_fixed_host: bool,
    pub maps_cookie_paths: bool,
    /// TLS settings; `None`: plaintext.
    pub tls: Option<OriginTls>,
    /// If set, the client scheme reported to the origin, whichever scheme the client used.
    pub client_scheme: Option<&'static str>,
    /// The certificate that this edge presents to a shield; `None`: this is an origin.
    pub(crate) certificate: Option<Identity>,
    pub limits: UpstreamLimits,
    pub bulkhead: Arc<Bulkhead>,
    pub guard: Arc<UpstreamGuard>,
    pub silence: SilenceDetector,
    pub restart: RestartTracker,
    pub check: CheckResults,
    /// Health check settings.
    pub health_check: Health,
    /// The request header that carries the response timeout.
    pub(crate) deadline_header: Option<HeaderName>,
    pub(crate) pools: Pools<RequestBody>,
    pub pinned: PinnedConnections,
    /// The HTTP/2 connection pool. Set if the upstream may negotiate HTTP/2, or uses h2c.
    pub(crate) http2: Option<Http2Pool>,
    /// Whether HTTP/2 is configured for all requests.
    pub(crate) prefers_http2: bool,
    pub(crate) http1_support: Http1Support,
    /// Max size of a request body that is buffered for retries.
    pub retry_buffer: u64,
    pub buffer_uploads: Option<bool>,
    pub honours_idempotency_keys: bool,
    /// Whether requests that cannot be repeated use idle connections, too.
    pub(crate) always_reuse: bool,
    /// Whether a connection without a request is known to cost the server no thread.
    pub(crate) allows_spares: bool,
    pub counters: Arc<UpstreamCounters>,
    pub(crate) clock: SharedClock,
    /// Whether the last exchange failed, so that only changes are logged.
    failing: AtomicBool,
    /// Whether a connection has broken since the last success.
    was_terminated: AtomicBool,
}

/// The role of an edge that the control plane has announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discovered {
    /// A member of the region cache.
    Peer,
    Shield,
}

/// What this edge needs to connect to an announced one.
pub(crate) struct LocalEdge {
    pub(crate) identity: Identity,
    pub(crate) probe_timeout: Duration,
    pub(crate) cores: usize,
    pub(crate) clock: SharedClock,
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstream").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Timeouts and size limits of an exchange.
#[derive(Debug, Clone, Copy)]
pub struct UpstreamLimits {
    pub(crate) connect: Duration,
    pub queue: Duration,
    pub between_bytes: Duration,
    /// Replaces `between_bytes` for a streaming response.
    pub between_events: Duration,
    /// Replaces `between_bytes` for a request body, until the response begins.
    pub(crate) upload: Duration,
    pub total: Duration,
    pub(crate) head: HeadLimits,
    /// The minimum transfer rate of bodies.
    pub(crate) min_rate: MinRate,
}

impl UpstreamLimits {
    fn from_config(config: &UpstreamConfig) -> Self {
        Self {
            connect: config.connect_timeout.get(),
            queue: config.queue_timeout.get(),
            between_bytes: config.between_bytes_timeout.get(),
            between_events: config.event_stream_timeout.max(config.between_bytes_timeout).get(),
            upload: config.upload_timeout().get(),
            total: config.effective_total_timeout().get(),
            head: HeadLimits {
                headers: usize::from(config.max_headers.get()),
                bytes: config.max_header_size.to_usize(),
            },
            min_rate: MinRate { bytes: config.min_rate.get(), grace: config.rate_grace.get() },
        }
    }
}

/// Counters of requests and their results.
#[derive(Debug, Default)]
pub struct UpstreamCounters {
    pub requests: AtomicU64,
    pub body_bytes: AtomicU64,
    pub connections: AtomicU64,
    /// Error counts, in the order of [`FetchError::TOKENS`].
    pub errors: [AtomicU64; FetchError::TOKENS.len()],
}

impl UpstreamCounters {
    pub fn count_error(&self, error: &FetchError) {
        let token = error.token();
        let entry = FetchError::TOKENS.iter().zip(&self.errors).find(|(name, _)| **name == token);
        if let Some((_, count)) = entry {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The upstreams of the previous configuration.
#[derive(Clone, Copy)]
pub struct PreviousUpstreams<'a> {
    pub config: &'a EdgeConfig,
    pub upstreams: &'a [Arc<Upstream>],
}

type ByName<'a> = HashMap<&'a str, (&'a UpstreamConfig, &'a Arc<Upstream>)>;

impl<'a> PreviousUpstreams<'a> {
    fn index_by_name(self) -> ByName<'a> {
        // `Upstream::build_all` keeps the order of the configuration.
        let pairs = self.config.origin.iter().zip(self.upstreams);
        pairs.map(|pair| (pair.1.name.as_str(), pair)).collect()
    }

    /// The upstream with the name of `origin`, and whether it can be reused unchanged.
    fn find(
        self,
        by_name: &ByName<'a>,
        origin: &UpstreamConfig,
        config: &EdgeConfig,
    ) -> Option<(&'a Arc<Upstream>, bool)> {
        let &(before, existing) = by_name.get(origin.name.as_str())?;
        let address = |config: &EdgeConfig| config.peers.get(&origin.name).cloned();
        let is_same = before == origin
            && address(self.config) == address(config)
            && self.config.shield == config.shield;
        Some((existing, is_same))
    }
}

impl Upstream {
    /// Builds the origins and shields of an edge. An upstream in `previous` is reused if its
    /// configuration is unchanged; otherwise only its counters are.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn build_all(
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
        previous: Option<PreviousUpstreams<'_>>,
    ) -> Result<Vec<Arc<Self>>, RunError> {
        let previous = previous.map(|previous| (previous, previous.index_by_name()));
        let new = |origin: &UpstreamConfig| match previous
            .as_ref()
            .and_then(|(previous, by_name)| previous.find(by_name, origin, config))
        {
            Some((existing, true)) => Ok(Arc::clone(existing)),
            existing => {
                let existing = existing.map(|(existing, _)| &**existing);
                let address = config.peers.get(&origin.name);
                let table = config.shield.as_ref().filter(|it| it.nodes.contains(&origin.name));
                let liveness = table.zip(address).map(|(table, address)| {
                    watch_edge(&origin.name, address, certificate, table.probe_timeout.get())
                });
                let shield = liveness.map(|liveness| (liveness, certificate));
                Self::new(origin.name.as_str(), origin, address, shield, cores, clock, existing)
                    .map(Arc::new)
            }
        };
        config.origin.iter().map(new).collect()
    }

    /// Builds the origin that `site` defines as `name`.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn for_site(
        site: &str,
        name: &str,
        config: &UpstreamConfig,
        allowed: Option<AllowedNetworks>,
        cores: usize,
        clock: &SharedClock,
        existing: Option<&Self>,
    ) -> Result<Arc<Self>, RunError> {
        let name = format!("{site}/{}", name.strip_prefix("http://").unwrap_or(name));
        Ok(Arc::new(Self {
            allowed,
            // Only a site's own origin has a fixed host: sites with different hosts share those of
            // the edge.
            has_fixed_host: config.authority.is_some(),
            ..Self::new(&name, config, None, None, cores, clock, existing)?
        }))
    }

    /// Builds an edge that the control plane has announced.
    ///
    /// # Errors
    /// If `address` is invalid.
    pub(crate) fn for_edge(
        config: &UpstreamConfig,
        address: &str,
        role: Discovered,
        local: &LocalEdge,
    ) -> Result<Arc<Self>, RunError> {
        let LocalEdge { identity, probe_timeout, cores, clock } = local;
        let address: Address = address.parse().map_err(|_invalid| RunError::Config {
            key: "shield.peer_url".to_owned(),
            value: address.to_owned(),
            rule: "must have a host and a port",
        })?;
        let edge = Some((watch_edge(&config.name, &address, identity, *probe_timeout), identity));
        let name = config.name.as_str();
        let built = Self::new(name, config, Some(&address), edge, *cores, clock, None)?;
        Ok(Arc::new(Self { discovered: Some(role), ..built }))
    }

    /// Whether this is a member of the region cache.
    pub fn is_peer(&self) -> bool {
        self.discovered == Some(Discovered::Peer)
    }

    /// Whether a site defines this origin. Origin names in the edge's config file never contain a
    /// slash.
    pub fn is_site_defined(&self) -> bool {
        self.name.contains('/')
    }

    /// Whether this is a directory or a bucket, which only answers reads.
    pub fn has_only_files(&self) -> bool {
        self.directory.is_some() || self.bucket.is_some()
    }

    /// Whether both are known to be the same server.
    pub fn is_same_server(&self, other: &Self) -> bool {
        let fold = |address: &str| address.replace("localhost:", "127.0.0.1:");
        let name = |upstream: &Self| {
            fold(
                upstream
                    .authority
                    .to_str()
                    .ok()
                    .filter(|_| !upstream.is_unix)
                    .unwrap_or(&upstream.address),
            )
        };
        fold(&self.address) == fold(&other.address) || name(self) == name(other)
    }

    /// Carries over the counters of `existing`, and a breaker state that an operator has forced.
    ///
    /// # Errors
    /// If `[peers]` does not contain its name, its authority is not a valid header value, or a file
    /// of `[origin.tls]` cannot be used.
    fn new(
        name: &str,
        config: &UpstreamConfig,
        peer: Option<&Address>,
        shield: Option<(Liveness, &Identity)>,
        cores: usize,
        clock: &SharedClock,
        existing: Option<&Self>,
    ) -> Result<Self, RunError> {
        let config_error =
            |rule| RunError::Config { key: "origin.name".to_owned(), value: name.to_owned(), rule };
        let config = &config.clone().with_url_defaults();
        let url = config.url.as_ref();
        let address = url.map(|url| url.address.as_str()).or(peer.map(Address::as_str));
        let address = address.ok_or_else(|| config_error("must be a name in [peers]"))?;
        let is_unix = url.is_some_and(|url| url.transport == Transport::Unix);
        let base_path = url.map_or("", |url| &url.base_path);
        let bucket = config.s3.as_ref().map(|s3| Bucket::open(name, s3, base_path)).transpose()?;
        let authority = &*format_authority(config, if is_unix { "localhost" } else { address });
        let host = without_port(authority).unwrap_or(authority);
        let tls = config.enabled_tls().map(|tls| OriginTls::open(name, tls, host));
        let tls = tls.transpose()?;
        // Browsers omit the default port, and applications compare `Host` with their own name.
        let default_port = tls.as_ref().map_or("", |_| ":443");
        let authority = authority.strip_suffix(default_port).unwrap_or(authority);
        let is_shield = shield.is_some();
        let (liveness, certificate) = shield.unzip();
        let deadline_header = config.deadline_header.as_ref().filter(|_| !is_shield);
        let invalid = |_| config_error("its deadline_header is not a valid header name");
        let deadline_header =
            deadline_header.map(HeaderName::try_from).transpose().map_err(invalid)?;
        Ok(Self {
            name: name.to_owned(),
            is_shield,
            discovered: None,
            bypasses: Bypasses::default(),
            address: address.to_owned(),
            is_unix,
            base_path: if bucket.is_some() { "" } else { base_path }.to_owned(),
            bucket,
            directory: url.and_then(|url| url.as_directory()).map(open_directory).transpose()?,
            weight: config.weight.map_or(1, u16::from),
            allowed: None,
            authority: HeaderValue::from_str(authority)
                .map_err(|_invalid| config_error("its authority is not a valid Host"))?,
            has_fixed_host: false,
            maps_cookie_paths: config.map_cookie_paths == Some(true),
            tls,
            certificate: certificate.cloned(),
            client_scheme: config
                .enabled_tls()
                .and_then(|tls| tls.client_scheme)
                .map(Scheme::token),
            limits: UpstreamLimits::from_config(config),
            bulkhead: Bulkhead::new(BulkheadLimits::from_config(config)),
            guard: UpstreamGuard::new(
                name,
                config,
                liveness,
                clock.mono(),
                existing.map(|existing| &*existing.guard),
            ),
            silence: SilenceDetector::new(clock.mono()),
            restart: RestartTracker::new(config),
            check: CheckResults::default(),
            health_check: config.health.clone(),
            deadline_header: deadline_header.or(is_shield.then_some(TIMEOUT_HEADER)),
            pools: Pools::new(cores, config.max_idle.get(), config.idle_timeout.get()),
            pinned: PinnedConnections::new(
                config.max_requests.map_or(MIN_REQUESTS, u32::from),
                config.idle_timeout.get(),
            ),
            http2: build_http2_pool(config, cores),
            prefers_http2: config.h2c || config.enabled_tls().is_some_and(|tls| tls.http2),
            http1_support: Http1Support::default(),
            retry_buffer: config.retry_buffer.get(),
            buffer_uploads: config.buffer_uploads,
            honours_idempotency_keys: config.retry.idempotency_keys,
            always_reuse: config.always_reuse,
            allows_spares: is_shield
                || config.enabled_tls().is_some_and(|tls| tls.spare_connection),
            counters: existing.map(|existing| Arc::clone(&existing.counters)).unwrap_or_default(),
            clock: Arc::clone(clock),
            failing: AtomicBool::new(false),
            was_terminated: AtomicBool::new(false),
        })
    }

    /// The deadline and the timeout for the response headers. A gRPC server sends them with its first message.
    #[inline]
    pub(crate) fn response_timeouts(
        &self,
        deadline: Deadline,
        is_grpc_call: bool,
        now: Instant,
    ) -> (Deadline, Duration) {
        let first_byte = self.guard.first_byte_timeout(now);
        let grpc_timeout = self.limits.between_events.max(first_byte);
        if is_grpc_call {
            (Deadline::after(now, grpc_timeout), grpc_timeout)
        } else {
            (deadline, first_byte)
        }
    }

    /// Closes connections that were idle for too long, or whose address the name has lost.
    pub fn close_idle(&self, now: Instant) {
        let is_in_use = self.bulkhead.in_flight() > 0 || self.idle_count() > 0;
        let moved_at = if is_in_use { sys::find_move(&self.address) } else { None };
        if let Some(moved_at) = moved_at {
            self.pools.retire(moved_at);
        }
        self.pools.reap(now);
        self.pinned.close_idle(now);
        if let Some(http2) = &self.http2 {
            http2.close_idle(now, moved_at);
        }
    }

    /// Reloads the S3 key file and the files of `[origin.tls]` if they have changed. A TLS change
    /// applies to new connections, and drains the HTTP/2 ones. `now` is the time since the Unix
    /// epoch. Blocks on file I/O.
    pub fn reload_files(&self, now: Duration) {
        self.bucket.iter().for_each(|bucket| bucket.reload_key(&self.name));
        let is_new = self.tls.as_ref().is_some_and(|tls| tls.reload(now));
        if let Some(http2) = self.http2.as_ref().filter(|_| is_new) {
            http2.drain();
        }
    }

    /// The requests that wait for a permit or for a restart.
    pub fn count_waiting(&self) -> u32 {
        self.bulkhead.waiting() + self.restart.count_waiting()
    }

    /// The number of idle connections.
    pub fn idle_count(&self) -> usize {
        self.pools.idle_count() + self.http2.as_ref().map_or(0, Http2Pool::idle_count)
    }

    /// Records a new connection.
    pub(crate) fn count_connection(&self) {
        self.counters.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed exchange.
    pub fn record_failure(&self, error: &FetchError) {
        self.counters.count_error(error);
        // An origin that stops breaks a connection first. The next error names the cause.
        if matches!(error, FetchError::ConnectionTerminated { .. })
            && !self.was_terminated.swap(true, Ordering::Relaxed)
        {
            info!(origin = self.name, %error, "an origin connection broke");
        } else if !error.is_client_error() && !self.failing.swap(true, Ordering::Relaxed) {
            warn!(target: "event", origin = self.name, %error, "origin requests started to fail");
        }
    }

    /// Records a successful exchange.
    pub(crate) fn record_success(&self) {
        if self.was_terminated.load(Ordering::Relaxed) {
            self.was_terminated.store(false, Ordering::Relaxed);
        }
        if self.failing.load(Ordering::Relaxed) && self.failing.swap(false, Ordering::Relaxed) {
            info!(target: "event", origin = self.name, "origin requests succeed again");
        }
    }
}

/// The `Host` for the server at `address`.
fn format_authority(config: &UpstreamConfig, address: &str) -> String {
    let is_http_url = config.url.is_some() && config.enabled_tls().is_none();
    let server = config.authority.as_ref().map_or(address, Address::as_str);
    let server = server.strip_suffix(":80").filter(|_| is_http_url).unwrap_or(server);
    let s3 = config.s3.as_ref().filter(|s3| s3.style == BucketStyle::Host);
    s3.and_then(|s3| s3.bucket.as_ref())
        .map_or_else(|| server.to_owned(), |bucket| format!("{bucket}.{server}"))
}

/// Creates the hang detector for another edge.
fn watch_edge(
    name: &NodeName,
    address: &Address,
    identity: &Identity,
    probe_timeout: Duration,
) -> Liveness {
    Liveness::new(ProbeTarget {
        name: name.to_string(),
        address: address.to_string(),
        identity: identity.clone(),
        probe_timeout,
        is_marked_unhealthy: Box::new(|| false), // edges do not receive the health of other edges
    })
}

/// The pool for an origin that may use HTTP/2.
fn build_http2_pool(config: &UpstreamConfig, cores: usize) -> Option<Http2Pool> {
    let has_http2 = config.h2c || config.enabled_tls().is_some();
    has_http2.then(|| Http2Pool::new(cores, config.max_idle.get(), config.idle_timeout.get()))
}
