//! Applies the configuration of a site to a request: the matching rules, the cache key, and the
//! decision about the store. Requests and `explain` use the same functions.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method, Uri, header};
use meridian_config::control_loss::ControlLoss;
use meridian_config::loopback::is_address;
use meridian_config::query::Query;
use meridian_edge_access::target::Asked;
use meridian_edge_rules::coding::is_told_apart;
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup, decide, decide_doubting};
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::freshness::LifetimeSource;
use meridian_edge_rules::last_resort;
use meridian_edge_rules::storable::NotStorable;
use meridian_edge_rules::stored::{DraftHead, StoredHead};
use meridian_edge_rules::time::Now;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::functions::cache_options::CacheOptions;
use crate::http::host;
use crate::http::signed::keeps_codings;
use crate::http::unkeyed_input::Replaced;
use crate::purge::seen_as::SeenAs;
use crate::site::Site;
use crate::site::rules::guards::Guards;
use crate::site::rules::{Matched, OfResponse, Seen};
use crate::site::visitor::Visitor;
use crate::store::Stored;
use crate::store::header_lines::{Fields as _, HeaderLines, opened};
use crate::store::key::{Parts, resource, spelled, widen_to_path, write_key_with};
use crate::upstream::s3::object_path::fold_path;

/// The rules of `site` that match a request, before the response is known.
pub(crate) fn matched(
    site: &Site,
    method: &Method,
    target: &Uri,
    fields: &HeaderMap,
    visitor: &Visitor,
) -> Matched {
    if site.rules.is_empty() {
        return Matched::NONE;
    }
    site.rules.matched(&seen(method, target, &spelled(target.path()), fields, visitor))
}

/// The rules for what protects the site, given those that match.
pub(crate) fn guards(
    site: &Site,
    matched: Matched,
    method: &Method,
    target: &Uri,
    fields: &HeaderMap,
    visitor: &Visitor,
) -> Guards {
    let path = spelled(target.path());
    site.rules.guards(&seen(method, target, &path, fields, visitor), matched, Replaced::by(fields))
}

fn seen<'a>(
    method: &'a Method,
    target: &'a Uri,
    path: &'a str,
    headers: &'a HeaderMap,
    visitor: &'a Visitor,
) -> Seen<'a> {
    Seen {
        method,
        host: host::host(target, headers),
        path,
        query: target.query(),
        headers,
        visitor,
    }
}

/// The rules that match a plain GET for `target`: a purge knows only the URL.
pub(crate) fn matched_by_url(site: &Site, target: &Uri) -> Matched {
    matched(site, &Method::GET, target, &HeaderMap::new(), &Visitor::UNKNOWN)
}

/// Whether any origin of `site` is a bucket.
pub(crate) fn has_bucket(site: &Site) -> bool {
    site.origins.iter().any(|origin| origin.bucket.is_some())
}

/// Whether only buckets serve these requests. They get neither queries nor cookies.
fn is_for_bucket(site: &Site, matched: Matched) -> bool {
    has_bucket(site) && site.origins_for(matched).iter().all(|origin| origin.bucket.is_some())
}

/// The query parameters that are part of the key.
pub(crate) fn query(site: &Site, matched: Matched) -> &Query {
    let ruled = if matched.is_empty() { None } else { site.rules.query(matched) };
    ruled.unwrap_or(&site.query)
}

/// Writes the key of a request.
pub(crate) fn write_key(
    into: &mut String,
    site: &Site,
    scheme: &str,
    target: &Uri,
    fields: &HeaderMap,
    matched: Matched,
) {
    let host = if site.preserve_host { host::authority(target, fields) } else { None };
    write_key_at(into, site, scheme, host, target, fields, matched);
}

