//! Lookup, insertion and updates: a [`Table`] weighed by real memory.
//!
//! One key holds all variants of a URL, so that the selection among them (RFC 9111 §4.1) sees all,
//! and so that they are evicted together. A slower tier may be behind it ([`behind`]).
//!
//! # Invariants
//! - New responses enter only through [`commit`], and [`withdrawal`] alone changes them for a newer response.
//! - Stored bodies are complete: those still arriving are in [`crate::collapse`].
//! - An incomplete response says so ([`StoredBody::is_whole`]). Its slices have their own keys, but
//!   the same resource, so that one purge covers all.
//! - Weight is real memory: heads, bodies copied to their exact size, key and overhead.
//! - A full store evicts or does not admit; it never fails a request. Pinned responses then move to
//!   [`crate::store::pins`].

pub(crate) mod behind;
pub(crate) mod body;
pub(crate) mod body_copy;
pub(crate) mod commit;
pub(crate) mod compressor;
pub(crate) mod deltas;
pub(crate) mod disk_body;
pub(crate) mod encoder;
pub(crate) mod encodings;
mod eviction_queue;
mod eviction_score;
mod frame;
pub(crate) mod header_lines;
pub(crate) mod hit_estimate;
mod interner;
pub(crate) mod key;
pub(crate) mod key_history;
pub(crate) mod memory;
pub(crate) mod not_stored;
mod pins;
#[cfg(test)]
mod seen_as_laws;
mod stored;
mod table;
#[cfg(test)]
mod table_traces;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod ticket;
mod tier;
pub(crate) mod withdrawal;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use http::HeaderMap;
use meridian_config::edge::Cache as CacheConfig;
use meridian_edge_rules::decide::Lookup;
use meridian_edge_rules::partial::may_combine;
use meridian_edge_rules::reusable;
use meridian_edge_rules::time::Now;

use crate::purge::epochs::{Epochs, PurgeState};
use crate::store::behind::{Behind, Copied};
use crate::store::body::StoredBody;
use crate::store::encodings::Bodies;
use crate::store::eviction_queue::Kind;
use crate::store::key::CacheKey;
use crate::store::key_history::KeyHistory;
use crate::store::pins::Pins;
pub(crate) use crate::store::stored::{MAX_COPY, Stored};
use crate::store::table::{Change, Event, Table, TableValue};
use crate::store::ticket::Tickets;

/// All variants of one URL. Cheap to clone.
#[derive(Debug, Clone)]
enum Slot {
    One(Stored),
    /// Never empty.
    Many(Arc<Vec<Stored>>),
}

impl TableValue for Slot {
    fn key(&self) -> &[u8] {
        self.first().map_or(&[], |stored| stored.head().headers.key())
    }

    fn weight(&self) -> u32 {
        self.variants().iter().map(Stored::weight).fold(0, u32::saturating_add)
    }

    fn fixed_kind(&self) -> Option<Kind> {
        let heads = || self.variants().iter().map(Stored::head);
        if heads().all(|head| head.status.as_u16() >= 400) {
            return Some(Kind::Error);
        }
        heads().all(|head| head.is_last_resort_only()).then_some(Kind::LastResort)
    }
}

impl Slot {
    fn first(&self) -> Option<&Stored> {
        match self {
            Self::One(stored) => Some(stored),
            Self::Many(all) => all.first(),
        }
    }

    /// Whether any of it is still where it was.
    fn is_there(&self) -> bool {
        self.variants().iter().any(|stored| !stored.body().is_gone())
    }

    /// Its key.
    fn name(&self) -> &str {
        self.first().map_or("", Stored::key)
    }

    fn variants(&self) -> &[Stored] {
        match self {
            Self::One(stored) => std::slice::from_ref(stored),
            Self::Many(all) => all,
        }
    }

    /// If fewer variants are `left`, a copy of all of them is no longer right.
    fn note_losses(&self, left: &[Stored]) {
        if left.len() < self.variants().len() {
            left.iter().for_each(|stored| stored.set_copied(Copied::No));
        }
    }

