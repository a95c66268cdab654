//! Predicts the response to a GET for one URL while no origin is reachable. It uses the same
//! decisions as a real request.

use std::time::Duration;

use http::{HeaderMap, Method, Uri, header};
use meridian_config::control_loss::ControlLoss;
use meridian_config::site_rule::{ResponseKind, SiteRule};
use meridian_control_wire::outage::{Fix, FixDetail, Reason, Sharing, Verdict};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::links::read_link_header;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::cache_object::split_outage_copy;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::key_history::RemovalCause;
use meridian_edge_cache::store::not_stored::NotStoredEntry;
use meridian_edge_proxy::site::fallback_check::{
    follows_last_resort_rules, remove_cookies, select_fallback,
};
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::slices::has_all_slices;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::negotiation::NEGOTIATION_HEADERS;
use meridian_edge_proxy::traffic::targets::is_html_page;
use meridian_edge_proxy::traffic::tracking::has_tracking_parameter;
use meridian_edge_semantics::coding::can_decode;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::{Decision, Lookup};
use meridian_edge_semantics::fallback::FallbackPermit;
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::identity::Credentials as _;
use meridian_edge_semantics::last_resort::{is_last_resort_status, is_redirect};
use meridian_edge_semantics::storable::{NotStored, Obstacle};
use meridian_edge_semantics::time::Now;
use meridian_edge_site::evaluate;
use meridian_edge_site::identity::Requester;

use crate::admin::outage::assets::resolve_location;
use crate::admin::outage::tiers::add_tiers;
use crate::admin::resolve::{
    ProbeRequest, ResolvedUrl, describe_outage, is_keyed_by_cookie, read_from_disk, resolve_url,
};

pub(super) fn failure_verdict(reason: Reason, fix: Option<Fix>) -> Verdict {
    Verdict { seconds_left: Some(0), reason, fix, ..Verdict::default() }
}

/// The edge answers without its cache or an origin.
pub(super) fn rule_verdict() -> Verdict {
    Verdict { survives: true, reason: Reason::Rule, ..Verdict::default() }
}

/// Removes a fix that would save only one value of a click id.
pub(super) fn blame_tracking(verdict: Verdict, key: &str) -> Verdict {
    let has_fix = verdict.fix.is_some() || verdict.reason == Reason::Redirect;
    if verdict.survives || !has_fix || !has_tracking_parameter(key) {
        return verdict;
    }
    Verdict { fix: None, reason: Reason::TrackingParameter, ..verdict }
}

fn survival_verdict(reason: Reason, remaining: Duration, fix: Option<Fix>) -> Verdict {
    // Round up, since 0 means that the URL fails.
    let seconds_left = Some(remaining.as_secs() + u64::from(remaining.subsec_nanos() > 0));
    Verdict { survives: true, seconds_left, reason, fix, ..Verdict::default() }
}

/// Finds the cached responses for a GET, in memory or on disk. An error is the reason of a verdict.
pub(super) async fn resolve_get<'s>(
    edge: &Edge,
    sites: &'s Sites,
    site: &'s Site,
    target: Uri,
    mut headers: HeaderMap,
) -> Result<(ResolvedUrl<'s>, ProbeRequest), Reason> {
    if target.host().is_none()
        && !site.config.default
        && let Some(Ok(host)) = site.first_host().map(str::parse)
    {
        headers.entry(header::HOST).or_insert(host);
    }
    let mut probe = ProbeRequest { url: String::new(), target, headers, function_key: None };
    let mut resolved = resolve_url(edge, sites, site, &mut probe).await.ok_or(Reason::Function)?;
    if resolved.variants.is_empty()
        && let Some(loaded) = read_from_disk(edge, resolved.site, &resolved.key).await
    {
        resolved.variants = loaded.variants;
    }
    Ok((resolved, probe))
}

