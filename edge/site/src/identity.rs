//! Finds the credentials of a request. Every decision that depends on the client's identity starts
//! here.

use http::header::{COOKIE, HeaderMap, HeaderName};
use meridian_edge_base::message::cookies::{Cookie, list_cookies};
use meridian_edge_semantics::identity::{Credential, Credentials, Identity, is_credential_header};

use crate::compiled::CompiledSite;
use crate::rules::RuleSet;

/// A request, as far as it shows who sends it.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    pub site: &'a CompiledSite,
    pub matched: RuleSet,
    /// The headers after the site's rules.
    pub headers: &'a HeaderMap,
    /// The credentials among them that the site's function has set.
    pub function_credentials: &'a [HeaderName],
}

impl<'a> Requester<'a> {
    /// For a request that no function has changed.
    #[inline]
    pub fn new(site: &'a CompiledSite, matched: RuleSet, headers: &'a HeaderMap) -> Self {
        Self { site, matched, headers, function_credentials: &[] }
    }

    pub fn identify(&self) -> Identity {
        let mut identity = Identity::default();
        for name in self.headers.keys() {
            if self.site.auth.is_identity_header(name) {
                identity.extend([Credential::AuthUser]);
            } else if *name == COOKIE {
                identity.extend(self.classify_cookies().map(|(_, credential)| credential));
                let is_from_function = self.function_credentials.contains(name);
                identity.extend(is_from_function.then_some(Credential::Keyed));
            } else if is_credential_header(name) {
                identity.extend(self.classify_header(name));
            }
        }
        identity
    }

    /// The headers other than `Cookie` that are credentials outside the cache key.
    #[inline]
    pub fn list_unkeyed_headers(&self) -> impl Iterator<Item = &'a HeaderName> {
        self.headers.keys().filter(|name| {
            **name != COOKIE
                && is_credential_header(name)
                && !self.site.auth.is_identity_header(name)
                && matches!(self.classify_header(name), Some(Credential::Unkeyed(_)))
        })
    }

    /// The cookies that are credentials outside the cache key.
    pub fn list_unkeyed_cookies(&self) -> impl Iterator<Item = Cookie<'a>> {
        let cookies = self.classify_cookies();
        cookies.filter(|(_, kind)| matches!(kind, Credential::Unkeyed(_))).map(|(cookie, _)| cookie)
    }

    /// `None`: this credential header does not identify a client at this site.
    fn classify_header(&self, name: &HeaderName) -> Option<Credential> {
        let Self { site, matched, function_credentials, .. } = *self;
        if site.rules.sets_header(matched, name) {
            return None;
        }
        if site.rules.is_key_header(matched, name) || function_credentials.contains(name) {
            return Some(Credential::Keyed);
        }
        (!site.is_for_files(matched)).then(|| Credential::Unkeyed(name.clone()))
    }

    fn classify_cookies(&self) -> impl Iterator<Item = (Cookie<'a>, Credential)> {
        let Self { site, matched, headers, .. } = *self;
        list_cookies(headers).filter_map(move |cookie| {
            if site.rules.sets_header(matched, &COOKIE) {
                return None;
            }
            if site.rules.is_key_header(matched, &COOKIE) {
                return Some((cookie, Credential::Keyed));
            }
            if site.config.is_harmless_cookie(&String::from_utf8_lossy(cookie.name)) {
                return None;
            }
            // The key only includes cookie values, so a cookie without a value is unkeyed.
            if cookie.value.is_some() && site.rules.is_key_cookie(matched, cookie.name) {
                return Some((cookie, Credential::Keyed));
            }
            (!site.is_for_files(matched)).then_some((cookie, Credential::Unkeyed(COOKIE)))
        })
    }
}

impl Credentials for Requester<'_> {
    #[inline]
    fn has_unkeyed_header(&self) -> bool {
        self.list_unkeyed_headers().next().is_some()
    }

    #[inline]
    fn has_unkeyed_cookie(&self) -> bool {
        self.list_unkeyed_cookies().next().is_some()
    }
}
