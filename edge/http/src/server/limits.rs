//! The limits of a listener's connections.

use std::time::Duration;

use meridian_edge_http2::HeaderLimits;

use crate::http1::limits::HeadLimits;
use crate::rate_meter::MinRate;

/// The limits of a listener's connections. The defaults suit a small API.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Max size of a request head, in bytes.
    pub head_size: usize,
    /// Max number of headers of a request.
    pub max_headers: usize,
    /// Max concurrent streams of an HTTP/2 or HTTP/3 connection.
    pub streams: u32,
    /// Max requests of one connection.
    pub max_requests: u32,
    /// Max time from the first byte of a head to its end.
    pub head_timeout: Duration,
    /// Max time without a request.
    pub idle_timeout: Duration,
    /// Max time that a client may read nothing of a pending response.
    pub send_timeout: Duration,
    /// Max time that a closing connection waits for its client after the last response. The end of a
    /// download may still be in the kernel.
    pub close_timeout: Duration,
    /// `None`: the handler limits how long it takes.
    pub stall_timeouts: Option<StallTimeouts>,
    /// `None`: the client only has to read something within `send_timeout`.
    pub min_rate: Option<MinRate>,
    /// Time after a stop in which open connections may send one more request.
    pub lame_duck: Duration,
    /// Time from a stop until requests in flight are aborted.
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            head_size: 64 << 10,
            max_headers: 100,
            streams: 100, // the least that RFC 9113 §6.5.2 advises
            max_requests: u32::MAX,
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(60),
            send_timeout: Duration::from_secs(10),
            close_timeout: Duration::from_secs(1),
            stall_timeouts: None,
            min_rate: None,
            lame_duck: Duration::ZERO,
            drain_timeout: Duration::ZERO,
        }
    }
}

impl Limits {
    /// The limits of a request's head over HTTP/1.
    #[inline]
    pub const fn head(&self) -> HeadLimits {
        HeadLimits { headers: self.max_headers, bytes: self.head_size }
    }

    /// The limits of a request's headers over HTTP/2 and HTTP/3.
    pub(crate) const fn headers(&self) -> HeaderLimits {
        HeaderLimits { size: self.head_size, count: self.max_headers }
    }
}

/// Timeouts for a request in flight without a byte in either direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StallTimeouts {
    pub default: Duration,
    /// The timeout while a streaming response is in flight.
    pub streams: Duration,
}

/// A limit that a connection exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutKind {
    Head,
    Idle,
    Send,
    Rate,
    Stall,
    /// A TLS handshake on a port that also takes plaintext.
    Handshake,
}

impl TimeoutKind {
    pub const ALL: [Self; 6] =
        [Self::Head, Self::Idle, Self::Send, Self::Rate, Self::Stall, Self::Handshake];

    /// The label used in metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Head => "head_timeout",
            Self::Idle => "idle_timeout",
            Self::Send => "send_timeout",
            Self::Rate => "least_rate",
            Self::Stall => "silence",
            Self::Handshake => "handshake_timeout",
        }
    }
}
