//! Refreshes cached responses with a 304, or with the response to a HEAD. Both are merged with the
//! cached head, and then checked for cacheability like a full response.

use std::borrow::{Borrow, Cow};

use http::{HeaderMap, Method, Response};
use meridian_edge_cache::purge::epochs::{PurgeMark, PurgeState};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::commit::{MergeAction, NewEntry};
use meridian_edge_cache::store::encodings::Encodings;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_control::{CacheControl, RequestDirectives};
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::stored::{HeadMut, StoredHead};
use meridian_edge_semantics::targeted::CACHING_HEADERS;
use meridian_edge_semantics::update::Update;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::fetch_result::{FetchResult, SharedResponse};
use crate::fetch::source_rank::has_other_source;
use crate::fetch::storing::{prepare_head, set_length};
use crate::fetch::{Fetch, Judged, diagnosis};
use crate::respond::negotiate::init_encodings;
use crate::site::verdict::SiteRequest;
use crate::state::request_context::RequestContext;

/// The origin's own headers of `stored`, merged with `newer` ones.
pub(crate) fn merge_headers(
    context: &RequestContext,
    stored: &CacheObject,
    newer: &HeaderMap,
) -> Update {
    let mut old = unpack_head(stored.head());
    old.undo_edits();
    old.headers.extend(stored.surrogate());
    let mut newer = Cow::Borrowed(newer);
    if old.expects_private() && context.identity().is_anonymous() && is_private(&newer) {
        for name in &CACHING_HEADERS {
            newer.to_mut().remove(name);
        }
    }
    Update::merge(&old, &context.client.headers, &newer, context.site.policy.language)
}

pub(super) fn is_private(response: &HeaderMap) -> bool {
    let directives = CacheControl::from_headers(response);
    directives.no_store || directives.private.is_unqualified()
}

/// Whether this request may revalidate `stored`.
fn may_confirm(context: &RequestContext, stored: &CacheObject) -> bool {
    let head = stored.head();
    head.is_confirmable_by(context.identity(), stored.is_withdrawn()) && context.admits(head)
}

impl Fetch {
    /// The cached response whose validators go upstream.
    pub(super) fn select_validated(&self) -> Option<&CacheObject> {
        let RequestContext { core, client, .. } = &self.context;
        let stored = self.forward.validate.as_ref()?;
        // An added condition would break a signature.
        if client.method != Method::GET || client.is_signed() {
            return None;
        }
        // Do not validate a reload by date alone. Servers confirm every date that is not before
        // their file's, so the client would never get an older file that was put back.
        if stored.head().validators.etag.is_none()
            && RequestDirectives::from_headers(&client.headers).no_cache
        {
            return None;
        }
        // A 304 would restore a response that was purged since the lookup.
        if core.edge.store.purge_state(self.key.as_str(), stored) == PurgeState::Purged {
            return None;
        }
        may_confirm(&self.context, stored).then_some(stored)
    }

    /// Applies a 304 that has confirmed `stored`, and publishes the result to the waiting requests.
    pub(super) fn apply_not_modified(
        &self,
        stored: &CacheObject,
        headers: &HeaderMap,
        fill: Option<ShieldFill>,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, forward, leader } = self;
        let RequestContext { core, client, .. } = context;
        let update = merge_headers(context, stored, headers);
        let verdict = context.judge(Source::Update(&update), &update.view(), fill, times);
        let (head, provenance) = match self.apply(verdict, fill) {
            Judged::Cacheable(draft, provenance) => {
                (draft.finish(|| update.view().headers.clone()), provenance)
            }
            Judged::Uncacheable { reason, provenance, .. } => {
                let mut head = context.site_request().build_personal_head(&update.view(), times);
                let stamp = provenance.fill_stamp;
                let Renewal { surrogate, encodings, mark } = Renewal::prepare(
                    context,
                    key,
                    &mut head,
                    StoredHead::edit,
                    stored,
                    stamp,
                    times,
                );
                let personal =
                    CacheObject::new(key, &head, &surrogate, stored.body().clone(), mark)
                        .with_encodings(encodings);
                return self.deliver_validated(personal, provenance, reason, times.received);
            }
        };
        self.refresh_equal_variants(stored, headers, fill, times);
        diagnosis::record_unchanged(context, forward.reason, &head);
        let entry = renew_entry(context, key, head, stored, provenance.fill_stamp, times);
        let renewed = core.edge.store.commit(self.ticket(), entry, &client.headers);
        core.edge.collapse.clear_uncacheable(key);
        leader.flight.complete(FetchResult::Shared(SharedResponse::Validated(renewed), provenance));
    }

    /// A 304 also confirms the other variants that fit the request and have its strong validator (RFC 9111 §4.3.4).
    fn refresh_equal_variants(
        &self,
        confirmed: &CacheObject,
        headers: &HeaderMap,
        fill: Option<ShieldFill>,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, .. } = self;
        let store = &context.core.edge.store;
        let request = &context.client.headers;
        let Some(tag) = Validators::from_headers(headers).etag else { return };
        for other in store.list_usable(key, times.received) {
            let head = other.head();
            if head.vary == confirmed.head().vary
                || !head.vary.matches(request)
                || !head.validators.etag.as_ref().is_some_and(|own| own.strong_eq(&tag))
                || has_other_source(headers, &other)
                || !may_confirm(context, &other)
            {
                continue;
            }
            let update = merge_headers(context, &other, headers);
            let verdict = context.judge(Source::Update(&update), &update.view(), fill, times);
            if let Judged::Cacheable(draft, provenance) = self.apply(verdict, fill) {
                let head = draft.finish(|| update.view().headers.clone());
                let entry = renew_entry(context, key, head, &other, provenance.fill_stamp, times);
                store.commit(self.ticket(), entry, request);
            }
        }
    }
}

