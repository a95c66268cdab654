//! Gets the verdict on an upstream response from `edge/semantics`, and applies it to the cache.

use http::{HeaderMap, Response};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_cache::store::tombstones::Tombstone;
use meridian_edge_cache::store::withdrawal::is_withdrawn_public;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::verdict::{Draft, Source, UrlFinding, Verdict};
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::fetch_result::{Provenance, Storage};
use crate::fetch::disk_read::{DiskLookup, start_read};
use crate::fetch::recheck::start_recheck;
use crate::fetch::stranger::{record_refusal, restrict_copy};
use crate::fetch::{Fetch, Judged};
use crate::site::verdict::SiteRequest;
use crate::state::RequestSource;
use crate::state::request_context::{CookielessKey, RequestContext};

impl Fetch {
    /// Outdates or withdraws older responses. `fill`: set if the response came through a shield.
    pub(crate) fn apply(&self, mut verdict: Verdict, fill: Option<ShieldFill>) -> Judged {
        let Self { context, key, forward, leader } = self;
        if let Some(fill) = fill {
            // The parent may know of a reason against sharing that the headers do not show.
            if fill.verdict != HopVerdict::Shared {
                verdict.restrict_to_client();
            }
            if fill.has_rule_ttl {
                verdict.require_stated_ttl();
            }
        }
        restrict_copy(context, key, &mut verdict);
        let replaced_for = verdict.new.is_ok().then_some(&context.client.headers);
        context.apply_finding(key, self.ticket(), &verdict.old, fill, replaced_for);
        let mut provenance = Provenance::new(leader.flight.stamp(), forward, fill);
        provenance.personal_headers = verdict.personal_headers;
        match verdict.new {
            Ok(mut head) => {
                if let Some(fill) = fill {
                    fill.limit_lifetime(&mut head);
                    provenance.storage = self.decide_copy(&mut head);
                }
                Judged::Cacheable(head, provenance)
            }
            Err(reason) => {
                if let Some(options) = context.client.cache_options() {
                    options.not_stored_reason.get_or_init(|| reason);
                }
                provenance.storage = Storage::Forbidden(reason);
                Judged::Uncacheable { reason, last_resort: verdict.last_resort, provenance }
            }
        }
    }

    /// Outdates or withdraws older responses because of one that will not be cached.
    pub(crate) fn apply_unstored<B>(
        &self,
        response: &Response<B>,
        fill: Option<ShieldFill>,
        times: &ExchangeTimes,
    ) {
        let view = ResponseView { status: response.status(), headers: response.headers() };
        let verdict = self.context.judge(Source::Pass, &view, fill, times);
        self.context.apply_finding(&self.key, self.ticket(), &verdict.old, fill, None);
    }

    /// Decides whether this edge keeps a cacheable response, if that came from its owner.
    fn decide_copy(&self, head: &mut Draft) -> Storage {
        let Self { context: RequestContext { core, site, client, .. }, key, forward, .. } = self;
        let Some(outcome) = *client.owner_outcome.lock() else { return Storage::Stored };
        let edge = &core.edge;
        // The operator wants pinned and seeded responses at this edge, even if another one owns them.
        if edge.store.is_pinned(key.as_str()) {
            return Storage::Stored;
        }
        head.mark_hot_copy();
        if core.source == RequestSource::Seeding {
            return Storage::Stored;
        }
        // One copy on disk is enough for a region: the owner's.
        head.keep_in_memory();
        let has_copy = forward.validate.is_some()
            || forward.stale.is_some()
            || matches!(forward.reason, Fwd::Stale | Fwd::Request);
        // Replace an existing copy. Also keep what may be needed for deltas, which the client's
        // edge makes from the versions that it has cached.
        if has_copy || site.rules.find_delta_pattern(client.all_targets()).is_some() {
            return Storage::Stored;
        }
        // A hit at the owner shows that the URL is requested repeatedly, so a copy may pay off.
        if outcome.is_hit() && edge.peers.admit_copy() {
            return Storage::Stored;
        }
        Storage::AtOwner
    }
}

impl RequestContext {
    /// Judges an upstream's response to this request, without side effects. `fill`: set if it came
    /// from a parent.
    #[inline]
    pub(crate) fn judge(
        &self,
        source: Source<'_>,
        response: &ResponseView<'_>,
        fill: Option<ShieldFill>,
        times: &ExchangeTimes,
    ) -> Verdict {
        let request = self.site_request();
        if !fill.is_some_and(|fill| fill.is_for_anyone) {
            return request.judge(source, response, times);
        }
        // The parent's public copy was not made for this client's credentials.
        let source = if matches!(source, Source::Get) { Source::Proven } else { source };
        let identity = &request.identity.to_guest();
        SiteRequest { identity, ..request }.judge(source, response, times)
    }

