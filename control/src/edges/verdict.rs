//! Combines the observations of all replicas into the effective state of an edge. Pure.
//!
//! Every replica receives heartbeats itself, and polls the others for their observations. A missing
//! heartbeat may only mean that the observer is cut off. So an edge becomes unhealthy, or healthy
//! again, only if a majority of all replicas agrees; otherwise its state stays.
//!
//! # Invariants
//! - Reads no clock.
//! - Fewer than a majority of all replicas change nothing, even if the others are unreachable.
//! - An observation expires one heartbeat timeout after it was requested.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_wire::EdgeState;
use meridian_control_wire::node_problem::{NodeProblem, summarize};
use meridian_control_wire::observation::{Observation, Observations};

/// The state that a majority of the `observers` replicas reports in `states`, or else `before`.
/// `None` if it cannot be known yet.
pub(crate) fn majority_state(
    before: Option<EdgeState>,
    states: impl IntoIterator<Item = EdgeState>,
    observers: usize,
) -> Option<EdgeState> {
    let mut healthy = 0_usize;
    let mut unhealthy = 0_usize;
    for state in states {
        match state {
            EdgeState::Healthy => healthy += 1,
            EdgeState::Unhealthy => unhealthy += 1,
        }
    }
    if unhealthy > observers / 2 {
        Some(EdgeState::Unhealthy)
    } else if healthy > observers / 2 {
        Some(EdgeState::Healthy)
    } else {
        before
    }
}

/// The latest observations of other replicas.
#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<NodeName, Report>);

/// The latest observations of one replica.
#[derive(Debug)]
struct Report {
    /// When the observations were requested: an upper bound for their age.
    requested_at: Instant,
    edges: BTreeMap<NodeName, Observation>,
    problems: Vec<NodeProblem>,
}

impl Reports {
    /// Records observations that were requested at `requested_at`.
    pub(crate) fn record(&mut self, reported: Observations, requested_at: Instant) {
        let problems = summarize(&reported.problems);
        self.0.insert(reported.observer, Report { requested_at, edges: reported.edges, problems });
    }

    /// Drops the observations of replicas that are not in `replicas`.
    pub(crate) fn retain(&mut self, replicas: &[NodeName]) {
        self.0.retain(|name, _| replicas.contains(name));
    }

    /// Each replica with valid observations, and its problems.
    pub(crate) fn list_problems(
        &self,
        timeout: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (&NodeName, &Vec<NodeProblem>)> {
        let is_valid =
            move |report: &Report| now.saturating_duration_since(report.requested_at) <= timeout;
        let valid = self.0.iter().filter(move |(_, report)| is_valid(report));
        valid.map(|(name, report)| (name, &report.problems))
    }

    /// Number of replicas with valid observations.
    pub(crate) fn count(&self, timeout: Duration, now: Instant) -> usize {
        self.fresh_reports(timeout, now).count()
    }

    /// The valid observations of `edge`: its state, and the time since its last heartbeat.
    pub(crate) fn for_edge<'r>(
        &'r self,
        edge: &'r NodeName,
        timeout: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (EdgeState, Duration)> + 'r {
        self.fresh_reports(timeout, now).filter_map(move |report| {
            let reported = report.edges.get(edge)?;
            let age = now.saturating_duration_since(report.requested_at);
            Some((reported.state, Duration::from_millis(reported.heard_ms_ago).saturating_add(age)))
        })
    }

