//! Applies the configuration of a site to a request: the matching rules, rewrites, and whether a cached response
//! answers it. Requests and `explain` use the same functions.

use http::{HeaderMap, Method, Uri};
use meridian_config::control_loss::ControlLoss;
use meridian_config::loopback::is_address;
use meridian_config::query::Query;
use meridian_edge_access::target::RequestUrl;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::decide::{
    Decision, Forward, Fwd, Lookup, check_audience, decide, decide_with_validation,
};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::time::Now;

use crate::site::Site;
use crate::site::function::SiteFunction;
use crate::site::identity::Requester;
use crate::site::resolved::{Alias, Resolved};
use crate::site::rules::{RuleInput, RuleSet};
use crate::site::visitor::Visitor;

/// The rules of `site` that match a request, before the response is known.
pub fn match_rules(
    site: &Site,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> RuleSet {
    if site.rules.is_empty() {
        return RuleSet::NONE;
    }
    let input = rule_input(method, target, headers, visitor);
    let matched = site.rules.match_request(&input);
    if !site.routes.has_overlaps() {
        return matched;
    }
    matched.inherit_bypass(has_personal_alias(site, matched, target, &input))
}

/// Whether another URL reads the same from a server, under rules that keep more clients apart.
#[inline(never)]
fn has_personal_alias(
    site: &Site,
    matched: RuleSet,
    target: &Destination<'_>,
    input: &RuleInput<'_>,
) -> bool {
    let rules = &site.rules;
    let separating = rules.list_separating();
    let may_expose = may_expose_credentials(site, matched, input.headers);
    if separating.is_empty() && !may_expose || rules.bypasses(matched) {
        return false;
    }
    let Resolved { aliases, is_unknown } =
        Resolved::at_servers(site, matched, input.method, target, input.headers);
    let match_url = |url: &Uri| {
        let url = Destination::resolve(url);
        rules.match_alias(&rule_input(input.method, &url, input.headers, input.visitor), input.path)
    };
    let match_client = |url: &Uri| {
        let url = Destination::resolve(url);
        rules.match_request(&rule_input(input.method, &url, input.headers, input.visitor))
    };
    let exposes = |other| exposes_credentials(site, other, matched, input.headers);
    let is_anonymized = |alias: &Alias| {
        let exempt = alias.whole_route.as_ref().map(match_client).unwrap_or_default();
        exposes(match_client(&alias.url).without(exempt.without(matched)))
    };
    if may_expose && (is_unknown && exposes(rules.withholding) || aliases.iter().any(is_anonymized))
    {
        return true;
    }
    let is_personal = |alias: &Alias| {
        let exempt = alias.whole_route.as_ref().map(match_url).unwrap_or_default();
        rules.separates_clients(match_url(&alias.url).without(exempt), matched)
    };
    let may_apply = |index| rules.separates_clients(RuleSet::NONE.with(index), matched);
    is_unknown && separating.indices().any(may_apply) || aliases.iter().any(is_personal)
}

/// Whether a request with the rules `own` must bypass the cache, because it was rewritten from a URL
/// with the rules `other`.
pub fn must_inherit_bypass(site: &Site, other: RuleSet, own: RuleSet, headers: &HeaderMap) -> bool {
    site.rules.separates_clients(other, own) || exposes_credentials(site, other, own, headers)
}

/// The cheap conditions of [`exposes_credentials`].
fn may_expose_credentials(site: &Site, own: RuleSet, headers: &HeaderMap) -> bool {
    site.policy.store_with_identity
        && !site.rules.withholding.without(own).is_empty()
        && !site.rules.bypasses(own)
        && headers.keys().any(is_credential_header)
        && !site.list_reachable_origins(own).all(|origin| origin.has_only_files())
}

/// Whether a shared response could be made for credentials that the rules `other` remove.
fn exposes_credentials(site: &Site, other: RuleSet, own: RuleSet, headers: &HeaderMap) -> bool {
    let rules = &site.rules;
    let withholds = other.without(own).indices().any(|index| rules.withholding.contains(index));
    if !withholds || !may_expose_credentials(site, own, headers) {
        return false;
    }
    let mut sent = headers.clone();
    rules.edit_request_headers(own, &mut sent, None);
    if Requester::new(site, own, &sent).identify().is_anonymous() {
        return false;
    }
    let mut allowed = sent.clone();
    rules.edit_request_headers(other, &mut allowed, None);
    sent.keys()
        .any(|name| is_credential_header(name) && sent.get_all(name) != allowed.get_all(name))
}

pub(super) fn rule_input<'a>(
    method: &'a Method,
    target: &'a Destination<'a>,
    headers: &'a HeaderMap,
    visitor: &'a Visitor,
) -> RuleInput<'a> {
    RuleInput {
        method,
        host: target.host(headers),
        path: target.path(),
        query: target.query(),
        headers,
        visitor,
    }
}

