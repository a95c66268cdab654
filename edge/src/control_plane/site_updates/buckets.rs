//! Finds the sites whose paths map to other objects after a change of a bucket or its prefix.

use std::collections::BTreeMap;

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use xxhash_rust::xxh3::xxh3_64;

/// Prefix of the journal entry of an `[[origin]]`. Entries of sites start with the site's name.
const BUCKET_PREFIX: &str = " bucket ";

/// Describes the buckets that `site` defines; empty if there is none.
pub(super) fn describe_site_buckets(site: &SiteConfig) -> String {
    if site.s3.is_none() && site.upstream.iter().all(|upstream| upstream.s3.is_none()) {
        return String::new();
    }
    let origins = site.ordered_origins().into_iter();
    origins.filter_map(|origin| site.find_upstream(origin)?.describe_bucket()).collect()
}

/// A fingerprint for each `[[origin]]` that is a bucket.
pub(super) fn hash_buckets(config: &EdgeConfig) -> BTreeMap<String, u64> {
    let entries = config.origin.iter().filter_map(|origin| {
        let hash = xxh3_64(origin.describe_bucket()?.as_bytes());
        Some((format!("{BUCKET_PREFIX}{}", origin.name), hash))
    });
    entries.collect()
}

/// The sites with an `[[origin]]` whose fingerprint differs from that in `before`.
pub(super) fn list_moved_sites<'c>(
    before: &BTreeMap<String, u64>,
    config: &'c EdgeConfig,
) -> Vec<&'c str> {
    let current = hash_buckets(config);
    let has_moved = |site: &&SiteConfig| {
        let mut entries =
            site.ordered_origins().into_iter().map(|name| format!("{BUCKET_PREFIX}{name}"));
        entries.any(|entry| before.get(&entry) != current.get(&entry))
    };
    config.site.iter().filter(has_moved).map(|site| site.name.as_str()).collect()
}
