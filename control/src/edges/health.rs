//! Derives the health of an edge from its heartbeats, and that of a region from its edges. Pure.
//!
//! This is one replica's observation; `verdict` combines those of all replicas.
//!
//! # Invariants
//! - Reads no clock; a clock that goes backwards is treated as stopped.
//! - An edge is unhealthy after `timeout` without a heartbeat.
//! - An unhealthy edge recovers only after heartbeats over a time of `recovery`, with no gap above
//!   `timeout`. So a process that crashes repeatedly gets no clients.
//! - Right after the start of this replica, a known edge needs only one heartbeat.
//! - The operator's intent overrides every state.

use std::time::{Duration, Instant};

use meridian_control_wire::replica_status::EdgeCount;
use meridian_control_wire::{EdgeState, Intent, RegionState};

/// The thresholds for marking an edge as failed or recovered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HealthRules {
    /// An edge without a heartbeat for longer than this is unhealthy.
    pub(crate) timeout: Duration,
    /// An edge that has sent heartbeats for this long is healthy again.
    pub(crate) recovery: Duration,
}

/// The state of one edge, according to its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Healthy as long as `last` is recent.
    Alive { last: Instant },
    /// Heartbeats have resumed since `first`, but not for long enough.
    Recovering { first: Instant, last: Instant },
    /// No heartbeats.
    Lost,
    /// Healthy before the restart of this replica at `since`.
    Unconfirmed { since: Instant },
}

impl Liveness {
    /// The state after a heartbeat.
    pub(crate) fn after_heartbeat(self, rules: HealthRules, now: Instant) -> Self {
        match self.advanced_to(rules, now) {
            Self::Alive { last } => Self::Alive { last: last.max(now) },
            Self::Recovering { first, last } => Self::recovering(first, last.max(now), rules),
            Self::Lost => Self::recovering(now, now, rules),
            Self::Unconfirmed { .. } => Self::Alive { last: now },
        }
    }

    fn recovering(first: Instant, last: Instant, rules: HealthRules) -> Self {
        if last.duration_since(first) >= rules.recovery {
            Self::Alive { last }
        } else {
            Self::Recovering { first, last }
        }
    }

    /// The state at `now`.
    pub(crate) fn advanced_to(self, rules: HealthRules, now: Instant) -> Self {
        match self {
            Self::Alive { last: since }
            | Self::Recovering { last: since, .. }
            | Self::Unconfirmed { since }
                if now.saturating_duration_since(since) > rules.timeout =>
            {
                Self::Lost
            }
            Self::Alive { .. }
            | Self::Recovering { .. }
            | Self::Unconfirmed { .. }
            | Self::Lost => self,
        }
    }

    /// The state of the edge; `None` if this replica cannot know it yet.
    pub(crate) fn observed_state(self, rules: HealthRules, now: Instant) -> Option<EdgeState> {
        match self.advanced_to(rules, now) {
            Self::Alive { .. } => Some(EdgeState::Healthy),
            Self::Recovering { .. } | Self::Lost => Some(EdgeState::Unhealthy),
            Self::Unconfirmed { .. } => None,
        }
    }
}