/// Returns the verdict for a URL, and the cached response if it is an HTML page that survives the
/// outage. `any_variant`: ignore `Vary`, except for cookies and other credentials.
pub(in crate::admin) fn judge_url(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    any_variant: bool,
) -> (Verdict, Option<CacheObject>) {
    let now = edge.clock.now();
    if let Some(verdict) = judge_rules(resolved, probe, now) {
        return complete_verdict(edge, resolved, probe, verdict, None);
    }
    let (own, stored) = if any_variant {
        judge_best_variant(edge, resolved, probe, now)
    } else {
        judge_own_variant(edge, resolved, &probe.headers, now)
    };
    let (mut own, mut page) = complete_verdict(edge, resolved, probe, own, stored);
    // As for a real request, the copy that anonymous clients get comes next.
    let same_key = probe.headers.contains_key(header::COOKIE).then_some(resolved);
    for other in same_key.into_iter().chain(resolved.cookieless.as_deref()) {
        let (copy, stored) = judge_anonymous_copy(edge, other, probe, any_variant, now);
        let (copy, copied_page) = complete_verdict(edge, other, probe, copy, stored);
        let has_other_key = other.key != resolved.key;
        if own.survives {
            own.seconds_left = own.seconds_left.max(copy.seconds_left);
        } else if copy.survives || has_other_key && !own.fix_detail.is_immediate {
            own = copy;
            page = copied_page;
        } else if own.reason == Reason::Variant {
            own.fix = copy.fix;
            own.fix_detail = copy.fix_detail;
        }
    }
    for other in [resolved].into_iter().chain(resolved.cookieless.as_deref()) {
        let Some((verdict, copy)) = judge_outage_copy(edge, other, probe, now) else { continue };
        if !own.survives {
            return complete_verdict(edge, other, probe, verdict, Some(copy));
        }
        own.seconds_left = own.seconds_left.max(verdict.seconds_left);
        own.varies_by.clear();
    }
    (own, page)
}

/// `None`: the URL has no outage copy that this client would get.
fn judge_outage_copy(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    now: Now,
) -> Option<(Verdict, CacheObject)> {
    let ResolvedUrl { site, matched, key, variants, .. } = resolved;
    let copy = edge.store.usable_view(key, split_outage_copy(variants).1?, now)?;
    // Check the encoding only with `Accept-Encoding`: a request without it stands for a browser's.
    if probe.headers.contains_key(header::ACCEPT_ENCODING)
        && !can_decode(&probe.headers, &copy.head().headers.to_map())
    {
        return None;
    }
    let case = describe_outage(edge, site, *matched, &probe.headers, &copy, now);
    let remaining = case.find_time_left(FallbackPermit::LastResort);
    (!remaining.is_zero()).then(|| (survival_verdict(Reason::LastResort, remaining, None), copy))
}

/// Adds what reports need to the `verdict` on `stored`.
fn complete_verdict(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    mut verdict: Verdict,
    stored: Option<CacheObject>,
) -> (Verdict, Option<CacheObject>) {
    // Look for the reason why no anonymous variant exists, which those for cookies may hide.
    if verdict.fix.is_some()
        && stored.as_ref().is_some_and(|stored| !stored.head().may_be_last_resort())
    {
        let absence = explain_absence(edge, resolved);
        if absence.reason == Reason::SetCookie {
            verdict =
                if verdict.survives { Verdict { fix: absence.fix, ..verdict } } else { absence };
        }
    }
    // A seed has no cookies, so it would fill another key.
    if verdict.fix == Some(Fix::Seed) && is_keyed_by_cookie(edge, resolved, probe) {
        verdict.fix = None;
        if !verdict.survives {
            verdict.reason = Reason::CookieRule;
        }
    }
    let head = stored.as_ref().or(resolved.variants.last()).map(|stored| stored.head());
    verdict.is_html = head.and_then(|head| is_html_page(head.status, &head.headers.to_map()));
    verdict.is_file =
        verdict.is_html == Some(false) && head.is_some_and(|head| head.status.is_success());
    verdict.is_page = verdict.survives && stored.is_some() && verdict.is_html == Some(true);
    if verdict.fix.is_some() || verdict.reason == Reason::Redirect {
        verdict.fix_detail = describe_fix(edge, resolved, probe, stored.as_ref());
    }
    if let Some(stored) = stored.as_ref().filter(|_| verdict.survives) {
        let names = stored.head().vary.names().filter(|name| NEGOTIATION_HEADERS.contains(name));
        verdict.varies_by = names.map(ToString::to_string).collect();
    }
    // The redirect of one user may contain a secret.
    if verdict.survives || stored.as_ref().is_none_or(|stored| !stored.head().is_personal()) {
        verdict.location = find_location(edge, resolved, stored.as_ref());
    }
    let verdict = add_tiers(edge, resolved, stored.as_ref(), verdict);
    let page = stored.filter(|_| verdict.is_page);
    (verdict, page)
}

