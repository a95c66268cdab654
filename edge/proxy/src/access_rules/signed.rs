//! `check_signature`: rejects URLs without a valid signature, and removes valid ones, so that
//! neither the cache key nor the origin sees them.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use http::header::COOKIE;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_edge_access::signature::{
    SignatureError, SignaturePolicy, SignedRequest, extract_from_cookies, extract_from_query,
    remove_parameter,
};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::unkeyed_input::{OverriddenParts, remove_path_overrides};
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::signatures::replace_target;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::decision::{AccessDecision, client_address};
use crate::access_rules::progress::AccessProgress;
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

pub(super) fn check_signature(
    core: &Arc<Core>,
    site: &Arc<Site>,
    rule: &SignaturePolicy,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    progress: &mut AccessProgress,
) -> Option<AccessDecision> {
    let credentials = &mut progress.access.credentials;
    collect_signatures(rule, request, credentials);
    // A signature is valid only for its own path. Path override headers are removed rather than
    // rejected, because some load balancers always add one.
    remove_path_overrides(request.headers_mut());
    progress.plan.remove_signature(|url| Some(remove_parameter(url, &rule.parameter)));
    let query = site.query_policy(progress.plan.rules());
    let check = |target: &Uri| {
        check_target(core, rule, &credentials.signatures, target, query, request, state)
    };
    let mut rejection = check(request.uri()).err()?;
    if let Some(from) = &credentials.rewritten_from {
        let other = check(from).err()?;
        if rejection == SignatureError::Invalid {
            rejection = other; // it may be more specific, such as an expired signature
        }
    }
    Some(reject(core, site, request.method(), rejection))
}

/// Checks a signature in the path. It must be valid for the client's URL even if no rule requires
/// one there. Otherwise any page could be requested under a path that browsers, and proxies in
/// front of the edge, mistake for another page's.
pub(super) fn check_path_signature(
    core: &Core,
    site: &Arc<Site>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    credentials: &Credentials,
) -> Option<AccessDecision> {
    if OverriddenParts::from_headers(request.headers()).path {
        return Some(reject(core, site, request.method(), SignatureError::OtherPath));
    }
    let in_path = credentials.signatures.get(..1).unwrap_or_default();
    let mut rejection = SignatureError::Invalid;
    for rule in site.access_rules.iter().filter_map(|layers| layers.signed.as_ref()?.as_ref()) {
        match check_target(core, rule, in_path, request.uri(), &site.query, request, state) {
            Ok(()) => return None,
            Err(SignatureError::Invalid) => {} // another rule may have the key
            Err(error) => rejection = error,
        }
    }
    Some(reject(core, site, request.method(), rejection))
}

