//! Moves responses between the store and its lower tier ([`crate::store::lower_tier`]).

use std::sync::atomic::Ordering::Relaxed;

use crate::store::cache_object::SMALL_WEIGHT;
use crate::store::cache_object::split_outage_copy;
use crate::store::key::CacheKey;
use crate::store::key_history::RemovalCause;
use crate::store::lower_tier::CopyState;
use crate::store::table::{TableEvent, TableUpdate, TableValue};
use crate::store::{CacheObject, Store, VariantSet};

impl Store {
    pub(super) fn on_event(&self, event: TableEvent, slot: &VariantSet, uses: u8) {
        let weigh = || (event == TableEvent::Inserted).then(|| slot.weight());
        self.quotas.record(slot.key_str(), weigh);
        if event == TableEvent::Evicted {
            self.pins.on_evicted(slot.key_str(), slot, VariantSet::weight);
        }
        let (others, copy) = split_outage_copy(slot.variants());
        if copy.is_some() {
            self.has_outage_copies.store(true, Relaxed);
        }
        match event {
            // Do not record a lone outage copy: it never gives a hit, so its misses have other
            // causes.
            TableEvent::Inserted if others.is_empty() => {}
            // A key is recorded as purged on insertion, because purges do not visit the entries.
            TableEvent::Inserted => self.history.record(slot.key(), RemovalCause::Purged),
            TableEvent::Evicted => self.history.record(slot.key(), RemovalCause::Evicted),
            TableEvent::Popular | TableEvent::Removed => {}
        }
        self.notify_lower_tier(event, slot, uses);
    }

    /// Why nothing usable is stored under `key`; `None`: it was never stored, or the history has
    /// dropped it.
    pub fn removal_cause(&self, key: &str) -> Option<RemovalCause> {
        let cause = self.history.find(key.as_bytes())?;
        let has_left_disk = || self.slots.peek(key).is_some_and(|slot| !slot.is_available());
        Some(if cause == RemovalCause::Purged && has_left_disk() {
            RemovalCause::Evicted
        } else {
            cause
        })
    }

    /// A newer response for `key` could not be stored, so the removal no longer explains its absence.
    pub fn forget_removal(&self, key: &str) {
        self.history.forget(key.as_bytes());
    }

    /// Sets the capacity, and the additional limit for pinned responses.
    pub fn resize(&self, capacity: u64, pinned: u64) {
        self.pins.set_max_bytes(pinned);
        self.set_capacity(capacity);
    }

    /// Sets the capacity, and evicts what no longer fits.
    pub fn set_capacity(&self, capacity: u64) {
        self.slots.resize(capacity, |event, slot, uses| self.on_event(event, slot, uses));
    }

    /// Persists or invalidates the entry in the lower tier, depending on the event.
    pub(super) fn notify_lower_tier(&self, event: TableEvent, slot: &VariantSet, uses: u8) {
        let Some(tier) = &self.lower_tier else { return };
        let variants = slot.variants();
        let has_copy = split_outage_copy(variants).1.is_some();
        let is_admitted = || {
            has_copy || uses >= self.min_uses || variants.iter().any(|stored| tier.admits(stored))
        };
        match event {
            TableEvent::Inserted
                if variants.iter().all(|stored| stored.copy_state() != CopyState::Missing) => {}
            TableEvent::Inserted
                if has_copy
                    || is_admitted() && variants.iter().all(CacheObject::is_write_through) =>
            {
                tier.persist(variants);
            }
            TableEvent::Inserted | TableEvent::Removed => tier.invalidate(slot.key_str()),
            TableEvent::Popular => tier.persist(variants),
            // Skip a rarely used entry that is on disk: persisting it again would count as a use of
            // its record.
            TableEvent::Evicted
                if uses < self.min_uses
                    && variants.iter().all(|stored| stored.copy_state() == CopyState::Current) => {}
            TableEvent::Evicted if is_admitted() => tier.persist(variants),
            TableEvent::Evicted => tier.remember_uses(slot.key_str(), uses),
        }
    }

    /// Writes all popular URLs to the lower tier: before shutdown, or when that tier becomes
    /// available.
    pub fn persist_popular(&self) {
        for slot in self.slots.popular_values(self.min_uses) {
            self.modify(slot.key_str(), |existing| {
                existing.iter().for_each(|existing| {
                    self.notify_lower_tier(TableEvent::Popular, existing, self.min_uses)
                });
                TableUpdate::Keep
            });
        }
    }

    /// Writes all URLs that have changed since they were last written, however rarely they were used.
    pub(crate) fn persist_changed(&self) {
        for slot in self.slots.values() {
            if slot.variants().iter().any(|stored| stored.copy_state() != CopyState::Current) {
                self.persist(slot.key_str());
            }
        }
    }

    /// Writes `key` to the lower tier, however rarely it was used.
    pub fn persist(&self, key: &str) {
        self.slots.modify(
            key,
            |existing| {
                let pinned = self.pins.get(key);
                if let Some(slot) = existing.or(pinned.as_ref()) {
                    self.notify_lower_tier(TableEvent::Popular, slot, self.min_uses);
                }
                TableUpdate::Keep
            },
            |_, _, _| {},
        );
    }

    /// Whether the store is so full that inserting a small response may evict another one.
    pub fn is_full(&self) -> bool {
        self.slots.free_capacity() < SMALL_WEIGHT.into()
    }

    /// Whether `weight` more bytes fit without an eviction, with a margin for concurrent inserts.
    pub fn has_room(&self, weight: u64) -> bool {
        self.slots.free_capacity() >= weight + self.slots.capacity() / 32
    }

    /// Counts a response that stays at a sibling as evicted, so that its withdrawal is announced.
    pub fn record_no_room(&self, key: &str) {
        if !self.contains(key) {
            self.history.record(key.as_bytes(), RemovalCause::Evicted);
        }
    }

    /// A lower bound for the stamps in the lower tier; `None`: it is empty.
    pub fn oldest_persisted_stamp(&self) -> Option<u64> {
        self.lower_tier.as_ref().and_then(|tier| tier.oldest_stamp())
    }

    /// Removes `key` from the lower tier. Call it under the lock of the key.
    pub(super) fn invalidate_lower_tier(&self, key: &str) {
        if let Some(tier) = &self.lower_tier {
            tier.invalidate(key);
        }
    }

    /// Inserts variants read from the lower tier, unless something newer is stored, or `is_valid`
    /// reports that they were invalidated meanwhile.
    pub fn restore(
        &self,
        key: &CacheKey,
        variants: Vec<CacheObject>,
        is_valid: impl FnOnce() -> bool,
    ) {
        self.modify(key.as_str(), |existing| match VariantSet::from_variants(variants) {
            Some(slot) if !existing.is_some_and(VariantSet::is_available) && is_valid() => {
                TableUpdate::Put(slot)
            }
            Some(_) | None => TableUpdate::Keep,
        });
    }
}
