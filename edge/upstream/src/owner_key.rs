//! Ranks edges for a URL. Members of a region, shields and front doors use the same hash, so an
//! edge that is both a member and a shield has the same URLs in both roles.

use meridian_control_wire::peers::rendezvous_score;
use meridian_edge_cache::store::key::resource;

/// The part of a cache key that selects an edge.
#[derive(Debug, Clone, Copy)]
pub struct OwnerKey<'a>(&'a str);

impl<'a> OwnerKey<'a> {
    pub fn from_cache_key(key: &'a str) -> Self {
        // The client's own target, which a front door hashes too, comes after any rewritten one.
        Self(resource(key).split_targets().last().map_or("", |url| url.target))
    }

    /// The edge with the highest rank owns the URL.
    pub fn rank(self, edge: &str) -> (u64, &str) {
        (rendezvous_score(edge, self.0), edge)
    }
}

#[cfg(test)]
mod tests {
    use super::OwnerKey;

    const NAMES: [&str; 4] = ["iad-1", "iad-2", "iad-3", "iad-4"];

    fn owner<'n>(names: &[&'n str], target: &str) -> &'n str {
        let key = format!("shop http  {target}");
        names.iter().copied().max_by_key(|&name| OwnerKey::from_cache_key(&key).rank(name)).unwrap()
    }

    #[test]
    fn hashes_only_the_clients_target() {
        for key in ["shop http  /a?b=c", "blog https blog.test /rewritten /a?b=c"] {
            assert_eq!(OwnerKey::from_cache_key(key).rank("fra-1").0, 0x30ff_d2e8_9620_673f);
        }
    }

    #[test]
    fn distributes_urls_evenly_and_keeps_assignments() {
        let mut counts = std::collections::BTreeMap::new();
        for n in 0..4_000 {
            let target = format!("/o/{n}");
            let before = owner(&NAMES, &target);
            *counts.entry(before).or_insert(0) += 1;
            let after = owner(&NAMES[..3], &target);
            assert!(before == after || before == "iad-4", "{target}: {before}, then {after}");
        }
        assert!(counts.values().all(|count| (850..1_150).contains(count)), "{counts:?}");
    }
}
