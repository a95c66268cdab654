//! Admin requests to an edge, apart from `status` and `explain`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cursor::Cursor;
use crate::seed::Digest;

/// `PUT /v1/origins/{name}/breaker`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BreakerOrder")]
pub struct BreakerRequest {
    /// `auto`, `open` or `closed`.
    pub state: String,
}

/// `GET /v1/origins/{name}/breaker`, and the response to a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BreakerView {
    /// The name of the origin.
    pub origin: String,
    /// `closed`, `ramping-up`, `open` or `half-open`.
    pub phase: String,
    /// Requests that it let through while half open.
    pub probes: u64,
    /// How long it still blocks every request.
    pub probes_in_seconds: Option<f64>,
    /// Why the phase last changed.
    pub reason: Option<String>,
    /// The operator's setting: `auto`, `open` or `closed`.
    pub state: String,
}

/// `GET /v1/store`: the cached responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreView {
    /// The memory that they take.
    pub bytes: u64,
    /// The memory that they may take.
    pub capacity: u64,
    /// The edge's position in the purge stream; `null` if it has none yet.
    pub cursor: Option<Cursor>,
    /// URLs that were evicted or not admitted because the cache was full.
    pub evicted: u64,
    /// Fetches in progress that other requests may join.
    pub fetches: u64,
    /// Memory of bodies that are still arriving or being sent.
    pub in_flight_bytes: u64,
    /// Cached URLs, each with all of its variants.
    pub urls: u64,
}

/// A purge at an edge without a control plane, and the response to `PURGE`: matching cached
/// responses are no longer used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EdgePurgeReceipt {
    /// The edge that applied it. Others did not.
    pub edge: String,
    /// The number of the purge at this edge.
    pub epoch: u64,
}

/// The response to `POST /v1/sweeps`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SweepReceipt {
    /// Purged responses removed from the cache since the edge started.
    pub removed: u64,
}

/// The response to `PUT /v1/stored`: the upload is cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredReceipt {
    /// The length of its body.
    pub bytes: u64,
    /// The hash of its body.
    pub sha256: Digest,
    /// Its URL.
    pub url: String,
}

/// `POST /v1/signatures`: what to sign with the key of a site's rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SignatureOrder")]
pub struct SignatureRequest {
    /// A URL, or a path of the default site.
    pub url: String,
    /// When the signature expires, in seconds since 1970.
    pub expires: u64,
    /// The client address or network that it is valid for; all clients if absent.
    #[serde(default)]
    pub address: Option<String>,
    /// Whether it is valid for all paths that start with the path of the URL.
    #[serde(default)]
    pub prefix: bool,
    /// A directory that contains the URL, such as `/film/1/`. The signature is then valid for all
    /// of it, and the response has `path`. Cannot be combined with `prefix`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_path: Option<String>,
}

/// The response to `POST /v1/signatures`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignatureView {
    /// The signature.
    pub signature: String,
    /// The query parameter for the signature.
    pub parameter: String,
    /// The cookie that may carry it instead, if the rule allows one.
    pub cookie: Option<String>,
    /// With `in_path`: the URL's path with the signature in front, which relative URLs inherit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}