fn find_location(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    stored: Option<&CacheObject>,
) -> Option<String> {
    let ResolvedUrl { site, routing, key, .. } = resolved;
    let resolve = |location: &str| resolve_location(edge, site, &routing.client_url, key, location);
    if let Some(location) = &routing.redirected_to {
        return resolve(location);
    }
    if stored.is_none() && resolved.find_rule_decision().is_none() {
        let of_anonymous = || edge.not_stored.find_anonymous(&key.as_str().into())?.location;
        return resolve(&find_not_stored(edge, key)?.location.or_else(of_anonymous)?);
    }
    let headers =
        stored.filter(|stored| is_redirect(stored.head().status))?.head().headers.to_map();
    resolve(&read_link_header(headers.get(header::LOCATION)?))
}

fn judge_best_variant(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    now: Now,
) -> (Verdict, Option<CacheObject>) {
    let ResolvedUrl { key, variants, .. } = resolved;
    let usable = split_outage_copy(variants)
        .0
        .iter()
        .filter_map(|stored| edge.store.usable_view(key, stored, now));
    let has_cookies = probe.headers.contains_key(header::COOKIE);
    let (fitting, others): (Vec<_>, Vec<_>) =
        usable.partition(|stored| !has_cookies || fits_any_cookies(stored));
    if fitting.is_empty() && !others.is_empty() {
        return (failure_verdict(Reason::Variant, None), None);
    }
    let judge = |stored: CacheObject| {
        let verdict = judge_response(edge, resolved, &probe.headers, &stored, now);
        // The variant of one session serves no other client.
        if verdict.survives && stored.head().vary.has_credential() {
            let absence = explain_absence(edge, resolved);
            let reason = if absence.reason == Reason::SetCookie {
                Reason::SetCookie
            } else {
                Reason::Variant
            };
            return (failure_verdict(reason, absence.fix), None);
        }
        (verdict, Some(stored))
    };
    let judged = fitting.into_iter().map(judge);
    let best = judged.max_by_key(|(verdict, stored)| (verdict.seconds_left, stored.is_some()));
    best.unwrap_or_else(|| (explain_absence(edge, resolved), None))
}

fn judge_own_variant(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    headers: &HeaderMap,
    now: Now,
) -> (Verdict, Option<CacheObject>) {
    let ResolvedUrl { key, variants, .. } = resolved;
    match select_fallback(&edge.store, key, variants, headers, now) {
        Lookup::Found(stored) => {
            (judge_response(edge, resolved, headers, &stored, now), Some(stored))
        }
        Lookup::VaryMiss => (failure_verdict(Reason::Variant, None), None),
        Lookup::UriMiss => (explain_absence(edge, resolved), None),
    }
}

/// What a client with cookies gets of the response for anonymous clients.
fn judge_anonymous_copy(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    any_variant: bool,
    now: Now,
) -> (Verdict, Option<CacheObject>) {
    let (variants, _) = split_outage_copy(&resolved.variants);
    let mut selecting = variants.iter().map(|stored| stored.head().vary.to_headers().0);
    let anonymous = selecting.rfind(|headers| !headers.contains_key(header::COOKIE));
    let Some(anonymous) = anonymous else { return (explain_absence(edge, resolved), None) };
    let headers = if any_variant { anonymous } else { remove_cookies(&probe.headers) };
    let (verdict, stored) = judge_own_variant(edge, resolved, &headers, now);
    let Some(copy) = stored.as_ref().filter(|_| verdict.survives) else { return (verdict, stored) };
    let mut case =
        describe_outage(edge, resolved.site, resolved.matched, &probe.headers, copy, now);
    case.client = case.client.with_other_variant();
    let remaining = case.find_time_left(FallbackPermit::LastResort);
    if remaining.is_zero() {
        return (failure_verdict(Reason::Variant, verdict.fix), stored);
    }
    (survival_verdict(Reason::LastResort, remaining, Some(Fix::LastResort)), stored)
}

fn fits_any_cookies(stored: &CacheObject) -> bool {
    stored.head().vary.names().all(|name| *name != header::COOKIE)
}