    /// Outdates or withdraws the cached responses of `key`. `replaced_for`: the request, if the new response is about to
    /// replace the variant that it selects.
    pub(crate) fn apply_finding(
        &self,
        key: &CacheKey,
        ticket: &Ticket,
        finding: &UrlFinding,
        fill: Option<ShieldFill>,
        replaced_for: Option<&HeaderMap>,
    ) {
        let core = &self.core;
        // The `no-store` of a shield's last-resort copy does not come from the origin.
        if finding.is_empty() || core.is_rehearsal() || fill.is_some_and(ShieldFill::is_last_resort)
        {
            return;
        }
        record_refusal(self, key, finding);
        let mut finding =
            if self.site.auth.is_empty() { *finding } else { finding.with_forward_auth() };
        if finding.withdraws_page(self.identity()) {
            let variants = self.list_variants(key);
            if matches!(&*variants, [only] if finding.confirms_copy(only.head())) {
                return;
            }
            if self.ignores_private(&variants) {
                finding = finding.without_private();
            }
        }
        let finding = &finding;
        self.apply_to_key(key, ticket, finding, replaced_for);
        // Withdraw the anonymous copy too, which this client would get in an outage.
        if finding.withdraws_page(&ClientIdentity::default())
            && let Some(CookielessKey { key, .. }) = self.find_cookieless_key()
        {
            self.apply_to_key(&key, &core.issue_ticket(&key), finding, None);
        }
    }

    /// The cached responses, even if a full memory has left them on disk.
    fn list_variants(&self, key: &CacheKey) -> Vec<CacheObject> {
        match start_read(&self.core, &self.site, key.as_str()) {
            DiskLookup::Ready(variants) => variants,
            DiskLookup::Miss | DiskLookup::Pending(_) => {
                self.core.edge.store.variants(key.as_str())
            }
        }
    }

    /// Whether `private` says nothing about the cached responses: the origin has sent it to guests
    /// with those bodies already, or they are not for this request.
    fn ignores_private(&self, variants: &[CacheObject]) -> bool {
        let is_unaffected = |old: &CacheObject| {
            old.head().expects_private() || old.head().is_passed_by(&self.client.headers)
        };
        !variants.is_empty() && variants.iter().all(is_unaffected)
    }

    fn apply_to_key(
        &self,
        key: &CacheKey,
        ticket: &Ticket,
        finding: &UrlFinding,
        replaced_for: Option<&HeaderMap>,
    ) {
        let Self { core, client, .. } = self;
        let store = &core.edge.store;
        let identity = self.identity();
        // Record the tombstone before the tickets are voided, so that no sibling's copy slips in
        // between.
        if finding.withdraws_page(identity) {
            record_tombstone(self, key, finding);
        }
        let withdrawn =
            store.apply_finding(key, ticket, finding, &client.headers, identity, core.now());
        let was_public = withdrawn.iter().any(is_withdrawn_public);
        if was_public && !finding.withdraws_page(identity) {
            record_tombstone(self, key, finding);
        }
        let is_worth_a_recheck = |old: &CacheObject| {
            is_withdrawn_public(old)
                && old.head().status.as_u16() < 400
                && !replaced_for.is_some_and(|request| old.head().vary.matches(request))
        };
        // The origin may have refused only this client, so find out whether the page is still public.
        if withdrawn.iter().any(is_worth_a_recheck) {
            start_recheck(self, key);
        } else if was_public {
            core.edge.announce_tombstone(key);
        }
    }
}

/// Remembers a withdrawal for the copies at other edges, unless the URL's owner has reported it.
fn record_tombstone(context: &RequestContext, key: &CacheKey, finding: &UrlFinding) {
    let RequestContext { core, client, .. } = context;
    if core.edge.shield_protocol.is_none() || client.owner_outcome.lock().is_some() {
        return;
    }
    let store = &core.edge.store;
    let spared = finding.stored_status();
    // Prefer the variants to the history, which includes the many cached 404s of crawlers.
    let variants = store.variants(key.as_str());
    let was_cached = if variants.is_empty() {
        store.was_cached(key.as_str())
    } else {
        variants.iter().any(|old| Some(old.head().status) != spared)
    };
    store.tombstones.record(key, Tombstone { at: core.mono(), spared, was_cached });
    // An evicted page gets no recheck, but its copies may remain.
    if was_cached && variants.is_empty() {
        core.edge.announce_tombstone(key);
    }
}
