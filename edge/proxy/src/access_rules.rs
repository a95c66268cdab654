//! Access control before the cache lookup: runs the layers of a site's rules in order.
//!
//! Every client request ([`crate::request`]) goes through [`check_request`], however it is served.
//! A site without layers has no access rules and pays one branch. Requests
//! from other edges of this CDN were checked at the client's edge, and are not checked again.
//!
//! Each layer is a function in its own file: it allows a request, responds to it, or returns a
//! future. The decisions are pure functions in `meridian_edge_access`. The site's code
//! ([`crate::function_call`]) runs after all layers.
//!
//! # Invariants
//! - A rule that protects a path protects each spelling that an origin may read as this path.
//! - Access rules apply to every URL of a request: the client's, the rewritten one, and each that a
//!   function fetches. All are checked against the client's [`credentials`].
//! - They also apply to the other URLs that read the same at the origin ([`Resolved`]).
//! - A response that not everybody may read reaches its client as `private`.
//! - After a layer has waited, the check resumes at the next layer, never at an earlier one.

mod audience;
mod cors;
mod credentials;
pub mod decision;
pub mod describe;
pub(crate) mod error_pages;
pub(crate) mod forward_auth;
pub mod limits;
pub(crate) mod link_map;
mod networks;
pub(crate) mod passwords;
pub(crate) mod progress;
pub(crate) mod redirect;
mod respond;
mod rewrite;
pub(crate) mod signed;
pub(crate) mod signed_link;

use std::sync::Arc;

use http::{HeaderMap, Method, Request, Response};
use meridian_edge_access::layers::Layers;
use meridian_edge_access::respond::FixedResponse;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_base::message::unkeyed_input::remove_url_overrides;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::plan::Plan;
use meridian_edge_site::resolved::Resolved;
use meridian_edge_site::rules::RuleSet;

use crate::access_rules::decision::{AccessDecision, PendingDecision};
use crate::access_rules::progress::{AccessCheck, AccessContext, AccessProgress, Stage};
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::site::sources::UrlRules;
use crate::state::Core;

/// The reason why a request has not passed all layers.
pub(crate) enum Halt {
    Respond(Response<Body>),
    /// The decision is pending. If it allows the request, call [`AccessProgress::complete_step`],
    /// then [`check_request`] again.
    Wait(PendingDecision),
}

