//! Finds out why a fetch was needed, and compares its response with the last one for the same path.
//!
//! The result is recorded on the request, where [`crate::state::miss_count`] reads it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{HeaderMap, Response, StatusCode, header};
use meridian_control_wire::traffic::{Cause, OTHER_NAME, PARAMETER, UNCHANGED, is_tracking_input};
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::digest::{Digest, HeadDigest};
use meridian_edge_base::message::event_stream::is_event_stream;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::key_history::RemovalCause;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::last_resort::is_redirect;
use meridian_edge_semantics::storable::{NotStored, Obstacle};
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_upstream::body::UpstreamBody;

use crate::site::fallback_check::remove_cookies;
use crate::site::verdict::predict_head;
use crate::state::miss_count::{add_cookies, find_client_target, record_miss, strip_query};
use crate::state::request_context::RequestContext;
use crate::traffic::findings::MissDetail;
use crate::traffic::inputs::RequestInputs;
use crate::traffic::outcome::Outcome;
use crate::traffic::recent_paths::RecentFetch;
use crate::traffic::set_cookies::{list_needed_cookies, list_set_cookies};
use crate::traffic::tracking::{has_tracking_parameter, is_anonymous_visitor};

/// Max names of needed cookies recorded for one site.
const MAX_KEPT_COOKIES: usize = 32;

// Details of misses.
const NO_TTL: &str = "no-ttl";
/// The request had credentials, and the response has no TTL for anyone.
const CREDENTIALS: &str = "credentials";
/// A static asset has a validator, but no TTL.
const ASSET_WITHOUT_TTL: &str = "asset-no-ttl";
const EVENT_STREAM: &str = "event-stream";
const VARY_COOKIE: &str = "vary-cookie";
/// Cookies kept it out of the cache, and no guest check can pass the site's access control.
const FORWARD_AUTH: &str = "forward-auth";
const ANALYTICS_COOKIES: &str = "analytics-cookies";

/// Records whether the last response for `key` was evicted or purged. Call it before
/// the new one is cached.
pub(super) fn record_removal(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) {
    let store = &context.core.edge.store;
    let miss = match (forward.reason, forward.validate.as_ref().or(forward.stale.as_ref())) {
        (Fwd::UriMiss | Fwd::ForOthers, None) => match store.removal_cause(key.as_str()) {
            Some(RemovalCause::Evicted) => MissDetail::new(Cause::Evicted, ""),
            Some(RemovalCause::Purged) => MissDetail::new(Cause::Purged, ""),
            None => return,
        },
        (Fwd::Stale, Some(old)) if store.purge_state(key.as_str(), old) != PurgeState::Current => {
            MissDetail::new(Cause::Purged, "soft")
        }
        _ => return,
    };
    *context.client.miss.lock() = Some(miss);
}

