//! How long an edge that has lost its origin waits for its clients. Pure state.
//!
//! The first time, they return with the origin. Each relapse doubles the wait, so that a link that
//! flaps does not get them back for each of its good moments.
//!
//! # Invariants
//! - Only a loss that has moved clients counts. An outage of the origin itself delays no edge.

use std::time::{Duration, Instant};

/// The wait after the first relapse: longer than an edge needs to notice the next failure.
const MIN_WAIT: Duration = Duration::from_secs(15);
const MAX_WAIT: Duration = Duration::from_secs(300);
/// A loss is a relapse if the clients have been back for less than this.
const RELAPSE_WINDOW: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(super) struct OriginLoss {
    /// The origin that the edge has lost, until its wait is over.
    pub(super) origin: Option<String>,
    /// The end of the wait, which starts again with each report of a failure.
    ends_at: Option<Instant>,
    wait: Duration,
}

impl OriginLoss {
    /// Applies a heartbeat. `failing` is the origin that the edge cannot reach, and `is_replaced`
    /// whether another edge has its clients.
    pub(super) fn update(&mut self, failing: Option<String>, is_replaced: bool, now: Instant) {
        if failing.is_none() {
            if self.ends_at.is_some_and(|end| now >= end) {
                self.origin = None;
            }
            return;
        }
        if self.origin.is_none() {
            if !is_replaced {
                return;
            }
            let is_relapse = self.ends_at.is_some_and(|end| now < end + RELAPSE_WINDOW);
            self.wait =
                if is_relapse { (self.wait * 2).clamp(MIN_WAIT, MAX_WAIT) } else { Duration::ZERO };
        }
        self.origin = failing;
        self.ends_at = Some(now + self.wait);
    }
}
