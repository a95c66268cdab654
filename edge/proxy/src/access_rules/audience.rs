//! Whether the access rules keep some clients from a URL, so that other caches must not share its
//! response. Deny lists and rate limits do not count: what they protect is public.

use http::header::HOST;
use http::{HeaderMap, Request};
use meridian_edge_access::networks::Networks;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::visitor::Visitor;

use crate::site::Site;

/// `required`: the rules that this client has to pass.
pub(super) fn is_restricted<B>(site: &Site, required: &AccessRules, request: &Request<B>) -> bool {
    if admits_only_some(site, required) {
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
    admits_only_some(site, &stranger) || !stranger.blocks.without(required.blocks).is_empty()
}

fn admits_only_some(site: &Site, rules: &AccessRules) -> bool {
    let find_networks = |index: usize| site.access_rules.get(index)?.networks.as_ref()?.as_ref();
    !rules.basic_auth.union(rules.auth).union(rules.signed).is_empty()
        || rules.networks.indices().filter_map(find_networks).any(Networks::has_allow_list)
}