/// Forgets that cookies kept a response out of the cache. A guest check caches it, so a guest would
/// have had the same miss. Returns whether that is a first request.
pub(super) fn excuse_cookies(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> bool {
    *context.client.miss.lock() = None;
    record_removal(context, key, forward);
    matches!(forward.reason, Fwd::UriMiss | Fwd::ForOthers) && context.client.miss.lock().is_none()
}

/// Corrects a miss that was counted as a first request, before the origin refused its guest check.
pub(super) fn record_refused_check(context: &RequestContext) {
    let RequestContext { core, site, client, .. } = context;
    if core.counters(site).is_some() && site.retired.get().is_none() {
        let miss = MissDetail::new(Cause::NotStored, NotStored::Cookie.token());
        let mut findings = site.traffic.findings.lock();
        findings.refused_checks += 1;
        record_miss(&mut findings, site, client, &miss);
    }
}

/// The details of a miss for an expired response.
#[derive(Clone, Copy)]
struct ExpiryDetails {
    if_changed: &'static str,
    if_unchanged: &'static str,
}

/// Separates the cases that need different settings. It reads the new `head`, because the expired
/// one may be from before such a setting.
fn classify_expiry(context: &RequestContext, head: &StoredHead) -> ExpiryDetails {
    let always = |detail| ExpiryDetails { if_changed: detail, if_unchanged: detail };
    if head.has_ttl() {
        let if_unchanged = if !head.stale_while_revalidate.get().is_zero() {
            "too-stale"
        } else if head.must_revalidate || context.site.policy.stale_max.is_zero() {
            "must-revalidate"
        } else {
            UNCHANGED
        };
        return ExpiryDetails { if_changed: "", if_unchanged };
    }
    let has_identity = !context.identity().is_empty();
    if !head.no_cache && head.lifetime_source == LifetimeSource::Unspecified && !has_identity {
        return always(separate_data(NotStored::NoLifetime, head.kind));
    }
    if is_file_without_ttl(head) {
        return ExpiryDetails { if_changed: NO_TTL, if_unchanged: ASSET_WITHOUT_TTL };
    }
    let headers = &context.client.headers;
    if has_identity && !has_only_analytics(context) {
        let has_login =
            [header::COOKIE, header::AUTHORIZATION].iter().any(|it| headers.contains_key(it));
        return always(if has_login { CREDENTIALS } else { NotStored::IdentityHeader.token() });
    }
    let if_unchanged = match head.lifetime_source {
        _ if head.no_cache => "no-cache",
        LifetimeSource::MaxAge | LifetimeSource::SMaxage => "max-age-0",
        _ => NO_TTL,
    };
    ExpiryDetails { if_changed: NO_TTL, if_unchanged }
}

/// Whether the client has no credentials, and no cookies but those of analytics services.
fn has_only_analytics(context: &RequestContext) -> bool {
    // Check the known identity first, to spare logged-in users a second pass over their cookies.
    context.identity().is_anonymous() && is_anonymous_visitor(&context.client.headers)
}

fn is_file_without_ttl(head: &StoredHead) -> bool {
    head.status == StatusCode::OK
        && !head.has_ttl()
        && !head.validators.is_empty()
        && !head.vary.has_credential()
        && ContentKind::from_headers(&head.headers).is_static_asset()
}

/// Blames the missing TTL, and not the client's cookies, if an asset has none for guests either.
pub(super) fn examine_asset(context: &RequestContext, response: &Response<UpstreamBody>) {
    let RequestContext { core, client, .. } = context;
    let now = core.now();
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    if predict_for_guest(context, response, &times).is_ok_and(|head| is_file_without_ttl(&head))
        && let Some(miss) = client.miss.lock().as_mut().filter(|it| it.cause == Cause::NotStored)
    {
        miss.detail = ASSET_WITHOUT_TTL.into();
    }
}

fn varies_by(response: &HeaderMap, name: &str) -> bool {
    let lines = response.get_all(header::VARY).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|member| member.trim().eq_ignore_ascii_case(name))
}

/// Returns false if the miss already has a more specific cause.
fn record_expiry(context: &RequestContext, detail: &'static str) -> bool {
    let mut miss = context.client.miss.lock();
    let is_vague =
        |miss: &MissDetail| miss.cause == Cause::Expired && ["", NO_TTL].contains(&&*miss.detail);
    if !miss.as_ref().is_none_or(is_vague) {
        return false;
    }
    *miss = Some(MissDetail::new(Cause::Expired, detail));
    true
}

/// Corrects a miss that was recorded as changed. It is counted with the response head, which may be
/// before the body ends.
fn record_equal_body(context: &RequestContext, details: ExpiryDetails) {
    let RequestContext { core, site, client, .. } = context;
    if client.miss.lock().is_some() {
        record_expiry(context, details.if_unchanged);
    } else if core.counters(site).is_some() && site.retired.get().is_none() {
        let mut findings = site.traffic.findings.lock();
        findings.remove_miss(&MissDetail::new(Cause::Expired, details.if_changed));
        let miss = MissDetail::new(Cause::Expired, details.if_unchanged);
        findings.add_miss(&miss, strip_query(&client.target));
    }
}