/// The same for a known host, which is used only if keys contain the host.
pub(crate) fn write_key_at(
    into: &mut String,
    site: &Site,
    scheme: &str,
    host: Option<&str>,
    target: &Uri,
    fields: &HeaderMap,
    matched: Matched,
) {
    let parts = Parts {
        site: &site.name,
        scheme,
        host: host.filter(|_| site.preserve_host),
        path: target.path(),
        query: target.query(),
    };
    if !is_for_bucket(site, matched) {
        return write_parts(into, site, &parts, None, fields, matched);
    }
    let written = spelled(parts.path);
    let path = &*fold_path(&written);
    // Rules may treat the spellings differently, so those then share purges, but no response.
    let spelling = Some(&*written).filter(|written| *written != path && !site.rules.is_empty());
    write_parts(into, site, &Parts { path, query: None, ..parts }, spelling, fields, matched);
}

/// The keys that a purge of `target` covers. A purge does not know whether a request went to a bucket.
pub(crate) fn list_purge_keys(site: &Site, host: Option<&str>, target: &Uri) -> Vec<String> {
    let (host, matched) = (host.filter(|_| site.preserve_host), matched_by_url(site, target));
    let format_key = |path: &str, query: Option<&str>| {
        let (mut key, parts) =
            (String::new(), Parts { site: &site.name, scheme: "http", host, path, query });
        write_parts(&mut key, site, &parts, None, &HeaderMap::new(), matched);
        key
    };
    let mut keys = vec![format_key(target.path(), target.query())];
    keys.extend(has_bucket(site).then(|| format_key(&fold_path(&spelled(target.path())), None)));
    if site.function.is_some() {
        keys.extend(keys.clone().iter().map(|key| widen_to_path(key)));
    }
    keys.dedup();
    keys
}

fn write_parts(
    into: &mut String,
    site: &Site,
    parts: &Parts<'_>,
    spelling: Option<&str>,
    fields: &HeaderMap,
    matched: Matched,
) {
    write_key_with(into, parts, query(site, matched), |into| {
        if let Some(spelling) = spelling {
            into.push_str(";path=");
            into.extend(utf8_percent_encode(spelling, NON_ALPHANUMERIC));
        }
        if !matched.is_empty() {
            site.rules.write_key(into, matched, fields);
        }
        site.auth.write_key(into, fields);
    });
}

/// What a rule can say of a request for `target`. `path` is that of the target, normalised.
pub(crate) fn asked<'a>(
    scheme: &'a str,
    target: &'a Uri,
    path: &'a str,
    fields: &'a HeaderMap,
) -> Asked<'a> {
    let host = host::authority(target, fields).unwrap_or_default();
    Asked { scheme, host, path, query: target.query() }
}

/// The target by which key and origin know a request, and where its client sees the response. `None`: no rule
/// rewrites it. The rules for what is stored are those that match the new target.
pub(crate) fn rewritten(
    site: &Site,
    matched: Matched,
    scheme: &str,
    target: &Uri,
    fields: &HeaderMap,
    seen_as: Option<&SeenAs>,
) -> Option<(Uri, Arc<SeenAs>)> {
    let to = site.rewrite(matched)?.target(&asked(scheme, target, &spelled(target.path()), fields));
    let mut parts = target.clone().into_parts();
    parts.path_and_query = Some(to.parse().ok()?);
    let to = Uri::from_parts(parts).ok()?;
    let seen_as = SeenAs::at(&place(site, scheme, target, fields), seen_as);
    (to != *target).then_some((to, seen_as))
}

/// The path and query by which purges know `target`.
pub(crate) fn place(site: &Site, scheme: &str, target: &Uri, fields: &HeaderMap) -> String {
    let (mut key, by_url) = (String::new(), matched_by_url(site, target));
    write_key_at(&mut key, site, scheme, None, target, fields, by_url);
    resource(&key).target.to_owned()
}

