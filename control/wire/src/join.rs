//! Invitations, the nodes that have joined with them, and the list of replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU16, NonZeroU32};
use std::str::FromStr;
use std::time::Duration;

use meridian_config::units::{Address, NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::secret::Secret;

/// Key prefix of the registers that mark drained edges. They outlive a registration, so an edge
/// stays drained after a restart.
pub const DRAINED_PREFIX: &str = "drained-edge/";

/// The role in the token of an invitation for a shield.
pub const SHIELD_ROLE: &str = "edge-shield";

/// How long `GET /v1/replicas?wait=VERSION` waits for a change.
pub const MEMBERSHIP_WAIT: Duration = Duration::from_secs(30);

/// The roles in which a node can join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JoinRole {
    /// An edge.
    Edge,
    /// A front door.
    Front,
    /// A control replica.
    Control,
}

impl JoinRole {
    /// The command that runs such a node.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Front => "front",
            Self::Control => "control",
        }
    }
}

impl FromStr for JoinRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role =
            [Self::Edge, Self::Front, Self::Control].into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| "must be edge, front or control".to_owned())
    }
}

/// `POST /v1/invitations`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "InviteOrder")]
pub struct InviteRequest {
    /// The role of the new node.
    pub role: JoinRole,
    /// Its region, from the table of places.
    pub region: Region,
    /// Its name. Default: the region or the role, and a number.
    #[serde(default)]
    pub name: Option<NodeName>,
    /// How many nodes may join.
    pub uses: NonZeroU16,
    /// How long the invitation is valid: at most a year.
    pub valid_seconds: NonZeroU32,
    /// The new edge is a shield for the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shield: bool,
}

/// A new invitation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Invited")]
pub struct InviteResponse {
    /// Its name, by which it can be removed.
    pub id: NodeName,
    /// A replica to join at.
    pub url: String,
    /// `ROLE.SECRET.FINGERPRINT`. The role of a shield is `edge-shield`. The last part is the
    /// SHA-256 of `GET /v1/ca`.
    pub token: Secret,
    /// When it expires (RFC 3339).
    pub expires: String,
}

/// What a node generates before it joins. It repeats a join and renews its certificate with the same values.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeCredentials {
    /// The public key for its certificate, in PEM.
    pub public_key: String,
    /// A random secret.
    pub secret: Secret,
}

/// `POST /v1/joins`. Name, role and region come from the invitation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JoinRequest {
    /// Identifies the node.
    pub credentials: NodeCredentials,
    /// The address of its API or admin listener.
    pub address: Address,
}

/// Everything that a new node needs.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Joined")]
pub struct JoinResponse {
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// Its certificate, in PEM.
    pub certificate: String,
    /// The control replicas.
    pub replicas: BTreeMap<NodeName, Address>,
    /// The files for its role, by name.
    pub secrets: BTreeMap<String, String>,
    /// For an edge: where origins may be.
    pub origin_networks: Vec<String>,
    /// For a replica: the configuration file of the leader.
    pub control_file: Option<String>,
}

impl fmt::Debug for JoinResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinResponse").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The response to `POST /v1/renewals`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Renewed")]
pub struct RenewalResponse {
    /// The new certificate, in PEM.
    pub certificate: String,
}

/// `GET /v1/replicas`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replicas {
    /// The addresses of the control replicas, including those that are joining.
    pub replicas: BTreeMap<NodeName, Address>,
    /// With `wait`: the removed edges and front doors. The certificates of a name are revoked if
    /// they were issued at or before this Unix time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked: BTreeMap<NodeName, u64>,
    /// With `wait`: the value for the next `wait`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
}

/// An entry of `GET /v1/targets`, in the format of Prometheus's HTTP service discovery.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScrapeTarget {
    /// The `host:port` at which one node serves `/metrics`.
    pub targets: Vec<String>,
    /// `instance` (its name), `role`, `__scheme__`, and `region` unless it is a replica.
    pub labels: BTreeMap<String, String>,
}

/// `GET /v1/cluster-backup`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ClusterBackup {
    /// The CA, the tokens and the nodes, encrypted with the encryption key.
    pub encrypted: String,
}

/// `GET /v1/nodes`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Nodes {
    /// Replicas, edges, joined front doors and open invitations, by name.
    pub nodes: Vec<NodeView>,
}

/// A node, or an invitation for one.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// Its name.
    pub name: NodeName,
    /// Its role.
    pub role: JoinRole,
    /// `invited` or `joined`; then for a replica `leader`, `follower`, `learner` or `unreachable`, and for an edge
    /// `healthy`, `unhealthy` or `drained`. `expired` if its certificate has expired.
    pub state: String,
    /// When the invitation expires, or the certificate of a joined edge or front door (RFC 3339).
    pub expires: Option<String>,
    /// When it joined, if it did so with an invitation (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<String>,
}