/// The digest of the response that a fetch replaces, if its body is in memory.
fn hash_expired(context: &RequestContext, key: &CacheKey) -> Option<Digest> {
    let RequestContext { core, client, .. } = context;
    if core.edge.traffic.recent_paths.is_off() {
        return None;
    }
    let variants = core.edge.store.variants(key.as_str());
    let old = variants.iter().rfind(|old| old.head().vary.matches(&client.headers))?;
    let head = HeadDigest::new(old.head().status, &old.head().headers.to_map());
    head.add_body(old.body().chunks(), old.body().len())
}

/// Records that the expired response was unchanged, and now has `head`.
pub(super) fn record_unchanged(context: &RequestContext, reason: Fwd, head: &StoredHead) {
    if reason == Fwd::Stale {
        record_expiry(context, classify_expiry(context, head).if_unchanged);
    }
}

pub(crate) fn record_not_stored(context: &RequestContext, reason: NotStored) {
    record_detail(context, name_reason(context, reason, None));
}

pub(crate) fn record_detail(context: &RequestContext, detail: &'static str) {
    *context.client.miss.lock() = Some(MissDetail::new(Cause::NotStored, detail));
}

/// The detail of a miss in traffic reports. `kind` is that of the response, if it is known.
pub(crate) fn name_reason(
    context: &RequestContext,
    reason: NotStored,
    kind: Option<ContentKind>,
) -> &'static str {
    let detail = kind.map_or(reason.token(), |kind| separate_data(reason, kind));
    // Detect a stream by `Accept`, because a request that is forwarded alone has no response yet.
    let accept = || context.client.headers.get(header::ACCEPT);
    if detail != NO_TTL
        && reason.classify() == Obstacle::NoTtl
        && accept().is_some_and(|types| types == "text/event-stream")
    {
        return EVENT_STREAM;
    }
    if reason == NotStored::Cookie && has_auth_check(context) { FORWARD_AUTH } else { detail }
}

/// Whether an auth service or a certificate may have admitted the request.
pub(super) fn has_auth_check(visit: &RequestContext) -> bool {
    let RequestContext { site, client, .. } = visit;
    let is_rewritten = client.plan.client_targets().is_some() || client.subrequest.is_some();
    let has_service = |index| site.auth.find_service(index).is_some();
    site.client_roots.is_some()
        || !site.auth.is_empty() && (is_rewritten || client.plan.rules().indices().any(has_service))
}

/// Keeps data out of the misses for which reports advise a `default_ttl`.
fn separate_data(reason: NotStored, kind: ContentKind) -> &'static str {
    let is_data = kind == ContentKind::Other && reason == NotStored::NoLifetime;
    if is_data { NO_TTL } else { reason.token() }
}

/// Separates the responses for which a TTL or `harmless_cookies` would only give each visitor a
/// variant.
pub(super) fn refine_reason(
    context: &RequestContext,
    reason: NotStored,
    response: &HeaderMap,
) -> &'static str {
    let request = &context.client.headers;
    if (reason == NotStored::Cookie || reason.classify() == Obstacle::NoTtl)
        && request.contains_key(header::COOKIE)
        && !has_only_analytics(context)
        && varies_by(response, "cookie")
    {
        return VARY_COOKIE;
    }
    // No other reason depends on the kind.
    let kind = (reason == NotStored::NoLifetime).then(|| ContentKind::from_headers(response));
    name_reason(context, reason, kind)
}

/// Decides for all reports whether the cookies of a response may be stripped. One that the
/// application may need is recorded, which withholds that advice.
pub(super) fn judge_set_cookies(context: &RequestContext, response: &HeaderMap) -> bool {
    let all = list_set_cookies(response);
    let needed = list_needed_cookies(response);
    let kept = &mut context.site.traffic.findings.lock().kept_cookies;
    // Some names are random, and must not fill the table.
    let room = MAX_KEPT_COOKIES.saturating_sub(kept.len());
    kept.extend(needed.split_whitespace().take(room).map(str::to_owned));
    needed.is_empty() && !all.split(' ').any(|name| kept.contains(name))
}

