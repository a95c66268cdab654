//! Status of the replication, as seen by one replica.
//!
//! Engines fill it in, the API shows it.

use std::time::Duration;

use meridian_config::units::NodeName;

/// Another replica, as seen by this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerView {
    pub(crate) name: NodeName,
    /// Its disk ID, if the engine uses them.
    pub(crate) node: Option<String>,
    pub(crate) role: &'static str,
    /// `None` if unknown.
    pub(crate) reachable: Option<bool>,
    /// Entries that it is missing; `None` if unknown.
    pub(crate) lag: Option<u64>,
    /// Upper bound for the age of its changes that may be missing here; `None` if unknown or not
    /// applicable.
    pub(crate) staleness: Option<Duration>,
}

/// Status of the replication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicationView {
    pub(crate) role: &'static str,
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeName>,
    pub(crate) peers: Vec<PeerView>,
    /// The last entry known to be committed, and the last applied one.
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) snapshot: u64,
    /// No error has stopped it.
    pub(crate) is_healthy: bool,
}
