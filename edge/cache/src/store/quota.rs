//! The memory that the Cache API entries of each site use.
//!
//! A function can cache megabytes for one request, and use them at once so that they count as
//! popular. The eviction order alone would let it displace all other sites.
//!
//! # Invariants
//! - An entry is listed only while the table has it, so the table bounds this memory.
//! - Other responses take no lock here.
//! - Lock order: the key's shard first.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::store::key::{CacheKey, find_cache_api_site};

#[derive(Debug, Default)]
pub(super) struct Quotas {
    sites: Mutex<HashMap<String, SiteUsage>>,
    /// Max bytes per site.
    limit: AtomicU64,
}

#[derive(Debug, Default)]
struct SiteUsage {
    bytes: u64,
    /// Keys and their weights, by the number of their last write.
    by_age: BTreeMap<u64, (CacheKey, u32)>,
    writes: HashMap<CacheKey, u64>,
}

impl SiteUsage {
    fn add(&mut self, key: CacheKey, weight: u32) {
        let number = self.by_age.last_key_value().map_or(0, |(newest, _)| newest + 1);
        self.bytes += u64::from(weight);
        self.writes.insert(key.clone(), number);
        self.by_age.insert(number, (key, weight));
    }

    fn remove(&mut self, key: &str) {
        let removed = self.writes.remove(key).and_then(|number| self.by_age.remove(&number));
        self.bytes -= removed.map_or(0, |(_, weight)| u64::from(weight));
    }
}

impl Quotas {
    /// Sets the limit of each site, and returns it in bytes.
    #[expect(clippy::cast_possible_truncation, reason = "a share is 0 to 1")]
    pub(super) fn set_limit(&self, capacity: u64, share: f64) -> u64 {
        let limit = (capacity as f64 * share) as u64;
        self.limit.store(limit, Ordering::Relaxed);
        limit
    }

    /// Records a change of `key` in the table. `weigh` returns its weight; `None`: it has left.
    pub(super) fn record(&self, key: &str, weigh: impl FnOnce() -> Option<u32>) {
        let Some(site) = find_cache_api_site(key) else { return };
        let mut sites = self.sites.lock();
        let usage = sites.entry(site.to_owned()).or_default();
        usage.remove(key);
        if let Some(weight) = weigh() {
            usage.add(key.into(), weight);
        } else if usage.by_age.is_empty() {
            sites.remove(site);
        }
    }

    /// Takes the oldest key of the site of `key` off the list, unless `needed` more bytes fit. The
    /// caller must remove it from the table.
    pub(super) fn pop_excess(&self, key: &str, needed: u64) -> Option<CacheKey> {
        let site = find_cache_api_site(key)?;
        let mut sites = self.sites.lock();
        let limit = self.limit.load(Ordering::Relaxed);
        let usage = sites.get_mut(site).filter(|usage| usage.bytes + needed > limit)?;
        let (oldest, _) = usage.by_age.values().next()?.clone();
        usage.remove(oldest.as_str());
        Some(oldest)
    }
}
