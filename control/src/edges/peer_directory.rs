//! The members of each region's cache, and the shields of the cluster. Pure.
//!
//! # Invariants
//! - The version of a list depends only on its content, so it is the same at all replicas.
//! - Beyond the max length, a list keeps the first edges by name, so all edges get the same list.

use std::collections::BTreeMap;

use meridian_config::units::Region;
use meridian_control_wire::Registration;
use meridian_control_wire::peers::{MAX_PEERS, Peer, PeerList};
use sha2::{Digest, Sha256};

/// The lists for all edges, at one moment.
#[derive(Debug, Default)]
pub(crate) struct PeerDirectory {
    regions: BTreeMap<Region, Group>,
    shields: Group,
}

/// One list, and a hash of it.
#[derive(Debug, Default)]
struct Group {
    peers: Vec<Peer>,
    hash: u64,
}

impl Group {
    /// `kind` keeps the hashes of an edge as a member and as a shield apart.
    fn add(&mut self, kind: &str, peer: Peer) {
        if self.peers.len() < MAX_PEERS {
            let digest: [u8; 32] =
                Sha256::digest(format!("{kind} {} {}", peer.name, peer.url)).into();
            self.hash ^= u64::from_le_bytes(digest.first_chunk().copied().unwrap_or_default());
            self.peers.push(peer);
        }
    }
}

impl PeerDirectory {
    /// Builds the lists from the edges that can serve others, sorted by name.
    pub(crate) fn new<'e>(edges: impl Iterator<Item = &'e Registration>) -> Self {
        let mut directory = Self::default();
        for edge in edges {
            let Some(url) = &edge.peer_url else { continue };
            let peer = || Peer { name: edge.name.clone(), url: url.clone() };
            if edge.region_cache {
                directory.regions.entry(edge.region.clone()).or_default().add("member", peer());
            }
            if edge.shield {
                directory.shields.add("shield", peer());
            }
        }
        directory
    }

    /// The members and the shields that `edge` may use.
    fn find_groups(&self, edge: &Registration) -> [Option<&Group>; 2] {
        let members = self.regions.get(&edge.region).filter(|_| edge.region_cache);
        let has_shields = !edge.shield && !self.shields.peers.is_empty();
        [members, has_shields.then_some(&self.shields)]
    }

    pub(crate) fn list_peers(&self, edge: &Registration) -> PeerList {
        let [peers, shields] = self
            .find_groups(edge)
            .map(|group| group.map(|group| group.peers.clone()).unwrap_or_default());
        PeerList { peers, shields }
    }

    /// The version of [`Self::list_peers`]; `None` if both its lists are empty.
    pub(crate) fn compute_version(&self, edge: &Registration) -> Option<String> {
        let hashes = self.find_groups(edge).into_iter().flatten().map(|group| group.hash);
        hashes.reduce(|first, second| first ^ second).map(|hash| format!("{hash:016x}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn edge(name: &str, region_cache: bool, shield: bool) -> Registration {
        let url = format!("http://{name}:1");
        let edge = json!({"name": name, "region": &name[..3], "city": "", "location": [1, 2],
            "url": url, "admin": url, "peer_url": url, "region_cache": region_cache, "shield": shield});
        from_value(edge).unwrap()
    }

    fn names(peers: &[Peer]) -> Vec<&str> {
        peers.iter().map(|peer| peer.name.as_str()).collect()
    }

    #[test]
    fn members_are_of_one_region_and_shields_of_all() {
        let edges = [
            edge("fra-1", true, false),
            edge("fra-2", true, true),
            edge("fra-3", false, false),
            edge("iad-1", false, true),
        ];
        let directory = PeerDirectory::new(edges.iter());
        let lists = edges.each_ref().map(|edge| directory.list_peers(edge));
        let members = vec!["fra-1", "fra-2"];
        let shields = vec!["fra-2", "iad-1"];
        assert_eq!(
            lists.each_ref().map(|list| (names(&list.peers), names(&list.shields))),
            [
                (members.clone(), shields.clone()),
                (members, vec![]),
                (vec![], shields),
                (vec![], vec![])
            ]
        );
        let [first, second, third, fourth] = edges.map(|edge| directory.compute_version(&edge));
        assert!(first != second && second != third && first != third && fourth.is_none());
    }

    #[test]
    fn a_large_region_has_the_same_members_for_all() {
        let edges: Vec<_> = (100..200).map(|n| edge(&format!("fra-{n}"), true, false)).collect();
        let directory = PeerDirectory::new(edges.iter());
        let list = directory.list_peers(&edges[99]);
        assert_eq!((list.peers.len(), &list), (MAX_PEERS, &directory.list_peers(&edges[0])));
        let version = |edges: &[Registration]| {
            PeerDirectory::new(edges.iter()).compute_version(&edge("fra-1", true, false))
        };
        assert_eq!(version(&edges), version(&edges[..MAX_PEERS]));
        assert_ne!(version(&edges), version(&edges[1..]));
    }
}