/// The verdict for a request that does not use the cache. `None` if it does.
fn judge_rules(resolved: &ResolvedUrl<'_>, probe: &ProbeRequest, now: Now) -> Option<Verdict> {
    let ResolvedUrl { site, matched, function, .. } = resolved;
    let fetches = function.as_ref().map(|function| function.fetched.as_ref().map(Vec::len));
    let decision = resolved.find_rule_decision();
    if decision == Some("respond") && resolved.find_fixed_status() >= Some(500) {
        Some(failure_verdict(Reason::RuleError, None))
    } else if decision.is_some() || fetches == Some(Some(0)) {
        Some(rule_verdict())
    } else if fetches.is_some_and(|count| count != Some(1)) {
        Some(failure_verdict(Reason::Function, None))
    } else if site.rules.bypasses(*matched) || Destination::resolve(&probe.target).is_ambiguous() {
        Some(failure_verdict(Reason::Bypass, None))
    } else {
        (site.control_loss(*matched, now.mono) == Some(ControlLoss::FailClosed))
            .then(|| failure_verdict(Reason::ControlLoss, None))
    }
}

fn judge_response(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    headers: &HeaderMap,
    stored: &CacheObject,
    now: Now,
) -> Verdict {
    let ResolvedUrl { site, matched, .. } = resolved;
    let head = stored.head();
    if head.status.is_server_error() {
        return failure_verdict(Reason::ErrorStatus, None);
    }
    if stored.is_withdrawn() {
        return failure_verdict(Reason::Withdrawn, None);
    }
    if !stored.body().is_complete() && !has_all_slices(edge, stored) {
        return failure_verdict(Reason::Partial, Some(Fix::Seed));
    }
    let case = describe_outage(edge, resolved.site, resolved.matched, headers, stored, now);
    let stale_time = case.find_time_left(FallbackPermit::Stale);
    let outage_time = stale_time.max(case.find_time_left(FallbackPermit::LastResort));
    let client = &Requester::new(site, *matched, headers);
    let (reason, remaining) =
        match evaluate::decide_cache(client, &Method::GET, Lookup::Found(stored.clone()), now) {
            Decision::Serve { ttl, .. } => {
                let limit = head.stale_while_revalidate.get().min(site.policy.stale_max);
                let reason = if ttl > 0 { Reason::Fresh } else { Reason::Stale };
                (reason, outage_time.max(head.time_left(limit, now)))
            }
            Decision::Forward(forward) if forward.stale.is_some() => {
                (if stale_time.is_zero() { Reason::LastResort } else { Reason::Stale }, outage_time)
            }
            Decision::Forward(_) | Decision::Unsatisfiable => (Reason::Expired, Duration::ZERO),
        };
    if remaining.is_zero() && edge.store.tombstones.has_notice(stored.key(), head) {
        return failure_verdict(Reason::Withdrawn, None);
    }
    let is_fresh = reason == Reason::Fresh;
    // Neither a request nor a seed replaces a fresh response.
    let mut fix = suggest_fix(resolved, stored);
    // Suggest no fix for a user's data request: no rule gives a user a guest's data.
    fix.take_if(|_| head.kind == ContentKind::Other && !client.is_guest(&site.policy));
    let needs_purge = fix.take_if(|fix| is_fresh && *fix == Fix::Seed).is_some();
    if remaining.is_zero() {
        return failure_verdict(explain_expiry(stored), fix);
    }
    let fresh_seconds = if is_fresh { head.ttl(now).unsigned_abs() } else { 0 };
    let sharing = Sharing { fresh_seconds, ..Sharing::default() };
    let fix_detail = FixDetail { needs_purge, ..FixDetail::default() };
    Verdict { sharing, fix_detail, ..survival_verdict(reason, remaining, fix) }
}

fn explain_expiry(stored: &CacheObject) -> Reason {
    match stored.head() {
        head if head.status.is_client_error() => Reason::ErrorStatus,
        head if head.has_last_resort() => Reason::Expired,
        head if head.kind == ContentKind::Other
            && head.lifetime_source == LifetimeSource::Unspecified
            && head.stale_if_disconnected.get().is_zero() =>
        {
            Reason::NoLifetime
        }
        head if head.no_cache => Reason::NoCache,
        head if head.must_revalidate => Reason::MustRevalidate,
        _ => Reason::Expired,
    }
}

