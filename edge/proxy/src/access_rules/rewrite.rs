//! `apply_rewrite`: changes the path that the cache key and the origin see.

use std::mem;

use http::{Method, Request};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_http::client_body::ClientBody;

use crate::access_rules::decision::select_function;
use crate::access_rules::progress::{AccessProgress, Stage};
use crate::downstream::request_state::RequestState;
use crate::site::rewrite::{Rewritten, rewrite_request};
use crate::site::{Site, evaluate};

/// Rewrites the target if a rule says so, and returns whether it did.
pub(super) fn apply_rewrite(
    site: &Site,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut AccessProgress,
) -> bool {
    if progress.stage == Stage::Effective || site.rewrite(progress.matched).is_none() {
        return false;
    }
    let method = request.method();
    let target = &Destination::resolve(request.uri());
    let headers = request.headers();
    let scheme = state.scheme(headers);
    let client_targets = progress.client_targets.as_deref();
    let match_rules = |method: &Method, url: &Destination<'_>| {
        evaluate::match_rules(site, method, url, headers, &state.visitor)
    };
    let rewritten =
        rewrite_request(site, progress.matched, scheme, target, headers, client_targets, |to| {
            match_rules(method, &Destination::resolve(to))
        });
    let Some(Rewritten { target: to, client_targets, mut matched }) = rewritten else {
        return false;
    };
    // The function may protect the client's URL, so a rewrite must not bypass it.
    let destination = Destination::resolve(&to);
    let has_function = |target| select_function(site, method, target, headers, state).is_some();
    if has_function(target) && !has_function(&destination) {
        progress.access.is_rewrite_deferred = true;
        return false;
    }
    if method != Method::GET {
        // A HEAD or POST can update the response to a GET.
        let [client, own] = [target, &destination].map(|url| match_rules(&Method::GET, url));
        matched = matched.inherit_bypass(evaluate::must_inherit_bypass(site, client, own, headers));
    }
    progress.follow_rewrite(mem::replace(request.uri_mut(), to), matched, client_targets);
    true
}
