//! Requests of the console, which no node counts: it would show its own.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The field that marks them. An edge wants its own mark as the value, as clients reach it, too; control replicas
/// take any value.
pub const UNCOUNTED: &str = "meridian-uncounted";

/// `GET /v1/uncounted` of an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncountedMark {
    /// The value for `Meridian-Uncounted`, valid until the edge restarts.
    pub mark: String,
}
