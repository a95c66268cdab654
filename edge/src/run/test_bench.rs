//! Controls an edge from the process that runs it, for `meridian site test` and `meridian tune`.
//! No listener offers these calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_control_wire::purge::PurgeSpec;
use meridian_edge_proxy::site::purger::IncomingPurge;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::outcome::Outcome;
use meridian_edge_proxy::trials::recording::Recorder;
use meridian_edge_upstream::resilience::breaker::ForcedState;
use meridian_edge_upstream::server::Upstream;

/// A handle that controls a running edge in site tests.
pub struct TestBench {
    edge: Arc<Edge>,
    /// Available permits for background fetches while none is running.
    idle_permits: usize,
}

/// Counters of an edge since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EdgeTotals {
    /// Requests by the name of their outcome. Each name has an entry.
    pub outcomes: BTreeMap<&'static str, u64>,
    /// Stale responses in place of an error.
    pub stale_for_errors: u64,
    /// Requests to origins.
    pub origin_requests: u64,
}

impl TestBench {
    pub(super) fn new(edge: &Arc<Edge>) -> Self {
        Self { edge: Arc::clone(edge), idle_permits: edge.background.available_permits() }
    }

    /// The names of all outcomes.
    pub fn list_outcomes() -> [&'static str; Outcome::ALL.len()] {
        Outcome::ALL.map(Outcome::as_str)
    }

    /// Applies a purge.
    pub fn purge(&self, order: &PurgeSpec) {
        let edge = &self.edge;
        edge.purger.receive_purge(&edge.sites, &edge.journal, IncomingPurge::Local(order));
    }

    /// Records all requests from now on.
    pub fn start_recording(&self) -> Recorder {
        self.edge.trials.start_recording()
    }

    /// Records no further requests. Those that are running still reach the recorder.
    pub fn stop_recording(&self) {
        self.edge.trials.stop_recording();
    }

    /// Increases the age of all cached responses by `age`.
    pub fn add_age(&self, age: Duration) {
        self.edge.store.add_age(age);
    }

    /// Holds the circuit breakers of all origins open, or closed. Auth services stay up.
    pub fn set_origins_down(&self, is_down: bool) {
        let forced = if is_down { ForcedState::Open } else { ForcedState::Closed };
        for origin in self.list_origins() {
            origin.guard.force(forced, self.edge.clock.mono());
        }
    }

    fn list_origins(&self) -> Vec<Arc<Upstream>> {
        let sites = self.edge.sites.load();
        let all = sites
            .all()
            .iter()
            .flat_map(|site| site.origins.iter().filter(|origin| !site.auth.uses(origin)));
        all.cloned().collect()
    }

    /// Whether no fetch and no compression is running.
    pub fn is_idle(&self) -> bool {
        self.edge.collapse.flight_count() == 0
            && self.edge.background.available_permits() >= self.idle_permits
            && self.edge.compressor.queue_len() == 0
    }

    /// Reads the edge's counters.
    pub fn read_totals(&self) -> EdgeTotals {
        let mut totals = EdgeTotals::default();
        for counters in self.edge.sites.load().all().iter().flat_map(|site| site.counters.iter()) {
            for outcome in Outcome::ALL {
                *totals.outcomes.entry(outcome.as_str()).or_default() +=
                    counters.read_outcome(outcome);
            }
            totals.stale_for_errors += counters.stale_for_errors.load(Ordering::Relaxed);
        }
        let origins = self.list_origins();
        totals.origin_requests =
            origins.iter().map(|origin| origin.counters.requests.load(Ordering::Relaxed)).sum();
        totals
    }
}
