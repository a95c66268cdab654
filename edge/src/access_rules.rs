//! What a site decides before its cache is asked: the layers of its rules, in their order.
//!
//! A request of a client ([`crate::request`]) passes [`pass`], whatever way its answer takes. A site
//! without a layer has no access rules ([`Site::access_rules`]) and pays one branch. Requests of other edges of
//! this CDN were checked where their client came in, and are not checked again.
//!
//! Each layer is a function in a file of its own: it lets a request go on, answers it, or needs time. What it
//! decides is a pure function in `meridian_edge_access`. The code of a site ([`function`]) comes after all of them.
//!
//! # Invariants
//! - What protects a path protects each spelling that an origin may read as this path.
//! - Access rules apply to every URL that a request takes: the client's, the rewritten one, and each that a function
//!   fetches. All are checked against the client's [`credentials`].
//! - A layer that waits is followed by the next one, never by an earlier one.

mod cors;
mod credentials;
pub(crate) mod error_pages;
pub(crate) mod forward_auth;
pub(crate) mod function;
pub(crate) mod in_words;
pub(crate) mod limits;
pub(crate) mod link_map;
mod networks;
pub(crate) mod passage;
pub(crate) mod passwords;
pub(crate) mod progress;
pub(crate) mod redirect;
mod respond;
mod rewrite;
pub(crate) mod signed;
pub(crate) mod signed_link;

use std::sync::Arc;

use http::{HeaderMap, Request, Response};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::layers::Layers;
use meridian_edge_access::respond::Respond;

use crate::access_rules::passage::{Passage, Waiting};
use crate::access_rules::progress::{Clearance, Progress, Stage};
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::destination::Destination;
use crate::http::extra_fields::Extra;
use crate::http::unkeyed_input::remove_url_overrides;
use crate::site::Site;
use crate::site::access_rules::AccessRules;
use crate::site::evaluate::list_aliases;
use crate::site::rules::Matched;
use crate::state::Core;

/// The reason why a request has not passed all layers.
#[expect(clippy::large_enum_variant, reason = "a box would cost each response an allocation")]
pub(crate) enum Halt {
    Answer(Response<Body>),
    /// Call [`Progress::complete_step`] and [`pass`] again if the request may go on.
    Later(Waiting),
}

/// A layer with its settings, and the place of its rule if it is an access rule.
enum Step<'s> {
    Networks(usize, &'s meridian_edge_access::networks::Networks),
    Cors(&'s meridian_edge_access::cors::Cors),
    /// Those of all required rules.
    Limits,
    Signed(usize, &'s meridian_edge_access::signature::Signed),
    PathSignature,
    Passwords(usize, &'s meridian_edge_access::passwords::Passwords),
    ForwardAuth(usize),
    Respond(usize, &'s Respond),
    Redirect,
}

impl Step<'_> {
    /// Adds the access rules that a request has passed after this step.
    fn add_passed(&self, required: &AccessRules, passed: &mut AccessRules) {
        match self {
            Self::Networks(place, _) => passed.networks.insert(*place),
            Self::Limits => passed.limits = passed.limits.and(required.limits),
            Self::Signed(place, _) => passed.signed.insert(*place),
            Self::Passwords(place, _) => passed.passwords.insert(*place),
            Self::Cors(_)
            | Self::PathSignature
            | Self::ForwardAuth(_)
            | Self::Respond(..)
            | Self::Redirect => {}
        }
    }
}

/// The step after `done` others for one URL. `matched`: the rules that match it.
fn find_step<'s>(
    access_rules: &'s [Layers],
    matched: &Matched,
    stage: Stage,
    required: &AccessRules,
    done: usize,
) -> Option<Step<'s>> {
    let is_of_client = matches!(stage, Stage::Client | Stage::SignedLink);
    let mut left = done;
    let mut take = |step: Option<Step<'s>>| {
        let step = step?;
        let is_next = left == 0;
        left = left.saturating_sub(1);
        is_next.then_some(step)
    };
    let layers = |place: usize| access_rules.get(place);
    let networks = |place| Some(Step::Networks(place, layers(place)?.networks.as_ref()?.as_ref()?));
    let signed = |place| Some(Step::Signed(place, layers(place)?.signed.as_ref()?.as_ref()?));
    let passwords =
        |place| Some(Step::Passwords(place, layers(place)?.passwords.as_ref()?.as_ref()?));
    let block = |place| Some(Step::Respond(place, layers(place)?.block.as_ref()?.as_ref()?));
    let cors = || {
        let last = matched.places().rev().find_map(|place| layers(place)?.cors.as_ref());
        Some(Step::Cors(last.filter(|_| is_of_client)?.as_ref()?))
    };
    let redirect = || {
        let redirects = |layers: &Layers| layers.redirect.is_some() || layers.redirects.is_some();
        (is_of_client && matched.places().filter_map(layers).any(redirects))
            .then_some(Step::Redirect)
    };
    let respond = || {
        let (place, last) = matched
            .places()
            .rev()
            .find_map(|place| Some((place, layers(place)?.respond.as_ref()?)))?;
        Some(Step::Respond(place, last.as_ref()?))
    };
    (required.networks.places().find_map(|place| take(networks(place))))
        .or_else(|| take(cors()))
        .or_else(|| take((!required.limits.is_empty()).then_some(Step::Limits)))
        .or_else(|| required.signed.places().find_map(|place| take(signed(place))))
        .or_else(|| take((stage == Stage::SignedLink).then_some(Step::PathSignature)))
        .or_else(|| required.passwords.places().find_map(|place| take(passwords(place))))
        .or_else(|| required.auth.places().find_map(|place| take(Some(Step::ForwardAuth(place)))))
        .or_else(|| required.blocks.places().rev().find_map(|place| take(block(place))))
        .or_else(|| take(redirect()))
        .or_else(|| take(respond()))
}