/// The host that seeds mean with a URL at `authority`. An address or a path names no host, and means the one that
/// most visitors use. `site_host` is that of the edge's `site_url`.
pub(crate) fn meant_host<'h>(
    site: &'h Site,
    authority: Option<&'h str>,
    site_host: Option<&'h str>,
) -> Option<&'h str> {
    let usual = site.default_host.as_deref().or(site_host).or_else(|| site.first_host());
    let named = authority.filter(|authority| !is_address(authority));
    named
        .or(usual
            .filter(|_| site.preserve_host && (site.config.default || site.default_host.is_some())))
        .or(authority)
}

/// How to answer a request, given the stored response and the age of the purge state.
pub(crate) fn decision(
    site: &Site,
    matched: Matched,
    request: &RequestView<'_>,
    found: Lookup<Stored>,
    now: Now,
) -> Decision<Stored> {
    let lost = site.lost(matched, now.mono);
    if lost != Some(ControlLoss::FailClosed) && !site.rules.bypasses(matched) {
        return match lost {
            Some(ControlLoss::Revalidate) => decide_doubting(request, found, &site.policy, now),
            Some(ControlLoss::ServeStale | ControlLoss::FailClosed) | None => {
                decide(request, found, &site.policy, now)
            }
        };
    }
    match decide(request, Lookup::UriMiss, &site.policy, now) {
        Decision::Forward(Forward { why: Fwd::UriMiss, validate, stale, .. }) => {
            Decision::Forward(Forward { why: Fwd::Bypass, validate, stale, store: false })
        }
        other => other, // depends on the method, or on only-if-cached
    }
}

/// The head to store for a response, if the response may be stored, with the effects of the rules.
pub(crate) fn stored_head(
    site: &Site,
    matched: Matched,
    request: &RequestView<'_>,
    response: &ResponseView<'_>,
    times: &Exchange,
) -> Result<StoredHead, NotStorable> {
    let draft = build_head(site, matched, request, response, times, None, false)?;
    Ok(draft.finish(|| response.headers.clone()))
}

/// Like [`stored_head`]. For `keeps_unusable`, see [`DraftHead::build`].
pub(crate) fn build_head(
    site: &Site,
    matched: Matched,
    request: &RequestView<'_>,
    response: &ResponseView<'_>,
    times: &Exchange,
    options: Option<&CacheOptions>,
    keeps_unusable: bool,
) -> Result<DraftHead, NotStorable> {
    // The request kept the client's own `Accept-Encoding`, but the response does not vary by it.
    if keeps_codings(request.headers) && !is_told_apart(request.headers, response.headers) {
        return Err(NotStorable::Coding);
    }
    let mut head = if matched.is_empty() && options.is_none() {
        DraftHead::build(request, response, &site.policy, times, keeps_unusable)?
    } else {
        let fields = response.headers;
        let mut said = site.rules.of_response(matched, &site.policy, response.status, fields);
        options.inspect(|options| options.apply(response.status, &mut said.policy.ruled));
        let kept = said.kept(fields);
        let view = ResponseView { status: response.status, headers: &kept };
        let draft = DraftHead::build(request, &view, &said.policy, times, keeps_unusable)?;
        let mut head = draft.finish(|| view.headers.clone());
        if let Some(limit) = said.policy.ruled.last_resort.filter(|limit| !limit.is_zero())
            && !site.auth.has_identity(request.headers)
        {
            let may_keep =
                |is_anonymous| last_resort::may_keep(request.headers, is_anonymous, &view);
            if may_keep(is_anonymous(site, matched, request.headers)) {
                head.last_resort = limit.into();
            } else if may_keep(true) && (head.no_cache || head.lifetime.get().is_zero()) {
                return Err(NotStorable::Cookie); // it would replace the public copy, and never be a hit
            }
        }
        amend(&mut head, &said);
        head.map_headers(Some)
    };
    // Applications send personal pages, and personal error pages, without any caching header.
    let may_be_personal = site.config.store_with_cookies == Some(false)
        || is_shared_by_default(&head) && !is_for_bucket(site, matched);
    if may_be_personal && has_personal_cookie(site, matched, request.headers) {
        return Err(NotStorable::Cookie);
    }
    if site.auth.has_identity(request.headers) {
        head.memory_only = true;
    }
    Ok(head)
}

