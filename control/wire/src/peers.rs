//! The other edges that an edge fetches from, and which of them owns a URL.
//!
//! # Invariants
//! - Edges, front doors and reports rank edges with [`rendezvous_score`], so they agree on the owner.

use meridian_config::signed_path::strip_token;
use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base_url::BaseUrl;

/// Max length of each list: a fetch hashes all names.
pub const MAX_PEERS: usize = 64;

/// `GET /v1/edge/{id}/peers`: the healthy edges that this edge may fetch from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerList {
    /// The members of its region cache, sorted by name. Includes the edge itself if it is one.
    #[serde(default)]
    pub peers: Vec<Peer>,
    /// The shields of the cluster, sorted by name. Empty for an edge that is a shield itself.
    #[serde(default)]
    pub shields: Vec<Peer>,
    /// The edges with which it exchanges cached responses when owners change: one group for its
    /// region cache, and one if it is a shield.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<PeerGroup>,
}

/// Edges that divide all URLs among themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerGroup {
    /// The edges that own URLs, sorted by name.
    pub owners: Vec<Peer>,
    /// The edges that are healthy but drained. They own no URL, and may still have responses.
    pub drained: Vec<Peer>,
}

/// An edge that other edges fetch from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Peer {
    /// Its name.
    pub name: NodeName,
    /// The URL at which other edges reach its listener for clients.
    pub url: BaseUrl,
}

/// The rendezvous hash of `edge` for `target`, a path with its query as in the cache key. The edge
/// with the highest score owns the URL. FNV-1a over both, then the finalizer of splitmix64, because
/// FNV-1a alone mixes its last bytes poorly.
///
/// This must never change: nodes of different versions must agree.
pub fn rendezvous_score(edge: &str, target: &str) -> u64 {
    let target = strip_token(target); // all viewers of a segment use one edge's cache
    let separated = edge.bytes().chain([0]).chain(target.bytes());
    let mut hash = separated.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::rendezvous_score;

    #[test]
    fn scores_never_change() {
        // Computed by another program.
        assert_eq!(rendezvous_score("", ""), 0x25fc_6dd3_6ce0_4b20);
        assert_eq!(rendezvous_score("fra-1", "/a?b=c"), 0x30ff_d2e8_9620_673f);
        assert_ne!(rendezvous_score("a", "b/c"), rendezvous_score("a/b", "c"));
    }
}
