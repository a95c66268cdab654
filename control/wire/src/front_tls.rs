//! What front doors need for HTTPS of sites, as edges have it from their stream.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/tls`, for those with the seal.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontTls {
    /// How new this is: the incarnation of the log, and its last entry. The same at all replicas.
    pub position: (u64, u64),
    /// Certificates, answers for CAs and secrets of session tickets: the registers below `tls/` by key, each sealed
    /// under its key.
    pub sealed: BTreeMap<String, String>,
}

/// `GET /v1/tls/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LocalHosts {
    /// The hosts of sites whose certificates are issued locally by the node that serves them.
    pub hosts: Vec<String>,
}
