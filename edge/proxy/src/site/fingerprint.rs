//! Decides whether two versions of a site may use the same cached responses: after a reload, a
//! change by the control plane or a restart, and between a child and its parent.
//!
//! [`classes`] selects the keys, and [`SiteDigest::is_compatible`] is the only comparison.
//!
//! # Invariants
//! - Only a change that purges the site can make a parent decline a child.
//! - Hashes leave the edge only keyed with the node secret, because `request_set` has secrets.

mod classes;
mod encoder;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use http::HeaderValue;
use meridian_config::edge::{Site as SiteConfig, Upstream as UpstreamConfig};

use crate::site::fingerprint::classes::{Classifier, Scope};
use crate::site::fingerprint::encoder::hash_with_key;

/// Max number of origins that a child names. Each takes 36 bytes.
const MAX_WIRE_ORIGINS: usize = 16;

/// The `[[origin]]` tables of an edge, by name.
pub type EdgeOrigins<'c> = HashMap<&'c str, &'c UpstreamConfig>;

/// What the cached responses of one version of a site depend on.
#[derive(Default)]
pub struct Fingerprint {
    /// For the cache of this edge.
    local: SiteDigest,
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
}

impl Fingerprint {
    pub fn new(site: &SiteConfig, edge_origins: &EdgeOrigins<'_>) -> Self {
        Self {
            local: SiteDigest::new(site, edge_origins),
            shared: Classifier { site, scope: Scope::Cluster }.digest_site(),
            ..Self::default()
        }
    }

    pub const fn local(&self) -> &SiteDigest {
        &self.local
    }

    /// What a child sends to its parent. `key` is a digest of the node secret.
    pub fn to_wire(&self, key: &[u8; 32]) -> HeaderValue {
        self.load_keyed(key).header.clone()
    }

    /// Whether this version may answer a child that has sent `child`.
    pub fn accepts_wire(&self, child: &[u8], key: &[u8; 32]) -> bool {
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
        let keyed = Arc::new(KeyedDigest { key: *key, header: digest.format_wire(), digest });
        self.keyed.store(Some(Arc::clone(&keyed)));
        keyed
    }
}

/// The comparable form of a site.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SiteDigest {
    /// A hash of the keys for content and audience.
    settings: u64,
    /// Hashes of what may be added but not removed, such as hosts.
    members: BTreeSet<u64>,
    /// The primary and backup origins, by a hash of their server.
    origins: BTreeMap<u64, OriginDigest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OriginDigest {
    is_primary: bool,
    /// A hash of what selects the content at that server.
    settings: u64,
}

impl SiteDigest {
    /// The digest for the cache of the edge that has `edge_origins`.
    pub fn new(site: &SiteConfig, edge_origins: &EdgeOrigins<'_>) -> Self {
        Classifier { site, scope: Scope::Edge(edge_origins) }.digest_site()
    }

    /// Whether `new` may use the responses that were cached for this version.
    pub fn is_compatible(&self, new: &Self) -> bool {
        let origins = self.origins.iter();
        let mut kept = origins.filter_map(|(server, old)| Some((old, new.origins.get(server)?)));
        self.settings == new.settings
            && self.members.is_subset(&new.members)
            && kept.clone().all(|(old, new)| old.settings == new.settings)
            // A common backup, which may be an error page, says nothing about the other origins.
            && kept.any(|(old, new)| old.is_primary || new.is_primary)
    }

    /// The entries for the purge journal. Site names contain no spaces.
    pub fn to_journal(&self, site: &str) -> Vec<(String, u64)> {
        let mut entries = vec![(site.to_owned(), self.settings)];
        entries.extend(self.members.iter().map(|member| (format!("{site} member {member:x}"), 0)));
        for (server, origin) in &self.origins {
            let role = if origin.is_primary { "primary" } else { "backup" };
            entries.push((format!("{site} {role} {server:x}"), origin.settings));
        }
        entries
    }

    /// Reads [`Self::to_journal`]. `None`: the site is missing, or has an unknown entry.
    pub fn from_journal(site: &str, journal: &BTreeMap<String, u64>) -> Option<Self> {
        let mut digest = Self { settings: *journal.get(site)?, ..Self::default() };
        let prefix = format!("{site} ");
        for (entry, &settings) in journal.range(prefix.clone()..) {
            let Some(entry) = entry.strip_prefix(&prefix) else { break };
            let (role, hash) = entry.split_once(' ')?;
            let hash = parse_hash(hash)?;
            match role {
                "member" => {
                    digest.members.insert(hash);
                }
                "primary" | "backup" => {
                    let is_primary = role == "primary";
                    digest.origins.insert(hash, OriginDigest { is_primary, settings });
                }
                _ => return None,
            }
        }
        Some(digest)
    }

    /// Omits the members: either edge may be the first to add one.
    fn apply_key(&self, key: &[u8; 32]) -> Self {
        let origins = self.origins.iter().map(|(server, origin)| {
            let settings = hash_with_key(key, origin.settings);
            (hash_with_key(key, *server), OriginDigest { settings, ..*origin })
        });
        Self {
            settings: hash_with_key(key, self.settings),
            members: BTreeSet::new(),
            origins: origins.collect(),
        }
    }

    /// `SETTINGS p.SERVER.SETTINGS b.SERVER.SETTINGS`, with the primary origins first.
    fn format_wire(&self) -> HeaderValue {
        let mut origins: Vec<_> = self.origins.iter().collect();
        origins.sort_by_key(|(_, origin)| !origin.is_primary);
        let mut text = format!("{:x}", self.settings);
        text.extend(origins.iter().take(MAX_WIRE_ORIGINS).map(|(server, origin)| {
            let role = if origin.is_primary { 'p' } else { 'b' };
            format!(" {role}.{server:x}.{:x}", origin.settings)
        }));
        HeaderValue::try_from(text).expect("it has only visible characters and spaces")
    }

    fn parse_wire(text: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(text).ok()?.split(' ');
        let mut digest = Self { settings: parse_hash(words.next()?)?, ..Self::default() };
        for word in words.take(MAX_WIRE_ORIGINS) {
            let (role, hashes) = word.split_once('.')?;
            let (server, settings) = hashes.split_once('.')?;
            let origin = OriginDigest { is_primary: role == "p", settings: parse_hash(settings)? };
            digest.origins.insert(parse_hash(server)?, origin);
        }
        Some(digest)
    }
}

fn parse_hash(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
