//! The memory cache: lookup, insertion and updates in a [`Table`] weighed by real memory.
//!
//! One key holds all variants of a URL, so that variant selection (RFC 9111 §4.1) sees all of them,
//! and so that they are evicted together. A slower tier may be below it ([`lower_tier`]).
//!
//! # Invariants
//! - New responses enter only through [`commit`], and only [`withdrawal`] changes them because of a
//!   newer response.
//! - Stored bodies have fully arrived: those still arriving are in `meridian_edge_proxy::collapse`.
//! - A partial response is marked as such ([`StoredBody::is_complete`]). Its slices have their own
//!   keys, but the same resource, so that one purge covers all.
//! - Weight is real memory: heads, bodies copied to their exact size, key and overhead.
//! - A full store evicts or does not admit; it never fails a request. Pinned responses then move to
//!   [`crate::store::pins`].
//! - The Cache API entries of a site stay within their [`quota`].

pub mod body;
pub mod body_copy;
pub mod cache_object;
pub mod commit;
pub mod compressor;
pub mod deltas;
pub mod disk_body;
pub mod encoder;
pub mod encodings;
mod eviction_queue;
mod eviction_score;
pub mod header_lines;
mod header_template;
pub mod hit_estimate;
mod interner;
pub mod key;
pub mod key_history;
pub(crate) mod lower_tier;
pub mod memory;
pub mod not_stored;
mod outage_copies;
mod pins;
mod quota;
#[cfg(test)]
mod seen_as_laws;
mod table;
#[cfg(test)]
mod table_traces;
#[cfg(test)]
pub(crate) mod tests;
pub mod ticket;
mod tier;
pub mod tombstones;
pub mod withdrawal;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use http::HeaderMap;
use meridian_config::edge::Cache as CacheConfig;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::partial::may_combine;
use meridian_edge_semantics::reusable;
use meridian_edge_semantics::time::Now;

use crate::purge::epochs::{Epochs, PurgeState};
use crate::store::body::StoredBody;
use crate::store::cache_object::split_outage_copy;
pub use crate::store::cache_object::{CacheObject, MAX_LAST_RESORT_SIZE};
use crate::store::encodings::EncodedBodies;
use crate::store::eviction_queue::EvictionClass;
use crate::store::key::CacheKey;
use crate::store::key_history::KeyHistory;
use crate::store::lower_tier::{CopyState, LowerTier};
use crate::store::pins::Pins;
use crate::store::quota::Quotas;
use crate::store::table::{Table, TableEvent, TableUpdate, TableValue};
use crate::store::ticket::Tickets;
use crate::store::tombstones::Tombstones;

/// All variants of one URL. Cheap to clone.
#[derive(Debug, Clone)]
enum VariantSet {
    One(CacheObject),
    /// Several variants, of which an outage copy is the last. Never empty.
    Many(Arc<Vec<CacheObject>>),
}

impl TableValue for VariantSet {
    fn key(&self) -> &[u8] {
        self.first().map_or(&[], |stored| stored.head().headers.key())
    }

    fn weight(&self) -> u32 {
        self.variants().iter().map(CacheObject::weight).fold(0, u32::saturating_add)
    }

    fn fixed_kind(&self) -> Option<EvictionClass> {
        let heads = || self.variants().iter().map(CacheObject::head);
        if heads().all(|head| head.status.as_u16() >= 400) {
            return Some(EvictionClass::Error);
        }
        heads().all(|head| head.is_last_resort_only()).then_some(EvictionClass::LastResort)
    }
}

impl VariantSet {
    fn first(&self) -> Option<&CacheObject> {
        match self {
            Self::One(stored) => Some(stored),
            Self::Many(all) => all.first(),
        }
    }

    /// Whether the body of any variant is still readable.
    fn is_available(&self) -> bool {
        self.variants().iter().any(|stored| !stored.body().is_unavailable())
    }

    fn key_str(&self) -> &str {
        self.first().map_or("", CacheObject::key)
    }

