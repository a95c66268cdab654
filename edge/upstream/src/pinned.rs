//! Origin connections that NTLM or Negotiate has authenticated, each pinned to one client connection.
//!
//! # Invariants
//! - A connection that has carried such credentials never enters the shared pool. It is pinned or closed.
//! - An origin has at most `max_requests` idle pinned connections. The oldest is closed first, so that idle clients
//!   cannot block new logins.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::debug;

use crate::http1::Http1Connection;
use crate::pin_key::PinKey;

/// What happens to a connection after its response: it is pooled, pinned or closed.
#[derive(Debug)]
pub(crate) enum Reuse {
    Pool,
    Pin(PinKey),
    Close,
}

/// The idle pinned connections of one origin, oldest first.
#[derive(Debug)]
pub struct PinnedConnections {
    idle: Mutex<VecDeque<IdleConnection>>,
    max: usize,
    idle_timeout: Duration,
}

#[derive(Debug)]
struct IdleConnection {
    key: PinKey,
    conn: Box<Http1Connection>,
    expires_at: Instant,
}

impl IdleConnection {
    fn is_usable(&mut self, now: Instant) -> bool {
        now < self.expires_at && self.key.is_alive() && self.conn.is_open()
    }
}

impl PinnedConnections {
    pub(crate) fn new(max: u32, idle_timeout: Duration) -> Self {
        Self { idle: Mutex::default(), max: max as usize, idle_timeout }
    }

    pub fn contains(&self, key: &PinKey) -> bool {
        self.idle.lock().iter().any(|idle| idle.key.matches(key))
    }

    pub(crate) fn take(&self, key: &PinKey, now: Instant) -> Option<Box<Http1Connection>> {
        let mut all = self.idle.lock();
        let index = all.iter().position(|idle| idle.key.matches(key))?;
        let mut idle = all.remove(index)?;
        idle.is_usable(now).then_some(idle.conn)
    }

    /// Pins `conn` for at most `keep_alive`.
    pub(crate) fn put(
        &self,
        key: PinKey,
        conn: Box<Http1Connection>,
        keep_alive: Duration,
        now: Instant,
    ) {
        let mut all = self.idle.lock();
        all.retain(|idle| !idle.key.matches(&key) && idle.key.is_alive());
        if all.len() >= self.max {
            debug!(max = self.max, "origin.max_requests pinned connections; closing the oldest");
            all.pop_front();
        }
        all.push_back(IdleConnection {
            key,
            conn,
            expires_at: now + keep_alive.min(self.idle_timeout),
        });
    }

    /// Closes connections that were idle for too long, or whose client has left.
    pub(crate) fn close_idle(&self, now: Instant) {
        self.idle.lock().retain_mut(|idle| idle.is_usable(now));
    }
}
