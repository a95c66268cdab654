//! What a change of a site does to the cache of an edge.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cached responses that a change of a site purges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DroppedPaths {
    /// The name of the site.
    pub site: String,
    /// The path prefixes; `/` is the whole site.
    pub prefixes: Vec<String>,
    /// The keys that cause it, such as `query` or `rule.api.origin`.
    pub keys: Vec<String>,
}

/// The response to `POST /v1/sites/{name}/preview`, whose body is the JSON that `site put` stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SitePreview {
    /// The keys that would change.
    pub changed: Vec<String>,
    /// What the edge would purge. Null: nothing.
    pub dropped: Option<DroppedPaths>,
}
