//! Hashes of selectors and of what they match.
//!
//! # Invariants
//! - The same seed gives the same hashes in every release: journals on disk hold them.
//!
//! Each text is hashed with the hash of what comes before it as the seed, so that `a` and `bc` differ from `ab`
//! and `c`.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::purge::selector::{Group, Resource};

/// Added to the seed, to separate the hashes of different selector kinds.
const URL: u64 = 0x9E37_79B9_7F4A_7C15;
const PREFIX: u64 = 0xC2B2_AE3D_27D4_EB4F;
const ALL_SITES_PREFIX: u64 = 0x1656_67B1_9E37_79F9;
const TAG: u64 = 0x85EB_CA77_C2B2_AE63;
const GROUP: u64 = 0x27D4_EB2F_1656_67C5;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SelectorHashes {
    seed: u64,
    /// Base of the prefix hashes; odd.
    base: u64,
}

/// The part of a prefix's hash that all prefixes of a site share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SiteHash(u64);

fn chain_hash(seed: u64, text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), seed)
}

impl SelectorHashes {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, base: seed.wrapping_mul(URL) | 1 }
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    fn hash(&self, kind: u64, text: &str) -> u64 {
        chain_hash(self.seed.wrapping_add(kind), text)
    }

    pub(crate) fn url(&self, resource: &Resource<'_>) -> u64 {
        chain_hash(chain_hash(self.hash(URL, resource.site), resource.host), resource.target)
    }

    pub(crate) fn tag(&self, tag: &str) -> u64 {
        self.hash(TAG, tag)
    }

    /// Takes the hash of the tag, because a stored response keeps only that.
    pub(crate) fn site_tag(site: &str, tag: u64) -> u64 {
        chain_hash(tag, site)
    }

    /// The hash under which a selector has its purges that keep immutable responses. The high bits,
    /// which select the shard, stay the same.
    pub(crate) fn except_immutable(selector: u64) -> u64 {
        selector ^ 1
    }

    /// The hash of the selector for everything: the empty prefix of all sites.
    pub(crate) fn all(&self) -> u64 {
        self.prefix(self.site(None), 0, 0)
    }

    pub(crate) fn group(&self, group: &Group<'_>) -> u64 {
        chain_hash(chain_hash(self.hash(GROUP, group.site), group.host), group.name)
    }

    /// The site's input to [`Self::prefix`]. `None` stands for prefixes that apply to all sites.
    pub(crate) fn site(&self, site: Option<&str>) -> SiteHash {
        SiteHash(
            site.map_or(self.seed.wrapping_add(ALL_SITES_PREFIX), |site| self.hash(PREFIX, site)),
        )
    }

    /// The hash of a prefix, whose text [`Self::roll`] has hashed.
    pub(crate) fn prefix(&self, site: SiteHash, rolled: u64, length: usize) -> u64 {
        let text = (u128::from(rolled) << 64) | length as u128;
        xxh3_64_with_seed(&text.to_le_bytes(), site.0)
    }

    /// Extends the hash of a path by its next bytes.
    pub(crate) fn roll(&self, hash: u64, bytes: &[u8]) -> u64 {
        let step = |hash: u64, byte: &u8| {
            (hash.rotate_left(5) ^ u64::from(*byte)).wrapping_add(1).wrapping_mul(self.base)
        };
        bytes.iter().fold(hash, step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_stay_the_same_between_releases() {
        let hashes = SelectorHashes::new(7);
        let long = "/".repeat(300); // XXH3 treats more than 240 bytes differently
        let url = |site, host, target| hashes.url(&Resource { site, host, target });
        let found = [
            url("shop", "", "/a?b=1"),
            url("shop", "shop.example", "/a?b=1"),
            url("shop", "", &long),
            hashes.tag("red"),
            hashes.group(&Group { site: "shop", host: "", name: "red" }),
            hashes.prefix(hashes.site(Some("shop")), hashes.roll(0, b"/img/"), 5),
            hashes.prefix(hashes.site(None), hashes.roll(0, b"/img/"), 5),
        ];
        // Never change these: a journal would lose its purges.
        let golden = [
            0x3DEC_BD7D_9864_EA3C,
            0xA039_D322_0852_5D94,
            0xAB33_C456_A2DD_3242,
            0x8A63_355B_DE96_4FBD,
            0x36F8_9D58_4611_7DD9,
            0xD4DC_DAB5_CE8C_066A,
            0x993C_F5A3_44B4_70CA,
        ];
        assert_eq!(found, golden);
        assert_eq!(SelectorHashes::except_immutable(golden[0]), 0x3DEC_BD7D_9864_EA3D);
    }

    #[test]
    fn hashes_separate_kinds_and_parts() {
        let hashes = SelectorHashes::new(7);
        let url = |site, host, target| hashes.url(&Resource { site, host, target });
        let mut all = vec![
            url("a", "b", "c"),
            url("ab", "", "c"),
            url("a", "", "bc"),
            url("", "ab", "c"),
            hashes.group(&Group { site: "a", host: "b", name: "c" }),
            hashes.tag("abc"),
            hashes.tag(""),
            hashes.prefix(hashes.site(Some("")), 0, 0),
            hashes.prefix(hashes.site(None), 0, 0),
            hashes.prefix(hashes.site(None), 0, 1),
        ];
        let before = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), before);
    }
}
