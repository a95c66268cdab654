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
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use http::HeaderValue;
use meridian_config::edge::Site as SiteConfig;

use crate::fingerprint::aliases::PathAliases;
use crate::fingerprint::change::ClassifiedSite;
use crate::fingerprint::classes::{Classifier, Scope};

pub use self::change::Outdated;
pub use self::classes::{Depth, EdgeOrigins};
pub use self::digest::SiteDigest;
pub use self::paths::ALL_PATHS;

/// Starts the fingerprint of a request that a cache may answer. Releases before 0.6.0 cannot parse
/// that, so they decline: they may have cached a response for a login without a stated TTL.
const FOR_CACHE: &str = "2:";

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

/// What the cached responses of one version of a site depend on.
#[derive(Default)]
pub struct Fingerprint {
    /// For the cache of this edge.
    local: ClassifiedSite,
    /// For hops: without what may differ between the edges of a cluster.
    shared: SiteDigest,
    /// `shared`, with the last key that was used.
    keyed: ArcSwapOption<KeyedDigest>,
    has_changed: AtomicBool,
}

struct KeyedDigest {
    key: [u8; 32],
    digest: SiteDigest,
    header: HeaderValue,
    header_for_cache: HeaderValue,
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

    /// What a child sends to its parent. `key` is a digest of the node secret. `is_read`: the
    /// parent's cache may answer the request.
    pub fn to_wire(&self, key: &[u8; 32], is_read: bool) -> HeaderValue {
        let own = self.load_keyed(key);
        if is_read { own.header_for_cache.clone() } else { own.header.clone() }
    }

    /// Whether this version may answer a child that has sent `child`.
    pub fn accepts_wire(&self, child: &[u8], key: &[u8; 32]) -> bool {
        let child = child.strip_prefix(FOR_CACHE.as_bytes()).unwrap_or(child);
        let own = self.load_keyed(key);
        own.header.as_bytes() == child
            || SiteDigest::parse_wire(child).is_some_and(|child| child.is_compatible(&own.digest))
    }

    /// Whether this process has served an incompatible version of the site.
    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    /// Call it before requests can see this version.
    pub fn mark_changed(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    fn load_keyed(&self, key: &[u8; 32]) -> Arc<KeyedDigest> {
        if let Some(keyed) = self.keyed.load_full().filter(|keyed| keyed.key == *key) {
            return keyed;
        }
        let digest = self.shared.apply_key(key);
        let keyed = Arc::new(KeyedDigest {
            key: *key,
            header: digest.format_wire(""),
            header_for_cache: digest.format_wire(FOR_CACHE),
            digest,
        });
        self.keyed.store(Some(Arc::clone(&keyed)));
        keyed
    }
}
