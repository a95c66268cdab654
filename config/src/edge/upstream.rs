//! An origin server or a shield, and the limits of requests to it.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::edge::origin_tls::OriginTls;
use crate::edge::resilience::{Adaptive, Breaker, FirstByte, Health, Retry};
use crate::edge::s3::S3;
use crate::origin_url::{OriginUrl, Transport};
use crate::units::{Address, ByteSize, HumanDuration, NodeName, Ratio};
use crate::violation::{KeyPath, Violation};

/// An origin server or a shield, and the limits for requests to it.
///
/// A shield (`shield.nodes`) takes the same settings. Give it a shorter `connect_timeout`, because
/// the origin is an alternative. Error responses and delays that a shield passes on are not held
/// against it: it has its own retries and circuit breaker for the origin.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Upstream {
    /// Its name.
    /// Example: `"origin-1"`
    pub name: NodeName,
    /// Its URL, as in `site.origin`.
    /// Default: its address in `[peers]`.
    /// Example: `"http://127.0.0.1:8000"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<OriginUrl>,
    /// Its share of the requests of a site with `spread`, relative to the other origins.
    /// Default: `1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<NonZeroU16>,
    /// The `Host` header of requests to it. In an `[[upstream]]`, it takes precedence over the
    /// site's `preserve_host` and `default_host`; in an `[[origin]]` of an edge, those do.
    /// Default: its address.
    /// Example: `"origin.example:80"`
    #[serde(default)]
    pub authority: Option<Address>,
    /// Maps the `Path` of its cookies like `Location`: from its base path, or the `rewrite` of a
    /// route, back to the client's paths.
    /// Default: `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub map_cookie_paths: Option<bool>,
    /// Timeout for opening a connection.
    /// Range: 10ms to 1m.
    #[serde(default = "default_connect")]
    pub connect_timeout: HumanDuration,
    /// Timeout from sending the request to the first byte of the response. With `"adaptive"` it
    /// follows the measured latency: see `origin.adaptive`. If this key is not set, a shorter
    /// `total_timeout` replaces the default.
    /// Range: 10ms to 1h.
    /// Default: `"1m"`.
    #[serde(default)]
    pub first_byte_timeout: Option<FirstByte>,
    /// Timeout between two reads or writes of a body. Until the response begins, the origin may
    /// leave an upload unread for `first_byte_timeout`, if that is longer.
    /// Range: 10ms to 1h.
    #[serde(default = "default_between_bytes")]
    pub between_bytes_timeout: HumanDuration,
    /// Timeout between two reads of a stream: a response without `Content-Length` that is not being
    /// cached, such as gRPC, Server-Sent Events or a followed log. It also limits the wait for the
    /// response headers of a gRPC call. The longer of this and `between_bytes_timeout` applies.
    /// Range: 10ms to 1d.
    #[serde(default = "default_event_stream")]
    pub event_stream_timeout: HumanDuration,
    /// Timeout for receiving the response headers, including queueing and retries. It must be at
    /// least `connect_timeout` and `first_byte_timeout`. If this key is not set, it is at least 5s
    /// more than `first_byte_timeout`.
    /// Range: 10ms to 1h.
    /// Default: `"1m 5s"`.
    #[serde(default)]
    pub total_timeout: Option<HumanDuration>,
    /// Minimum rate of a response body in bytes per second, averaged over each `rate_grace` that
    /// the edge spends waiting for the origin rather than for a client. A slower body is aborted as
    /// incomplete. So the origin's time for a body is bounded by its length, however slowly clients
    /// read. Streams are exempt. `"0B"` means no minimum.
    /// Range: 0B to 1MiB.
    #[serde(default = "default_min_rate")]
    pub min_rate: ByteSize,
    /// The waiting time over which `min_rate` is averaged.
    /// Range: 10ms to 1h.
    #[serde(default = "default_rate_grace")]
    pub rate_grace: HumanDuration,
    /// Maximum number of concurrent requests from this edge. Streams, and requests that wait
    /// for a client that reads a large body slowly, release their slot: see `max_slow_requests`.
    /// Range: 1 to 65536.
    /// Default: one per 512KiB of `memory.limit` and per 8 open files: 256 to 8192.
    /// Example: `256`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_requests: Option<NonZeroU32>,
    /// Maximum number of streams and slow downloads in addition to `max_requests`. Further ones keep
    /// their slot. Both together are lowered to a quarter of the open file limit.
    /// Range: 1 to 65536.
    /// Default: 4096, or `max_requests` if that is below 256 or above 4096.
    /// Example: `1000`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_slow_requests: Option<NonZeroU32>,
    /// Maximum number of requests waiting for a slot. Further ones are shed.
    /// Range: 1 to 1000000.
    /// Default: `max_requests`, but at least 1024.
    /// Example: `1024`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_queue: Option<NonZeroU32>,
    /// Maximum number of idle keep-alive connections per core.
    /// Range: 1 to 65536.
    #[serde(default = "default_max_idle")]
    pub max_idle: NonZeroU32,
    /// How long an idle connection is kept. If the origin announces a shorter time
    /// (`Keep-Alive: timeout=5`), one second less than that applies.
    /// Range: 10ms to 1h.
    #[serde(default = "default_idle_timeout")]
    pub idle_timeout: HumanDuration,
    /// Whether requests that cannot be retried, such as a POST, use any idle connection, as in
    /// nginx. By default they use only one that is well within the origin's keep-alive timeout:
    /// such a request gets a 502 if the origin closes the connection at that moment. If you set
    /// this, keep `idle_timeout` below the origin's keep-alive timeout.
    #[serde(default)]
    pub always_reuse: bool,
    /// Maximum size of the status line and headers of a response. A larger one causes a 502.
    /// Range: 8KiB to 1MiB.
    #[serde(default = "default_max_header_size")]
    pub max_header_size: ByteSize,
    /// Maximum number of response headers.
    /// Range: 1 to 1024.
    #[serde(default = "default_max_headers")]
    pub max_headers: NonZeroU16,
    /// Request bodies up to this size are buffered before they are sent, if
    /// `accept.body_memory` has room. A slow client then does not occupy the origin, and with
    /// `retry.idempotency_keys` the request can be retried.
    /// Range: 0B to 16MiB.
    #[serde(default = "default_retry_buffer")]
    pub retry_buffer: ByteSize,
    /// Whether the edge waits for the end of a request body without a length, and forwards it with
    /// `Content-Length`. A body that does not fit into `accept.body_disk` and `accept.body_memory` gets
    /// a 413, or a 503 if others have used them up or the disk is full. With `false`, every such body is
    /// streamed. gRPC, Connect streams, event streams and requests with trailers never wait.
    /// Default: it waits, except for a GET whose body has not begun.
    /// Example: `true`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer_uploads: Option<bool>,
    /// How long a request may wait for a slot. After that, or if the queue is full, the client gets
    /// a stale response or a 503.
    /// Range: 10ms to 1h.
    #[serde(default = "default_queue_timeout")]
    pub queue_timeout: HumanDuration,
    /// The fraction of `max_requests` that background fetches leave to clients.
    #[serde(default = "default_client_reserve")]
    pub client_reserve: Ratio,
    /// The fraction of `max_requests` and `max_queue` that unbuffered uploads may use, but at least
    /// one request. Slow uploads then only delay other uploads.
    #[serde(default = "default_upload_share")]
    pub upload_share: Ratio,
    /// Lowers the number of concurrent requests while the latency of the origin grows.
    #[serde(default)]
    pub adaptive_limit: bool,
    /// A request header that carries the number of milliseconds for which the edge will still wait,
    /// so that the origin can cancel useless work. There is no standard header for this. Shields
    /// always receive the deadline, and pass the remainder on to their origin.
    /// Example: `"request-timeout"`
    #[serde(default)]
    pub deadline_header: Option<String>,
    /// Speaks HTTP/2 in clear text (h2c with prior knowledge), as gRPC servers without TLS do.
    /// WebSocket, NTLM and Negotiate still use HTTP/1.1. With TLS, use `tls.http2` instead.
    #[serde(default)]
    pub h2c: bool,
    /// See [`Adaptive`].
    #[serde(default)]
    pub adaptive: Adaptive,
    /// See [`Retry`].
    #[serde(default)]
    pub retry: Retry,
    /// See [`Breaker`].
    #[serde(default)]
    pub breaker: Breaker,
    /// See [`Health`].
    #[serde(default)]
    pub health: Health,
    /// See [`OriginTls`].
    #[serde(default)]
    pub tls: Option<OriginTls>,
    /// See [`S3`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
}

