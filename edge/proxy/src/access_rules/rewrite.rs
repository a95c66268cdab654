//! `apply_rewrite`: changes the path that the cache key and the origin see.

use std::mem;

use http::Request;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::plan::PlanInput;

use crate::access_rules::decision::select_function;
use crate::access_rules::progress::{AccessProgress, Stage};
use crate::downstream::request_state::RequestState;
use crate::site::Site;

/// Rewrites the target if a rule says so, and returns whether it did.
pub(super) fn apply_rewrite(
    site: &Site,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut AccessProgress,
) -> bool {
    if progress.stage == Stage::Effective || site.rewrite(progress.plan.rules()).is_none() {
        return false;
    }
    let method = request.method();
    let target = &Destination::resolve(request.uri());
    let headers = request.headers();
    let input = PlanInput { method, url: target, headers, visitor: &state.visitor };
    let Some((to, plan)) = progress.plan.rewrite(site, &input, state.scheme(headers)) else {
        return false;
    };
    // The function may protect the client's URL, so a rewrite must not bypass it.
    let destination = Destination::resolve(&to);
    let has_function = |target| select_function(site, method, target, headers, state).is_some();
    if has_function(target) && !has_function(&destination) {
        progress.access.is_rewrite_deferred = true;
        return false;
    }
    progress.follow_rewrite(mem::replace(request.uri_mut(), to), plan);
    true
}