fn suggest_fix(resolved: &ResolvedUrl<'_>, stored: &CacheObject) -> Option<Fix> {
    let head = stored.head();
    // A response that is cached against `no-store` or `private` never becomes a copy.
    let is_forced =
        !head.may_be_last_resort() && resolved.site.rules.overrides_no_store(resolved.matched);
    let can_be_copy = is_last_resort_status(head.status, head.has_ttl())
        && stored.body().is_complete()
        && !is_forced;
    let fix = suggest_last_resort(resolved, head.kind).filter(|_| can_be_copy)?;
    Some(if head.may_be_last_resort() { Fix::LastResort } else { fix })
}

fn describe_fix(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
    stored: Option<&CacheObject>,
) -> FixDetail {
    let site = resolved.site;
    let kind = stored.map_or_else(|| find_absent_kind(edge, resolved), |it| it.head().kind);
    let read_limit = |rule: &SiteRule| Some(rule.last_resort?.get().as_secs());
    let is_own = |rule: &&SiteRule| !rule.name.as_str().starts_with("preset-");
    let rules = || site.config.rule.iter();
    let is_rewritten = resolved.routing.rewritten_to.is_some() || resolved.function.is_some();
    let mut detail = FixDetail {
        last_resort_seconds: rules().filter_map(read_limit).max().unwrap_or_default(),
        min_last_resort_seconds: rules().filter(is_own).filter_map(read_limit).min(),
        rule: find_last_resort_rule(resolved, kind)
            .filter(is_own)
            .map(|rule| rule.name.to_string()),
        path: is_rewritten.then(|| probe.target.path().to_owned()),
        ..FixDetail::default()
    };
    if let Some(stored) = stored {
        let head = stored.head();
        let lifetime = if head.no_cache { Duration::ZERO } else { head.lifetime.get() };
        detail.expired_seconds =
            head.current_age(edge.clock.now()).saturating_sub(lifetime).as_secs();
        let needs_new_fetch =
            head.no_cache && site.policy.honour_client_directives && !head.has_last_resort();
        detail.is_immediate = follows_last_resort_rules(site, stored) && !needs_new_fetch;
    }
    detail
}

fn find_last_resort_rule<'s>(
    resolved: &ResolvedUrl<'s>,
    kind: ContentKind,
) -> Option<&'s SiteRule> {
    let kind = match kind {
        ContentKind::Page => ResponseKind::Page,
        _ if kind.is_static_asset() => ResponseKind::Asset,
        _ => ResponseKind::Data,
    };
    let has_kind = |rule: &SiteRule| {
        (rule.when.kind.is_empty() || rule.when.kind.contains(&kind))
            && rule.unless.as_ref().is_none_or(|unless| !unless.kind.contains(&kind))
    };
    let rules = &resolved.site.config.rule;
    let mut matching = resolved.matched.indices().filter_map(|index| rules.get(index));
    matching.rfind(|rule| rule.last_resort.is_some() && has_kind(rule))
}

/// Suggests how to get a last-resort copy. If a `last_resort` rule already applies, only a request
/// without cookies is missing, which a seed provides.
/// `None`: the operator has turned copies off for this URL, or has to decide whether old data will do.
fn suggest_last_resort(resolved: &ResolvedUrl<'_>, kind: ContentKind) -> Option<Fix> {
    match find_last_resort_rule(resolved, kind).and_then(|rule| rule.last_resort) {
        Some(limit) => (!limit.get().is_zero()).then_some(Fix::Seed),
        None => (kind != ContentKind::Other).then_some(Fix::LastResort),
    }
}

/// The kind of the last response for a URL that is not cached. An unknown one counts as a page.
fn find_absent_kind(edge: &Edge, resolved: &ResolvedUrl<'_>) -> ContentKind {
    find_not_stored(edge, &resolved.key).and_then(|entry| entry.kind).unwrap_or(ContentKind::Page)
}