/// A layer with its settings, and the index of its rule if it is an access rule.
enum Step<'s> {
    /// The allow lists and deny lists of all required rules.
    Networks,
    Cors(&'s meridian_edge_access::cors::Cors),
    /// The rate limits of all required rules.
    Limits,
    Signed(usize, &'s meridian_edge_access::signature::SignaturePolicy),
    PathSignature,
    Passwords(usize, &'s meridian_edge_access::basic_auth::BasicAuthUsers),
    ForwardAuth(usize),
    Respond(usize, &'s FixedResponse),
    Redirect,
}

impl Step<'_> {
    /// Adds to `passed` the access rules that this step checks.
    fn add_passed(&self, required: &AccessRules, passed: &mut AccessRules) {
        match self {
            Self::Networks => {
                passed.networks = passed.networks.union(required.networks);
                passed.denied = passed.denied.union(required.denied);
            }
            Self::Limits => passed.limits = passed.limits.union(required.limits),
            Self::Signed(index, _) => passed.signed.insert(*index),
            Self::Passwords(index, _) => passed.basic_auth.insert(*index),
            Self::Cors(_)
            | Self::PathSignature
            | Self::ForwardAuth(_)
            | Self::Respond(..)
            | Self::Redirect => {}
        }
    }
}

/// The next step for one URL, after `done` completed steps. `matched`: the rules that match the
/// URL.
fn find_step<'s>(
    access_rules: &'s [Layers],
    matched: &RuleSet,
    stage: Stage,
    required: &AccessRules,
    done: usize,
) -> Option<Step<'s>> {
    let is_client_url = matches!(stage, Stage::Client | Stage::SignedLink);
    let mut left = done;
    let mut take = |step: Option<Step<'s>>| {
        let step = step?;
        let is_next = left == 0;
        left = left.saturating_sub(1);
        is_next.then_some(step)
    };
    let layers = |index: usize| access_rules.get(index);
    let signed = |index| Some(Step::Signed(index, layers(index)?.signed.as_ref()?.as_ref()?));
    let passwords =
        |index| Some(Step::Passwords(index, layers(index)?.passwords.as_ref()?.as_ref()?));
    let block = |index| Some(Step::Respond(index, layers(index)?.block.as_ref()?.as_ref()?));
    let cors = || {
        let last = matched.indices().rev().find_map(|index| layers(index)?.cors.as_ref());
        Some(Step::Cors(last.filter(|_| is_client_url)?.as_ref()?))
    };
    let redirect = || {
        let redirects = |layers: &Layers| layers.redirect.is_some() || layers.redirects.is_some();
        (is_client_url && matched.indices().filter_map(layers).any(redirects))
            .then_some(Step::Redirect)
    };
    let respond = || {
        let (index, last) = matched
            .indices()
            .rev()
            .find_map(|index| Some((index, layers(index)?.respond.as_ref()?)))?;
        Some(Step::Respond(index, last.as_ref()?))
    };
    take((!required.networks.union(required.denied).is_empty()).then_some(Step::Networks))
        .or_else(|| take(cors()))
        .or_else(|| take((!required.limits.is_empty()).then_some(Step::Limits)))
        .or_else(|| required.signed.indices().find_map(|index| take(signed(index))))
        .or_else(|| take((stage == Stage::SignedLink).then_some(Step::PathSignature)))
        .or_else(|| required.basic_auth.indices().find_map(|index| take(passwords(index))))
        .or_else(|| required.auth.indices().find_map(|index| take(Some(Step::ForwardAuth(index)))))
        .or_else(|| required.blocks.indices().rev().find_map(|index| take(block(index))))
        .or_else(|| take(redirect()))
        .or_else(|| take(respond()))
}

/// Whether [`check_request`] would do nothing for a client's request with this `plan`. On a
/// site with many rules, no layer applies to most requests.
pub(crate) fn is_unaffected(
    site: &Site,
    plan: &Plan,
    destination: &Destination<'_>,
    headers: &HeaderMap,
) -> bool {
    if site.access_rules.is_empty() {
        return true;
    }
    let matched = plan.rules();
    let path = destination.path();
    let applies = |index: usize| {
        let table = site.access_rules.get(index).and_then(|layers| layers.redirects.as_ref());
        site.access_control_rules.contains(index) || table.is_some_and(|table| table.has_path(path))
    };
    site.function.is_none()
        && !matched.indices().any(applies)
        && !site.rules.may_restrict(path, headers)
        && (!site.rules.has_access_rules()
            || Resolved::new(site, matched, &Method::GET, destination, headers).is_empty())
}

/// Runs the layers that a request has not passed yet. `None`: it has passed all.
pub(crate) fn check_request(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut AccessProgress,
) -> Option<Halt> {
    decision::count_access_check();
    let halt = check_url(core, site, request, state, progress);
    if halt.is_none() && rewrite::apply_rewrite(site, request, state, progress) {
        return check_url(core, site, request, state, progress);
    }
    halt
}

/// Adds to `guards` the access rules that protect this URL. Only clients with the same `guards`
/// share Cache API entries, so the Cache API cannot bypass access rules.
fn add_guards(
    guards: &mut RuleSet,
    site: &Site,
    rules: &AccessRules,
    passed: &AccessRules,
    state: &RequestState<'_>,
) {
    if site.function.is_none() && state.subrequest.is_none() || !site.rules.has_access_rules() {
        return;
    }
    // Signatures and auth services authorize one URL only, so they count even if already in
    // `guards`. So does an allow list whose rule is there only for its deny list.
    let added = rules
        .denied
        .union(rules.basic_auth)
        .without(*guards)
        .union(rules.networks.without(passed.networks))
        .union(rules.auth)
        .union(rules.signed);
    if let Some(sources) = state.cache_sources().filter(|_| !added.is_empty()) {
        sources.forbid_puts("the function has fetched a URL with further access rules");
    }
    *guards = guards.union(added);
}

