//! Finds and keeps [outage copies](meridian_edge_semantics::outage_copy) among the variants of a URL.

use std::sync::atomic::Ordering::Relaxed;

use meridian_edge_semantics::time::Now;

use crate::store::cache_object::split_outage_copy;
use crate::store::table::TableUpdate;
use crate::store::{CacheObject, Store, VariantSet};

impl Store {
    /// Whether any URL has had an outage copy in memory.
    pub fn has_outage_copies(&self) -> bool {
        self.has_outage_copies.load(Relaxed)
    }

    /// The outage copy of `key`, unless it is purged or withdrawn.
    pub fn find_outage_copy(&self, key: &str, now: Now) -> Option<CacheObject> {
        let slot = self.slot(key)?;
        self.usable_view(key, split_outage_copy(slot.variants()).1?, now)
    }

    /// Frees the variants of `key` that an unsafe request has invalidated. A record that is only on
    /// disk stays, since it may have an outage copy: the invalidation hides its other variants.
    pub fn drop_invalidated(&self, key: &str) {
        self.modify(key, |existing| {
            let Some(existing) = existing else { return TableUpdate::Keep };
            match split_outage_copy(existing.variants()) {
                (_, None) => TableUpdate::Remove,
                ([], Some(_)) => TableUpdate::Keep,
                (_, Some(copy)) => {
                    existing.mark_dirty_if_shrunk(std::slice::from_ref(copy));
                    TableUpdate::Put(VariantSet::One(copy.clone()))
                }
            }
        });
    }
}
