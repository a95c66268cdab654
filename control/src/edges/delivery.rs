//! How far each edge has applied the log, and the latency of single purges. Pure state.
//!
//! # Invariants
//! - Reads no clock.
//! - Only reports since the latest registration of an edge count.
//! - Tracks at most `capacity` purges, and only registered edges.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_config::units::{NodeName, Region};
use meridian_control_node::trace_context::TraceContext;
use meridian_control_wire::purge::{Delivery, DeliveryState, EdgeDelivery};
use meridian_control_wire::wait::PurgeWait;

/// A registered edge.
pub(crate) type Member = (NodeName, Region);

/// Tracks the log position that each edge has applied, and the delivery latency of recent purges.
#[derive(Debug)]
pub(crate) struct DeliveryTracker {
    applied: BTreeMap<NodeName, u64>,
    tracked: BTreeMap<u64, TrackedPurge>,
    /// Changes whose delivery is traced.
    traced: BTreeMap<u64, TracedChange>,
    capacity: usize,
}

/// A traced change, and when it was requested.
#[derive(Debug, Clone, Copy)]
struct TracedChange {
    trace: TraceContext,
    requested_at: Instant,
}

/// An edge has applied a traced change.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DeliveryEvent {
    pub(crate) trace: TraceContext,
    pub(crate) edge: NodeName,
    pub(crate) latency: Duration,
}

#[derive(Debug)]
struct TrackedPurge {
    requested_at: Instant,
    /// When the purge was known to be in the log.
    logged_at: Instant,
    latency: BTreeMap<NodeName, Duration>,
}

impl DeliveryTracker {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            applied: BTreeMap::new(),
            tracked: BTreeMap::new(),
            traced: BTreeMap::new(),
            capacity,
        }
    }

    /// Tracks the purge of the entry `seq`, requested at `requested_at`. Edges may have applied it
    /// already.
    pub(crate) fn track(&mut self, seq: u64, requested_at: Instant, now: Instant) {
        let latency = now.saturating_duration_since(requested_at);
        let caught_up = self.applied.iter().filter(|(_, applied)| **applied >= seq);
        let latency = caught_up.map(|(edge, _)| (edge.clone(), latency)).collect();
        self.tracked.insert(seq, TrackedPurge { requested_at, logged_at: now, latency });
        while self.tracked.len() > self.capacity {
            self.tracked.pop_first();
        }
    }

    /// Traces the delivery of the entry `seq`, requested at `requested_at`. Returns the edges that
    /// have applied it already; [`Self::record_ack`] returns the others.
    pub(crate) fn trace(
        &mut self,
        seq: u64,
        trace: TraceContext,
        requested_at: Instant,
        now: Instant,
    ) -> Vec<DeliveryEvent> {
        let traced = TracedChange { trace, requested_at };
        self.traced.insert(seq, traced);
        while self.traced.len() > self.capacity {
            self.traced.pop_first();
        }
        let caught_up = self.applied.iter().filter(|(_, applied)| **applied >= seq);
        caught_up.map(|(edge, _)| traced.to_event(edge, now)).collect()
    }

    /// Records that `edge` has applied everything up to `seq`. Returns an event for each newly
    /// applied change that is traced.
    pub(crate) fn record_ack(
        &mut self,
        edge: &NodeName,
        seq: u64,
        now: Instant,
    ) -> Vec<DeliveryEvent> {
        let before = self.applied.get(edge).copied();
        if before.is_some_and(|before| before >= seq) {
            return Vec::new(); // a late duplicate
        }
        self.applied.insert(edge.clone(), seq);
        let from = before.map_or(0, |before| before.saturating_add(1));
        for (_, track) in self.tracked.range_mut(from..=seq) {
            let latency = now.saturating_duration_since(track.requested_at);
            track.latency.entry(edge.clone()).or_insert(latency);
        }
        self.traced.range(from..=seq).map(|(_, traced)| traced.to_event(edge, now)).collect()
    }

    /// Forgets the position of `edge`, which registered again or was removed.
    pub(crate) fn forget(&mut self, edge: &str) {
        self.applied.remove(edge);
    }

    pub(crate) fn clear(&mut self) {
        self.applied.clear();
        self.tracked.clear();
        self.traced.clear();
    }

    /// The reported position of each edge.
    pub(crate) fn positions(&self) -> BTreeMap<NodeName, u64> {
        self.applied.clone()
    }

    /// When the purge of the entry `seq` was known to be in the log, if it is still tracked.
    pub(crate) fn logged_at(&self, seq: u64) -> Option<Instant> {
        self.tracked.get(&seq).map(|track| track.logged_at)
    }

    fn has_applied(&self, edge: &NodeName, seq: u64) -> bool {
        self.applied.get(edge).is_some_and(|applied| *applied >= seq)
    }

    /// Counts the edges that have applied the purge at `seq`, and lists the pending ones.
    pub(crate) fn delivery(&self, seq: u64, members: &[Member]) -> Delivery {
        let pending: Vec<NodeName> = members
            .iter()
            .filter(|(edge, _)| !self.has_applied(edge, seq))
            .map(|(edge, _)| edge.clone())
            .collect();
        let total = members.len();
        let acked = members.len() - pending.len();
        Delivery { total, acked, pending, ..Delivery::default() }
    }

    /// The delivery state of the entry `seq` at each edge.
    pub(crate) fn by_edge(&self, seq: u64, members: &[Member]) -> Vec<EdgeDelivery> {
        let track = self.tracked.get(&seq);
        let to_status = |(edge, _): &Member| {
            let acked = self.has_applied(edge, seq);
            let latency = track.and_then(|track| track.latency.get(edge)).filter(|_| acked);
            let state = if acked { DeliveryState::Acked } else { DeliveryState::Pending };
            let latency_ms = latency.map(|latency| latency.as_secs_f64() * 1_000.0);
            EdgeDelivery { edge: edge.clone(), state, latency_ms }
        };
        members.iter().map(to_status).collect()
    }

    /// Whether the purge of the entry `seq` satisfies `wait`.
    pub(crate) fn is_satisfied(&self, wait: &PurgeWait, seq: u64, members: &[Member]) -> bool {
        let has_applied = |member: &Member| self.has_applied(&member.0, seq);
        match wait {
            PurgeWait::None => true,
            PurgeWait::Quorum => {
                let acked = members.iter().filter(|member| has_applied(member)).count();
                members.is_empty() || acked * 2 > members.len()
            }
            PurgeWait::Region(region) => {
                members.iter().filter(|(_, edge_region)| edge_region == region).all(has_applied)
            }
            PurgeWait::Effective => members.iter().all(has_applied),
        }
    }
}

