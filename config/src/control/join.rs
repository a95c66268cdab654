//! `[join]`: nodes join the cluster with an invitation.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::edge::origin_networks::OriginNetwork;

/// Lets nodes join with `meridian invite` and `meridian join`, and renews their certificates.
/// `meridian init` writes this table. With it, a single replica also uses Raft, so that more can
/// join, and `replicas` is only the initial list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Join {
    /// The writable directory that `meridian init` or `meridian join` created for this replica. A
    /// new replica receives its `control.toml` and all files in its `secrets`.
    /// Example: `"."`
    pub directory: PathBuf,
    /// The `control.origin_networks` of edges that join.
    /// Example: `["public", "10.0.0.0/24"]`
    pub origin_networks: Vec<OriginNetwork>,
}