/// Compares a response that will be stored with the last one for its path.
pub(super) fn compare_stored(
    context: &RequestContext,
    key: &CacheKey,
    reason: Fwd,
    head: &StoredHead,
    body: &mut UpstreamBody,
) {
    let expiry = (reason == Fwd::Stale).then(|| classify_expiry(context, head));
    let mut expiry = expiry.filter(|expiry| record_expiry(context, expiry.if_changed));
    let digest = HeadDigest::new(head.status, &head.headers);
    // The last fetch of the path may have had another query, so prefer the expired response itself.
    if let Some(details) = expiry
        && let Some(expired) = hash_expired(context, key)
    {
        expiry = None;
        let context = context.clone();
        body.on_digest(digest, move |new| {
            if expired.is_equal(new) == Some(true) {
                record_equal_body(&context, details);
            }
        });
    }
    let Some((entry, previous)) = record_fetch(context, key, head, digest) else { return };
    let names = previous.map(|it| it.inputs.describe_difference(&entry.inputs)).unwrap_or_default();
    let cause = match reason {
        _ if names.is_empty() => None,
        Fwd::UriMiss | Fwd::ForOthers if names.contains(PARAMETER) || names == OTHER_NAME => {
            Some(Cause::Query)
        }
        Fwd::UriMiss | Fwd::ForOthers | Fwd::VaryMiss => Some(Cause::Variant),
        _ => None,
    };
    if let Some(cause) = cause {
        context.client.miss.lock().get_or_insert_with(|| MissDetail::new(cause, names.clone()));
    }
    // A redirect repeats the query, which does not show that the origin uses a click id.
    if is_redirect(head.status) && has_tracking_parameter(key.as_str()) {
        return;
    }
    let earlier = previous.and_then(|previous| previous.digest);
    compare_bodies(context, body, digest, entry, earlier, move |context, is_equal| {
        if !is_equal && names.split(' ').all(is_tracking_input) {
            record_difference(context, &names);
        } else if let Some(expiry) = expiry.filter(|_| is_equal && names.is_empty()) {
            record_equal_body(context, expiry);
        }
    });
}

/// Records why a response is not stored.
pub(super) fn examine_unstored(
    context: &RequestContext,
    key: &CacheKey,
    forwarded: Fwd,
    reason: NotStored,
    response: &Response<UpstreamBody>,
    times: &ExchangeTimes,
) {
    let RequestContext { site, client, .. } = context;
    if is_event_stream(response.headers()) {
        return record_detail(context, EVENT_STREAM);
    }
    if reason == NotStored::SetCookie {
        let names = list_set_cookies(response.headers());
        *client.miss.lock() = Some(MissDetail::new(Cause::NotStored, names));
        return;
    }
    if is_due_to_analytics(context, key, forwarded, reason, response) {
        add_cookies(&mut site.traffic.findings.lock(), list_cookies(&client.headers));
        return record_detail(context, ANALYTICS_COOKIES);
    }
    let detail = refine_reason(context, reason, response.headers());
    // Do not blame the cookie if a guest would get no TTL either: declaring it harmless would not
    // help.
    let has_no_ttl = reason == NotStored::Cookie
        && detail != VARY_COOKIE
        && predict_for_guest(context, response, times).is_ok_and(|head| head.needs_own_fetch());
    record_detail(context, if has_no_ttl { CREDENTIALS } else { detail });
}

fn predict_for_guest(
    context: &RequestContext,
    response: &Response<UpstreamBody>,
    times: &ExchangeTimes,
) -> Result<StoredHead, NotStored> {
    let RequestContext { site, client, .. } = context;
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let guest = &remove_cookies(&client.headers);
    predict_head(site, client.plan.rules(), &client.target, guest, &view, times)
}