    fn variants(&self) -> &[CacheObject] {
        match self {
            Self::One(stored) => std::slice::from_ref(stored),
            Self::Many(all) => all,
        }
    }

    /// Marks the `remaining` variants as missing from disk if any were removed, because the record
    /// there is then out of date.
    fn mark_dirty_if_shrunk(&self, remaining: &[CacheObject]) {
        if remaining.len() < self.variants().len() {
            remaining.iter().for_each(|stored| stored.set_copy_state(CopyState::Missing));
        }
    }

    fn from_variants(mut variants: Vec<CacheObject>) -> Option<Self> {
        if variants.len() > 1 {
            Some(Self::Many(Arc::new(variants)))
        } else {
            variants.pop().map(Self::One)
        }
    }
}

/// The store of an edge, shared by all cores.
pub struct Store {
    slots: Table<VariantSet>,
    pins: Pins<VariantSet>,
    quotas: Quotas,
    max_variants: usize,
    epochs: Arc<Epochs>,
    tickets: Arc<Tickets>,
    lower_tier: Option<Arc<dyn LowerTier<CacheObject>>>,
    /// Number of uses after which a URL is written to the lower tier.
    min_uses: u8,
    /// Number of purged responses that were replaced by newer ones before a sweep.
    pub replaced: AtomicU64,
    /// Records why recent keys left the cache.
    history: KeyHistory,
    pub tombstones: Arc<Tombstones>,
    has_outage_copies: AtomicBool,
}

impl Store {
    /// Creates an empty store. Pinned responses may use `pinned` bytes beyond its capacity.
    pub fn new(config: &CacheConfig, pinned: u64, epochs: Arc<Epochs>) -> Self {
        let slots = Table::new(config.capacity.get()).limit_last_resort(config.last_resort.get());
        let pins = Pins::new(pinned);
        let max_variants = usize::from(config.max_variants.get());
        let lower_tier = None;
        let min_uses = u8::MAX;
        let replaced = AtomicU64::new(0);
        let history = KeyHistory::new(0);
        let tickets = Arc::default();
        let quotas = Quotas::default();
        Self {
            slots,
            pins,
            quotas,
            max_variants,
            epochs,
            tickets,
            lower_tier,
            min_uses,
            replaced,
            history,
            tombstones: Arc::default(),
            has_outage_copies: AtomicBool::new(false),
        }
    }

    /// Enables the key history, which records for `count` keys why they left the cache.
    pub fn with_key_history(self, count: u32) -> Self {
        Self { history: KeyHistory::new(count), ..self }
    }