/// Treats a 200 to HEAD as a 304 for the variants that it describes (RFC 9111 §4.3.5), and returns whether there are
/// any. `matched`: the rules for a GET.
pub(crate) fn refresh_by_head<B>(
    context: &RequestContext,
    key: &CacheKey,
    matched: RuleSet,
    response: &Response<B>,
    times: &ExchangeTimes,
) -> bool {
    let RequestContext { core, client, .. } = context;
    let store = &core.edge.store;
    let fill = ShieldFill::from_response(response);
    let is_newer = |stored: &CacheObject| stored.head().arrived > times.sent.mono;
    let mut described = store.list_usable(key, times.received);
    described.retain(|stored| {
        let head = stored.head();
        !is_newer(stored)
            && head.vary.matches(&client.headers)
            && head.validators.matches_head(response.headers(), stored.body().len())
            && !has_other_source(response.headers(), stored)
            && !head.is_last_resort_only() // the HEAD cannot confirm that such a copy's body is current
            && may_confirm(context, stored)
    });
    for stored in &described {
        let update = merge_headers(context, stored, response.headers());
        let request = SiteRequest { matched, ..context.site_request() };
        let verdict = request.judge(Source::Update(&update), &update.view(), times);
        context.apply_finding(key, client.ticket(), &verdict.old, fill, None);
        let Ok(draft) = verdict.new else { continue };
        if fill.is_some_and(|fill| fill.verdict != HopVerdict::Shared) {
            continue;
        }
        let mut head = draft.finish(|| update.view().headers.clone());
        fill.inspect(|fill| fill.limit_lifetime(&mut head));
        // The HEAD has not validated the body, so the purge stamp stays.
        let entry = renew_entry(context, key, head, stored, stored.mark().stamp(), times);
        let keep_newer = |old: &CacheObject| {
            if is_newer(old) { MergeAction::KeepOld } else { MergeAction::Replace }
        };
        store.commit_with(client.ticket(), entry, &client.headers, keep_newer);
    }
    !described.is_empty()
}

/// Builds an entry with the body of `old` and a new `head`. `stamp`: the purges that the origin's
/// confirmation includes.
fn renew_entry(
    context: &RequestContext,
    key: &CacheKey,
    mut head: Storable,
    old: &CacheObject,
    stamp: u64,
    times: &ExchangeTimes,
) -> NewEntry {
    let Renewal { surrogate, encodings, mark } =
        Renewal::prepare(context, key, &mut head, Storable::edit, old, stamp, times);
    let entry = NewEntry::new(key, head, &surrogate, old.body().clone(), mark);
    entry.with_encodings(encodings).mark_refresh_of(old, times.received)
}

/// The data that a cached body needs with a refreshed head.
struct Renewal {
    surrogate: HeaderMap,
    encodings: Option<Encodings<StoredBody>>,
    mark: PurgeMark,
}

impl Renewal {
    fn prepare<H: Borrow<StoredHead>>(
        context: &RequestContext,
        key: &CacheKey,
        head: &mut H,
        edit: fn(&mut H) -> HeadMut<'_>,
        old: &CacheObject,
        stamp: u64,
        times: &ExchangeTimes,
    ) -> Self {
        let RequestContext { core, site, .. } = context;
        let surrogate = prepare_head(site, edit(head), times);
        set_length(edit(head), old.body().len());
        let empty_encodings = init_encodings(site, key, edit(head), old.body());
        let encodings =
            empty_encodings.map(|empty| old.encodings().map_or(empty, Encodings::for_new_head));
        let labels =
            hash_labels(&core.edge.epochs, || key.resource(), &surrogate, (*head).borrow());
        let max_stamp = site.retired.get().map_or(u64::MAX, |retired| retired.epoch());
        let mark = PurgeMark::new(stamp.max(old.mark().stamp()).min(max_stamp), labels);
        Self { surrogate, encodings, mark }
    }
}
