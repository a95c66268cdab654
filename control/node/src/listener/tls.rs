//! TLS of a listener. Clear text comes in at the same port: no request begins like a handshake.
//!
//! A service learns from [`Connection::handshake`] whether a connection is TLS, and decides what clear text
//! is good for.
//!
//! # Invariants
//! - At most [`Tls::max_handshakes`] are under way. Without a free place, the one that has taken longest, and
//!   more than a second, is ended for the next client.
//!
//! [`Connection::handshake`]: crate::listener::connection::Connection::handshake

use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::listener::idle::{Entry, FIRST_REQUEST, IdleConnections};
use crate::server_tls::Tls;
use crate::sys;

/// The handshakes of a listener that are under way.
#[derive(Debug)]
pub(super) struct Handshakes {
    places: Arc<Semaphore>,
    slow: IdleConnections,
}

/// A place for one handshake.
#[derive(Debug)]
pub(super) struct Place<'a> {
    entry: Entry,
    slow: &'a IdleConnections,
    _place: Option<OwnedSemaphorePermit>,
}

impl Handshakes {
    pub(super) fn of(tls: Option<&Tls>) -> Self {
        let most = tls.map_or(0, |tls| tls.max_handshakes).min(Semaphore::MAX_PERMITS);
        Self { places: Arc::new(Semaphore::new(most)), slow: IdleConnections::default() }
    }

    /// Waits for a place. `retire` ends the connection, if its handshake must make room for another.
    pub(super) async fn begin(&self, retire: &Arc<Notify>) -> Place<'_> {
        let place = self.slow.permit(&self.places).await;
        let entry = self.slow.add(sys::now() + FIRST_REQUEST, Arc::clone(retire));
        Place { entry, slow: &self.slow, _place: place }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.slow.remove(self.entry);
    }
}