    fn of(mut variants: Vec<Stored>) -> Option<Self> {
        if variants.len() > 1 {
            Some(Self::Many(Arc::new(variants)))
        } else {
            variants.pop().map(Self::One)
        }
    }
}

/// The store of an edge, shared by all cores.
pub(crate) struct Store {
    slots: Table<Slot>,
    pins: Pins<Slot>,
    max_variants: usize,
    epochs: Arc<Epochs>,
    tickets: Arc<Tickets>,
    behind: Option<Arc<dyn Behind<Stored>>>,
    /// Number of uses that makes a URL worth keeping behind.
    popular_from: u8,
    /// Purged responses that newer ones have replaced before a sweep.
    pub(crate) replaced: AtomicU64,
    /// What became of keys that were stored.
    history: KeyHistory,
}

impl Store {
    /// Pinned responses may take `pinned` bytes in addition.
    pub(crate) fn new(config: &CacheConfig, pinned: u64, epochs: Arc<Epochs>) -> Self {
        let slots = Table::new(config.capacity.get()).limit_last_resort(config.last_resort.get());
        let (pins, max_variants) = (Pins::new(pinned), usize::from(config.max_variants.get()));
        let (behind, popular_from, replaced) = (None, u8::MAX, AtomicU64::new(0));
        let history = KeyHistory::new(0);
        let tickets = Arc::default();
        Self { slots, pins, max_variants, epochs, tickets, behind, popular_from, replaced, history }
    }

    /// Remembers for this many keys why they are no longer stored.
    pub(crate) fn remember_keys(self, count: u32) -> Self {
        Self { history: KeyHistory::new(count), ..self }
    }