/// The state of a region.
pub(crate) fn region_state(edges: EdgeCount, intent: Intent) -> RegionState {
    match intent {
        Intent::Drained => RegionState::Drained,
        Intent::Active if edges.healthy == 0 => RegionState::Down,
        Intent::Active if edges.healthy < edges.total => RegionState::Degraded,
        Intent::Active => RegionState::Active,
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use meridian_control_wire::EdgeState::{Healthy, Unhealthy};
    use meridian_control_wire::replica_status::EdgeCount;
    use meridian_control_wire::{Intent, RegionState};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::{HealthRules, Liveness, region_state};

    const RULES: HealthRules =
        HealthRules { timeout: Duration::from_millis(1_000), recovery: Duration::from_millis(500) };

    fn start() -> Instant {
        meridian_control_node::sys::now()
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn edges_lapse_only_past_the_limit() {
        let t = start();
        let pulse = Liveness::Alive { last: t };
        assert_eq!(pulse.observed_state(RULES, t + ms(1_000)), Some(Healthy));
        assert_eq!(pulse.observed_state(RULES, t + ms(1_001)), Some(Unhealthy));
    }

    #[test]
    fn recovery_needs_heartbeats_over_time() {
        let t = start();
        let rows = [
            // Heartbeats after the failure in ms, and the state at the last one.
            (&[0_u64][..], Unhealthy),
            (&[0, 499], Unhealthy),
            (&[0, 500], Healthy),
            (&[0, 250, 500], Healthy),
            (&[0, 1_001], Unhealthy), // a lapse in between starts the time again
            (&[0, 1_001, 1_500], Unhealthy),
            (&[0, 1_001, 1_501], Healthy),
        ];
        for (beats, want) in rows {
            let mut pulse = Liveness::Lost;
            for at in beats {
                pulse = pulse.after_heartbeat(RULES, t + ms(*at));
            }
            let now = t + ms(*beats.last().unwrap());
            assert_eq!(pulse.observed_state(RULES, now), Some(want), "{beats:?}");
        }
    }

    #[test]
    fn time_alone_never_heals() {
        let t = start();
        let pulse = Liveness::Lost.after_heartbeat(RULES, t);
        for at in 0..5_000 {
            assert_eq!(pulse.observed_state(RULES, t + ms(at)), Some(Unhealthy), "{at}");
        }
    }

    #[test]
    fn without_recovery_time_one_heartbeat_suffices() {
        let rules = HealthRules { recovery: Duration::ZERO, ..RULES };
        let t = start();
        assert_eq!(
            Liveness::Lost.after_heartbeat(rules, t).observed_state(rules, t),
            Some(Healthy)
        );
    }

    #[test]
    fn after_a_restart_one_heartbeat_confirms_an_edge() {
        let t = start();
        let pulse = Liveness::Unconfirmed { since: t };
        assert_eq!(pulse.observed_state(RULES, t + ms(1_000)), None);
        assert_eq!(
            pulse.after_heartbeat(RULES, t + ms(1_000)).observed_state(RULES, t + ms(1_000)),
            Some(Healthy)
        );
        assert_eq!(pulse.observed_state(RULES, t + ms(1_001)), Some(Unhealthy));
        assert_eq!(
            pulse.after_heartbeat(RULES, t + ms(1_001)).observed_state(RULES, t + ms(1_001)),
            Some(Unhealthy)
        );
    }

    #[test]
    fn region_state_follows_edges_and_intent() {
        let rows = [
            ((0, 0), Intent::Active, RegionState::Down),
            ((2, 2), Intent::Active, RegionState::Active),
            ((2, 1), Intent::Active, RegionState::Degraded),
            ((2, 0), Intent::Active, RegionState::Down),
            ((2, 2), Intent::Drained, RegionState::Drained),
            ((0, 0), Intent::Drained, RegionState::Drained),
        ];
        for ((total, healthy), intent, want) in rows {
            assert_eq!(region_state(EdgeCount { total, healthy }, intent), want);
        }
    }

    proptest! {
        /// Compared with a direct evaluation of all heartbeats.
        #[test]
        fn state_matches_the_complete_history(
            steps in proptest::collection::vec((0_u64..1_500, any::<bool>()), 1..60),
            healthy_at_first in any::<bool>(),
        ) {
            let t = start();
            let mut now = t;
            let mut pulse = if healthy_at_first { Liveness::Alive { last: t } } else { Liveness::Lost };
            let mut healthy = healthy_at_first;
            let mut run: Vec<Instant> = if healthy_at_first { vec![t] } else { Vec::new() };
            for (wait, beat) in steps {
                now += ms(wait);
                if run.last().is_some_and(|last| now - *last > RULES.timeout) {
                    run.clear();
                    healthy = false;
                }
                if beat {
                    run.push(now);
                    pulse = pulse.after_heartbeat(RULES, now);
                    healthy = healthy || now - run[0] >= RULES.recovery;
                } else {
                    pulse = pulse.advanced_to(RULES, now);
                }
                let want = if healthy { Healthy } else { Unhealthy };
                prop_assert_eq!(pulse.observed_state(RULES, now), Some(want));
            }
        }

        #[test]
        fn old_heartbeats_change_nothing(back in 0_u64..900) {
            let t = start() + ms(10_000);
            let pulse = Liveness::Alive { last: t }.after_heartbeat(RULES, t - ms(back));
            prop_assert_eq!(pulse, Liveness::Alive { last: t });
        }
    }
}
