//! Keep-alive connections between two requests. After a short time they are parked: they wait
//! without a task, whose state takes several times their own memory.
//!
//! # Invariants
//! - A connection is parked only when everything is sent, and no byte of the next request was read.

use std::net::SocketAddr;

use tokio::sync::OwnedSemaphorePermit;

use crate::server::serve::Protocol;

/// Whether idle connections can be parked. In a simulation each keeps its task.
pub(super) const CAN_PARK: bool = cfg!(not(feature = "simulation"));

/// The state of a connection that has no task: one that is new, or parked.
pub(super) struct IdleState {
    /// The client address. While the connection is new, a PROXY header may still change it.
    pub(super) client: SocketAddr,
    pub(super) permit: OwnedSemaphorePermit,
    /// Start of the idle time, in milliseconds of the clock.
    pub(super) idle_since: u64,
    /// Requests so far.
    pub(super) request_count: u32,
    /// The connection was woken to be closed.
    pub(super) is_expired: bool,
    /// `None`: the connection is new.
    pub(super) protocol: Option<Protocol>,
}

impl IdleState {
    /// For a new connection.
    pub(super) const fn new(client: SocketAddr, permit: OwnedSemaphorePermit) -> Self {
        Self { client, permit, idle_since: 0, request_count: 0, is_expired: false, protocol: None }
    }

    /// Marks the connection as expired if it has been idle since before `cutoff`, and returns
    /// whether it is.
    pub(super) const fn expire_if_before(&mut self, cutoff: u64) -> bool {
        self.is_expired = self.idle_since < cutoff;
        self.is_expired
    }

    pub(super) const fn is_http2(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Http2(_)))
    }
}
