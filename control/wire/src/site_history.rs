//! `/v1/sites/{name}/...` of the control API: the revisions of a site, their differences, and rollbacks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::purge::PurgeReceipt;

/// Prefix of the configuration keys with histories. Only backups list them.
pub const HISTORY_PREFIX: &str = "site_history/";

/// Prefix of keys that exist only in the streams to edges that may have skipped versions of a site.
/// The value is a [`SiteReset`].
pub const RESET_PREFIX: &str = "site_reset/";

/// The last time that a site lost a host or returned after a removal. Edges purge it then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteReset {
    /// Unix time in milliseconds, raised where needed so that it grows.
    pub at: u64,
    /// Only for a return: the time of the reset before it, or 0. An edge that knows that one and has
    /// seen the removal has missed nothing.
    pub returns_after: Option<u64>,
}

/// `GET /v1/sites/{name}/history`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteHistory {
    /// The newest first.
    pub revisions: Vec<SiteRevision>,
    /// The revision that undoes the last change. Revisions that a rollback has undone are skipped.
    pub previous: Option<u64>,
}

/// One change of a site.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteRevision {
    /// Its number within the site, from 1.
    pub revision: u64,
    /// Its time (RFC 3339, UTC); `null` if it was not recorded.
    pub at: Option<String>,
    /// The name of the token; `null` if it was not recorded.
    pub by: Option<String>,
    /// For a rollback, the revision that it restored.
    pub restores: Option<u64>,
    /// The site, with secrets encrypted or as placeholders; `null` if it was removed.
    pub value: Option<Value>,
}

/// `GET /v1/sites/{name}/diff`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteDiff {
    /// The old revision; 0 is the empty file.
    pub from: u64,
    /// The new revision.
    pub to: u64,
    /// The hunks of a unified diff of both site files, with numbers in place of secrets.
    pub diff: String,
}

/// `POST /v1/sites/{name}/rollback`. If the site already equals that revision, no new one is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RollbackOrder")]
pub struct RollbackRequest {
    /// The revision to restore.
    pub to: u64,
    /// Changes the site only if this is its newest revision.
    #[serde(default)]
    pub from: Option<u64>,
    /// Edges purge only what the change requires, as for any write. `false` purges the whole site.
    #[serde(default = "default_keep_cached")]
    pub keep_cached: bool,
}

const fn default_keep_cached() -> bool {
    true
}

/// The result of a rollback.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackReceipt {
    /// The newest revision.
    pub revision: u64,
    /// The site as edges show it once they use it.
    pub value: Value,
    /// The purge of the site; `null` with `keep_cached`.
    pub purge: Option<PurgeReceipt>,
}
