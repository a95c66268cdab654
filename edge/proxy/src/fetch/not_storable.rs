//! Records why the response of a fetch was not cached, and delivers the rare kinds of those.

use std::sync::Arc;

use http::{HeaderMap, Response, StatusCode, header};
use meridian_config::tracking::is_session_cookie;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::links::read_link_header;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::not_stored::NotStoredEntry;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::last_resort::is_redirect;
use meridian_edge_semantics::lookup::has_header;
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::storable::{NotStored, Obstacle};
use meridian_edge_semantics::targeted::{
    CDN_CACHE_CONTROL, DirectiveSource, EffectiveDirectives, SURROGATE_CONTROL,
};
use meridian_edge_semantics::time::Now;
use meridian_edge_upstream::body::UpstreamBody;

use crate::collapse::fetch_result::{FetchResult, Provenance};
use crate::fetch::Fetch;
use crate::fetch::diagnosis::{judge_set_cookies, record_detail, record_not_stored, refine_reason};
use crate::fetch::guest_check::follow_uncached;

/// Max length of a redirect's target that is recorded for outage reports.
const MAX_LOCATION: usize = 128;

impl Fetch {
    /// Records why `response` is not cached, and starts the guest check that it may call for.
    pub(super) fn record_uncached(
        &self,
        reason: NotStored,
        response: &mut Response<UpstreamBody>,
        received: Now,
    ) {
        let kind = ContentKind::from_headers(response.headers());
        record_reason(self, reason, response.status(), response.headers(), kind, received);
        follow_uncached(&self.context, &self.key, &self.forward, response, kind);
    }

    /// Delivers a shield's response of unknown age to the leader only. The next one may have a known
    /// age, so later requests still share fetches.
    pub(super) fn deliver_unknown_age(&self, response: Response<UpstreamBody>, received: Now) {
        let Self { context, key, .. } = self;
        let reason = NotStored::UnknownAge;
        context.core.edge.not_stored.record_reason(key, reason, received.mono);
        record_not_stored(context, reason);
        self.complete_private(response, Some(reason));
    }

    /// Gives a cached body with the uncacheable headers of a 304 to the leader only.
    pub(super) fn deliver_validated(
        &self,
        personal: CacheObject,
        provenance: Provenance,
        reason: NotStored,
        received: Now,
    ) {
        let Self { context, key, leader, .. } = self;
        let headers = personal.head().headers.to_map();
        let kind = ContentKind::from_headers(&headers);
        record_reason(self, reason, personal.head().status, &headers, kind, received);
        record_detail(context, refine_reason(context, reason, &headers));
        context.core.edge.collapse.mark_uncacheable(key, received.mono);
        leader.flight.complete(FetchResult::ValidatedForLeader(personal, provenance));
    }
}

fn record_reason(
    fetch: &Fetch,
    reason: NotStored,
    status: StatusCode,
    headers: &HeaderMap,
    kind: ContentKind,
    received: Now,
) {
    let had_cookies = has_header(&fetch.context.client.headers, &header::COOKIE);
    let is_lasting = !matches!(reason.classify(), Obstacle::Transfer | Obstacle::Upstream);
    let is_for_all = !had_cookies || reason.classify() == Obstacle::NoTtl;
    if is_lasting && is_for_all && !status.is_server_error() {
        fetch.context.core.edge.store.forget_removal(fetch.key.as_str());
    }
    let entry = NotStoredEntry {
        reason,
        source: find_source(reason, headers, &fetch.context.site.policy),
        at: received.mono,
        status: Some(status),
        kind: Some(kind),
        had_cookies,
        had_session: had_cookies
            && list_cookies(&fetch.context.client.headers).any(|it| is_session_cookie(it.name)),
        may_strip_cookies: reason == NotStored::SetCookie
            && headers.contains_key(header::SET_COOKIE)
            && judge_set_cookies(&fetch.context, headers),
        is_no_cache_redirect: is_redirect(status)
            && CacheControl::from_headers(headers).no_cache.is_unqualified(),
        location: is_redirect(status)
            .then(|| read_location(fetch, reason, headers))
            .flatten()
            .map(Arc::from),
    };
    fetch.context.core.edge.not_stored.record(&fetch.key, entry);
}

/// The header that has forbidden caching, if one has.
fn find_source(reason: NotStored, headers: &HeaderMap, policy: &Policy) -> Option<DirectiveSource> {
    if !matches!(reason, NotStored::NoStore | NotStored::Private) {
        return None;
    }
    // Most responses have only this one, and need no parsing.
    if !has_header(headers, &CDN_CACHE_CONTROL) && !has_header(headers, &SURROGATE_CONTROL) {
        return Some(DirectiveSource::CacheControl);
    }
    match EffectiveDirectives::from_headers(headers, policy).source {
        DirectiveSource::Surrogate if reason == NotStored::Private => {
            Some(DirectiveSource::CacheControl)
        }
        source => Some(source),
    }
}

/// As much of `Location` as reports may show. The redirect of one client may have a secret.
fn read_location(fetch: &Fetch, reason: NotStored, headers: &HeaderMap) -> Option<String> {
    let location = read_link_header(headers.get(header::LOCATION)?);
    if location.len() > MAX_LOCATION || !fetch.context.identity().is_empty() {
        return None;
    }
    if matches!(reason.classify(), Obstacle::Status | Obstacle::NoTtl) {
        return Some(location);
    }
    location.split(['?', ';', '#']).next().map(str::to_owned) // top lists have its path anyway
}
