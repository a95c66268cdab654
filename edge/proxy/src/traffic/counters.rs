//! Counters for each site.
//!
//! Each core has its own counters, so no cache line is written by two cores.
//! `meridian_edge::admin::metrics` adds them up.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_wire::edge_status::ClientCounts;
use meridian_control_wire::series::ResponseKind;
use meridian_control_wire::traffic::Cause;
use parking_lot::Mutex;

use crate::traffic::outcome::Outcome;
use crate::traffic::response_counters::ResponseCounters;

/// How a request was served while purges may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LagAction {
    /// From the store.
    Served,
    /// From the store after validation.
    Revalidated,
    /// By the origin, bypassing the cache.
    Bypassed,
    /// With an error, since the origin did not respond either.
    Rejected,
}

impl LagAction {
    /// All values, in the order of their counters.
    pub const ALL: [Self; 4] = [Self::Served, Self::Revalidated, Self::Bypassed, Self::Rejected];

    /// The label used in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Revalidated => "revalidated",
            Self::Bypassed => "bypassed",
            Self::Rejected => "refused",
        }
    }
}

/// The requests of clients that wait for a response.
#[derive(Debug, Default)]
pub(super) struct WaitingCounts {
    /// The number of samples so far.
    pub(super) sample: u32,
    /// Those that have arrived since the last sample.
    pub(super) recent: u32,
    pub(super) older: u32,
}

#[derive(Debug, Default)]
struct RequestCounters {
    requests: AtomicU64,
    hits: AtomicU64,
    server_errors: AtomicU64,
}

/// The counters of one core for one site. Aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct SiteCounters {
    outcomes: [AtomicU64; Outcome::ALL.len()],
    pub server_errors: AtomicU64,
    /// Forwarded requests, in the order of [`Cause::ALL`].
    causes: [AtomicU64; Cause::ALL.len()],
    /// Total time that forwarded requests waited for their response headers.
    pub(crate) miss_micros: AtomicU64,
    /// Stale responses served in place of an error. Their `Outcome` counts them as forwarded.
    pub stale_for_errors: AtomicU64,
    /// In the order of [`LagAction::ALL`].
    lagging: [AtomicU64; LagAction::ALL.len()],
    /// Status, size and duration of the responses to clients.
    pub responses: ResponseCounters,
    pub(super) waiting: Mutex<WaitingCounts>,
    /// The requests among `outcomes` that a shield has got from other edges, which count them too.
    for_edges: RequestCounters,
    /// Requests of clients that were forwarded, and that a shield has answered from its cache.
    pub(crate) shield_hits: AtomicU64,
    /// Attempts at origins, also for seeds, guest checks and refreshes.
    pub origin_requests: AtomicU64,
    /// The name of the site, for logs.
    pub(crate) site: Box<str>,
}

impl SiteCounters {
    pub fn new(site: &str) -> Self {
        Self { site: site.into(), ..Self::default() }
    }

    pub(crate) fn count_lagging(&self, action: LagAction) {
        if let Some(count) = self.lag_counter(action) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The counter of `action`.
    pub fn lag_counter(&self, action: LagAction) -> Option<&AtomicU64> {
        LagAction::ALL
            .iter()
            .zip(&self.lagging)
            .find(|(candidate, _)| **candidate == action)
            .map(|(_, n)| n)
    }

    pub(crate) fn count(&self, outcome: Outcome, is_server_error: bool) {
        if let Some(counter) = self.outcomes.get(outcome.index()) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        // A rule sends its status on purpose, for example during maintenance.
        if is_server_error && outcome != Outcome::Responded {
            self.server_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Notes that a request which [`Self::count`] has counted came from another edge.
    pub(crate) fn count_for_edge(&self, outcome: Outcome, is_server_error: bool) {
        let RequestCounters { requests, hits, server_errors } = &self.for_edges;
        let is_error = is_server_error && outcome != Outcome::Responded;
        requests.fetch_add(1, Ordering::Relaxed);
        hits.fetch_add(outcome.is_hit().into(), Ordering::Relaxed);
        server_errors.fetch_add(is_error.into(), Ordering::Relaxed);
    }

    /// Like [`Self::requests`], without those of other edges.
    pub fn read_client_requests(&self) -> u64 {
        let for_edges = self.for_edges.requests.load(Ordering::Relaxed);
        self.requests().saturating_sub(for_edges)
    }

    /// Like [`Self::hits`], without those of other edges, and with this edge's hits at a shield.
    pub fn read_client_hits(&self) -> u64 {
        let for_edges = self.for_edges.hits.load(Ordering::Relaxed);
        self.hits().saturating_sub(for_edges) + self.shield_hits.load(Ordering::Relaxed)
    }

    pub(crate) fn read_client_errors(&self) -> u64 {
        let for_edges = self.for_edges.server_errors.load(Ordering::Relaxed);
        self.server_errors.load(Ordering::Relaxed).saturating_sub(for_edges)
    }

    pub(crate) fn count_miss(&self, cause: Cause, micros: u64) {
        if let Some(counter) = self.causes.get(cause as usize) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        self.miss_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub fn read_cause(&self, cause: Cause) -> u64 {
        self.causes.get(cause as usize).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    /// The count of `outcome`.
    pub fn read_outcome(&self, outcome: Outcome) -> u64 {
        self.outcomes.get(outcome.index()).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    /// The count of requests that needed no fetch of their own.
    pub fn hits(&self) -> u64 {
        Outcome::ALL
            .into_iter()
            .filter(|outcome| outcome.is_hit())
            .map(|hit| self.read_outcome(hit))
            .sum()
    }

    /// Adds the requests of clients to `sum`, without those of other edges.
    pub fn add_clients_to(&self, sum: &mut ClientCounts) {
        sum.requests += self.read_outcome(Outcome::Abandoned);
        let Some(clients) = self.responses.clients() else { return };
        sum.hits += clients.stale_hits.load(Ordering::Relaxed);
        for (kind, count) in ResponseKind::ALL.into_iter().zip(&clients.kinds) {
            let count = count.load(Ordering::Relaxed);
            sum.requests += count;
            match kind {
                ResponseKind::Hit => sum.hits += count,
                ResponseKind::Stale => sum.stale += count,
                ResponseKind::Error => sum.errors += count,
                _ => {}
            }
        }
    }

    /// The number of waiting requests that were already waiting at the previous call.
    pub fn sample_waiting(&self) -> u64 {
        let mut counts = self.waiting.lock();
        let WaitingCounts { sample, recent, older } = *counts;
        *counts =
            WaitingCounts { sample: sample.wrapping_add(1), recent: 0, older: older + recent };
        older.into()
    }

    /// The count of all requests.
    pub fn requests(&self) -> u64 {
        self.outcomes.iter().map(|counter| counter.load(Ordering::Relaxed)).sum()
    }
}