/// Why the URL was not stored. A copy needs an anonymous request, so its reason replaces that of a
/// client with cookies, and one that would lead to advice.
fn find_not_stored(edge: &Edge, key: &str) -> Option<NotStoredEntry> {
    let without_query = key.split_once('?').filter(|_| has_tracking_parameter(key));
    let key = CacheKey::from(key);
    let is_lasting =
        |entry: &NotStoredEntry| entry.status.is_some_and(|status| !status.is_server_error());
    let last = edge.not_stored.last(&key);
    // If the origin gave no lasting response for a URL with a click id, use the reason of its page.
    if let Some((page, _)) = without_query.filter(|_| !last.as_ref().is_some_and(is_lasting)) {
        return find_not_stored(edge, page);
    }
    let last = last?;
    let has_advice = last.reason == NotStored::Cookie
        || matches!(
            last.reason.classify(),
            Obstacle::SetCookie | Obstacle::Status | Obstacle::NoTtl
        );
    if !last.had_cookies && !has_advice {
        return Some(last);
    }
    edge.not_stored.find_anonymous(&key).filter(is_lasting).or(Some(last))
}

fn explain_absence(edge: &Edge, resolved: &ResolvedUrl<'_>) -> Verdict {
    if resolved.variants.iter().any(CacheObject::is_withdrawn) {
        return failure_verdict(Reason::Withdrawn, None);
    }
    let removal = edge.store.removal_cause(&resolved.key).map(|removal| match removal {
        RemovalCause::Evicted => Reason::Evicted,
        RemovalCause::Purged => Reason::Purged,
    });
    let not_stored = find_not_stored(edge, &resolved.key);
    // A page that was cached can be seeded again, whatever a logged-in client got.
    let not_stored = not_stored.as_ref().filter(|entry| removal.is_none() || !entry.had_cookies);
    let status = not_stored.and_then(|not_stored| not_stored.status);
    let rules = &resolved.site.config.rule;
    let mut matching = resolved.matched.indices().filter_map(|index| rules.get(index));
    // Look for a rule with `ttl` and `last_resort`, like the one that is advised for a redirect.
    let has_ttl = matching.any(|rule| rule.ttl.is_some() && rule.last_resort.is_some());
    let can_be_copy = status.is_some_and(|status| is_last_resort_status(status, has_ttl));
    let is_redirect =
        status.is_some_and(|status| is_redirect(status) && !is_last_resort_status(status, false));
    // An application with sessions may start one for each client without cookies.
    let has_sessions = || !resolved.site.traffic.findings.lock().kept_cookies.is_empty();
    let may_start_session =
        not_stored.is_some_and(|entry| entry.had_session || entry.had_cookies && has_sessions());
    let fix = suggest_last_resort(resolved, find_absent_kind(edge, resolved));
    let never_cached =
        failure_verdict(removal.clone().unwrap_or(Reason::NotCached), Some(Fix::Seed));
    let Some(entry) = not_stored else { return never_cached };
    let named = Reason::from(entry.reason.token());
    match entry.reason.classify() {
        Obstacle::Status | Obstacle::NoTtl if is_redirect && entry.is_no_cache_redirect => {
            failure_verdict(Reason::NoCache, None)
        }
        Obstacle::Status | Obstacle::NoTtl if may_start_session && (can_be_copy || is_redirect) => {
            failure_verdict(Reason::Cookie, fix.and(Some(Fix::Seed)))
        }
        Obstacle::Status | Obstacle::NoTtl
            if is_redirect
                && !has_ttl
                && fix.is_some()
                && entry.reason != NotStored::NoValidator =>
        {
            failure_verdict(Reason::Redirect, None)
        }
        Obstacle::NoTtl if !can_be_copy || is_redirect => failure_verdict(Reason::Status, None),
        Obstacle::NoTtl => {
            // If only a seed is missing, the rule is in place, so do not blame the missing TTL.
            let reason = if fix == Some(Fix::Seed) { Reason::NotCached } else { named };
            failure_verdict(removal.unwrap_or(reason), fix)
        }
        // A seed would get the same error.
        Obstacle::Status | Obstacle::Credentials | Obstacle::SetCookie
            if status.is_some_and(|status| status.is_client_error()) =>
        {
            failure_verdict(Reason::ErrorStatus, None)
        }
        Obstacle::SetCookie => {
            let fix = (can_be_copy && entry.may_strip_cookies).then_some(Fix::StripCookie);
            failure_verdict(Reason::SetCookie, fix)
        }
        Obstacle::Credentials | Obstacle::Transfer => failure_verdict(named, Some(Fix::Seed)),
        Obstacle::Upstream => never_cached,
        Obstacle::Status | Obstacle::Other => failure_verdict(named, None),
    }
}
