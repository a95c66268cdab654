//! TLS of a listener. Plaintext arrives on the same port: no request begins like a handshake.
//!
//! A service learns from [`Connection::handshake`] whether a connection is TLS, and decides what it
//! allows in plaintext.
//!
//! # Invariants
//! - At most [`Tls::max_handshakes`] are in progress. Without a free permit, the oldest handshake
//!   is aborted for the next client, if it has taken more than a second.
//!
//! [`Connection::handshake`]: crate::listener::connection::Connection::handshake

use std::sync::Arc;

use meridian_control_node::server_tls::Tls;
use meridian_control_node::sys;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::listener::idle::{Entry, FIRST_REQUEST_GRACE, IdleConnections};

/// Limits the concurrent handshakes of a listener.
#[derive(Debug)]
pub(super) struct HandshakeLimiter {
    permits: Arc<Semaphore>,
    slow: IdleConnections,
}

#[derive(Debug)]
pub(super) struct HandshakePermit<'a> {
    entry: Entry,
    slow: &'a IdleConnections,
    _permit: Option<OwnedSemaphorePermit>,
}

impl HandshakeLimiter {
    pub(super) fn new(tls: Option<&Tls>) -> Self {
        let max = tls.map_or(0, |tls| tls.max_handshakes).min(Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(max)), slow: IdleConnections::default() }
    }

    /// Waits for a permit. `close` is notified if this handshake must be aborted to admit another.
    pub(super) async fn acquire(&self, close: &Arc<Notify>) -> HandshakePermit<'_> {
        let permit = self.slow.acquire_permit(&self.permits).await;
        let entry = self.slow.insert(sys::now() + FIRST_REQUEST_GRACE, Arc::clone(close));
        HandshakePermit { entry, slow: &self.slow, _permit: permit }
    }
}

impl Drop for HandshakePermit<'_> {
    fn drop(&mut self) {
        self.slow.remove(self.entry);
    }
}
