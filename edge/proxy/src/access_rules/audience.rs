//! Whether the access rules keep some clients from a URL, so that other caches must not share its
//! response. Deny lists and rate limits do not count: what they protect is public.

use http::header::HOST;
use http::{HeaderMap, Request};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::visitor::Visitor;

use crate::site::Site;

/// `required`: the rules that this client has to pass.
pub(super) fn is_restricted<B>(site: &Site, required: &AccessRules, request: &Request<B>) -> bool {
    if admits_only_some(required) {
        return true;
    }
    if !site.rules.has_access_by_client() {
        return false;
    }
    // This client may be exempt by its address or a header, so ask what a stranger has to pass.
    let method = request.method();
    let target = &Destination::resolve(request.uri());
    let headers =
        HeaderMap::from_iter(request.headers().get(HOST).map(|host| (HOST, host.clone())));
    let matched = match_rules(site, method, target, &headers, &Visitor::UNKNOWN);
    let stranger = AccessRules::select(site, matched, method, target, &headers, &Visitor::UNKNOWN);
    admits_only_some(&stranger) || !stranger.blocks.without(required.blocks).is_empty()
}

fn admits_only_some(rules: &AccessRules) -> bool {
    !rules.basic_auth.union(rules.auth).union(rules.signed).union(rules.networks).is_empty()
}
