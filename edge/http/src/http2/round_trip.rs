//! The round-trip time of a connection: from its SETTINGS to their acknowledgement. Pings would
//! keep it up to date, but gRPC servers close connections that send many.

use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_edge_http2::Session;

#[derive(Debug, Clone, Copy)]
pub(super) enum RoundTrip {
    Started(Instant),
    Measured(Duration),
}

impl RoundTrip {
    pub(super) fn start() -> Self {
        Self::Started(sys::now())
    }

    /// Call it after each read.
    #[inline]
    pub(super) fn update(&mut self, session: &Session) {
        if let Self::Started(at) = *self
            && session.is_acknowledged()
        {
            *self = Self::Measured(sys::now().saturating_duration_since(at));
        }
    }

    /// Until it is measured, the time that it has taken so far.
    pub(super) fn get(self) -> Duration {
        match self {
            Self::Started(at) => sys::now().saturating_duration_since(at),
            Self::Measured(time) => time,
        }
    }
}