impl TracedChange {
    fn to_event(self, edge: &NodeName, now: Instant) -> DeliveryEvent {
        let latency = now.saturating_duration_since(self.requested_at);
        DeliveryEvent { trace: self.trace, edge: edge.clone(), latency }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use meridian_config::units::NodeName;
    use meridian_control_node::trace_context::TraceContext;
    use meridian_control_wire::wait::PurgeWait;

    use super::{DeliveryEvent, DeliveryTracker, Member};

    fn members() -> Vec<Member> {
        [("a-1", "fra"), ("a-2", "fra"), ("b-1", "nrt")]
            .map(|(edge, region)| (edge.parse().unwrap(), region.parse().unwrap()))
            .to_vec()
    }

    fn edge(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn waits_only_for_the_selected_edges() {
        let (now, mut progress) = (Instant::now(), DeliveryTracker::new(2));
        let region = |name: &str| PurgeWait::Region(name.parse().unwrap());
        let waits = [
            PurgeWait::None,
            region("nrt"),
            PurgeWait::Quorum,
            region("fra"),
            PurgeWait::Effective,
        ];
        let reached = |progress: &DeliveryTracker| {
            waits.clone().map(|wait| progress.is_satisfied(&wait, 5, &members()))
        };
        assert_eq!(reached(&progress), [true, false, false, false, false]);
        progress.record_ack(&edge("b-1"), 9, now);
        assert_eq!(reached(&progress), [true, true, false, false, false]);
        progress.record_ack(&edge("a-1"), 4, now); // not far enough
        assert_eq!(reached(&progress), [true, true, false, false, false]);
        progress.record_ack(&edge("a-1"), 5, now);
        assert_eq!(reached(&progress), [true, true, true, false, false]);
        assert_eq!(progress.delivery(5, &members()).pending, [edge("a-2")]);
        progress.record_ack(&edge("a-2"), 5, now);
        progress.record_ack(&edge("a-2"), 3, now); // a late duplicate changes nothing
        assert_eq!(reached(&progress), [true; 5]);
        progress.forget("b-1");
        assert_eq!(reached(&progress), [true, false, true, true, false]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn each_edge_is_traced_once() {
        let (start, mut progress) = (Instant::now(), DeliveryTracker::new(2));
        let at = |ms: u64| start + Duration::from_millis(ms);
        let trace = TraceContext::new_root(true);
        let delivered = |name: &str, ms| {
            vec![DeliveryEvent { trace, edge: edge(name), latency: Duration::from_millis(ms) }]
        };
        assert_eq!(progress.record_ack(&edge("a-1"), 5, at(10)), []); // faster than the answer to the order
        assert_eq!(progress.trace(5, trace, start, at(20)), delivered("a-1", 20));
        assert_eq!(progress.record_ack(&edge("a-2"), 4, at(30)), []);
        assert_eq!(progress.record_ack(&edge("a-2"), 6, at(40)), delivered("a-2", 40));
        assert_eq!(progress.record_ack(&edge("a-2"), 7, at(50)), []);
        assert_eq!(progress.record_ack(&edge("a-1"), 7, at(50)), []);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
    fn latency_counts_from_the_order() {
        let (start, mut progress) = (Instant::now(), DeliveryTracker::new(2));
        let at = |ms: u64| start + Duration::from_millis(ms);
        progress.record_ack(&edge("a-1"), 1, at(10)); // before the purge is tracked
        progress.track(1, start, at(20));
        progress.record_ack(&edge("a-2"), 1, at(30));
        let took: Vec<_> =
            progress.by_edge(1, &members()).into_iter().map(|one| one.latency_ms).collect();
        assert_eq!(took, [Some(20.0), Some(30.0), None]);
        progress.track(2, start, at(40));
        progress.track(3, start, at(40));
        assert_eq!(progress.tracked.len(), 2);
        assert_eq!(progress.by_edge(1, &members())[0].latency_ms, None);
    }
}
