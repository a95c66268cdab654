//! Marks the console's requests, which nodes leave out of their statistics: otherwise the console
//! would show its own traffic.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The header that marks the console's requests. An edge requires the value from its
/// `GET /v1/uncounted`, because clients can reach it too; control replicas accept any value.
pub const UNCOUNTED: &str = "meridian-uncounted";

/// `GET /v1/uncounted` of an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncountedMark {
    /// The value for `Meridian-Uncounted`, valid until the edge restarts.
    pub mark: String,
}