/// The rules that match a plain GET for `target`: a purge knows only the URL.
pub(crate) fn match_rules_by_url(site: &Site, target: &Destination<'_>) -> RuleSet {
    match_rules(site, &Method::GET, target, &HeaderMap::new(), &Visitor::UNKNOWN)
}

/// Whether any origin of `site` is a bucket.
pub(crate) fn has_bucket(site: &Site) -> bool {
    site.origins.iter().any(|origin| origin.bucket.is_some())
}

/// Whether any origin of `site` is a bucket or a directory.
pub(super) fn has_files(site: &Site) -> bool {
    site.origins.iter().any(|origin| origin.has_only_files())
}

/// The query parameters that are part of the key.
pub(crate) fn query_policy(site: &Site, matched: RuleSet) -> &Query {
    let from_rule = if matched.is_empty() { None } else { site.rules.query(matched) };
    from_rule.unwrap_or(&site.query)
}

/// The URL parts that redirects and rewrites can use.
pub fn request_url<'a>(
    scheme: &'a str,
    target: &'a Destination<'a>,
    headers: &'a HeaderMap,
) -> RequestUrl<'a> {
    let host = target.authority(headers).unwrap_or_default();
    RequestUrl { scheme, host, path: target.path(), query: target.query() }
}

/// The function of `site`, if its `when` matches the request or another URL with the same content:
/// the function may protect either.
pub fn find_function<'s>(
    site: &'s Site,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> Option<&'s SiteFunction> {
    let function = site.function.as_deref()?;
    let is_for = |target: &Destination<'_>| {
        function.matches(&rule_input(method, target, headers, &Visitor::UNKNOWN))
    };
    let is_for_url = |url: &Uri| is_for(&Destination::resolve(url));
    let is_for_alias = || {
        let matched = match_rules(site, method, target, headers, visitor);
        let Resolved { aliases, is_unknown } =
            Resolved::new(site, matched, method, target, headers);
        let guards = |alias: &Alias| {
            is_for_url(&alias.url) && !alias.whole_route.as_ref().is_some_and(is_for_url)
        };
        is_unknown && function.may_guard() || aliases.iter().any(guards)
    };
    let has_aliases = || site.routes.has_overlaps() || site.has_try_files() || has_files(site);
    (is_for(target) || has_aliases() && is_for_alias()).then_some(function)
}

/// The host for a seed URL with `authority`. An IP address or a bare path names no host, and stands
/// for the one that most visitors use. `site_host` is the host of the edge's `site_url`.
pub fn resolve_seed_host<'h>(
    site: &'h Site,
    authority: Option<&'h str>,
    site_host: Option<&'h str>,
) -> Option<&'h str> {
    let default = site.default_host.as_deref().or(site_host).or_else(|| site.first_host());
    let explicit = authority.filter(|authority| !is_address(authority));
    explicit
        .or(default
            .filter(|_| site.preserve_host && (site.config.default || site.default_host.is_some())))
        .or(authority)
}

/// The cache decision for a request, given the stored response and the age of the purge state.
#[inline]
pub fn decide_cache(
    client: &Requester<'_>,
    method: &Method,
    found: Lookup<CacheObject>,
    now: Now,
) -> Decision<CacheObject> {
    let Requester { site, matched, headers, .. } = *client;
    let request = &RequestView { method, headers };
    let mut decision = decide_reuse(site, matched, request, found, now);
    // A `no-cache` response from before the `last_resort` rule. A client's directives may refuse it.
    if let Decision::Forward(Forward { validate: Some(stored), stale: stale @ None, .. }) =
        &mut decision
        && stored.head().is_public
        && !site.policy.honour_client_directives
        && site.rules.has_last_resort(matched)
    {
        *stale = Some(stored.clone());
    }
    check_audience(decision, request, client, &site.policy)
}

fn decide_reuse(
    site: &Site,
    matched: RuleSet,
    request: &RequestView<'_>,
    found: Lookup<CacheObject>,
    now: Now,
) -> Decision<CacheObject> {
    let loss = site.control_loss(matched, now.mono);
    if loss != Some(ControlLoss::FailClosed) && !site.rules.bypasses(matched) {
        let unconfirmed = if let Lookup::Found(stored) = &found {
            site.find_unconfirmed_loss(matched, stored)
        } else {
            None
        };
        if unconfirmed == Some(ControlLoss::FailClosed) {
            return decide(request, Lookup::UriMiss, &site.policy, now);
        }
        if unconfirmed.is_some() || loss == Some(ControlLoss::Revalidate) {
            return decide_with_validation(request, found, &site.policy, now);
        }
        return decide(request, found, &site.policy, now);
    }
    match decide(request, Lookup::UriMiss, &site.policy, now) {
        Decision::Forward(Forward { reason: Fwd::UriMiss, validate, stale, .. }) => {
            Decision::Forward(Forward { reason: Fwd::Bypass, validate, stale, store: false })
        }
        other => other, // depends on the method, or on only-if-cached
    }
}
