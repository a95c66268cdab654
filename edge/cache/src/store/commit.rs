//! The only way to insert a response into the cache. It needs a [`Storable`], which only a verdict
//! provides, and a [`Ticket`].

use std::ops::Deref;
use std::sync::atomic::Ordering;

use http::HeaderMap;
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_semantics::reusable;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::Storable;

use crate::purge::epochs::{PurgeMark, PurgeState};
use crate::store::body::StoredBody;
use crate::store::encodings::Encodings;
use crate::store::header_lines::HeaderLines;
use crate::store::key::CacheKey;
use crate::store::table::TableUpdate;
use crate::store::ticket::Ticket;
use crate::store::{CacheObject, Store, VariantSet};

/// A response that may be cached.
#[derive(Debug)]
pub struct NewEntry {
    stored: CacheObject,
    /// The variant's previous `Vary`, if a 304 has changed it.
    former_vary: Option<Vary>,
}

impl Deref for NewEntry {
    type Target = CacheObject;

    fn deref(&self) -> &CacheObject {
        &self.stored
    }
}

impl NewEntry {
    /// `surrogate` has the headers that are not sent to clients.
    pub fn new(
        key: &CacheKey,
        head: Storable,
        surrogate: &HeaderMap,
        body: StoredBody,
        mark: PurgeMark,
    ) -> Self {
        let head = head.into_head().map_headers(|mut headers| {
            let lines = HeaderLines::from_maps(key.as_str(), &headers, surrogate);
            recycle_map(&mut headers);
            lines
        });
        Self { stored: CacheObject::from_parts(head, body, mark), former_vary: None }
    }

    #[inline]
    pub fn with_encodings(self, forms: Option<Encodings<StoredBody>>) -> Self {
        Self { stored: self.stored.with_encodings(forms), ..self }
    }

    /// Marks the entry as a refresh of `previous`: the same response with a new head.
    pub fn mark_refresh_of(self, previous: &CacheObject, now: Now) -> Self {
        let former = &previous.head().vary;
        let former_vary = (*former != self.head().vary).then(|| former.clone());
        Self { stored: self.stored.mark_refresh_of(previous, now), former_vary }
    }
}

/// How a new entry is merged with the cached variant that has the same selecting headers.
pub enum MergeAction {
    Replace,
    KeepOld,
    /// Caches the given entry instead of the old and the new one.
    Combine(NewEntry),
}

impl Store {
    /// Takes the ticket for a request that is about to be sent.
    pub fn issue_ticket(&self, key: &CacheKey) -> Ticket {
        self.tickets.issue(key.as_str())
    }

    /// Caches the response to `request`, unless it was purged or withdrawn while it arrived. It replaces the variant with
    /// the same selecting headers, and those that `request` would select before it.
    pub fn commit(&self, ticket: &Ticket, entry: NewEntry, request: &HeaderMap) -> CacheObject {
        self.commit_with(ticket, entry, request, |_| MergeAction::Replace)
    }

    /// Commits an entry of the Cache API. Those of one site may use `share` of the capacity.
    /// `false`: this one alone needs more.
    pub fn commit_in_quota(
        &self,
        ticket: &Ticket,
        entry: NewEntry,
        request: &HeaderMap,
        share: f64,
    ) -> bool {
        let weight = u64::from(entry.weight());
        if weight > self.quotas.set_limit(self.slots.capacity(), share) {
            return false;
        }
        // Enforce the quota first, or a full store would make room at the cost of other sites.
        self.enforce_quota(entry.key(), weight);
        let stored = self.commit(ticket, entry, request);
        self.enforce_quota(stored.key(), 0); // other cores may have used the same room
        true
    }

    /// Commits a response, and lets `merge` decide about the cached variant, unless that is purged
    /// or withdrawn.
    pub fn commit_with(
        &self,
        ticket: &Ticket,
        entry: NewEntry,
        request: &HeaderMap,
        merge: impl FnOnce(&CacheObject) -> MergeAction,
    ) -> CacheObject {
        let NewEntry { stored, former_vary } = entry;
        let key = stored.key();
        let is_purged = |stored: &CacheObject| self.purge_state(key, stored) == PurgeState::Purged;
        if is_purged(&stored) {
            return stored;
        }
        self.modify(key, |existing| {
            // Checked under the key's lock, which a withdrawal takes after it has voided the
            // tickets.
            if !ticket.allows_write() {
                return TableUpdate::Keep;
            }
            let Some(existing) = existing else {
                return TableUpdate::Put(VariantSet::One(stored.clone()));
            };
            let vary = &stored.head().vary;
            let mut variants = existing.variants().to_vec();
            let same = variants.iter().find(|old| old.head().vary == *vary);
            let new = match same.filter(|old| !is_purged(old) && !old.is_withdrawn()).map(merge) {
                None | Some(MergeAction::Replace) => stored.clone(),
                Some(MergeAction::KeepOld) => return TableUpdate::Keep,
                Some(MergeAction::Combine(combined)) => combined.stored,
            };
            let is_copy = new.head().is_outage_copy();
            variants.retain(|old| {
                let is_replaced = old.head().vary == *vary
                    || Some(&old.head().vary) == former_vary.as_ref()
                    || !is_copy && reusable::shadows(old.head(), new.head(), request);
                self.replaced.fetch_add((is_replaced && is_purged(old)).into(), Ordering::Relaxed);
                !is_replaced
            });
            let copy = variants.pop_if(|last| last.head().is_outage_copy());
            // Variants are in insertion order, so this evicts the oldest.
            while !is_copy && variants.len() >= self.max_variants {
                variants.remove(0);
            }
            variants.push(new);
            variants.extend(copy);
            VariantSet::from_variants(variants).map_or(TableUpdate::Keep, TableUpdate::Put)
        });
        stored
    }
}