    /// With a tier behind it, if there is one.
    pub(crate) fn before<B: Behind<Stored> + 'static>(self, behind: Option<&Arc<B>>) -> Self {
        let Some(behind) = behind else { return self };
        let behind: Arc<dyn Behind<Stored>> = Arc::<B>::clone(behind);
        Self { popular_from: behind.min_uses(), behind: Some(behind), ..self }
    }

    /// The response that `request` selects: absent after a hard purge, stale after a soft one.
    pub(crate) fn lookup(&self, key: &str, request: &HeaderMap, now: Now) -> Lookup<Stored> {
        let Some(slot) = self.slot(key) else { return Lookup::UriMiss };
        self.select(key, slot.variants(), request, now)
    }

    /// The same among these variants, which are or were stored under `key`.
    pub(crate) fn select(
        &self,
        key: &str,
        variants: &[Stored],
        request: &HeaderMap,
        now: Now,
    ) -> Lookup<Stored> {
        let found = match variants {
            [stored] => self.usable(key, stored, now).map(|stored| {
                if stored.head().vary.matches(request) {
                    Lookup::Found(stored)
                } else {
                    Lookup::VaryMiss
                }
            }),
            all => {
                let usable = |stored| self.usable(key, stored, now);
                let all: Vec<Stored> = all.iter().filter_map(usable).collect();
                let selected = reusable::select(&all, request).and_then(|n| all.get(n));
                let found = selected.cloned().map_or(Lookup::VaryMiss, Lookup::Found);
                (!all.is_empty()).then_some(found)
            }
        };
        found.unwrap_or(Lookup::UriMiss)
    }

    fn slot(&self, key: &str) -> Option<Slot> {
        let popular = |slot: &Slot| self.tell(Event::Popular, slot, self.popular_from);
        let held = self.slots.get_telling(key, self.popular_from, popular);
        held.or_else(|| self.pins.get(key))
    }

    /// Whether something is stored under `key`, purged or not.
    pub(crate) fn holds(&self, key: &str) -> bool {
        self.slots.peek(key).or_else(|| self.pins.get(key)).is_some_and(|slot| slot.is_there())
    }

    /// Changes the entry of `key` atomically, in the table or among the pins.
    fn change(&self, key: &str, change: impl FnOnce(Option<&Slot>) -> Change<Slot>) {
        let change = |held: Option<&Slot>| {
            if held.is_some() {
                return change(held);
            }
            match self.pins.change(key, Slot::weight, change) {
                Ok(()) => {
                    self.forget_behind(key);
                    Change::Keep
                }
                Err(change) => change(None),
            }
        };
        self.slots.change_telling(key, change, |event, slot, uses| self.changed(event, slot, uses));
    }

    /// Pins `key` until `until`. `false` if there is no memory for another pin.
    pub(crate) fn pin(&self, key: &CacheKey, until: Instant) -> bool {
        self.pins.pin(key, until)
    }

    /// Removes expired pins.
    pub(crate) fn unpin(&self, now: Instant) {
        for (key, slot) in self.pins.expire(now) {
            // A running sweep may have passed its new position already.
            for stored in slot.variants() {
                self.epochs.update_mark(stored.mark(), || key.resource());
            }
            self.change(key.as_str(), |held| held.map_or(Change::Put(slot), |_newer| Change::Keep));
        }
    }

    /// One response of each key.
    pub(crate) fn list(&self) -> impl Iterator<Item = Stored> {
        self.slots.all().filter_map(|slot| slot.first().cloned())
    }

    /// `stored` as a request sees it. After a withdrawal it needs validation, and is absent if it has no validator.
    pub(crate) fn usable(&self, key: &str, stored: &Stored, now: Now) -> Option<Stored> {
        if !stored.is_withdrawn() {
            return self.apply_purges(key, stored, now);
        }
        let seen = self.apply_purges(key, stored, now)?;
        (!seen.head().validators.is_empty()).then(|| seen.for_validation_only())
    }

    /// All variants under `key` as requests see them. It does not count as a use.
    pub(crate) fn list_usable(&self, key: &CacheKey, now: Now) -> Vec<Stored> {
        let key = key.as_str();
        self.variants(key).iter().filter_map(|stored| self.usable(key, stored, now)).collect()
    }

    /// `stored` is absent after a hard purge, and stale after a soft one.
    #[inline]
    fn apply_purges(&self, key: &str, stored: &Stored, now: Now) -> Option<Stored> {
        if stored.body().is_gone() {
            return None;
        }
        match self.purge_state(key, stored) {
            PurgeState::Current => Some(stored.clone()),
            PurgeState::Outdated => Some(stored.outdated(now)),
            PurgeState::Purged => None,
        }
    }

    /// Which purges apply to a response that is or was stored under `key`.
    pub(crate) fn purge_state(&self, key: &str, stored: &Stored) -> PurgeState {
        self.epochs.purge_state(stored.mark(), || key::resource(key))
    }

    /// Drops all purged responses, and forgets the selectors that are no longer needed. Stops early
    /// if `goes_on` returns false. Returns how many responses were dropped.
    pub(crate) fn sweep(&self, goes_on: impl Fn() -> bool) -> usize {
        let sweep = self.epochs.begin_sweep();
        let mut dropped = 0;
        // Pins come last, so that an entry that moves during the sweep is still seen.
        let held = std::iter::once_with(|| self.pins.all()).flatten();
        for (count, slot) in self.slots.all().chain(held).enumerate() {
            if count % 1_024 == 0 && !goes_on() {
                return dropped;
            }
            let settled = |stored: &Stored| {
                self.epochs.update_mark(stored.mark(), || key::resource(stored.key()))
            };
            let purged = slot.variants().iter().map(settled).filter(|is| *is == PurgeState::Purged);
            let purged = purged.count();
            if purged > 0 {
                dropped += purged;
                self.drop_purged(slot.name());
            }
        }
        self.epochs.end_sweep(sweep, self.oldest_behind());
        dropped
    }

    fn drop_purged(&self, key: &str) {
        self.change(key, |held| {
            let Some(held) = held else { return Change::Keep };
            let mut variants = held.variants().to_vec();
            let before = variants.len();
            variants.retain(|stored| self.purge_state(key, stored) != PurgeState::Purged);
            match variants.len() {
                0 => Change::Remove,
                left if left == before => Change::Keep,
                _ => Slot::of(variants).map_or(Change::Remove, Change::Put),
            }
        });
    }

    /// Every variant under `key`. It does not count as a use.
    pub(crate) fn variants(&self, key: &str) -> Vec<Stored> {
        let slot = self.slots.peek(key).or_else(|| self.pins.get(key));
        slot.map(|slot| slot.variants().to_vec()).unwrap_or_default()
    }

    /// Makes all responses older, for `meridian site test`.
    pub(crate) fn add_age(&self, age: Duration) {
        for stored in self.list() {
            self.update(&CacheKey::from(stored.key()), |variant| Fate::Replace(variant.aged(age)));
        }
    }

    /// Applies `change` to each variant under `key` that was not hard purged, atomically.
    fn update(&self, key: &CacheKey, mut change: impl FnMut(&Stored) -> Fate) {
        self.change(key.as_str(), |held| {
            let Some(held) = held else {
                self.forget_behind(key.as_str());
                return Change::Keep;
            };
            let mut changed = false;
            let variants = held.variants().iter().filter_map(|stored| {
                if self.purge_state(key.as_str(), stored) == PurgeState::Purged {
                    return Some(stored.clone());
                }
                let fate = change(stored);
                changed |= !matches!(fate, Fate::Keep);
                match fate {
                    Fate::Keep => Some(stored.clone()),
                    Fate::Replace(with) => Some(with),
                    Fate::Drop => None,
                }
            });
            let variants: Vec<Stored> = variants.collect();
            held.note_losses(&variants);
            if changed {
                Slot::of(variants).map_or(Change::Remove, Change::Put)
            } else {
                Change::Keep
            }
        });
    }

    /// Removes incomplete variants of `stored` after the origin has replaced them. Withdrawn ones wait for their recheck.
    pub(crate) fn forget_parts(&self, key: &CacheKey, stored: &Stored) {
        let validators = &stored.head().validators;
        self.change(key.as_str(), |held| {
            let Some(held) = held else {
                self.forget_behind(key.as_str());
                return Change::Keep;
            };
            let mut variants = held.variants().to_vec();
            variants.retain(|old| {
                old.body().is_whole()
                    || old.is_withdrawn()
                    || !may_combine(&old.head().validators, validators)
            });
            held.note_losses(&variants);
            Slot::of(variants).map_or(Change::Remove, Change::Put)
        });
    }

    /// Updates the weight of the response with these bodies after a coding was added.
    pub(crate) fn weigh_again(&self, bodies: &Arc<Bodies<StoredBody>>) {
        self.change(bodies.key.as_str(), |held| match held {
            Some(held) if held.variants().iter().any(|stored| stored.has(bodies)) => {
                Change::Put(held.clone())
            }
            Some(_) | None => Change::Keep,
        });
    }

    /// Removes all variants under `key` (RFC 9111 §4.4).
    pub(crate) fn invalidate(&self, key: &str) {
        self.change(key, |held| {
            if held.is_none() {
                self.forget_behind(key);
            }
            Change::Remove
        });
    }

    /// Current counters.
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            urls: self.slots.len() as u64,
            bytes: self.slots.weight(),
            evicted: self.slots.evicted(),
            pinned: self.pins.counts(),
        }
    }
}

/// How to change a variant.
#[derive(Debug)]
enum Fate {
    Keep,
    Replace(Stored),
    Drop,
}

/// Contents of the store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) urls: u64,
    pub(crate) bytes: u64,
    pub(crate) evicted: u64,
    /// Number of pins, their memory, and dropped entries.
    pub(crate) pinned: (u64, u64, u64),
}
