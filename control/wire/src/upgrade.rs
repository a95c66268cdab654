//! `POST /v1/upgrade`, on the admin listener of edges, origins and front doors.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response: a new process has taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeReceipt {
    /// Its id.
    pub process: u32,
}
