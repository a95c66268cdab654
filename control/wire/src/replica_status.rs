//! `GET /v1/status` of a control replica.

use std::collections::BTreeMap;

use meridian_config::control::consistency::Consistency;
use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cursor::Position;
use crate::front_report::FrontContact;
use crate::node_problem::NodeProblem;
use crate::seed::Timestamp;

/// Number of edges in a region or in total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EdgeCount {
    /// Registered.
    pub total: u32,
    /// Healthy edges.
    pub healthy: u32,
}

/// Status of a control replica, and what it knows of the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// Its version of Meridian.
    pub version: String,
    /// `leader`, `follower`, `candidate` or `learner`; `single` without other replicas, `stopped`
    /// after an error.
    pub role: String,
    /// Grows with each election.
    pub term: u64,
    /// The leader known to this replica.
    pub leader: Option<NodeName>,
    /// Which data classes replicas agree on, and which they exchange.
    pub consistency: Consistency,
    /// Since it started.
    pub uptime_ms: u64,
    /// All replicas, including this one.
    pub peers: Vec<PeerStatus>,
    /// Its positions in the log.
    pub positions: LogPositions,
    /// The registered edges.
    pub edges: EdgeCount,
    /// The regions.
    pub regions: RegionCount,
    /// The log of purges and configuration changes.
    pub journal: JournalStatus,
    /// The registry of edges on its disk.
    pub store: DiskStatus,
    /// When the mTLS certificate of this node expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<Timestamp>,
    /// Certificates that the control plane orders for sites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateStatus>,
    /// The directory of the CA in the configuration of this replica, the same at all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_directory: Option<String>,
    /// What is wrong from its point of view.
    #[serde(default)]
    pub problems: Vec<NodeProblem>,
    /// Summaries of the problems that edges and other replicas currently report to it, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reported_problems: BTreeMap<NodeName, Vec<NodeProblem>>,
    /// The front doors that poll it, or that were the last to do so; absent up to 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub front_doors: Option<Vec<FrontContact>>,
}

/// The certificate of a site, ordered from a CA.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// The site.
    pub site: String,
    /// The hosts that it is for.
    pub names: Vec<String>,
    /// When it expires; `null`: there is none yet.
    pub expires: Option<Timestamp>,
    /// When it is renewed, or ordered again after a failure; `null`: now.
    pub next: Option<Timestamp>,
    /// Why the last order failed, until one succeeds.
    pub failure: Option<String>,
    /// Hosts of the site that the CA cannot issue a certificate for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// Why the CA last rejected some of them. They are ordered again daily.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection: Option<String>,
    /// The DNS records that its orders and renewals need, with DNS-01.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cnames: Vec<Cname>,
    /// When its last order succeeded or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_order: Option<Timestamp>,
    /// An order is running, and has not failed so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ordering: bool,
}

/// A CNAME record that delegates the DNS-01 challenge of a host to the front doors.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Cname {
    /// Its name, without the trailing dot.
    pub name: String,
    /// The name that it points to, without the trailing dot.
    pub target: String,
}

/// A line of a zone file.
impl std::fmt::Display for Cname {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}. CNAME {}.", self.name, self.target)
    }
}

/// One replica, as another one sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerStatus {
    /// Its name.
    pub name: NodeName,
    /// Identifies its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// As in [`ReplicaStatus`].
    pub role: String,
    /// `null` if only the leader knows it.
    pub reachable: Option<bool>,
    /// Entries of the Raft log that it lacks. `null` if unknown.
    pub lag: Option<u64>,
    /// In AP mode: upper bound for the age of the peer's changes that may be missing here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staleness_ms: Option<u64>,
}

/// Positions of a replica: in its own log if it is alone, else in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LogPositions {
    /// The last committed entry that it knows.
    pub agreed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
}

/// Regions by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RegionCount {
    /// All of them.
    pub total: u32,
    /// Every edge is healthy.
    pub active: u32,
    /// Some edges are healthy.
    pub degraded: u32,
    /// No edge is healthy.
    pub down: u32,
    /// Drained by an operator.
    pub drained: u32,
}

/// The log of purges and configuration changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JournalStatus {
    /// Whether the last write reached the disk.
    pub sound: bool,
    /// The incarnation of the log.
    pub incarnation: u64,
    /// The last entry.
    pub last: Position,
    /// The oldest entry that is kept.
    pub low_water: Position,
}

/// The registry of edges on the replica's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskStatus {
    /// Whether the last change reached the disk.
    pub sound: bool,
    /// Counts the changes.
    pub position: u64,
}
