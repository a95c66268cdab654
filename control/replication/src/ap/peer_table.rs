//! The replication state of the other replicas, and how recent the local copy of their data is.
//! Pure.
//!
//! # Invariants
//! - Reads no clock: callers pass times, all of this replica's clock.
//! - An exchange shows what the peer had when the *request* was sent, so its age is measured from
//!   then.
//! - Everything that a peer reports is on its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_wire::drift::DRIFT_DIVISOR;

use crate::ap::vector::Vector;

/// Another replica, as seen by this one.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerState {
    /// Lower bound of the peer's version vector.
    pub(crate) vector: Vector,
    /// Lower bound of the operations that both the peer and this replica have.
    common: Vector,
    /// This replica has everything that the peer had at this time.
    pub(crate) synced_at: Option<Instant>,
    /// Whether the last exchange succeeded.
    pub(crate) reachable: Option<bool>,
    /// The newest version that the peer can read.
    pub(crate) max_version: Option<u64>,
}

/// All other replicas.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerTable {
    peers: BTreeMap<NodeName, PeerState>,
}

impl PeerTable {
    /// Creates a table with no information about `peers` yet.
    pub(crate) fn new(peers: impl IntoIterator<Item = NodeName>) -> Self {
        Self { peers: peers.into_iter().map(|name| (name, PeerState::default())).collect() }
    }

    /// Adds and removes peers, and keeps what is known about the others.
    pub(crate) fn set_peers(&mut self, names: &BTreeSet<NodeName>) {
        self.peers.retain(|name, _| names.contains(name));
        for name in names {
            self.peers.entry(name.clone()).or_default();
        }
    }

    /// The other replicas by name.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (&NodeName, &PeerState)> {
        self.peers.iter()
    }

    /// Lower bound of the version vector of `name`.
    pub(crate) fn vector(&self, name: &NodeName) -> Vector {
        self.peers.get(name).map(|peer| peer.vector.clone()).unwrap_or_default()
    }

    /// Records the version vector that `name` reports, given the local one. The latest report wins,
    /// as a peer that lost its disk has less than before.
    pub(crate) fn record_vector(&mut self, name: &NodeName, vector: Vector, local: &Vector) {
        let Some(peer) = self.peers.get_mut(name) else { return };
        if local.covers(&vector) {
            peer.common = vector.clone();
        }
        peer.vector = vector;
    }

    /// Records the newest version that `name` can read.
    pub(crate) fn record_version(&mut self, name: &NodeName, version: u64) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.max_version = Some(version);
        }
    }

    /// Records that an exchange which started at this time transferred everything that `name` had.
    pub(crate) fn record_full_sync(&mut self, name: &NodeName, started_at: Instant) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.synced_at = peer.synced_at.max(Some(started_at));
        }
    }

    /// Records whether the last exchange with `name` succeeded. Returns whether that changed.
    pub(crate) fn set_reachable(&mut self, name: &NodeName, reachable: bool) -> bool {
        let Some(peer) = self.peers.get_mut(name) else { return false };
        peer.reachable.replace(reachable) != Some(reachable)
    }

    /// The operations that all replicas have; `None` without other replicas.
    pub(crate) fn common_vector(&self) -> Option<Vector> {
        let mut peers = self.peers.values();
        let mut common = peers.next()?.common.clone();
        for peer in peers {
            common.0.retain(|replica, n| {
                *n = (*n).min(peer.common.get(replica));
                *n > 0
            });
        }
        Some(common)
    }

    /// Number of replicas that have everything in `wanted`, including this one.
    pub(crate) fn count_holders(&self, wanted: &Vector) -> usize {
        1 + self.peers.values().filter(|peer| peer.vector.covers(wanted)).count()
    }

    /// Number of replicas, including this one, whose data as of `since` has been fully received.
    pub(crate) fn count_synced_since(&self, since: Instant) -> usize {
        let is_synced =
            |peer: &&PeerState| peer.synced_at.is_some_and(|synced_at| synced_at >= since);
        1 + self.peers.values().filter(is_synced).count()
    }

    /// Number of replicas, including this one.
    pub(crate) fn replica_count(&self) -> usize {
        1 + self.peers.len()
    }

    /// Upper bound for the age of other replicas' changes that may be missing here; `None` if a
    /// replica was never reached.
    pub(crate) fn staleness(&self, now: Instant) -> Option<Duration> {
        let Some(oldest) = self.peers.values().map(|peer| peer.synced_at).min() else {
            return Some(Duration::ZERO);
        };
        oldest.map(|synced_at| add_drift(now.saturating_duration_since(synced_at)))
    }
}

/// Upper bound of the real time for a duration measured on this clock, which may drift.
pub(crate) fn add_drift(measured: Duration) -> Duration {
    measured + measured / (DRIFT_DIVISOR - 1) + Duration::from_nanos(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_config::units::NodeName;
    use meridian_control_node::sys;

    use super::PeerTable;
    use crate::ap::vector::Vector;

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn vector(a: u64, b: u64) -> Vector {
        Vector([("a".to_owned(), a), ("b".to_owned(), b)].into())
    }

    #[test]
    fn common_includes_only_confirmed_operations() {
        let mut reach = PeerTable::new([name("x"), name("y")]);
        assert_eq!(reach.common_vector(), Some(Vector::default()));
        reach.record_vector(&name("x"), vector(3, 1), &vector(3, 3));
        assert_eq!(reach.common_vector(), Some(Vector::default()), "nothing is known of y");
        reach.record_vector(&name("y"), vector(2, 3), &vector(3, 3));
        assert_eq!(reach.common_vector(), Some(vector(2, 1)));
        // A new write of y may depend on less than y has now.
        reach.record_vector(&name("y"), vector(3, 4), &vector(3, 3));
        assert_eq!(reach.common_vector(), Some(vector(2, 1)));
        assert_eq!(reach.count_holders(&vector(3, 1)), 3);
        assert_eq!(reach.count_holders(&vector(3, 2)), 2);
        assert_eq!(PeerTable::new([]).common_vector(), None);
    }

    #[test]
    fn staleness_follows_the_replica_asked_longest_ago() {
        let mut reach = PeerTable::new([name("x"), name("y")]);
        let (start, second) = (sys::now(), Duration::from_secs(1));
        reach.record_full_sync(&name("x"), start);
        assert_eq!(reach.staleness(start), None, "y was not heard");
        reach.record_full_sync(&name("y"), start + second);
        let bound = reach.staleness(start + 3 * second);
        assert!(bound.is_some_and(|bound| bound > 3 * second && bound < 4 * second));
        reach.record_full_sync(&name("x"), start); // a late answer
        assert_eq!(reach.count_synced_since(start + second), 2);
        assert_eq!(PeerTable::new([]).staleness(start), Some(Duration::ZERO));
    }
}
