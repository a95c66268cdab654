//! Limits of the connections of a listener.

use std::time::Duration;

use meridian_control_node::server_tls::Tls;
use meridian_edge_http2::HeaderLimits;

/// Limits of the connections of a listener.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Max open connections; more wait in the backlog.
    pub connections: usize,
    /// Max size of a request head, in bytes.
    pub head_size: usize,
    /// Max number of headers of a request.
    pub max_headers: usize,
    /// Max concurrent streams of an HTTP/2 connection.
    pub streams: u32,
    /// Max time from the first byte of a head to its end.
    pub head_timeout: Duration,
    /// Max time without a request.
    pub idle_timeout: Duration,
    /// Max time that a client may read nothing of a pending response.
    pub send_timeout: Duration,
    /// Time from the start of shutdown until idle connections are closed.
    pub lame_duck: Duration,
    /// Time from the start of shutdown until requests in flight are aborted.
    pub drain_timeout: Duration,
    /// TLS at the same port, if the listener offers it.
    pub tls: Option<Tls>,
}

impl Limits {
    /// The limits of a request's headers.
    pub(super) const fn headers(&self) -> HeaderLimits {
        HeaderLimits { size: self.head_size, count: self.max_headers }
    }
}

/// Which timeout of a connection has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TimeoutKind {
    /// [`Limits::head_timeout`].
    Head,
    /// [`Limits::idle_timeout`].
    Idle,
    /// [`Limits::send_timeout`], or the min rate of the service.
    Send,
    /// [`Tls::handshake_timeout`].
    Handshake,
}

impl TimeoutKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Head, Self::Idle, Self::Send, Self::Handshake];

    /// The label value in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Head => "head_timeout",
            Self::Idle => "idle_timeout",
            Self::Send => "send_timeout",
            Self::Handshake => "handshake_timeout",
        }
    }
}