/// Whether [`pass`] would do nothing for a client's request that matches these rules. Most requests of a site with many
/// rules meet none of its layers.
pub(crate) fn is_unaffected(
    site: &Site,
    matched: &Matched,
    destination: &Destination<'_>,
    headers: &HeaderMap,
) -> bool {
    if site.access_rules.is_empty() {
        return true;
    }
    let path = destination.path();
    let acts = |place: usize| {
        let table = site.access_rules.get(place).and_then(|layers| layers.redirects.as_ref());
        site.gated_rules.has(place) || table.is_some_and(|table| table.has_path(path))
    };
    site.function.is_none()
        && !matched.places().any(acts)
        && !site.rules.may_guard(path, headers)
        && (!site.rules.has_access_rules()
            || list_aliases(site, *matched, destination, headers).is_empty())
}

/// Takes a request through the layers that it has not passed yet. `None`: it has passed all.
pub(crate) fn pass(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut Progress,
) -> Option<Halt> {
    #[cfg(test)]
    passage::LOOKS.set(passage::LOOKS.get() + 1);
    let halt = check_url(core, site, request, state, progress);
    if halt.is_none() && rewrite::rewrite(site, request, state, progress) {
        return check_url(core, site, request, state, progress);
    }
    halt
}

/// Keeps the Cache API from leading around access rules: its entries are for clients with the same `guards`.
fn add_guards(guards: &mut Matched, site: &Site, rules: &AccessRules, state: &RequestState<'_>) {
    if site.function.is_none() && state.inner.is_none() || !site.rules.has_access_rules() {
        return;
    }
    // Signatures and auth services admit a client to one URL, whatever it has passed for another.
    let added =
        rules.networks.and(rules.passwords).without(*guards).and(rules.auth).and(rules.signed);
    if let Some(sources) = state.cache_sources().filter(|_| !added.is_empty()) {
        sources.forbid_puts("the function has fetched a URL with further access rules");
    }
    *guards = guards.and(added);
}

/// Runs the remaining steps for the current URL of a request.
fn check_url(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut Progress,
) -> Option<Halt> {
    let (matched, stage) = (progress.matched, progress.stage);
    let Clearance { passed, guards, .. } = &mut progress.clearance;
    let required = *progress.required.get_or_insert_with(|| {
        let all = AccessRules::select(
            site,
            matched,
            request.method(),
            &Destination::resolve(request.uri()),
            request.headers(),
            &state.visitor,
        );
        add_guards(guards, site, &all, state);
        // A signature is for one path, so it is checked again.
        AccessRules { signed: all.signed, ..all.without(*passed) }
    });
    if !required.auth.and(required.miss_auth).is_empty() {
        // The origin must serve the URL that the service is asked about. Some load balancers always add such a header,
        // so it is not refused.
        remove_url_overrides(request.headers_mut());
    }
    if let Some(rule) = required.miss_auth.places().next_back() {
        progress.clearance.miss_auth = rule.try_into().ok();
    }
    while let Some(step) = find_step(&site.access_rules, &matched, stage, &required, progress.done)
    {
        progress.pending = progress.clearance.passed;
        step.add_passed(&required, &mut progress.pending);
        let credentials = &mut progress.clearance.credentials;
        let passage = match step {
            Step::Networks(_, rule) => {
                networks::networks(core, site, rule, request, state, credentials)
            }
            Step::Cors(rule) => cors::cors(core, site, rule, request),
            Step::Limits => match limits::limits(core, site, &required.limits, request, state) {
                Ok(extra) => extra.map(Passage::Open),
                Err(refusal) => Some(Passage::Answer(*refusal)),
            },
            Step::Signed(_, rule) => signed::signed(core, site, rule, request, state, progress),
            Step::PathSignature => {
                signed::check_path_signature(core, site, request, state, credentials)
            }
            Step::Passwords(_, rule) => {
                passwords::passwords(core, site, rule, request, state, credentials)
            }
            Step::ForwardAuth(rule) => {
                Some(forward_auth::check_request(core, site, rule, request, state, credentials))
            }
            Step::Redirect => redirect::redirect(core, site, matched, request, state),
            Step::Respond(place, rule) => {
                Some(respond::respond(core, site, rule, matched.with(place), request.method()))
            }
        };
        match passage {
            None => progress.complete_step(Extra::default()),
            Some(Passage::Open(extra)) => progress.complete_step(extra),
            Some(Passage::Granted(grant)) => {
                progress.complete_step(grant.apply(request.headers_mut()))
            }
            Some(Passage::Answer(response)) => return Some(Halt::Answer(response)),
            Some(Passage::Later(waiting)) => return Some(Halt::Later(waiting)),
        }
    }
    None
}
