//! The TLS data of sites for front doors. Edges get the same data from their stream.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/tls`, for nodes with the encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontTls {
    /// The version of this data: the incarnation of the log, and its last entry. The same at all
    /// replicas.
    pub position: (u64, u64),
    /// Certificates, ACME challenges and session ticket keys: the registers below `tls/` by key,
    /// each encrypted with that key as its name.
    pub sealed: BTreeMap<String, String>,
}

/// `GET /v1/tls/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LocalHosts {
    /// The hosts of sites whose certificates are issued locally by the node that serves them.
    pub hosts: Vec<String>,
}
