//! Finds the credentials of a request. Every decision that depends on the client's identity starts
//! here.

use http::header::{COOKIE, HeaderMap, HeaderName};
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_semantics::identity::{Credential, Identity, is_credential_header};

use crate::site::Site;
use crate::site::rules::RuleSet;

/// The identity of a request. `headers` are those after the site's rules, and
/// `function_credentials` names the credentials among them that the site's function has set.
pub(crate) fn identify(
    site: &Site,
    matched: RuleSet,
    headers: &HeaderMap,
    function_credentials: &[HeaderName],
) -> Identity {
    let mut credentials = Vec::new();
    for name in headers.keys() {
        if site.auth.is_identity_header(name) {
            credentials.push(Credential::AuthUser);
        } else if !is_credential_header(name) || site.rules.sets_header(matched, name) {
            continue;
        } else if site.rules.is_key_header(matched, name) {
            credentials.push(Credential::Keyed);
        } else if *name == COOKIE {
            credentials.extend(classify_cookies(site, matched, headers));
            credentials.extend(function_credentials.contains(name).then_some(Credential::Keyed));
        } else if function_credentials.contains(name) {
            credentials.push(Credential::Keyed);
        } else {
            credentials.push(Credential::Unkeyed(name.clone()));
        }
    }
    if !credentials.is_empty() && site.is_for_bucket(matched) {
        // Unkeyed credentials are never sent to a bucket.
        credentials.retain(|credential| !matches!(credential, Credential::Unkeyed(_)));
    }
    let mut identity = Identity::default();
    identity.extend(credentials);
    identity
}

fn classify_cookies<'a>(
    site: &'a Site,
    matched: RuleSet,
    headers: &'a HeaderMap,
) -> impl Iterator<Item = Credential> {
    let cookies = list_cookies(headers);
    let personal = cookies
        .filter(|cookie| !site.config.is_harmless_cookie(&String::from_utf8_lossy(cookie.name)));
    personal.map(move |cookie| {
        // The key only includes cookie values, so a cookie without a value is unkeyed.
        if cookie.value.is_some() && site.rules.is_key_cookie(matched, cookie.name) {
            Credential::Keyed
        } else {
            Credential::Unkeyed(COOKIE)
        }
    })
}
