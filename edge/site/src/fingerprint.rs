//! Decides whether two versions of a site may use the same cached responses: after a reload, a
//! change by the control plane or a restart, and between a child and its parent.
//!
//! `classes` selects the keys, and [`SiteDigest::list_outdated_prefixes`] is the only comparison.
//!
//! # Invariants
//! - Only a change that purges can make a parent of this release decline a child.
//! - Hashes leave the edge only keyed with the node secret, because `request_set` has secrets.

pub(crate) mod aliases;
mod change;
mod classes;
mod digest;
mod encoder;
pub(crate) mod paths;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use http::HeaderValue;
use meridian_config::edge::Site as SiteConfig;

use crate::fingerprint::aliases::PathAliases;
use crate::fingerprint::change::ClassifiedSite;
use crate::fingerprint::classes::{Classifier, Scope, hash_usual_host};

pub use self::change::Outdated;
pub use self::classes::{Depth, EdgeOrigins};
pub use self::digest::SiteDigest;
pub use self::paths::ALL_PATHS;

/// Starts the fingerprint on a hop. A parent that does not know it declines the request.
pub const WIRE_PREFIX: &str = "2:";

/// Like [`Fingerprint::find_outdated`], for sites that are not built. It lacks what routes read,
/// which depends on the addresses of origins.
pub fn compare_sites(
    old: &SiteConfig,
    new: &SiteConfig,
    edge_origins: &EdgeOrigins<'_>,
    depth: Depth,
) -> Outdated {
    let classify =
        |site| Classifier { site, scope: Scope::Edge(edge_origins), depth }.classify_site();
    classify(old).find_outdated(&classify(new))
}

/// Whether the responses that were cached for `old` may be those of any host of `site`, under the key
/// of its first. Releases before 0.9.0 had no other host in the key, and did not record the first.
pub fn may_mix_hosts(old: &SiteDigest, site: &SiteConfig) -> bool {
    site.hosts.len() > 1 && hash_usual_host(site).is_some_and(|host| !old.members.contains(&host))
}

/// What the cached responses of one version of a site depend on.
#[derive(Default)]
pub struct Fingerprint {
    /// For the cache of this edge.
    local: ClassifiedSite,
    /// For hops: without what may differ between the edges of a cluster.
    shared: SiteDigest,
    /// `shared`, with the last key that was used.
    keyed: ArcSwapOption<KeyedDigest>,
}

struct KeyedDigest {
    key: [u8; 32],
    digest: SiteDigest,
    header: HeaderValue,
}

impl Fingerprint {
    pub fn new(site: &SiteConfig, edge_origins: &EdgeOrigins<'_>) -> Self {
        let classify = |scope| Classifier { site, scope, depth: Depth::Content }.classify_site();
        Self {
            local: classify(Scope::Edge(edge_origins)),
            shared: classify(Scope::Cluster).digest,
            ..Self::default()
        }
    }

    pub(crate) fn with_aliases(mut self, aliases: PathAliases) -> Self {
        self.local.digest.aliases = aliases;
        self
    }

    /// Completes the result of [`compare_sites`] for a change to this version.
    pub fn add_routes(&self, outdated: &mut Outdated) {
        self.local.digest.aliases.add_readers(&mut outdated.prefixes);
    }

    pub const fn local(&self) -> &SiteDigest {
        &self.local.digest
    }

    /// What `new` must not use of this version's responses.
    pub fn find_outdated(&self, new: &Self) -> Outdated {
        self.local.find_outdated(&new.local)
    }

    /// What a child sends to its parent. `key` is a digest of the node secret.
    pub fn to_wire(&self, key: &[u8; 32]) -> HeaderValue {
        self.load_keyed(key).header.clone()
    }

    /// Whether this version may answer a child that has sent `child`.
    pub fn accepts_wire(&self, child: &[u8], key: &[u8; 32]) -> bool {
        let own = self.load_keyed(key);
        let Some(text) = child.strip_prefix(WIRE_PREFIX.as_bytes()) else { return false };
        own.header.as_bytes() == child
            || SiteDigest::parse_wire(text).is_some_and(|child| child.is_compatible(&own.digest))
    }

    fn load_keyed(&self, key: &[u8; 32]) -> Arc<KeyedDigest> {
        if let Some(keyed) = self.keyed.load_full().filter(|keyed| keyed.key == *key) {
            return keyed;
        }
        let digest = self.shared.apply_key(key);
        let keyed =
            Arc::new(KeyedDigest { key: *key, header: digest.format_wire(WIRE_PREFIX), digest });
        self.keyed.store(Some(Arc::clone(&keyed)));
        keyed
    }
}