/// Whether other clients would get a response unvalidated only because of the site's defaults.
fn is_shared_by_default(head: &DraftHead) -> bool {
    // Without a lifetime it is validated each time, but it may still replace an error.
    let replaces_errors = head.lifetime_from == LifetimeSource::Unsaid
        && !head.stale_if_error.max(head.stale_if_disconnected).get().is_zero()
        && !head.vary.names().any(|name| *name == header::COOKIE);
    replaces_errors
        || matches!(head.lifetime_from, LifetimeSource::Default | LifetimeSource::Negative)
}

/// Whether nothing in a request identifies its client.
pub(crate) fn is_anonymous(site: &Site, matched: Matched, headers: &HeaderMap) -> bool {
    !has_personal_cookie(site, matched, headers) && !last_resort::has_identity_header(headers)
}

/// For how much longer `stored` is served as a last resort. The current rules decide, so that an operator can
/// extend or end that during an outage.
pub(crate) fn find_last_resort_time(
    site: &Site,
    matched: Matched,
    stored: &Stored,
    now: Now,
) -> Duration {
    let head = stored.head();
    if !head.has_last_resort() || !stored.body().is_whole() {
        return Duration::ZERO;
    }
    let mut headers = opened(head).original_headers();
    headers.extend(stored.surrogate());
    let ruled = site.rules.of_response(matched, &site.policy, head.status, &headers).policy.ruled;
    let limit = ruled.last_resort.filter(|limit| !limit.is_zero());
    limit.map_or(Duration::ZERO, |limit| head.time_left(limit, now))
}

/// Whether a request has a cookie that is neither in the key nor declared harmless.
fn has_personal_cookie(site: &Site, matched: Matched, headers: &HeaderMap) -> bool {
    let mut names = site.rules.unkeyed_cookies(matched, headers);
    names.any(|name| !site.config.is_harmless_cookie(&String::from_utf8_lossy(name)))
}

/// Updates a stored response with a 304, or with a 200 to HEAD. The stored fields are those before
/// any changes by rules; the rules are applied to the result.
pub(crate) fn freshened(
    site: &Site,
    matched: Matched,
    mut before: StoredHead,
    request: &HeaderMap,
    response: &HeaderMap,
    times: &Exchange,
    options: Option<&CacheOptions>,
) -> StoredHead {
    if matched.is_empty() && options.is_none() {
        let head = before.freshened(response, &site.policy, times);
        return head.reselected(request, response, &site.policy);
    }
    let mut together = before.headers.clone();
    for name in response.keys() {
        together.remove(name);
        for value in response.get_all(name) {
            drop(together.try_append(name, value.clone()));
        }
    }
    let mut said = site.rules.of_response(matched, &site.policy, before.status, &together);
    options.inspect(|options| options.apply(before.status, &mut said.policy.ruled));
    let response = &*said.kept(response);
    said.strip(&mut before.headers);
    let head = before.freshened(response, &said.policy, times);
    let mut head = head.reselected(request, response, &said.policy);
    if let Some(limit) = said.policy.ruled.last_resort {
        // The body is public if an anonymous client got it before, or gets it now.
        let is_public = before.has_last_resort() || is_anonymous(site, matched, request);
        let view = ResponseView { status: head.status, headers: &head.headers };
        let get = RequestView { method: &Method::GET, headers: request };
        if !head.authorized
            && !site.auth.has_identity(request)
            && last_resort::may_keep(request, is_public, &view)
            && StoredHead::of(&get, &view, &said.policy, times).is_ok()
        {
            head.last_resort = limit.into();
        }
    }
    amend(&mut head, &said);
    head
}

pub(crate) fn amend(head: &mut StoredHead, said: &OfResponse) {
    if !said.amendment.rules.is_empty() {
        head.headers = HeaderLines::of(&head.headers).to_map(); // stores the original fields
        head.amend(&said.amendment);
    }
}
