//! Keep-alive connections between two requests. After a short time they are parked: they wait
//! without a task, whose state takes several times their own memory.
//!
//! # Invariants
//! - A connection is parked only when everything is sent, and no byte of the next request was read.

use std::net::SocketAddr;

use meridian_control_node::sys::TcpStream;
use meridian_edge_http::http2::Http2State;
use tokio::sync::OwnedSemaphorePermit;

/// A connection that no task serves.
pub(super) struct ParkedConnection {
    pub(super) stream: TcpStream,
    pub(super) idle: IdleState,
}

/// The state that a parked connection keeps.
pub(super) struct IdleState {
    /// The client address, as reported by a trusted proxy if there is one.
    pub(super) client: SocketAddr,
    pub(super) permit: OwnedSemaphorePermit,
    /// Start of the idle time, in milliseconds of the clock.
    pub(super) idle_since: u64,
    /// Requests so far. 0: the connection is new, and a PROXY header may still change `client`.
    pub(super) served: u32,
    /// The connection has exceeded the idle timeout.
    pub(super) is_expired: bool,
    /// Set over HTTP/2.
    pub(super) http2: Option<Box<Http2State>>,
}

impl IdleState {
    /// For a connection without a request so far.
    pub(super) const fn new(
        client: SocketAddr,
        permit: OwnedSemaphorePermit,
        idle_since: u64,
    ) -> Self {
        Self { client, permit, idle_since, served: 0, is_expired: false, http2: None }
    }

    /// Marks the connection as expired if it has been idle since before `cutoff`, and returns
    /// whether it is.
    pub(super) const fn expire_if_before(&mut self, cutoff: u64) -> bool {
        self.is_expired = self.idle_since < cutoff;
        self.is_expired
    }

    /// Whether the connection has expired and can be closed without a task. An HTTP/2 connection
    /// needs a task to send GOAWAY first.
    pub(super) const fn can_close_now(&self) -> bool {
        self.is_expired && self.http2.is_none()
    }
}
