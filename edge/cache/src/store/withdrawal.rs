//! Applies the findings from a newer response to the cached ones: outdates, withdraws or reinstates
//! them.
//!
//! # Invariants
//! - A withdrawn response keeps its body and validators, but is served only after the origin has
//!   confirmed it.
//! - It is not on disk, so a restart does not bring it back.

use std::time::Instant;

use http::HeaderMap;
use meridian_edge_semantics::cache_meta::CacheMeta;
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::verdict::{CacheEffect, UrlFinding};

use crate::store::key::CacheKey;
use crate::store::lower_tier::CopyState;
use crate::store::table::TableUpdate;
use crate::store::ticket::Ticket;
use crate::store::tombstones::{Tombstone, is_invalidation};
use crate::store::{CacheObject, Store, VariantUpdate};

impl Store {
    /// Applies `finding` to the variants of `key`. `ticket`, `request` and `identity` belong to the
    /// response that caused the finding. Returns the variants that it withdraws, including any that
    /// were already withdrawn.
    pub fn apply_finding(
        &self,
        key: &CacheKey,
        ticket: &Ticket,
        finding: &UrlFinding,
        request: &HeaderMap,
        identity: &ClientIdentity,
        now: Now,
    ) -> Vec<CacheObject> {
        let decide = |old: &CacheObject| match self.apply_purges(key.as_str(), old, now) {
            Some(visible) => finding.decide_effect(visible.head(), request, identity, now),
            None => CacheEffect::Keep,
        };
        let mut withdraws = finding.withdraws_page(identity);
        if !withdraws {
            let effects: Vec<_> = self.variants(key.as_str()).iter().map(decide).collect();
            if effects.iter().all(|effect| *effect == CacheEffect::Keep) {
                return Vec::new();
            }
            withdraws = effects.contains(&CacheEffect::Withdraw);
        }
        if withdraws {
            self.tickets.void_others(key.as_str(), ticket, Some(finding.status()));
        }
        let mut withdrawn = Vec::new();
        self.update(key, |old| match decide(old) {
            CacheEffect::Keep => VariantUpdate::Keep,
            CacheEffect::Outdate => {
                old.to_superseded(now).map_or(VariantUpdate::Keep, VariantUpdate::Replace)
            }
            CacheEffect::Withdraw => {
                withdrawn.push(old.clone());
                if old.is_withdrawn() {
                    return VariantUpdate::Keep;
                }
                self.invalidate_lower_tier(key.as_str());
                old.set_withdrawn(true);
                VariantUpdate::Replace(old.clone())
            }
        });
        if withdraws && let Some(tier) = &self.lower_tier {
            tier.report_withdrawal(key.as_str());
        }
        withdrawn
    }

    /// Leaves the responses that arrived before `time` only for failures.
    pub fn supersede_older(&self, key: &CacheKey, time: Instant, now: Now) {
        self.update(key, |old| {
            if old.head().arrived >= time || old.head().is_outage_copy() {
                return VariantUpdate::Keep;
            }
            old.to_superseded(now).map_or(VariantUpdate::Keep, VariantUpdate::Replace)
        });
    }

    /// Removes a page that was deleted, or whose withdrawal another process of this edge has seen.
    pub fn remove_page(&self, key: &str) {
        self.tickets.void_others(key, &Ticket::none(), None);
        self.invalidate(key);
    }

    /// Ends the withdrawal of the public variants that are confirmed. Returns how many those are;
    /// `None`: the ticket is void.
    pub fn reinstate(
        &self,
        key: &CacheKey,
        ticket: &Ticket,
        is_confirmed: impl Fn(&CacheMeta) -> bool,
    ) -> Option<usize> {
        let mut count = None;
        self.modify(key.as_str(), |existing| {
            if !ticket.allows_write() {
                return TableUpdate::Keep;
            }
            let count = count.insert(0);
            let Some(existing) = existing else { return TableUpdate::Keep };
            for stored in existing.variants() {
                if is_confirmed(stored.head()) && !stored.head().vary.has_credential() {
                    stored.set_withdrawn(false);
                    *count += 1;
                }
                stored.set_copy_state(CopyState::Missing); // so that all variants are rewritten to disk
            }
            if *count > 0 {
                self.tombstones.remove(key.as_str());
            }
            TableUpdate::Put(existing.clone())
        });
        count
    }

    /// Drops the responses that another edge's `tombstone` with this `name` covers, and a record that is
    /// only on disk.
    pub fn apply_tombstone(&self, key: &CacheKey, name: &str, tombstone: Tombstone) {
        let is_covered = |old: &CacheObject| {
            let is_spared = old.head().is_outage_copy() && is_invalidation(name);
            // Keep the responses that this edge has withdrawn itself: they wait for their recheck.
            !is_spared && !old.is_withdrawn() && tombstone.covers(old.head())
        };
        let variants = self.variants(key.as_str());
        let has_covered = variants.iter().any(is_covered);
        if has_covered {
            self.tickets.void_others(key.as_str(), &Ticket::none(), None);
        }
        self.update(key, |old| {
            if !is_covered(old) {
                return VariantUpdate::Keep;
            }
            old.set_withdrawn(true); // for the requests that hold it
            VariantUpdate::Drop
        });
        if (has_covered || variants.is_empty())
            && let Some(tier) = &self.lower_tier
        {
            tier.report_withdrawal(key.as_str());
        }
    }

    /// Frees the withdrawn public variants of a page that the origin has closed to everyone.
    pub fn drop_withdrawn(&self, key: &CacheKey) {
        self.update(key, |old| {
            if is_withdrawn_public(old) { VariantUpdate::Drop } else { VariantUpdate::Keep }
        });
    }
}

/// Whether `stored` is withdrawn and does not vary by a credential, so that an anonymous request
/// can reinstate it.
pub fn is_withdrawn_public(stored: &CacheObject) -> bool {
    stored.is_withdrawn() && !stored.head().vary.has_credential()
}