fn check_target(
    core: &Core,
    rule: &SignaturePolicy,
    signatures: &[String],
    target: &Uri,
    query: &Query,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<(), SignatureError> {
    let destination = Destination::resolve(target);
    let mut targets = Vec::new();
    let as_sent = target.path_and_query().map_or("/", |target| target.as_str());
    for spelling in [as_sent, &destination.format_target()] {
        let whole = remove_parameter(spelling, &rule.parameter);
        // Mail and social networks append parameters to links.
        for signed in strip_unkeyed(&whole, query).into_iter().chain([whole]) {
            if !targets.contains(&signed) {
                targets.push(signed);
            }
        }
    }
    let input = SignedRequest {
        is_safe: request.method().is_safe()
            && !OverriddenParts::from_headers(request.headers()).method,
        targets: &targets,
        normalized: destination.path(),
        address: client_address(core, request.headers(), state),
        now: core.now().wall.duration_since(UNIX_EPOCH).unwrap_or_default(),
    };
    rule.check(signatures, &input)
}

fn reject(
    core: &Core,
    site: &Arc<Site>,
    method: &Method,
    rejection: SignatureError,
) -> AccessDecision {
    let status = StatusCode::FORBIDDEN;
    let detail = rejection.to_string();
    let response = respond::problem(method, status, rejection.code(), &detail);
    AccessDecision::Respond(core.count_response(site, Outcome::Denied, response))
}

/// Describes the rule, for `explain`.
pub(crate) fn describe_rule(rule: &SiteRule) -> Option<String> {
    let signed = rule.signed.as_ref()?;
    let cookie = signed.cookie.as_ref().map(|name| format!(" or the cookie {name}"));
    Some(match signed.keys.len() {
        0 if signed.is_open() => "no signature".to_owned(),
        keys => format!(
            "signature in the path or the parameter {}{}, by one of {keys} keys",
            signed.parameter,
            cookie.unwrap_or_default()
        ),
    })
}

/// Moves the request's signatures into `credentials`, and adds any of the client's that a rewrite
/// or a function has dropped.
fn collect_signatures(
    rule: &SignaturePolicy,
    request: &mut Request<ClientBody>,
    credentials: &mut Credentials,
) {
    let Credentials { signatures, client_target, cookies, .. } = credentials;
    let query = client_target.as_ref().and_then(Uri::query);
    let in_query = query.and_then(|query| Some(extract_from_query(query, &rule.parameter)?.0));
    let cookies = cookies.as_ref().and_then(|line| str::from_utf8(line.as_bytes()).ok());
    let in_cookies = cookies.zip(rule.cookie.as_ref());
    let in_cookies = in_cookies.and_then(|(line, name)| Some(extract_from_cookies(line, name)?.0));
    let dropped = in_query.into_iter().chain(in_cookies.into_iter().flatten());
    let found = take_signatures(rule, request);
    if signatures.is_empty() {
        *signatures = found;
    } else {
        signatures.extend(found);
    }
    for signature in dropped {
        if !signatures.iter().any(|existing| existing == signature) {
            signatures.push(signature.to_owned());
        }
    }
}

/// Removes all signatures from a request's query and cookies, and returns them.
fn take_signatures(rule: &SignaturePolicy, request: &mut Request<ClientBody>) -> Vec<String> {
    let mut found = Vec::new();
    let target = request.uri();
    let in_query = target.query().and_then(|query| extract_from_query(query, &rule.parameter));
    if let Some((signature, rest)) = in_query
        && let Some(target) = replace_target(target, target.path(), rest.as_deref())
    {
        found.push(signature.to_owned());
        *request.uri_mut() = target;
    }
    if let Some(name) = &rule.cookie {
        take_cookies(name, request, &mut found);
    }
    found
}

fn take_cookies(name: &str, request: &mut Request<ClientBody>, found: &mut Vec<String>) {
    let before = found.len();
    let mut remaining = Vec::new();
    for line in request.headers().get_all(COOKIE) {
        let text = std::str::from_utf8(line.as_bytes()).ok();
        let Some((signatures, rest)) = text.and_then(|text| extract_from_cookies(text, name))
        else {
            remaining.push(line.clone());
            continue;
        };
        found.extend(signatures.into_iter().map(str::to_owned));
        remaining
            .extend(HeaderValue::from_bytes(rest.as_bytes()).ok().filter(|rest| !rest.is_empty()));
    }
    if found.len() > before {
        request.headers_mut().remove(COOKIE);
        for line in remaining {
            request.headers_mut().append(COOKIE, line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(cookie: Option<&str>) -> SignaturePolicy {
        let keys = vec!["k".repeat(32)];
        let cookie = cookie.map(str::to_owned);
        let config =
            meridian_config::site_rule::signed::Signed { keys, cookie, ..Default::default() };
        SignaturePolicy::new(&config).unwrap()
    }

    #[test]
    fn keeps_the_rest_of_a_request_as_it_is() {
        let rows = [
            // target, cookies; what is left of both; signatures
            ("/a?signature=x", &["a=1"][..], "/a", &["a=1"][..], 1),
            ("/a?b=2&signature=x&a=%31&&c", &[], "/a?b=2&a=%31&&c", &[], 1),
            ("http://h.example/a?signature=x&b", &[], "http://h.example/a?b", &[], 1),
            ("/a?b", &["film=x; a=1", "b=2", "film=y"], "/a?b", &["a=1", "b=2"], 2),
            ("/a?", &["a=film"], "/a?", &["a=film"], 0),
        ];
        for (target, cookies, left, kept, count) in rows {
            let mut request = Request::get(target).body(ClientBody::None).unwrap();
            for line in cookies {
                request.headers_mut().append(COOKIE, HeaderValue::from_static(line));
            }
            assert_eq!(take_signatures(&rule(Some("film")), &mut request).len(), count, "{target}");
            assert_eq!(request.uri().to_string(), left);
            assert!(request.headers().get_all(COOKIE).iter().eq(kept.iter()), "{target}");
        }
        let mut request =
            Request::get("/a").header(COOKIE, "film=x").body(ClientBody::None).unwrap();
        assert!(take_signatures(&rule(None), &mut request).is_empty(), "the origin's own cookie");
        assert!(request.headers().contains_key(COOKIE));
    }
}
