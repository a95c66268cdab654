//! `POST /v1/reload`, on the admin listener of every node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::site_change::DroppedPaths;

/// The response: which keys of the configuration file have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReloadReceipt {
    /// Keys whose new value has taken effect, such as `site.shop.hosts`.
    pub applied: Vec<String>,
    /// Keys whose new value takes effect after a restart.
    pub needs_restart: Vec<String>,
    /// What an edge has purged because of changed sites. Absent if nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<DroppedPaths>,
}
