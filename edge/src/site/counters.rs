//! Counters for each site.
//!
//! Each core has its own counters, so no cache line is written by two cores.
//! [`crate::admin::metrics`] adds them up.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_wire::traffic::Cause;

use crate::site::outcome::Outcome;
use crate::site::response_counters::ResponseCounters;

/// How a request was answered while purges may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lagging {
    /// From the store.
    Served,
    /// From the store after validation.
    Revalidated,
    /// By the origin, past the store.
    Bypassed,
    /// With an error, since the origin did not answer either.
    Refused,
}

impl Lagging {
    /// All values, in the order of their counters.
    pub(crate) const ALL: [Self; 4] =
        [Self::Served, Self::Revalidated, Self::Bypassed, Self::Refused];

    /// Its name in metrics.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Revalidated => "revalidated",
            Self::Bypassed => "bypassed",
            Self::Refused => "refused",
        }
    }
}

/// The counters of one core for one site. Has its own cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct SiteCounters {
    outcomes: [AtomicU64; Outcome::ALL.len()],
    pub(crate) server_errors: AtomicU64,
    /// Forwarded requests, in the order of [`Cause::ALL`].
    causes: [AtomicU64; Cause::ALL.len()],
    /// How long those waited for their response headers.
    pub(crate) miss_micros: AtomicU64,
    /// Stale responses in place of an error: their outcome says that the origin was asked.
    pub(crate) stale_for_errors: AtomicU64,
    /// In the order of [`Lagging::ALL`].
    lagging: [AtomicU64; Lagging::ALL.len()],
    /// What clients have got.
    pub(crate) responses: ResponseCounters,
    /// The name of the site, for logs.
    pub(crate) site: Box<str>,
}

impl SiteCounters {
    /// Those of a new site.
    pub(crate) fn of(site: &str) -> Self {
        Self { site: site.into(), ..Self::default() }
    }

    pub(crate) fn count_lagging(&self, done: Lagging) {
        if let Some(count) = self.lagging(done) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The counter of `done`.
    pub(crate) fn lagging(&self, done: Lagging) -> Option<&AtomicU64> {
        Lagging::ALL.iter().zip(&self.lagging).find(|(one, _)| **one == done).map(|(_, n)| n)
    }

    pub(crate) fn count(&self, outcome: Outcome, is_server_error: bool) {
        if let Some(counter) = self.outcomes.get(outcome.index()) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        if is_server_error {
            self.server_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_miss(&self, cause: Cause, micros: u64) {
        if let Some(counter) = self.causes.get(cause as usize) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        self.miss_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn read_cause(&self, cause: Cause) -> u64 {
        self.causes.get(cause as usize).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    /// The count of `outcome`.
    pub(crate) fn outcome(&self, outcome: Outcome) -> u64 {
        self.outcomes.get(outcome.index()).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    /// The count of requests that needed no fetch of their own.
    pub(crate) fn hits(&self) -> u64 {
        Outcome::ALL
            .into_iter()
            .filter(|outcome| outcome.is_hit())
            .map(|hit| self.outcome(hit))
            .sum()
    }

    /// The count of stale responses.
    pub(crate) fn stale(&self) -> u64 {
        self.outcome(Outcome::HitStale) + self.stale_for_errors.load(Ordering::Relaxed)
    }

    /// The count of all requests.
    pub(crate) fn requests(&self) -> u64 {
        self.outcomes.iter().map(|counter| counter.load(Ordering::Relaxed)).sum()
    }
}
