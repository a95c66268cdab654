//! `/v1/admin/...`: the members of the cluster, and its leader.

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/admin/members`: one of the three changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MemberChange {
    /// The replica joins, and votes once it has the log.
    Add(NodeName),
    /// It leaves.
    Remove(NodeName),
    /// A replica that lost its disk gets its membership back.
    Replace(NodeName),
}

/// `POST /v1/admin/transfer-leader`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    /// The new leader.
    pub to: NodeName,
}

/// `GET /v1/admin/members`, and the response to each change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Members {
    /// The replicas, by name.
    pub members: Vec<Member>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// Identifies its disk, in hexadecimal: a replica with an empty disk is another member.
    pub node: String,
    /// Whether it has a vote.
    pub voter: bool,
}
