//! Status of the replication, as seen by one replica.
//!
//! Engines fill it in, the API shows it.

use std::time::Duration;

use meridian_config::units::NodeName;

/// Another replica, as seen by this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerView {
    pub name: NodeName,
    /// The peer's disk ID, if the engine uses them.
    pub node: Option<String>,
    pub role: &'static str,
    /// `None` if unknown.
    pub reachable: Option<bool>,
    /// Number of entries that the peer is missing; `None` if unknown.
    pub lag: Option<u64>,
    /// Upper bound for the age of its changes that may be missing here; `None` if unknown or not
    /// applicable.
    pub staleness: Option<Duration>,
}

/// Status of the replication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationView {
    pub role: &'static str,
    pub term: u64,
    pub leader: Option<NodeName>,
    pub peers: Vec<PeerView>,
    /// The last entry known to be committed, and the last applied one.
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    /// Whether replication is running, and was not stopped by an error.
    pub is_healthy: bool,
    /// Whether this leader has an entry whose write has timed out, and that is still not committed.
    pub is_stalled: bool,
}
