//! The request that a guest would send in place of a client with credentials.
//!
//! # Invariants
//! - Its headers are chosen from a list, since a login may travel in one that the edge does not know.
//! - It has the client's address: an origin may trust the edge's own.
//! - It has the client's cache key.

use http::header::{self, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::site_rule::condition::Condition;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::claims::is_forwarding_header;
use meridian_edge_semantics::foreign_origin::SEC_FETCH_SITE;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_site::plan::PlanInput;

use crate::state::request_context::RequestContext;

/// The request of `visit` as a GET without the credentials that are not in `key`. `None`: it has
/// none, or needs them to get the variant with `vary`.
pub(super) fn build_guest_context(
    visit: &RequestContext,
    key: &CacheKey,
    vary: &Vary,
) -> Option<RequestContext> {
    let RequestContext { core, site, client, .. } = visit;
    if visit.identity().is_anonymous() || client.has_remote_function() {
        return None;
    }
    let mut headers = select_headers(visit, vary)?;
    let uri = client.to_uri()?;
    let url = &Destination::resolve(&uri);
    let mut plan = client.plan.clone();
    plan.match_rules(site, &PlanInput::for_get(url, &headers, &client.visitor));
    let withheld = plan.edit_headers(site, &mut headers, Some(&client.variable_values()));
    let mut request = client.to_background(headers, core.mono());
    request.facts.plan = plan;
    if site.rules.bypasses(request.plan.rules())
        || !vary.matches(&request.headers)
        || request.build_key(site)? != *key
    {
        return None;
    }
    let guest = RequestContext::new(core, site, request, withheld);
    guest.identity().is_anonymous().then_some(guest)
}

/// Selects from the headers before the rules, because a shield gets those.
fn select_headers(visit: &RequestContext, vary: &Vary) -> Option<HeaderMap> {
    let sent = visit.withheld.restore(&visit.client.headers);
    let requester = visit.requester();
    let mut headers = HeaderMap::new();
    for (name, value) in sent.iter() {
        let is_wanted = is_sent_by_guests(name)
            || vary.names().any(|varied| varied == name)
            || may_be_in_key(visit, name);
        if is_wanted && *name != COOKIE {
            headers.append(name, value.clone());
        }
    }
    for name in requester.list_unkeyed_headers() {
        headers.remove(name);
    }
    let unkeyed: Vec<_> = requester.list_unkeyed_cookies().map(|cookie| cookie.name).collect();
    let kept = list_cookies(&sent).filter(|cookie| !unkeyed.contains(&cookie.name));
    let line = kept.map(|cookie| cookie.text).collect::<Vec<_>>().join(&b"; "[..]);
    if !line.is_empty() {
        headers.insert(COOKIE, HeaderValue::try_from(line).ok()?);
    }
    Some(headers)
}

/// The headers that select a format, ask for a current response, or describe the way of the request.
fn is_sent_by_guests(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::CACHE_CONTROL
            | header::FORWARDED
            | header::HOST
            | header::ORIGIN
            | header::USER_AGENT
            | header::VIA
    ) || name.as_str().starts_with("accept")
        || name == SEC_FETCH_SITE
        || name == "cdn-loop"
        || is_forwarding_header(name.as_str())
}

fn may_be_in_key(visit: &RequestContext, name: &HeaderName) -> bool {
    let RequestContext { site, client, .. } = visit;
    let is_tested = |condition| match condition {
        Condition::Header(tests) => {
            tests.iter().any(|test| test.name.eq_ignore_ascii_case(name.as_str()))
        }
        _ => false,
    };
    // With a function key, assume yes: it has a hash of the function's headers, not their names.
    client.function_key().is_some()
        || site.rules.is_key_header(client.plan.rules(), name)
        || site.auth.is_identity_header(name)
        || site.config.rule.iter().flat_map(|rule| rule.conditions()).any(is_tested)
}
