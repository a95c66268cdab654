//! The members of each region's cache, and the shields of the cluster. Pure.
//!
//! # Invariants
//! - The version of a list depends only on its content, so it is the same at all replicas.
//! - Beyond the max length, a list keeps the first edges by name, so all edges get the same list.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::units::Region;
use meridian_control_wire::Registration;
use meridian_control_wire::peers::{MAX_PEERS, Peer, PeerGroup, PeerList};
use sha2::{Digest, Sha256};

/// The lists for all edges, at one moment.
#[derive(Debug, Default)]
pub(crate) struct PeerDirectory {
    regions: BTreeMap<Region, Group>,
    shields: Group,
    /// The regions in which an edge has `region_cache`.
    cache_regions: BTreeSet<Region>,
}

/// One list, and a hash of it.
#[derive(Debug, Default)]
struct Group {
    edges: PeerGroup,
    hash: u64,
}

impl Group {
    /// `kind` keeps the hashes of an edge as a member and as a shield apart.
    fn add(&mut self, kind: &str, peer: Peer, is_drained: bool) {
        let list = if is_drained { &mut self.edges.drained } else { &mut self.edges.owners };
        if list.len() < MAX_PEERS {
            let state = if is_drained { "drained " } else { "" };
            let digest: [u8; 32] =
                Sha256::digest(format!("{state}{kind} {} {}", peer.name, peer.url)).into();
            self.hash ^= u64::from_le_bytes(digest.first_chunk().copied().unwrap_or_default());
            list.push(peer);
        }
    }
}

impl PeerDirectory {
    /// Builds the lists from the edges that can serve others, sorted by name.
    pub(crate) fn new<'e>(
        edges: impl Iterator<Item = &'e Registration>,
        drained: &BTreeSet<&str>,
    ) -> Self {
        let mut directory = Self::default();
        for edge in edges {
            let Some(url) = &edge.peer_url else { continue };
            let peer = || Peer { name: edge.name.clone(), url: url.clone() };
            let is_drained = drained.contains(edge.name.as_str());
            if edge.region_cache {
                directory.cache_regions.insert(edge.region.clone());
            }
            // Front doors send a shield its share of the region's URLs, so it must own them too.
            if edge.region_cache || edge.shield {
                let region = directory.regions.entry(edge.region.clone()).or_default();
                region.add("member", peer(), is_drained);
            }
            if edge.shield {
                directory.shields.add("shield", peer(), is_drained);
            }
        }
        directory
    }

    /// The region cache of `edge`, and the shields.
    fn find_groups(&self, edge: &Registration) -> [Option<&Group>; 2] {
        let is_member =
            edge.region_cache || edge.shield && self.cache_regions.contains(&edge.region);
        let members = self.regions.get(&edge.region).filter(|_| is_member);
        let has_shields = !self.shields.edges.owners.is_empty();
        [members, has_shields.then_some(&self.shields)]
    }

    pub(crate) fn list_peers(&self, edge: &Registration) -> PeerList {
        let [members, shields] = self.find_groups(edge);
        let mut list = PeerList::default();
        if let Some(members) = members {
            list.peers.clone_from(&members.edges.owners);
            list.groups.push(members.edges.clone());
        }
        match shields {
            Some(shields) if edge.shield => list.groups.push(shields.edges.clone()),
            Some(shields) => list.shields.clone_from(&shields.edges.owners),
            None => {}
        }
        list
    }

    /// The version of [`Self::list_peers`]; `None` if all its lists are empty.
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
        let directory = PeerDirectory::new(edges.iter(), &BTreeSet::new());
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
        assert!(first == second && second != third && third == fourth);
        assert_eq!(lists.each_ref().map(|list| list.groups.len()), [1, 2, 0, 1]);
    }

    #[test]
    fn a_drained_edge_is_listed_only_for_handovers() {
        let edges = [edge("fra-1", true, false), edge("fra-2", true, false)];
        let directory = PeerDirectory::new(edges.iter(), &BTreeSet::from(["fra-2"]));
        let list = directory.list_peers(&edges[0]);
        assert_eq!(names(&list.peers), ["fra-1"]);
        assert_eq!(names(&list.groups[0].drained), ["fra-2"]);
        for others in [&edges[..1], &edges] {
            let other = PeerDirectory::new(others.iter(), &BTreeSet::new());
            assert_ne!(other.compute_version(&edges[0]), directory.compute_version(&edges[0]));
        }
    }

    #[test]
    fn a_large_region_has_the_same_members_for_all() {
        let edges: Vec<_> = (100..200).map(|n| edge(&format!("fra-{n}"), true, false)).collect();
        let directory = PeerDirectory::new(edges.iter(), &BTreeSet::new());
        let list = directory.list_peers(&edges[99]);
        assert_eq!((list.peers.len(), &list), (MAX_PEERS, &directory.list_peers(&edges[0])));
        let version = |edges: &[Registration]| {
            PeerDirectory::new(edges.iter(), &BTreeSet::new())
                .compute_version(&edge("fra-1", true, false))
        };
        assert_eq!(version(&edges), version(&edges[..MAX_PEERS]));
        assert_ne!(version(&edges), version(&edges[1..]));
    }
}
