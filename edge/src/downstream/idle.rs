//! Connections between two requests. After a moment they wait without a task and its state, which takes several
//! times their memory.
//!
//! # Invariants
//! - A connection waits only when everything is sent, and no byte of the next request was read.

use std::net::SocketAddr;

use meridian_control_node::http2::Protocol;
use meridian_control_node::sys::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// A connection that no task serves.
pub(super) struct Waiting {
    pub(super) stream: TcpStream,
    pub(super) idle: Idle,
}

/// What is known of it.
pub(super) struct Idle {
    /// The client, as a trusted proxy says if there is one.
    pub(super) client: SocketAddr,
    pub(super) permit: OwnedSemaphorePermit,
    /// Since when it is idle, in milliseconds of the clock.
    pub(super) since: u64,
    /// Requests so far. 0: it is new, and not even its client is known for sure.
    pub(super) served: u32,
    /// It was idle for too long.
    pub(super) is_over: bool,
    /// Set over HTTP/2.
    pub(super) http2: Option<Box<Protocol>>,
}

impl Idle {
    /// For a connection without a request so far.
    pub(super) const fn new(client: SocketAddr, permit: OwnedSemaphorePermit, since: u64) -> Self {
        Self { client, permit, since, served: 0, is_over: false, http2: None }
    }

    /// Notes and returns whether it is idle since before this `time`.
    pub(super) const fn ends_before(&mut self, time: u64) -> bool {
        self.is_over = self.since < time;
        self.is_over
    }

    /// Whether it ends without a task. One over HTTP/2 gets a task again, which tells its client first.
    pub(super) const fn ends_at_once(&self) -> bool {
        self.is_over && self.http2.is_none()
    }
}
