//! `[shield]`: edges that other edges fetch from instead of the origins, and the region cache.

use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::units::{HumanDuration, NodeName};

/// Origin shields: edges that other edges fetch from instead of the origin. Edges with this table
/// and the same secret recognize each other. They exchange cache tags and purge positions, so that
/// a purge takes effect on both tiers. Without this table, another edge is treated like any client.
///
/// A request passes at most three edges: the client's, the owner of the URL in its region, and a
/// shield. A shield only fetches from origins, so there are no loops.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Shield {
    /// The shields of this edge, at most 64, by the names of their `[[origin]]` tables. They must
    /// not be origins of a site. Each URL is assigned to one of them. If that is unreachable the
    /// edge tries the next, and finally the origins. Leave it empty on an edge that is itself a
    /// shield.
    /// Example: `["iad-1"]`
    #[serde(default)]
    pub nodes: Vec<NodeName>,
    /// Whether the edges of this region act as one cache. Each URL has one owner among them. The
    /// others fetch it from there, and keep copies of popular URLs only. The members come from the
    /// control plane, so this needs `[control]`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub region_cache: bool,
    /// Whether this edge is a shield for the cluster. The control plane announces it to all edges
    /// that have this table and no `nodes`, so this needs `[control]`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub announce: bool,
    /// The URL at which other edges reach `listen`, for `region_cache` and `announce`. It must lead
    /// to this edge alone, not to a load balancer.
    /// Default: `http://`, the host of `admin_url` and the port of `listen`.
    /// Example: `"http://10.0.0.7:8080"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_url: Option<String>,
    /// The file with the secret that all edges share: one line of at least 16 visible characters.
    /// Example: `"node-secret"`
    pub secret_file: PathBuf,
    /// How long a request from another edge waits for a purge that the other edge has applied but
    /// this one has not received yet. After that, the request bypasses the cache and running
    /// fetches. Also how long the response to a POST waits for the owner of its URL to invalidate it.
    /// Range: 0s to 10s.
    #[serde(default = "default_catch_up")]
    pub catch_up: HumanDuration,
    /// How long a shield or a peer may be silent while a probe (`OPTIONS *`) is unanswered. Then its waiting
    /// idempotent requests go to the next shield or the origins. Other requests fail after five
    /// times as long. Probes start when a request has waited for a third of this time.
    /// Range: 10ms to 1h.
    #[serde(default = "default_probe_timeout")]
    pub probe_timeout: HumanDuration,
    /// Number of positions in the change stream that are remembered for comparison with other
    /// edges. A forgotten one costs a fetch from the origin.
    /// Range: 16 to 10000000.
    #[serde(default = "default_max_cursors")]
    pub max_cursors: NonZeroU32,
}

fn default_catch_up() -> HumanDuration {
    HumanDuration::millis(100) // time for a purge to cross half the world
}

/// Default of `probe_timeout`, also at front doors.
pub fn default_probe_timeout() -> HumanDuration {
    HumanDuration::millis(1_500) // outlasts one lost SYN, or a TLS handshake around the world
}

/// Default of `max_cursors`, also without `[shield]`.
pub fn default_max_cursors() -> NonZeroU32 {
    NonZeroU32::new(16_384).unwrap_or(NonZeroU32::MIN) // at 150 bytes each: 2.5 MB
}
