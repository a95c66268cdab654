//! Metrics of the replication with other replicas.

use std::time::Duration;

use meridian_config::units::NodeName;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Latency histogram buckets, in seconds: from 0.1 ms to the longest call.
pub const LATENCY_BUCKETS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
];

/// Histogram buckets for commands per batch, at most 1,024.
const BATCH_BUCKETS: [f64; 8] = [1.0, 2.0, 4.0, 16.0, 64.0, 256.0, 512.0, 1_024.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RoleLabel {
    role: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabel {
    peer: String,
}

/// Metrics of the replication; zero on a single replica.
#[derive(Debug)]
pub struct RaftMetrics {
    term: Gauge,
    role: Family<RoleLabel, Gauge>,
    applied: Gauge,
    /// New terms.
    pub(crate) elections: Counter,
    /// Proposed batches.
    pub(crate) proposals: Counter,
    commit: Histogram,
    batch: Histogram,
    /// Snapshots made or received.
    pub(crate) snapshots: Counter,
    /// Requests forwarded to the leader.
    pub forwards: Counter,
    failures: Family<PeerLabel, Counter>,
}

/// Roles of a replica.
const ROLES: [&str; 5] = ["leader", "follower", "candidate", "learner", "stopped"];

impl Default for RaftMetrics {
    fn default() -> Self {
        let metrics = Self {
            term: Gauge::default(),
            role: Family::default(),
            applied: Gauge::default(),
            elections: Counter::default(),
            proposals: Counter::default(),
            commit: Histogram::new(LATENCY_BUCKETS),
            batch: Histogram::new(BATCH_BUCKETS),
            snapshots: Counter::default(),
            forwards: Counter::default(),
            failures: Family::default(),
        };
        for role in ROLES {
            drop(metrics.role.get_or_create(&RoleLabel { role }));
        }
        metrics
    }
}

impl RaftMetrics {
    /// Registers all metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let help = "The Raft term. A rise: the leader died, or was cut off";
        registry.register("raft_term", help, self.term.clone());
        let help =
            "1 for the Raft role of this replica. More than one `leader` at a time: one is cut off";
        registry.register("raft_role", help, self.role.clone());
        let help = "Raft log entries applied at this replica. Lower than at the others: it lags";
        registry.register("raft_applied", help, self.applied.clone());
        let help = "New Raft terms seen by this replica. A rise: the network or a disk is slow";
        registry.register("raft_elections", help, self.elections.clone());
        let help = "Batches proposed by this replica. Not growing while clients write: no leader";
        registry.register("raft_proposals", help, self.proposals.clone());
        let help =
            "Time from proposing a batch to applying it. A rise: a disk or the network is slow";
        registry.register("raft_commit_seconds", help, self.commit.clone());
        let help = "Commands per batch. A rise: the disk is near its write limit";
        registry.register("raft_batch_orders", help, self.batch.clone());
        let help = "Snapshots created or received. Received ones: this replica was disconnected \
            for a long time";
        registry.register("raft_snapshots", help, self.snapshots.clone());
        let help = "Requests forwarded to the leader. If all are: clients only know a follower";
        registry.register("raft_forwards", help, self.forwards.clone());
        let help = "Failed messages to a replica. A rise: it is dead or cut off";
        registry.register("raft_rpc_failures", help, self.failures.clone());
    }

    /// Starts the counters for `peers` at zero.
    pub(crate) fn init_peers<'p>(&self, peers: impl Iterator<Item = &'p NodeName>) {
        for peer in peers {
            drop(self.failures.get_or_create(&PeerLabel { peer: peer.to_string() }));
        }
    }

    /// Counts a failed message to `peer`.
    pub(crate) fn count_failure(&self, peer: &NodeName) {
        self.failures.get_or_create(&PeerLabel { peer: peer.to_string() }).inc();
    }

    /// Records the size and the commit latency of a batch.
    pub(crate) fn record_commit(&self, commands: usize, elapsed: Duration) {
        self.commit.observe(elapsed.as_secs_f64());
        self.batch.observe(f64::from(u32::try_from(commands).unwrap_or(u32::MAX)));
    }

    /// Updates role, term and applied index.
    pub fn observe(&self, role: &'static str, term: u64, applied: u64) {
        for name in ROLES {
            let label = RoleLabel { role: name };
            self.role.get_or_create(&label).set(i64::from(name == role));
        }
        self.term.set(i64::try_from(term).unwrap_or(i64::MAX));
        self.applied.set(i64::try_from(applied).unwrap_or(i64::MAX));
    }
}
