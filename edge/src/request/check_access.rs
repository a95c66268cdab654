//! The phase that applies the site's [access rules](crate::access_rules), redirects and rewrites.

use crate::access_rules::link_map::LinkMap;
use crate::access_rules::{self, Halt};
use crate::request::answer::Answer;
use crate::request::session::{Phase, Session, Step, Wait};

/// Runs the checks that the request has not passed yet. After a wait it is called again.
#[inline(never)]
pub(super) fn check_access(session: &mut Session<'_, '_>) -> Step {
    let Session { core, site, request, state, progress, edits, .. } = session;
    let progress = progress.as_mut().expect("it is set before this phase");
    let refusal = match access_rules::pass(core, site, request, state, progress) {
        Some(Halt::Later(waiting)) => return Step::Wait(Wait::AccessRule(waiting)),
        Some(Halt::Answer(response)) => Some(response),
        None => None,
    };
    if site.rules.uses_visitor() {
        let values = state.values(request.uri(), request.headers());
        site.rules.add_variable_headers(progress.matched, &values, &mut progress.extra);
    }
    edits.add_access(core, site, progress, request.method(), &state.visitor);
    if let Some(response) = refusal {
        return Step::Respond(Answer::ready(response));
    }
    // A head that was written for several clients cannot lose a header.
    state.is_plain = state.is_plain && !edits.headers(site).replaces();
    state.matched = progress.matched;
    state.limited_by = progress.clearance.passed.limits;
    state.miss_auth = progress.clearance.miss_auth;
    state.seen_as = progress.seen_as.take();
    edits.links = LinkMap::of(site, request, state, progress);
    Step::Next(Phase::RunFunction)
}