    fn fresh_reports(&self, timeout: Duration, now: Instant) -> impl Iterator<Item = &Report> {
        self.0
            .values()
            .filter(move |report| now.saturating_duration_since(report.requested_at) <= timeout)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::EdgeState::{Healthy, Unhealthy};
    use proptest::prelude::{
        Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest,
    };
    use proptest::sample::Index;

    use super::*;

    #[test]
    fn only_a_majority_changes_the_state() {
        let rows = [
            // Before, opinions, replicas, after.
            (None, &[][..], 1, None),
            (None, &[Healthy][..], 1, Some(Healthy)),
            (Some(Healthy), &[Unhealthy], 1, Some(Unhealthy)),
            (Some(Healthy), &[Unhealthy], 3, Some(Healthy)), // this replica may be cut off
            (Some(Healthy), &[Unhealthy, Healthy, Healthy], 3, Some(Healthy)),
            (Some(Healthy), &[Unhealthy, Unhealthy], 3, Some(Unhealthy)), // the third replica is down
            (Some(Healthy), &[Unhealthy, Unhealthy, Healthy], 3, Some(Unhealthy)),
            (Some(Unhealthy), &[Healthy, Unhealthy], 3, Some(Unhealthy)),
            (Some(Unhealthy), &[Healthy, Healthy], 3, Some(Healthy)),
            (None, &[Unhealthy, Healthy], 3, None),
            (Some(Healthy), &[Unhealthy], 2, Some(Healthy)),
            (Some(Healthy), &[Unhealthy, Unhealthy, Healthy, Healthy], 4, Some(Healthy)),
            (Some(Unhealthy), &[Unhealthy, Unhealthy, Healthy, Healthy], 4, Some(Unhealthy)),
        ];
        for (before, opinions, observers, after) in rows {
            let got = majority_state(before, opinions.iter().copied(), observers);
            assert_eq!(got, after, "{before:?}, {opinions:?} of {observers}");
        }
    }

    fn opinion() -> impl Strategy<Value = Option<EdgeState>> {
        prop_oneof![Just(None), Just(Some(Healthy)), Just(Some(Unhealthy))]
    }

    /// Negative control: an observer that trusts only itself.
    fn trusting_one(
        before: Option<EdgeState>,
        opinions: &[Option<EdgeState>],
    ) -> Option<EdgeState> {
        opinions.iter().flatten().find(|state| **state == Unhealthy).copied().or(before)
    }

    proptest! {
        #[test]
        fn one_observer_changes_nothing_among_several(
            others in proptest::collection::vec(Just(Some(Healthy)), 1..8),
            says in opinion(), at in any::<Index>(),
        ) {
            let mut opinions = others;
            opinions.insert(at.index(opinions.len() + 1), says);
            let all = opinions.len();
            // Of two replicas, neither is a majority.
            let after = majority_state(Some(Healthy), opinions.iter().flatten().copied(), all);
            prop_assert_eq!(after, Some(Healthy));
            if says == Some(Unhealthy) {
                prop_assert_eq!(trusting_one(Some(Healthy), &opinions), Some(Unhealthy));
            }
        }

        #[test]
        fn every_change_has_a_majority(
            before in opinion(), opinions in proptest::collection::vec(opinion(), 1..9),
        ) {
            let all = opinions.len();
            let after = majority_state(before, opinions.iter().flatten().copied(), all);
            let backward = majority_state(before, opinions.iter().rev().flatten().copied(), all);
            prop_assert_eq!(after, backward);
            if after != before {
                let behind = opinions.iter().filter(|opinion| **opinion == after).count();
                prop_assert!(behind * 2 > all, "{} of {}", behind, all);
            }
        }

        /// Two groups that cannot reach each other never decide differently about an edge.
        #[test]
        fn partitioned_groups_never_both_decide(
            opinions in proptest::collection::vec(opinion(), 1..9), cut in any::<Index>(),
        ) {
            let all = opinions.len();
            let (one, other) = opinions.split_at(cut.index(all + 1));
            let decides = |side: &[Option<EdgeState>]| {
                majority_state(None, side.iter().flatten().copied(), all).is_some()
            };
            prop_assert!(!(decides(one) && decides(other)));
        }
    }

    #[test]
    fn observations_expire_after_a_lapse() {
        let (now, ms) = (meridian_control_node::sys::now(), Duration::from_millis);
        let edge: NodeName = "fra-1".parse().unwrap();
        let seen = Observation { state: Healthy, heard_ms_ago: 20 };
        let edges = BTreeMap::from([(edge.clone(), seen)]);
        let mut reports = Reports::default();
        reports.record(
            Observations { observer: "control-2".parse().unwrap(), edges, problems: Vec::new() },
            now,
        );
        let reported = |at| reports.for_edge(&edge, ms(1_000), now + ms(at)).collect::<Vec<_>>();
        assert_eq!(reported(1_000), [(Healthy, ms(1_020))]);
        assert_eq!(reported(1_001), []);
        assert_eq!(reports.count(ms(1_000), now + ms(1_000)), 1);
        assert_eq!(reports.count(ms(1_000), now + ms(1_001)), 0);
        assert_eq!(reports.for_edge(&"other".parse().unwrap(), ms(1_000), now).count(), 0);
    }
}
