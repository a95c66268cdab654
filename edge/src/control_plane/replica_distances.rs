//! How far the replicas are, and which one brings purges to this edge soonest.
//!
//! With `cp` that is the leader: a follower learns late of a commit, and must forward the
//! acknowledgement. With `ap` it is the nearest replica, since a purge may begin at any of them.
//!
//! # Invariants
//! - Among replicas that are all nearby, an edge stays where it is, which spreads the streams.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_client::distance::{NEARBY, RoundTrips};
use parking_lot::Mutex;

/// What heartbeats and pings have shown.
#[derive(Default)]
pub(crate) struct ReplicaDistances(Mutex<State>);

#[derive(Default)]
struct State {
    replicas: BTreeMap<String, ReplicaDistance>,
    /// The replica that has last answered a ping itself.
    leader: Option<String>,
}

#[derive(Default)]
struct ReplicaDistance {
    round_trips: RoundTrips,
    /// It has answered the last call, and is in touch with all others.
    is_usable: bool,
}

impl ReplicaDistances {
    /// Records a call that `replica` has answered itself.
    pub(crate) fn record_answer(&self, replica: &str, time: Duration, is_connected: bool) {
        let mut state = self.0.lock();
        let distance = state.replicas.entry(replica.to_owned()).or_default();
        distance.round_trips.record(time);
        distance.is_usable = is_connected;
    }

    pub(crate) fn record_failure(&self, replica: &str) {
        self.0.lock().replicas.entry(replica.to_owned()).or_default().is_usable = false;
    }

    pub(crate) fn set_leader(&self, replica: &str) {
        self.0.lock().leader = Some(replica.to_owned());
    }

    pub(crate) fn is_distant(&self, replica: &str) -> bool {
        let state = self.0.lock();
        state.replicas.get(replica).and_then(|it| it.round_trips.estimate()) > Some(NEARBY)
    }

    /// A replica that is worth a move from `current`.
    pub(crate) fn find_better(&self, current: &str, is_ap: bool) -> Option<String> {
        let state = self.0.lock();
        let own = state.replicas.get(current)?.round_trips.estimate()?;
        let others = state.replicas.iter().filter(|(name, it)| it.is_usable && *name != current);
        let others = others.filter_map(|(name, it)| Some((it.round_trips.estimate()?, name)));
        let is_better = |(time, name): &(Duration, &String)| {
            if is_ap {
                return *time + NEARBY < own;
            }
            state.leader.as_ref() == Some(name) && own.max(*time) > NEARBY
        };
        others.filter(is_better).min().map(|(_, name)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_moves_only_to_save_a_long_way() {
        // The round trips to `a`, which the edge follows, to the leader `b`, and to `c`.
        let rows = [
            ([1, 2, 1], None, None),
            ([1, 150, 80], Some("b"), None),
            ([150, 80, 1], Some("b"), Some("c")),
            ([90, 80, 150], Some("b"), None),
        ];
        for (times, with_cp, with_ap) in rows {
            let distances = ReplicaDistances::default();
            distances.set_leader("b");
            for (name, ms) in ["a", "b", "c"].into_iter().zip(times).cycle().take(24) {
                distances.record_answer(name, Duration::from_millis(ms), true);
            }
            assert_eq!(distances.find_better("a", false).as_deref(), with_cp, "{times:?}");
            assert_eq!(distances.find_better("a", true).as_deref(), with_ap, "{times:?}");
            distances.record_failure("b");
            distances.record_answer("c", Duration::ZERO, false);
            assert_eq!([false, true].map(|is_ap| distances.find_better("a", is_ap)), [None, None]);
        }
    }
}