/// Records for the Cache API how the rules for the current URL of a subrequest keep clients apart.
fn record_partitions(
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &AccessProgress,
) {
    let Some(sources) = state.cache_sources() else { return };
    let rules = UrlRules {
        site,
        matched: progress.plan.rules(),
        method: request.method(),
        target: &Destination::resolve(request.uri()),
        headers: request.headers(),
    };
    sources.add_partitions(rules.list_partitions());
    if progress.access.check != AccessCheck::Skipped {
        sources.add_partitions(rules.name_exemptions());
    }
    if progress.stage != Stage::Effective && rules.rewrites_by_client() {
        sources.forbid_puts("the function has fetched a URL whose rewrite depends on the client");
    }
}

/// Runs the remaining steps for the current URL of a request.
fn check_url(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut AccessProgress,
) -> Option<Halt> {
    record_partitions(site, request, state, progress);
    let matched = progress.plan.rules();
    let stage = progress.stage;
    let AccessContext { passed, guards, auth_aliases, is_restricted, .. } = &mut progress.access;
    let required = *progress.required.get_or_insert_with(|| {
        let (all, aliases) = AccessRules::select_with_aliases(
            site,
            matched,
            request.method(),
            &Destination::resolve(request.uri()),
            request.headers(),
            &state.visitor,
        );
        *auth_aliases = aliases;
        add_guards(guards, site, &all, passed, state);
        if !*is_restricted && audience::is_restricted(site, &all, request) {
            *is_restricted = true;
            progress.is_private = true;
        }
        // A signature is for one path, so it is checked again.
        AccessRules { signed: all.signed, ..all.without(*passed) }
    });
    if !required.auth.union(required.miss_auth).is_empty() {
        // The origin must serve the same URL that the auth service checks. Override headers are
        // removed rather than rejected, because some load balancers always add one.
        remove_url_overrides(request.headers_mut());
    }
    if site.function.is_some() && !site.auth.is_empty() {
        progress.access.credentials.keep_headers(request.headers());
    }
    if let Some(rule) = required.miss_auth.indices().next_back() {
        progress.access.miss_auth = rule.try_into().ok();
    }
    while let Some(step) = find_step(&site.access_rules, &matched, stage, &required, progress.done)
    {
        progress.pending = progress.access.passed;
        step.add_passed(&required, &mut progress.pending);
        let credentials = &mut progress.access.credentials;
        let decision = match step {
            Step::Networks => {
                networks::check_network(core, site, &required, request, state, credentials)
            }
            Step::Cors(rule) => cors::check_cors(core, site, rule, request),
            Step::Limits => {
                match limits::check_request(core, site, &required.limits, request, state) {
                    Ok(effects) => effects.map(AccessDecision::Allow),
                    Err(rejection) => Some(AccessDecision::Respond(*rejection)),
                }
            }
            Step::Signed(_, rule) => {
                signed::check_signature(core, site, rule, request, state, progress)
            }
            Step::PathSignature => {
                signed::check_path_signature(core, site, request, state, credentials)
            }
            Step::Passwords(_, rule) => {
                passwords::check_basic_auth(core, site, rule, request, state, credentials)
            }
            Step::ForwardAuth(rule) => Some(forward_auth::check_request(
                core,
                site,
                rule,
                request,
                state,
                &progress.access,
            )),
            Step::Redirect => redirect::check_redirect(core, site, matched, request, state),
            Step::Respond(index, rule) => Some(respond::build_response(
                core,
                site,
                rule,
                matched.with(index),
                request.method(),
            )),
        };
        match decision {
            None => progress.complete_step(AccessEffects::default()),
            Some(AccessDecision::Allow(effects)) => progress.complete_step(effects),
            Some(AccessDecision::Granted(grant)) => {
                progress.complete_step(grant.apply(request.headers_mut()))
            }
            Some(AccessDecision::Respond(response)) => return Some(Halt::Respond(response)),
            Some(AccessDecision::Wait(pending)) => return Some(Halt::Wait(pending)),
        }
    }
    None
}