    /// Adds the lower tier, if there is one.
    pub fn with_lower_tier<B: LowerTier<CacheObject> + 'static>(
        self,
        lower_tier: Option<&Arc<B>>,
    ) -> Self {
        let Some(lower_tier) = lower_tier else { return self };
        let lower_tier: Arc<dyn LowerTier<CacheObject>> = Arc::<B>::clone(lower_tier);
        let tombstones = lower_tier.share_tombstones();
        Self { min_uses: lower_tier.min_uses(), lower_tier: Some(lower_tier), tombstones, ..self }
    }

    /// The response that `request` selects: absent after a hard purge, stale after a soft one.
    pub fn lookup(&self, key: &str, request: &HeaderMap, now: Now) -> Lookup<CacheObject> {
        let Some(slot) = self.slot(key) else { return Lookup::UriMiss };
        self.select(key, slot.variants(), request, now)
    }

    /// Like a lookup, but among these variants, which are or were stored under `key`.
    pub fn select(
        &self,
        key: &str,
        variants: &[CacheObject],
        request: &HeaderMap,
        now: Now,
    ) -> Lookup<CacheObject> {
        let found = match split_outage_copy(variants).0 {
            [stored] => self.usable_view(key, stored, now).map(|stored| {
                if stored.head().vary.matches(request) {
                    Lookup::Found(stored)
                } else {
                    Lookup::VaryMiss
                }
            }),
            all => {
                let usable = |stored| self.usable_view(key, stored, now);
                let all: Vec<CacheObject> = all.iter().filter_map(usable).collect();
                let selected = reusable::select_variant(&all, request).and_then(|n| all.get(n));
                let found = selected.cloned().map_or(Lookup::VaryMiss, Lookup::Found);
                (!all.is_empty()).then_some(found)
            }
        };
        found.unwrap_or(Lookup::UriMiss)
    }

    fn slot(&self, key: &str) -> Option<VariantSet> {
        let on_popular =
            |slot: &VariantSet| self.notify_lower_tier(TableEvent::Popular, slot, self.min_uses);
        let existing = self.slots.get_and_notify(key, self.min_uses, on_popular);
        existing.or_else(|| self.pins.get(key))
    }

    /// Whether something is stored under `key`, purged or not.
    pub fn contains(&self, key: &str) -> bool {
        self.slots.peek(key).or_else(|| self.pins.get(key)).is_some_and(|slot| slot.is_available())
    }

    /// Whether something is stored under `key`, or was recently.
    pub fn was_cached(&self, key: &str) -> bool {
        self.contains(key) || self.removal_cause(key).is_some()
    }

    /// Changes the entry of `key` atomically, in the table or among the pins.
    fn modify(
        &self,
        key: &str,
        change: impl FnOnce(Option<&VariantSet>) -> TableUpdate<VariantSet>,
    ) {
        let change = |existing: Option<&VariantSet>| {
            if existing.is_some() {
                return change(existing);
            }
            match self.pins.modify(key, VariantSet::weight, change) {
                Ok(()) => {
                    self.invalidate_lower_tier(key);
                    TableUpdate::Keep
                }
                Err(change) => change(None),
            }
        };
        self.slots.modify(key, change, |event, slot, uses| self.on_event(event, slot, uses));
    }

    /// Pins `key` until `until`. `false` if there is no memory for another pin.
    pub fn pin(&self, key: &CacheKey, until: Instant) -> bool {
        self.pins.pin(key, until)
    }

    pub fn is_pinned(&self, key: &str) -> bool {
        self.pins.contains(key)
    }

    /// Removes expired pins.
    pub fn expire_pins(&self, now: Instant) {
        for (key, slot) in self.pins.expire(now) {
            // A running sweep may already have passed the entry's new position in the table.
            for stored in slot.variants() {
                self.epochs.update_mark(stored.mark(), || key.resource());
            }
            self.modify(key.as_str(), |existing| {
                existing.map_or(TableUpdate::Put(slot), |_newer| TableUpdate::Keep)
            });
        }
    }

    /// Iterates over the first variant of each key.
    pub fn list(&self) -> impl Iterator<Item = CacheObject> {
        self.slots.values().filter_map(|slot| slot.first().cloned())
    }

    /// Calls `visit` with each key, its variants and its use count, under no lock.
    pub fn visit_entries(&self, mut visit: impl FnMut(&str, &[CacheObject], u8)) {
        let pinned = self.pins.entries().into_iter().map(|slot| (1, slot));
        for (uses, slot) in self.slots.values_with_uses().chain(pinned) {
            visit(slot.key_str(), slot.variants(), uses);
        }
    }

    /// Gives `key` the use count that it had at another edge.
    pub fn raise_uses(&self, key: &str, uses: u8) {
        self.slots.raise_uses(key, uses);
        if uses >= self.min_uses {
            self.persist(key);
        }
    }

    /// The first variants of the `max` most used keys among those that pass `filter`, the most used
    /// first. Keys with more uses than the table counts are in any order.
    pub fn list_most_used(
        &self,
        max: usize,
        filter: impl Fn(&CacheObject) -> bool,
    ) -> Vec<CacheObject> {
        let keep_best = |found: &mut Vec<(u8, CacheObject)>| {
            found.sort_by_key(|(uses, _)| Reverse(*uses));
            found.truncate(max);
        };
        let mut found = Vec::new();
        for (uses, slot) in self.slots.values_with_uses() {
            found.extend(
                slot.first().filter(|first| filter(first)).map(|first| (uses, first.clone())),
            );
            if found.len() / 2 > max {
                keep_best(&mut found);
            }
        }
        keep_best(&mut found);
        found.into_iter().map(|(_, stored)| stored).collect()
    }

    /// Applies purges and withdrawal to `stored`. A withdrawn response needs validation, and yields
    /// `None` if it has no validator.
    pub fn usable_view(&self, key: &str, stored: &CacheObject, now: Now) -> Option<CacheObject> {
        if !stored.is_withdrawn() {
            return self.apply_purges(key, stored, now);
        }
        let visible = self.apply_purges(key, stored, now)?;
        (!visible.head().validators.is_empty()).then(|| visible.for_validation_only())
    }

    /// All variants under `key`, with purges and withdrawals applied. Does not count as a use.
    pub fn list_usable(&self, key: &CacheKey, now: Now) -> Vec<CacheObject> {
        let key = key.as_str();
        self.variants(key).iter().filter_map(|stored| self.usable_view(key, stored, now)).collect()
    }

    /// Returns `None` after a hard purge, and a stale copy of `stored` after a soft one.
    #[inline]
    fn apply_purges(&self, key: &str, stored: &CacheObject, now: Now) -> Option<CacheObject> {
        if stored.body().is_unavailable() {
            return None;
        }
        match self.purge_state(key, stored) {
            PurgeState::Current => Some(stored.clone()),
            PurgeState::Outdated => Some(stored.to_outdated(now)),
            PurgeState::Purged => None,
        }
    }

    /// The effect of purges on a response that is or was stored under `key`.
    pub fn purge_state(&self, key: &str, stored: &CacheObject) -> PurgeState {
        self.epochs.purge_state(stored.mark(), || key::resource(key))
    }

    /// Drops all purged responses, and forgets the selectors that are no longer needed. Stops early
    /// if `should_continue` returns false. Returns how many responses were dropped.
    pub fn sweep(&self, should_continue: impl Fn() -> bool) -> usize {
        let sweep = self.epochs.begin_sweep();
        let mut dropped = 0;
        // Pins come last, so that an entry that moves during the sweep is still seen.
        let pinned = std::iter::once_with(|| self.pins.entries()).flatten();
        for (count, slot) in self.slots.values().chain(pinned).enumerate() {
            if count % 1_024 == 0 && !should_continue() {
                return dropped;
            }
            let update_mark = |stored: &CacheObject| {
                self.epochs.update_mark(stored.mark(), || key::resource(stored.key()))
            };
            let purged = slot
                .variants()
                .iter()
                .map(update_mark)
                .filter(|state| *state == PurgeState::Purged);
            let purged = purged.count();
            if purged > 0 {
                dropped += purged;
                self.drop_purged(slot.key_str());
            }
        }
        self.epochs.end_sweep(sweep, self.oldest_persisted_stamp());
        dropped
    }

    fn drop_purged(&self, key: &str) {
        self.modify(key, |existing| {
            let Some(existing) = existing else { return TableUpdate::Keep };
            let mut variants = existing.variants().to_vec();
            let before = variants.len();
            variants.retain(|stored| self.purge_state(key, stored) != PurgeState::Purged);
            match variants.len() {
                0 => TableUpdate::Remove,
                remaining if remaining == before => TableUpdate::Keep,
                _ => VariantSet::from_variants(variants)
                    .map_or(TableUpdate::Remove, TableUpdate::Put),
            }
        });
    }

    /// Every variant under `key`. It does not count as a use.
    pub fn variants(&self, key: &str) -> Vec<CacheObject> {
        let slot = self.slots.peek(key).or_else(|| self.pins.get(key));
        slot.map(|slot| slot.variants().to_vec()).unwrap_or_default()
    }

    /// Makes all responses older, for `meridian site test`.
    pub fn add_age(&self, age: Duration) {
        for stored in self.list() {
            self.update(&CacheKey::from(stored.key()), |variant| {
                VariantUpdate::Replace(variant.with_added_age(age))
            });
        }
    }

    /// Applies `change` to each variant under `key` that was not hard purged, atomically.
    fn update(&self, key: &CacheKey, mut change: impl FnMut(&CacheObject) -> VariantUpdate) {
        self.modify(key.as_str(), |existing| {
            let Some(existing) = existing else {
                self.invalidate_lower_tier(key.as_str());
                return TableUpdate::Keep;
            };
            let mut changed = false;
            let variants = existing.variants().iter().filter_map(|stored| {
                if self.purge_state(key.as_str(), stored) == PurgeState::Purged {
                    return Some(stored.clone());
                }
                let update = change(stored);
                changed |= !matches!(update, VariantUpdate::Keep);
                match update {
                    VariantUpdate::Keep => Some(stored.clone()),
                    VariantUpdate::Replace(replacement) => Some(replacement),
                    VariantUpdate::Drop => None,
                }
            });
            let variants: Vec<CacheObject> = variants.collect();
            existing.mark_dirty_if_shrunk(&variants);
            if changed {
                VariantSet::from_variants(variants).map_or(TableUpdate::Remove, TableUpdate::Put)
            } else {
                TableUpdate::Keep
            }
        });
    }

    /// Removes incomplete variants of `stored` after the origin has replaced them. Withdrawn ones wait for their recheck.
    pub fn remove_partial(&self, key: &CacheKey, stored: &CacheObject) {
        let validators = &stored.head().validators;
        self.modify(key.as_str(), |existing| {
            let Some(existing) = existing else {
                self.invalidate_lower_tier(key.as_str());
                return TableUpdate::Keep;
            };
            let mut variants = existing.variants().to_vec();
            variants.retain(|old| {
                old.body().is_complete()
                    || old.is_withdrawn()
                    || !may_combine(&old.head().validators, validators)
            });
            existing.mark_dirty_if_shrunk(&variants);
            VariantSet::from_variants(variants).map_or(TableUpdate::Remove, TableUpdate::Put)
        });
    }

    /// Updates the weight of the response with these bodies after an encoding was added.
    pub(crate) fn update_weight(&self, bodies: &Arc<EncodedBodies<StoredBody>>) {
        self.modify(bodies.key.as_str(), |existing| match existing {
            Some(existing)
                if existing.variants().iter().any(|stored| stored.has_bodies(bodies)) =>
            {
                TableUpdate::Put(existing.clone())
            }
            Some(_) | None => TableUpdate::Keep,
        });
        self.enforce_quota(bodies.key.as_str(), 0);
    }

    /// Evicts the oldest Cache API entries of the site of `key`, until `needed` more bytes fit its
    /// quota. Does nothing for other keys.
    fn enforce_quota(&self, key: &str, needed: u64) {
        while let Some(oldest) = self.quotas.pop_excess(key, needed) {
            self.invalidate(oldest.as_str());
        }
    }

    /// Removes all variants under `key` (RFC 9111 §4.4).
    pub fn invalidate(&self, key: &str) {
        self.modify(key, |existing| {
            if existing.is_none() {
                self.invalidate_lower_tier(key);
            }
            TableUpdate::Remove
        });
    }

    pub fn stats(&self) -> StoreStats {
        StoreStats {
            urls: self.slots.len() as u64,
            bytes: self.slots.weight(),
            evicted: self.slots.evicted(),
            pinned: self.pins.stats(),
        }
    }
}

/// How to change a variant.
#[derive(Debug)]
enum VariantUpdate {
    Keep,
    Replace(CacheObject),
    Drop,
}

/// Size and eviction statistics of the store.
#[derive(Debug, Clone, Copy)]
pub struct StoreStats {
    pub urls: u64,
    pub bytes: u64,
    pub evicted: u64,
    /// Number of pins, their memory, and dropped entries.
    pub pinned: (u64, u64, u64),
}