/// Default of `first_byte_timeout`, as in nginx, Varnish and load balancers: reports and long polls
/// take this long.
const FIRST_BYTE_TIMEOUT: HumanDuration = HumanDuration::secs(60);
/// Time for the queue, the connection and a retry, in addition to the first byte.
const TOTAL_MARGIN: Duration = Duration::from_secs(5);

impl Upstream {
    /// The server at `url`, with default settings.
    pub fn from_url(url: OriginUrl) -> Self {
        Self { url: Some(url), ..Self::from_name("url") }
    }

    /// An upstream with the default of every key. `name` must be a valid node name.
    pub fn from_name(name: &str) -> Self {
        Self::deserialize(serde_json::json!({ "name": name })).expect("only the name is required")
    }

    /// Applies the settings that the scheme of `url` implies.
    #[must_use]
    pub fn with_url_defaults(mut self) -> Self {
        self = self.with_endpoint();
        match self.url.as_ref().map(|url| url.transport) {
            Some(Transport::Https) => {
                self.tls.get_or_insert_default();
            }
            Some(Transport::H2c) => self.h2c = true,
            Some(Transport::Http | Transport::Unix | Transport::S3) | None => {}
        }
        self
    }

    /// Moves the bucket and prefix of an `s3://` URL to `s3`, and makes the endpoint its `url`.
    #[must_use]
    pub fn with_endpoint(mut self) -> Self {
        if let Some(url) = self.url.take_if(|url| url.is_bucket()) {
            let s3 = self.s3.get_or_insert_default();
            self.url = s3.find_endpoint();
            (s3.endpoint, s3.bucket, s3.prefix) = (None, Some(url.address), Some(url.base_path));
        }
        self
    }

