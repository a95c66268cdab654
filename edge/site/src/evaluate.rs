//! Reads the settings for a request from its rules, and decides whether a cached response answers it.
//! Requests and `explain` use the same functions.

use http::{HeaderMap, Method, Uri};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_access::target::RequestUrl;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::decide::{
    Decision, Forward, Fwd, Lookup, check_audience, decide, decide_with_validation,
};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::time::Now;

use crate::compiled::CompiledSite;
use crate::identity::Requester;
use crate::rules::{RuleInput, RuleSet};
use crate::visitor::Visitor;

#[inline]
pub fn rule_input<'a>(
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

/// Whether any origin of `site` is a bucket.
pub(crate) fn has_bucket(site: &CompiledSite) -> bool {
    site.origins.iter().any(|origin| origin.bucket.is_some())
}

/// Whether any origin of `site` is a bucket or a directory.
#[inline]
pub fn has_files(site: &CompiledSite) -> bool {
    site.origins.iter().any(|origin| origin.has_only_files())
}

/// The URL parts that redirects and rewrites can use.
#[inline]
pub fn request_url<'a>(
    scheme: &'a str,
    target: &'a Destination<'a>,
    headers: &'a HeaderMap,
) -> RequestUrl<'a> {
    let host = target.authority(headers).unwrap_or_default();
    RequestUrl { scheme, host, path: target.path(), query: target.query() }
}

/// The URL that one of these rules rewrites `target` to, if that is another one.
pub fn find_rewrite(
    site: &CompiledSite,
    matched: RuleSet,
    scheme: &str,
    target: &Destination<'_>,
    headers: &HeaderMap,
) -> Option<Uri> {
    let text = site.rewrite(matched)?.target(&request_url(scheme, target, headers));
    let rewritten = target.replace_target(&text)?;
    let has_changed = Destination::resolve(&rewritten).format_target() != target.format_target();
    has_changed.then_some(rewritten)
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
    // Allow a `no-cache` response from before the `last_resort` rule as a fallback, unless a
    // client's directives may refuse it.
    if let Decision::Forward(Forward { validate: Some(stored), stale: stale @ None, .. }) =
        &mut decision
        && stored.head().may_be_last_resort()
        && !stored.head().has_last_resort()
        && !site.policy.honour_client_directives
        && site.rules.has_last_resort(matched)
    {
        *stale = Some(stored.clone());
    }
    check_audience(decision, request, client, &site.policy)
}

#[inline]
fn decide_reuse(
    site: &CompiledSite,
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
