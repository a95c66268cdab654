//! The counters and gauges of all edges, summed up.
//!
//! # Invariants
//! - An edge that does not respond is omitted; the number of edges that responded is included.

use std::ops::AddAssign;

use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};

/// Sums over the edges that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EdgeStats {
    pub(crate) edges: u64,
    /// Attempts at the origin, including failed connections.
    pub(crate) attempts: u64,
    /// Requests to the origin, without retries.
    pub(crate) requests: u64,
    pub(crate) retries: u64,
    /// Attempts that were repeated because a pooled connection had closed.
    pub(crate) replays: u64,
    /// Retries that the budget denied.
    pub(crate) retries_denied: u64,
    /// Requests that half-open breakers let through.
    pub(crate) probes: u64,
    pub(crate) transitions: u64,
    /// Transitions to open that no probe caused.
    pub(crate) trips: u64,
    /// Completed ramp-ups.
    pub(crate) ramps: u64,
    /// Requests that open breakers rejected.
    pub(crate) rejected: u64,
    pub(crate) in_flight: u64,
    pub(crate) queue: u64,
    pub(crate) connections: u64,
    /// Client requests in flight.
    pub(crate) clients: u64,
    pub(crate) tasks: u64,
    /// Open files of the processes.
    pub(crate) files: u64,
    /// Number of edges whose breaker is closed, ramping up, half-open or open.
    pub(crate) breakers: [u64; 4],
    /// Resident memory of the processes.
    pub(crate) memory_mib: Option<u64>,
}

/// The states of a breaker, best first.
pub(crate) const BREAKER_STATES: [&str; 4] = ["closed", "ramping-up", "half-open", "open"];

/// Reasons to open a closed breaker.
const TRIP_REASONS: [&str; 3] = ["consecutive-failures", "failure-share", "slow-share"];

impl EdgeStats {
    pub(crate) fn from_status(edge: &EdgeStatus) -> Self {
        let mut stats = Self {
            edges: 1,
            connections: edge.client_connections,
            clients: edge.requests_in_flight,
            tasks: edge.process.tasks.unwrap_or(0),
            files: edge.process.open_files.unwrap_or(0),
            memory_mib: edge.process.resident_memory_bytes.map(|bytes| bytes >> 20),
            ..Self::default()
        };
        for origin in &edge.origins {
            stats.add_origin(origin);
        }
        stats
    }

    fn add_origin(&mut self, origin: &OriginStatus) {
        let breaker = &origin.breaker;
        let trips = TRIP_REASONS.iter().filter_map(|reason| breaker.changes.get(*reason));
        self.attempts += origin.attempts;
        self.requests += origin.requests;
        self.retries += origin.retries;
        self.replays += origin.replays;
        self.retries_denied += origin.retries_denied;
        self.probes += breaker.probes;
        self.transitions += breaker.changes.values().sum::<u64>();
        self.trips += trips.sum::<u64>();
        self.ramps += breaker.changes.get("ramped-up").copied().unwrap_or(0);
        self.rejected += breaker.refusals;
        self.in_flight += origin.requests_in_flight;
        self.queue += origin.requests_waiting;
        let counts = BREAKER_STATES.iter().zip(&mut self.breakers);
        for (_, count) in counts.filter(|(state, _)| **state == breaker.state) {
            *count += 1;
        }
    }

    /// The worst state of any breaker.
    pub(crate) fn worst_breaker_state(&self) -> &'static str {
        let states = BREAKER_STATES.iter().zip(self.breakers);
        states.rev().find(|(_, count)| *count > 0).map_or("none", |(state, _)| state)
    }

    /// Whether every breaker is open or half-open.
    pub(crate) fn all_open(&self) -> bool {
        let [closed, ramping_up, half_open, open] = self.breakers;
        closed + ramping_up == 0 && half_open + open > 0
    }

    /// Whether no breaker is open or half-open.
    pub(crate) fn none_open(&self) -> bool {
        let [closed, ramping_up, half_open, open] = self.breakers;
        closed + ramping_up > 0 && half_open + open == 0
    }

    /// First attempts since `before` that were not probes.
    pub(crate) fn admitted_since(&self, before: &Self) -> u64 {
        let others = |stats: &Self| stats.probes + stats.retries + stats.replays;
        let attempts = self.attempts.saturating_sub(before.attempts);
        attempts.saturating_sub(others(self).saturating_sub(others(before)))
    }

    pub(crate) fn all_closed(&self) -> bool {
        let [closed, rest @ ..] = self.breakers;
        closed > 0 && rest.iter().all(|count| *count == 0)
    }
}

impl AddAssign for EdgeStats {
    fn add_assign(&mut self, other: Self) {
        self.edges += other.edges;
        self.attempts += other.attempts;
        self.requests += other.requests;
        self.retries += other.retries;
        self.replays += other.replays;
        self.retries_denied += other.retries_denied;
        self.probes += other.probes;
        self.rejected += other.rejected;
        self.transitions += other.transitions;
        self.trips += other.trips;
        self.ramps += other.ramps;
        self.in_flight += other.in_flight;
        self.queue += other.queue;
        self.connections += other.connections;
        self.clients += other.clients;
        self.tasks += other.tasks;
        self.files += other.files;
        for (ours, others) in self.breakers.iter_mut().zip(other.breakers) {
            *ours += others;
        }
        self.memory_mib = match (self.memory_mib, other.memory_mib) {
            (Some(ours), Some(others)) => Some(ours + others),
            (one, another) => one.or(another),
        };
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::{
        BreakerStatus, EdgeStatus, OriginStatus, ProcessStatus,
    };

    use super::EdgeStats;

    fn edge(breaker: &str) -> EdgeStatus {
        let changes = [("slow-share".to_owned(), 1), ("cooled-down".to_owned(), 2)].into();
        let breaker = BreakerStatus { state: breaker.to_owned(), changes, ..Default::default() };
        let origin = OriginStatus { breaker, attempts: 7, requests: 5, ..Default::default() };
        let memory = Some(2 << 20);
        let process =
            ProcessStatus { tasks: Some(4), open_files: None, resident_memory_bytes: memory };
        EdgeStatus { client_connections: 3, origins: vec![origin], process, ..Default::default() }
    }

    #[test]
    fn sums_edges_and_finds_the_worst_breaker() {
        let mut both = EdgeStats::from_status(&edge("open"));
        assert!(both.all_open() && !both.all_closed());
        assert_eq!(both.worst_breaker_state(), "open");
        both += EdgeStats::from_status(&edge("closed"));
        assert!(!both.all_open() && !both.all_closed(), "one of each: {both:?}");
        assert_eq!((both.edges, both.attempts, both.requests, both.connections), (2, 14, 10, 6));
        assert_eq!((both.transitions, both.trips), (6, 2));
        assert_eq!((both.tasks, both.memory_mib), (8, Some(4)));
        assert!(EdgeStats::from_status(&edge("closed")).all_closed());
        assert_eq!(
            EdgeStats::from_status(&EdgeStatus::default()).worst_breaker_state(),
            "none",
            "an edge without an origin"
        );
    }
}