    /// For a bucket, the settings that determine which object a path maps to.
    pub fn describe_bucket(&self) -> Option<String> {
        self.s3.as_ref()?;
        let Self { url, s3, .. } = self.clone().with_endpoint();
        let server = url.map(|url| url.address + &url.base_path).unwrap_or_default();
        let s3 = s3?;
        let directory = s3.directory();
        Some(format!("{server}/{}/{directory}{}\n", s3.bucket?, s3.index.unwrap_or_default()))
    }

    /// Checks `s3`, and the keys that depend on it.
    pub fn check_bucket(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let has_url = self.url.as_ref().is_some_and(OriginUrl::is_bucket);
        let Some(s3) = self.s3.clone().or_else(|| has_url.then(S3::default)) else { return };
        s3.check(has_url, &at.key("s3"), errors);
        let health = at.key("health");
        if let Some(host) = &self.health.host {
            errors.push(health.key("host").invalid(host, "cannot be combined with s3"));
        }
        if let Some(path) = &self.health.path
            && (path.contains('?') || path.ends_with('/') && s3.index.is_none())
        {
            errors.push(health.key("path").invalid(path, "must name an object of the bucket"));
        }
    }

    /// `[origin.tls]`, if it is enabled.
    pub fn enabled_tls(&self) -> Option<&OriginTls> {
        self.tls.as_ref().filter(|tls| tls.enabled)
    }

    /// The timeout for the first byte of the response. Default: 60s, or `total_timeout` if that is
    /// set and shorter.
    pub fn first_byte(&self) -> FirstByte {
        let max = self.total_timeout.unwrap_or(FIRST_BYTE_TIMEOUT);
        self.first_byte_timeout.unwrap_or(FirstByte::Fixed(FIRST_BYTE_TIMEOUT.min(max)))
    }

    /// The timeout for the response headers. Default: 65s, or 5s more than the first-byte timeout
    /// if that is longer.
    pub fn effective_total_timeout(&self) -> HumanDuration {
        let max = self.max_first_byte().max(FIRST_BYTE_TIMEOUT).get() + TOTAL_MARGIN;
        self.total_timeout.unwrap_or_else(|| HumanDuration::from(max))
    }

    /// How long the origin may leave an upload unread before it responds. A busy application reads
    /// the body only when a worker takes the request, which is part of the wait for the response.
    pub fn upload_timeout(&self) -> HumanDuration {
        self.max_first_byte().max(self.between_bytes_timeout)
    }

    fn max_first_byte(&self) -> HumanDuration {
        match self.first_byte() {
            FirstByte::Fixed(time) => time,
            FirstByte::Adaptive => self.adaptive.ceiling,
        }
    }
}

fn default_connect() -> HumanDuration {
    HumanDuration::secs(2)
}
fn default_queue_timeout() -> HumanDuration {
    HumanDuration::secs(1) // a longer wait only lengthens the queue
}
fn default_client_reserve() -> Ratio {
    Ratio::new(0.25)
}
fn default_upload_share() -> Ratio {
    Ratio::new(0.5) // slow uploads then delay only other uploads
}
fn default_between_bytes() -> HumanDuration {
    HumanDuration::secs(60) // as in nginx: an export may pause between its parts
}
fn default_event_stream() -> HumanDuration {
    HumanDuration::secs(3_600) // many servers send no heartbeat
}
fn default_min_rate() -> ByteSize {
    ByteSize::bytes(256) // same as for clients; a slower page is of no use
}
fn default_rate_grace() -> HumanDuration {
    HumanDuration::secs(120) // tolerates a pause of `between_bytes_timeout`
}
fn default_max_idle() -> NonZeroU32 {
    NonZeroU32::new(64).unwrap_or(NonZeroU32::MIN)
}
fn default_idle_timeout() -> HumanDuration {
    HumanDuration::secs(30)
}

fn default_retry_buffer() -> ByteSize {
    ByteSize::kib(64) // covers forms and JSON, not uploads
}

fn default_max_header_size() -> ByteSize {
    ByteSize::kib(64) // several times what large applications need for cookies and policies
}

fn default_max_headers() -> NonZeroU16 {
    NonZeroU16::new(256).unwrap_or(NonZeroU16::MIN)
}
