//! `[accept]`: limits for the clients of an edge.

use std::num::{NonZeroU16, NonZeroU32};

use serde::{Deserialize, Serialize};

use crate::network::ProxyProtocol;
use crate::network_set::NetworkSet;
use crate::units::{ByteSize, HumanDuration};

/// Limits and timeouts for client connections.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Accept {
    /// Maximum number of open connections of the whole edge. Further ones wait in the listen
    /// backlog. Each core takes at least one, or two with `[tls]`. The edge lowers this to a little over
    /// half of its open file limit (`ulimit -Hn`), and then closes idle connections to make room.
    /// Range: 1 to 1000000.
    /// Default: one per 64KiB of `memory.limit`, but at least 16384.
    /// Example: `20000`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<NonZeroU32>,
    /// Number of requests after which the edge closes a connection gracefully.
    pub max_requests: NonZeroU32,
    /// Maximum number of concurrent streams on one HTTP/2 connection.
    /// Range: 1 to 65536.
    pub max_streams: NonZeroU32,
    /// Maximum size of the request line and all request headers together.
    /// Range: 8KiB to 1MiB.
    pub max_header_size: ByteSize,
    /// Maximum size of the request target (path and query). A longer one gets a 414.
    /// Range: 1KiB to 63KiB.
    pub target_size: ByteSize,
    /// Maximum number of request headers. Values other than 100 cost two allocations per request.
    /// Range: 1 to 4096.
    pub max_headers: NonZeroU16,
    /// Maximum number of ranges in a request. A request with more gets the whole response.
    /// Range: 1 to 1024.
    pub max_ranges: NonZeroU16,
    /// Timeout for receiving the request headers, from their first byte. It also limits protocol
    /// detection.
    /// Range: 10ms to 5m.
    pub header_timeout: HumanDuration,
    /// Keep-alive timeout: how long a connection may stay open without a request.
    /// Range: 10ms to 1h.
    pub idle_timeout: HumanDuration,
    /// Timeout for a client that reads nothing of its response.
    /// Range: 10ms to 1h.
    pub send_timeout: HumanDuration,
    /// Minimum transfer rate of a client connection in bytes per second, averaged over
    /// `rate_grace`, for responses and request bodies. Slower connections are closed. Time spent
    /// waiting for the edge or the origin is excluded, and all streams of an HTTP/2 connection are
    /// measured together. `"0B"` means no minimum.
    /// Range: 0B to 1MiB.
    pub min_rate: ByteSize,
    /// The period over which `min_rate` is averaged.
    /// Range: 10ms to 1h.
    pub rate_grace: HumanDuration,
    /// Maximum size of a request body. A larger one gets a 413. Large bodies are not kept in memory,
    /// so this does not affect that of the edge. Lower it for an origin without a limit of
    /// its own.
    pub body_size: ByteSize,
    /// Memory for buffered request bodies (see `origin.retry_buffer`). When it is used up, bodies
    /// with a length are streamed to the origin. Up to half of it keeps the start of streamed
    /// bodies, which are resent if the origin has not taken the request.
    /// Range: 0B to 1TiB.
    pub body_memory: ByteSize,
    /// Disk space for request bodies without a length (see `origin.buffer_uploads`). One body may
    /// use half of it. The files have no name, and are in `disk.folder`, or else in `control.state`
    /// or the system's temporary directory. They leave `disk.keep_free` and another 32 MiB free.
    /// Range: 0B to 1TiB.
    /// Default: `"1GiB"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_disk: Option<ByteSize>,
    /// Graceful shutdown: how long requests in flight may take to finish. After an upgrade, they have
    /// six hours.
    /// Range: 0s to 1h.
    pub drain_timeout: HumanDuration,
    /// Networks or addresses of proxies and load balancers in front of the edge. Their
    /// `X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host` headers are kept
    /// and extended, and `X-Forwarded-Port`, `X-Forwarded-Prefix` and `X-Real-IP` are forwarded.
    /// Their scheme, port and prefix become part of the cache key. They may start a
    /// connection with a PROXY protocol header (version 1 or 2). The headers are dropped from
    /// such a connection, and from requests of other clients.
    /// Example: `["10.0.0.5/32"]`
    pub trusted_proxies: NetworkSet,
    /// Whether trusted proxies send a PROXY protocol header. Use `"required"` behind a TCP load
    /// balancer: if it sends no header, a client could send its own. Use `"off"` behind an HTTP
    /// proxy.
    #[serde(skip_serializing_if = "ProxyProtocol::is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// Maximum number of upgraded connections, such as WebSockets (see `site.upgrade`). Further
    /// upgrades get a 503. Open ones do not use a slot of `origin.max_requests`.
    /// Range: 1 to 1000000.
    /// Default: half of `max_connections`, within memory and open files: 1024 to 16384.
    /// Example: `2000`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_tunnels: Option<NonZeroU32>,
    /// Timeout for an upgraded connection with no traffic in either direction.
    /// Range: 10ms to 1d.
    pub tunnel_idle_timeout: HumanDuration,
    /// Answers and forwards `TRACE` requests (RFC 9110 §9.3.8), without credentials and cookies.
    /// Otherwise they get a 405.
    pub trace: bool,
}

/// Upper limit of [`Accept::max_ranges`].
pub const MAX_RANGES: u16 = 1_024;

impl Accept {
    /// `body_disk`, or its default.
    pub fn effective_body_disk(&self) -> ByteSize {
        self.body_disk.unwrap_or(ByteSize::gib(1))
    }
}

impl Default for Accept {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            max_connections: None,
            max_requests: count(1_000_000), // reconnects cost little, and clients still rebalance eventually
            max_streams: count(128),        // RFC 9113 §6.5.2 advises no less than 100
            max_header_size: ByteSize::kib(32), // twice what large cookies need
            target_size: ByteSize::kib(8),  // RFC 9112 §3 advises no less than 8000 bytes
            max_headers: NonZeroU16::new(100).unwrap_or(NonZeroU16::MIN), // browsers send about 20
            max_ranges: NonZeroU16::new(16).unwrap_or(NonZeroU16::MIN), // document viewers request a few
            header_timeout: HumanDuration::secs(10), // tolerates a slow phone, but not a slowloris attack
            idle_timeout: HumanDuration::secs(60),   // same as browsers
            send_timeout: HumanDuration::secs(60), // TCP hides a slow reader's progress for half a minute
            min_rate: ByteSize::bytes(256),        // a tenth of the slowest mobile networks
            rate_grace: HumanDuration::secs(60),   // outlasts a brief loss of signal
            body_size: ByteSize::tib(1), // bodies are streamed; container image layers take gigabytes
            body_disk: None,
            body_memory: ByteSize::mib(64), // a thousand bodies of the default `retry_buffer` size
            drain_timeout: HumanDuration::secs(10), // below the 30 s that orchestrators allow
            trusted_proxies: NetworkSet::default(), // any client can forge the headers
            proxy_protocol: ProxyProtocol::Optional,
            max_tunnels: None,
            tunnel_idle_timeout: HumanDuration::secs(120), // twice the interval of browsers' pings
            trace: false, // it reveals headers that proxies have added
        }
    }
}
