//! Checks the transfer rate of a body while the edge waits for its origin.
//!
//! A limit only for pauses would allow an origin to occupy a connection, a permit and a client for
//! any time. A limit for the total time would cut large bodies that slow clients read. So the rate
//! is limited, and only while the edge is ready to receive more.
//!
//! # Invariants
//! - Time in which the client is not ready for more does not count.
//! - Streams ([`crate::upstream::body`]) have no minimum rate.

use std::time::Instant;

use crate::error::BodyError;
use crate::http::least_rate::{LeastRate, Pace};
use crate::sys::clock::SharedClock;
use crate::upstream::Upstream;

/// See the module.
#[derive(Debug)]
pub(crate) struct Drip {
    pace: Pace,
    least: LeastRate,
    clock: SharedClock,
    began: Instant,
    waits: bool,
}

impl Drip {
    /// For a body of this origin; `None`: it has no minimum rate.
    pub(crate) fn of(upstream: &Upstream) -> Option<Self> {
        let (least, clock) = (upstream.limits.least_rate, &upstream.clock);
        (least.bytes > 0).then(|| Self::new(least, clock.clone()))
    }

    fn new(least: LeastRate, clock: SharedClock) -> Self {
        let began = clock.mono();
        Self { pace: Pace::default(), least, clock, began, waits: false }
    }

    /// The next part is needed but has not arrived.
    pub(crate) fn wait(&mut self) {
        if !self.waits {
            self.waits = true;
            self.pace.wait(self.now());
        }
    }

    /// Records received bytes.
    ///
    /// # Errors
    /// If the rate is too low.
    pub(crate) fn came(&mut self, bytes: usize) -> Result<(), BodyError> {
        self.pace.count(bytes);
        if !self.waits {
            return Ok(());
        }
        let now = self.now();
        let is_below = self.pace.is_below(self.least, now);
        self.waits = false;
        self.pace.go_on(now);
        if is_below { Err(BodyError::TooSlow(self.least.bytes, self.least.grace)) } else { Ok(()) }
    }

    /// Milliseconds since the head arrived.
    fn now(&self) -> u64 {
        let since = self.clock.mono().saturating_duration_since(self.began);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}
