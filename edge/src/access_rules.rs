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
pub(crate) mod function;
pub(crate) mod in_words;
pub(crate) mod limits;
pub(crate) mod link_map;
mod networks;
pub(crate) mod passage;
pub(crate) mod passwords;
pub(crate) mod progress;
mod redirect;
mod rewrite;
pub(crate) mod signed;

use std::sync::Arc;

use http::{Request, Response};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::layers::Layers;
use meridian_edge_access::redirect::Redirect;

use crate::access_rules::passage::{Passage, Waiting};
use crate::access_rules::progress::{Progress, Stage};
use crate::downstream::body::Body;
use crate::downstream::client_request::Peer;
use crate::http::extra_fields::Extra;
use crate::site::Site;
use crate::site::access_rules::AccessRules;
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
    /// Those of all these rules.
    Limits(Matched),
    Signed(usize, &'s meridian_edge_access::signature::Signed),
    Passwords(usize, &'s meridian_edge_access::passwords::Passwords),
    Redirect(&'s Redirect),
}

impl Step<'_> {
    /// The access rules that a request has passed after this step.
    fn access_rules(&self) -> AccessRules {
        let (none, one) = (AccessRules::default(), |place: &usize| Matched::NONE.with(*place));
        match self {
            Self::Networks(place, _) => AccessRules { networks: one(place), ..none },
            Self::Limits(limits) => AccessRules { limits: *limits, ..none },
            Self::Signed(place, _) => AccessRules { signed: one(place), ..none },
            Self::Passwords(place, _) => AccessRules { passwords: one(place), ..none },
            Self::Cors(_) | Self::Redirect(_) => none,
        }
    }
}

/// The layers for one URL, in their order. `of_client`: the rules that match it, if it is the client's.
fn steps(
    access_rules: &[Layers],
    of_client: Matched,
    required: AccessRules,
) -> impl Iterator<Item = Step<'_>> {
    let networks = required.networks.places().filter_map(|place| {
        Some(Step::Networks(place, access_rules.get(place)?.networks.as_ref()?.as_ref()?))
    });
    let cors = last(access_rules, of_client, |layers| layers.cors.as_ref()).map(Step::Cors);
    let limits = (required.limits != Matched::NONE).then_some(Step::Limits(required.limits));
    let signed = required.signed.places().filter_map(|place| {
        Some(Step::Signed(place, access_rules.get(place)?.signed.as_ref()?.as_ref()?))
    });
    let passwords = required.passwords.places().filter_map(|place| {
        Some(Step::Passwords(place, access_rules.get(place)?.passwords.as_ref()?.as_ref()?))
    });
    let redirect =
        last(access_rules, of_client, |layers| layers.redirect.as_ref()).map(Step::Redirect);
    networks.chain(cors).chain(limits).chain(signed).chain(passwords).chain(redirect)
}

/// The setting of the last rule that matches and has one.
fn last<'s, T>(
    access_rules: &'s [Layers],
    matched: Matched,
    setting: impl Fn(&'s Layers) -> Option<&'s Option<T>>,
) -> Option<&'s T> {
    let rules = access_rules.iter().enumerate().rev().filter(|(place, _)| matched.has(*place));
    rules.map(|(_, layers)| layers).find_map(setting).and_then(Option::as_ref)
}

/// Where a rule sends clients, for `explain`.
pub(crate) fn redirect_for(site: &Site, matched: Matched) -> Option<&Redirect> {
    last(&site.access_rules, matched, |layers| layers.redirect.as_ref())
}

/// Takes a request through the layers that it has not passed yet. `None`: it has passed all.
pub(crate) fn pass(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    progress: &mut Progress,
) -> Option<Halt> {
    #[cfg(test)]
    passage::LOOKS.set(passage::LOOKS.get() + 1);
    let halt = check_url(core, site, request, peer, progress);
    if halt.is_none() && rewrite::rewrite(site, request, peer, progress) {
        return check_url(core, site, request, peer, progress);
    }
    halt
}

/// Runs the remaining steps for the current URL of a request.
fn check_url(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    peer: Peer<'_>,
    progress: &mut Progress,
) -> Option<Halt> {
    let (matched, passed) = (progress.matched, progress.clearance.passed);
    let required = *progress.required.get_or_insert_with(|| {
        let all =
            AccessRules::select(site, matched, request.method(), request.uri(), request.headers());
        // A signature is for one path, so it is checked again.
        all.without(AccessRules { signed: Matched::NONE, ..passed })
    });
    let of_client = if progress.stage == Stage::Client { matched } else { Matched::NONE };
    for step in steps(&site.access_rules, of_client, required).skip(progress.done) {
        progress.pending = step.access_rules();
        let credentials = &mut progress.clearance.credentials;
        let passage = match step {
            Step::Networks(_, rule) => {
                networks::networks(core, site, rule, request, peer, credentials)
            }
            Step::Cors(rule) => cors::cors(core, site, rule, request),
            Step::Limits(limited_by) => {
                match limits::limits(core, site, request, Peer { limited_by, ..peer }) {
                    Ok(extra) => extra.map(Passage::Open),
                    Err(refusal) => Some(Passage::Answer(*refusal)),
                }
            }
            Step::Signed(_, rule) => signed::signed(core, site, rule, request, peer, progress),
            Step::Passwords(_, rule) => {
                passwords::passwords(core, site, rule, request, peer, credentials)
            }
            Step::Redirect(rule) => redirect::redirect(core, site, rule, request, peer),
        };
        match passage {
            None => progress.complete_step(Extra::default()),
            Some(Passage::Open(extra)) => progress.complete_step(extra),
            Some(Passage::Answer(response)) => return Some(Halt::Answer(response)),
            Some(Passage::Later(waiting)) => return Some(Halt::Later(waiting)),
        }
    }
    None
}
