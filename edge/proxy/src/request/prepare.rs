//! The first phase: enforces HTTPS, cleans the request, and matches the site's rules.

use http::{HeaderName, Response};
use meridian_control_wire::outage::REHEARSAL_PATH;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::withheld_headers::remove_connection_options;
use meridian_edge_semantics::claims::has_client_claim;
use meridian_edge_site::plan::PlanInput;

use crate::access_rules;
use crate::access_rules::decision::find_visitor;
use crate::access_rules::progress::{AccessContext, AccessProgress};
use crate::access_rules::signed_link::SignedLink;
use crate::downstream::body::Body;
use crate::request::response_future::ResponseFuture;
use crate::request::session::{Phase, Session, Step};
use crate::request::site_alias::apply_site_alias;
use crate::request::{https, markers, purge_method, trial};
use crate::traffic::outcome::Outcome;

#[inline]
pub(super) fn prepare_request(session: &mut Session<'_, '_>) -> Step {
    let Session { core, site, request, state, edits, .. } = session;
    let edge = &core.edge;
    purge_method::convert_purge_link(core, site, request, state);
    if let Some(rejection) = https::check_request(edge, site, request, state) {
        return session.reject(rejection);
    }
    if let Some(child) = &state.child {
        edits.child = Some(child.clone());
    } else if request.uri().path().starts_with(REHEARSAL_PATH) {
        return Step::Respond(ResponseFuture::ready(markers::serve_rehearsal_link(
            edge, site, request,
        )));
    }
    apply_site_alias(edge, site, request, state);
    edits.has_hsts = https::needs_hsts(site, request.uri(), request.headers(), state);
    edits.has_alt_svc = https::needs_alt_svc(edge, state);

    if !state.is_from_edge() {
        site.auth.remove_identity(request.headers_mut());
        if has_client_claim(request.headers()) && !state.peer.is_trusted_proxy(request.headers()) {
            site.auth.remove_claims(request.headers_mut());
        }
    }
    if !state.is_plain {
        let is_country = |name: &HeaderName| edge.settings().geoip.is_header(name);
        remove_connection_options(request.headers_mut(), is_country);
    }
    let link = if site.rules.has_signed() { SignedLink::take(request, state) } else { None };
    if edge.trials.is_active() {
        trial::attach_shadow(core, site, request, state);
    }
    site.languages.negotiate(request.headers_mut());
    // Also for functions: one may change the headers that `visitor` is derived from, and then fetch
    // from a site that needs it.
    if site.rules.uses_visitor() || site.function.is_some() {
        state.facts.visitor = find_visitor(core, request.headers(), state);
    }

    // Most sites have no rules, and their hits resolve the URL only for the key.
    let mut needs_check = link.is_some();
    if !site.rules.is_empty() {
        let destination = Destination::resolve(request.uri());
        let headers = request.headers();
        let input = PlanInput {
            method: request.method(),
            url: &destination,
            headers,
            visitor: &state.facts.visitor,
        };
        state.facts.plan.match_rules(site, &input);
        needs_check |= !access_rules::is_unaffected(site, &state.plan, &destination, headers);
    }
    // Skip the access check for another edge, which has checked its client, and for a purge, which
    // has its own authorization.
    if !needs_check || state.is_from_edge() || purge_method::is_purge(edge, site, request) {
        return Step::Next(Phase::RunFunction);
    }
    begin_access_check(session, link);
    Step::Next(Phase::CheckAccess)
}

#[inline(never)] // keeps the large `AccessProgress` out of the stack frame of other hits
fn begin_access_check(session: &mut Session<'_, '_>, link: Option<Box<SignedLink>>) {
    let plan = &session.state.plan;
    let progress = session.progress.get_or_insert_with(|| AccessProgress::for_client(plan.clone()));
    if let Some(link) = &link {
        progress.require_path_signature(link);
    }
    session.edits.signed_link = link;
}

/// Replaces [`prepare_request`] for a subrequest, whose access is always checked. Returns a
/// rejection, if any.
pub(super) fn prepare_subrequest(
    session: &mut Session<'_, '_>,
    access: AccessContext,
) -> Option<Response<Body>> {
    let Session { core, site, request, state, progress, edits, .. } = session;
    let is_own_site =
        state.subrequest.as_ref().is_some_and(|subrequest| subrequest.is_from_site(&site.name));
    if !is_own_site {
        if let Some(rejection) = https::check_request(&core.edge, site, request, state) {
            return Some(core.count_response(site, Outcome::Rejected, rejection));
        }
        site.auth.remove_identity(request.headers_mut());
        site.languages.negotiate(request.headers_mut());
    }
    let destination = Destination::resolve(request.uri());
    let input = PlanInput {
        method: request.method(),
        url: &destination,
        headers: request.headers(),
        visitor: &state.facts.visitor,
    };
    state.facts.plan.match_rules(site, &input);
    **progress = Some(if is_own_site {
        AccessProgress::for_subrequest(state.plan.clone(), access)
    } else {
        AccessProgress::for_other_site(state.plan.clone(), &access)
    });
    edits.hides_dictionary_id = true;
    None
}