/// Whether the origin forbids caching a public URL for a visitor with only analytics cookies. Some
/// applications take any cookie for a login.
fn is_due_to_analytics(
    context: &RequestContext,
    key: &CacheKey,
    forwarded: Fwd,
    reason: NotStored,
    response: &Response<UpstreamBody>,
) -> bool {
    let headers = &context.client.headers;
    let is_same_url = |names: String| !names.contains(PARAMETER) && !names.contains(OTHER_NAME);
    matches!(reason, NotStored::Private | NotStored::NoStore)
        && response.status().is_success()
        && list_cookies(headers).next().is_some()
        && has_only_analytics(context)
        && (forwarded == Fwd::VaryMiss
            || compare_inputs(context, key, response).is_some_and(is_same_url))
}

/// The inputs in which `key` differs from the last cacheable fetch of its path.
fn compare_inputs(
    context: &RequestContext,
    key: &CacheKey,
    response: &Response<UpstreamBody>,
) -> Option<String> {
    let digest = HeadDigest::new(response.status(), response.headers());
    let (path, inputs) = split_key(context, key, digest);
    Some(context.core.edge.traffic.recent_paths.find_inputs(path)?.describe_difference(&inputs))
}

/// The hash under which comparable fetches are remembered, and the inputs of `key`.
fn split_key(context: &RequestContext, key: &CacheKey, digest: HeadDigest) -> (u64, RequestInputs) {
    let (hash, inputs) = RequestInputs::split_key(key.as_str());
    (hash ^ digest.coding ^ context.site.traffic.path_salt.load(Ordering::Relaxed), inputs)
}

/// Records this as the latest fetch of its path. Returns its entry and the previous one.
fn record_fetch(
    context: &RequestContext,
    key: &CacheKey,
    head: &StoredHead,
    digest: HeadDigest,
) -> Option<(RecentFetch, Option<RecentFetch>)> {
    let RequestContext { core, client, .. } = context;
    let paths = &core.edge.traffic.recent_paths;
    // Only the client's own edge compares, and only what cost an origin request.
    if client.is_from_peer() || client.owner_outcome.lock().is_some_and(Outcome::is_hit) {
        return None;
    }
    // Responses for a signed-in user do not show what all clients could share.
    if paths.is_off() || client.has_http_auth() || context.identity().has_auth_user() {
        return None;
    }
    if context.site.retired.get().is_some() {
        return None;
    }
    let (path, mut inputs) = split_key(context, key, digest);
    inputs.add_headers(head.vary.names(), &client.headers);
    let entry = RecentFetch { path, inputs, digest: None };
    Some((entry, paths.replace(&entry)))
}

/// Once the body is complete, records its digest and reports whether it equals the `earlier` one.
fn compare_bodies(
    context: &RequestContext,
    body: &mut UpstreamBody,
    head: HeadDigest,
    entry: RecentFetch,
    earlier: Option<Digest>,
    report: impl FnOnce(&RequestContext, bool) + Send + Sync + 'static,
) {
    let RequestContext { core, site, client, .. } = context;
    let core = Arc::clone(core);
    let site = Arc::clone(site);
    let client = Arc::clone(client);
    let context = RequestContext { core, site, client, withheld: Default::default() };
    body.on_digest(head, move |digest| {
        context.core.edge.traffic.recent_paths.set_digest(&entry, digest);
        if let Some(is_equal) = earlier.and_then(|earlier| earlier.is_equal(digest)) {
            report(&context, is_equal);
        }
    });
}

/// Records that analytics `inputs` may have changed a response.
fn record_difference(context: &RequestContext, inputs: &str) {
    let RequestContext { site, client, .. } = context;
    // Omit the URL of a function's request, which cannot be repeated without the function, and that
    // of a private page, whose path may be a credential.
    let is_repeatable =
        client.subrequest.is_none() && !site.rules.overrides_no_store(client.plan.rules());
    let authority = client.authority.as_deref().filter(|_| is_repeatable);
    site.traffic.findings.lock().add_differing(inputs, || {
        Some(format!("{}://{}{}", client.scheme, authority?, find_client_target(client)))
    });
}
