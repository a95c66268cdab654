//! The one way for a response into the cache. It needs a [`Storable`], which only the verdict gives, and a [`Ticket`].

use std::ops::Deref;
use std::sync::atomic::Ordering;

use http::HeaderMap;
use meridian_control_node::header_pool::recycle_map;
use meridian_edge_rules::reusable;
use meridian_edge_rules::time::Now;
use meridian_edge_rules::vary::Vary;
use meridian_edge_rules::verdict::Storable;

use crate::purge::epochs::{Mark, PurgeState};
use crate::store::body::StoredBody;
use crate::store::encodings::Forms;
use crate::store::header_lines::HeaderLines;
use crate::store::key::CacheKey;
use crate::store::table::Change;
use crate::store::ticket::Ticket;
use crate::store::{Slot, Store, Stored};

/// A response that may be cached.
#[derive(Debug)]
pub(crate) struct Entry {
    stored: Stored,
    /// The variant that it was made from, if a 304 has changed `Vary`.
    former_vary: Option<Vary>,
}

impl Deref for Entry {
    type Target = Stored;

    fn deref(&self) -> &Stored {
        &self.stored
    }
}

impl Entry {
    /// `surrogate` has the headers that clients do not get.
    pub(crate) fn new(
        key: &CacheKey,
        head: Storable,
        surrogate: &HeaderMap,
        body: StoredBody,
        mark: Mark,
    ) -> Self {
        let head = head.into_head().map_headers(|mut headers| {
            let lines = HeaderLines::stored(key.as_str(), &headers, surrogate);
            recycle_map(&mut headers);
            lines
        });
        Self { stored: Stored::of(head, body, mark), former_vary: None }
    }

    pub(crate) fn with_forms(self, forms: Option<Forms<StoredBody>>) -> Self {
        Self { stored: self.stored.with_forms(forms), ..self }
    }

    /// Marks it as `before` with a new head.
    pub(crate) fn renewing(self, before: &Stored, now: Now) -> Self {
        let former = &before.head().vary;
        let former_vary = (*former != self.head().vary).then(|| former.clone());
        Self { stored: self.stored.renewing(before, now), former_vary }
    }
}

/// What a new entry does with the cached variant that has the same selecting headers.
pub(crate) enum Merge {
    Replace,
    KeepOld,
    /// Caches this in place of both.
    Combine(Entry),
}

impl Store {
    /// Takes the ticket for a request that is about to be sent.
    pub(crate) fn issue_ticket(&self, key: &CacheKey) -> Ticket {
        self.tickets.issue(key.as_str())
    }

    /// Caches the response to `request`, unless it was purged or withdrawn while it arrived. It replaces the variant with
    /// the same selecting headers, and those that `request` would select before it.
    pub(crate) fn commit(&self, ticket: &Ticket, entry: Entry, request: &HeaderMap) -> Stored {
        self.commit_with(ticket, entry, request, |_| Merge::Replace)
    }

    /// The same, but `merge` decides about the variant that is cached, unless that is purged or withdrawn.
    pub(crate) fn commit_with(
        &self,
        ticket: &Ticket,
        entry: Entry,
        request: &HeaderMap,
        merge: impl FnOnce(&Stored) -> Merge,
    ) -> Stored {
        let Entry { stored, former_vary } = entry;
        let key = stored.key();
        let is_purged = |stored: &Stored| self.purge_state(key, stored) == PurgeState::Purged;
        if is_purged(&stored) {
            return stored;
        }
        self.change(key, |held| {
            // Under the lock of the key, which a withdrawal takes after it has voided the tickets.
            if !ticket.allows_write() {
                return Change::Keep;
            }
            let Some(held) = held else { return Change::Put(Slot::One(stored.clone())) };
            let vary = &stored.head().vary;
            let mut variants = held.variants().to_vec();
            let same = variants.iter().find(|old| old.head().vary == *vary);
            let new = match same.filter(|old| !is_purged(old) && !old.is_withdrawn()).map(merge) {
                None | Some(Merge::Replace) => stored.clone(),
                Some(Merge::KeepOld) => return Change::Keep,
                Some(Merge::Combine(combined)) => combined.stored,
            };
            variants.retain(|old| {
                let is_replaced = old.head().vary == *vary
                    || Some(&old.head().vary) == former_vary.as_ref()
                    || reusable::hides(old.head(), new.head(), request);
                self.replaced.fetch_add((is_replaced && is_purged(old)).into(), Ordering::Relaxed);
                !is_replaced
            });
            while variants.len() >= self.max_variants {
                variants.remove(0);
            }
            variants.push(new);
            Slot::of(variants).map_or(Change::Keep, Change::Put)
        });
        stored
    }
}
