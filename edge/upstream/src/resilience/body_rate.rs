//! Checks the transfer rate of a body while the edge waits for its origin.
//!
//! A read timeout alone would allow an origin to occupy a connection, a permit and a client
//! indefinitely. A total timeout would abort large bodies that slow clients read. So a minimum rate
//! applies, and only while the edge is ready to receive more.
//!
//! # Invariants
//! - Time in which the client is not ready for more does not count.
//! - Streams ([`crate::body`]) have no minimum rate.

use std::time::Instant;

use meridian_edge_base::error::BodyError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::rate_meter::{MinRate, RateMeter};

use crate::server::Upstream;

#[derive(Debug)]
pub(crate) struct BodyRateCheck {
    meter: RateMeter,
    min_rate: MinRate,
    clock: SharedClock,
    started_at: Instant,
    is_waiting: bool,
}

impl BodyRateCheck {
    /// Creates the check for a body from `upstream`; `None` if it has no minimum rate.
    pub(crate) fn for_upstream(upstream: &Upstream) -> Option<Self> {
        let min_rate = upstream.limits.min_rate;
        let clock = &upstream.clock;
        (min_rate.bytes > 0).then(|| Self::new(min_rate, clock.clone()))
    }

    fn new(min_rate: MinRate, clock: SharedClock) -> Self {
        let started_at = clock.mono();
        Self { meter: RateMeter::default(), min_rate, clock, started_at, is_waiting: false }
    }

    /// Records that the next chunk is needed but has not arrived.
    pub(crate) fn start_waiting(&mut self) {
        if !self.is_waiting {
            self.is_waiting = true;
            self.meter.start_wait(self.elapsed_ms());
        }
    }

    /// Records received bytes.
    ///
    /// # Errors
    /// If the rate is too low.
    pub(crate) fn record_bytes(&mut self, bytes: usize) -> Result<(), BodyError> {
        self.meter.record_bytes(bytes);
        if !self.is_waiting {
            return Ok(());
        }
        let now = self.elapsed_ms();
        let is_below = self.meter.is_below(self.min_rate, now);
        self.is_waiting = false;
        self.meter.end_wait(now);
        if is_below {
            Err(BodyError::TooSlow(self.min_rate.bytes, self.min_rate.grace))
        } else {
            Ok(())
        }
    }

    /// Milliseconds since the head arrived.
    fn elapsed_ms(&self) -> u64 {
        let elapsed = self.clock.mono().saturating_duration_since(self.started_at);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }
}
