//! The phase that applies the site's [access rules](crate::access_rules), redirects and rewrites.

use crate::access_rules::link_map::LinkMap;
use crate::access_rules::{self, Halt};
use crate::request::response_future::ResponseFuture;
use crate::request::session::{Phase, Session, Step, Wait};

/// Runs the checks that the request has not passed yet. Called again after each wait.
#[inline(never)]
pub(super) fn check_access(session: &mut Session<'_, '_>) -> Step {
    let Session { core, site, request, state, progress, edits, .. } = session;
    let progress = progress.as_mut().expect("it is set before this phase");
    let rejection = match access_rules::check_request(core, site, request, state, progress) {
        Some(Halt::Wait(pending)) => return Step::Wait(Wait::AccessRule(pending)),
        Some(Halt::Respond(response)) => Some(response),
        None => None,
    };
    if site.rules.uses_visitor() {
        let values = state.variable_values(request.uri(), request.headers());
        site.rules.add_variable_headers(progress.plan.rules(), &values, &mut progress.effects);
    }
    edits.add_access(core, site, progress, request.method(), &state.visitor);
    if let Some(response) = rejection {
        return Step::Respond(ResponseFuture::ready(response));
    }
    // A pre-serialized head cannot have a header removed or replaced.
    state.is_plain = state.is_plain && !edits.headers(site).may_overwrite();
    state.facts.plan = std::mem::take(&mut progress.plan);
    state.limited_by = progress.access.passed.limits;
    state.miss_auth = progress.access.miss_auth;
    edits.links = LinkMap::for_request(site, request, state, progress);
    Step::Next(Phase::RunFunction)
}
