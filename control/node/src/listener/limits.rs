//! Limits of the connections of a listener.

use std::time::Duration;

use meridian_edge_http2::HeaderLimits;

use crate::server_tls::Tls;

/// Limits of the connections of a listener.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections; more wait in the backlog.
    pub connections: usize,
    /// A request's head, in bytes.
    pub head_size: usize,
    /// Header fields of a request.
    pub head_fields: usize,
    /// Concurrent streams of an HTTP/2 connection.
    pub streams: u32,
    /// From the first byte of a head to its end.
    pub head_timeout: Duration,
    /// Time without a request.
    pub idle_timeout: Duration,
    /// Time without the client reading a byte of a waiting response.
    pub send_timeout: Duration,
    /// Time between the stop and the closing of idle connections.
    pub lame_duck: Duration,
    /// Time between the stop and the cutting of requests in flight.
    pub drain_timeout: Duration,
    /// TLS at the same port, if the listener offers it.
    pub tls: Option<Tls>,
}

impl Limits {
    /// Those of a request's headers.
    pub(super) const fn headers(&self) -> HeaderLimits {
        HeaderLimits { size: self.head_size, count: self.head_fields }
    }
}

/// A limit that a connection exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Overdue {
    /// [`Limits::head_timeout`].
    Head,
    /// [`Limits::idle_timeout`].
    Idle,
    /// [`Limits::send_timeout`].
    Send,
    /// [`Tls::handshake_timeout`].
    Handshake,
}

impl Overdue {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Head, Self::Idle, Self::Send, Self::Handshake];

    /// The limit's name, for metrics.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Head => "head_timeout",
            Self::Idle => "idle_timeout",
            Self::Send => "send_timeout",
            Self::Handshake => "handshake_timeout",
        }
    }
}
