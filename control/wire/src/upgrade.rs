//! `POST /v1/upgrade`, at replicas and at the admin listeners of the other nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response: a new process has taken over, or a replica is about to restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeReceipt {
    /// Its id.
    pub process: u32,
    /// The node is a replica, which drains and then runs the new binary under the same id. Its
    /// `/readyz` fails until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarting: bool,
}
