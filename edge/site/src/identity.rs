//! Finds the credentials of a request. Every decision that depends on the client's identity starts
//! here.

use http::header::{AUTHORIZATION, COOKIE, HeaderMap, HeaderName};
use meridian_edge_base::message::cookies::{Cookie, list_cookies};
use meridian_edge_base::message::secret_parameters::has_secret_parameter;
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_semantics::identity::{
    ClientIdentity, Credential, Credentials, is_credential_header,
};

use crate::compiled::CompiledSite;
use crate::rules::RuleSet;

/// A request, as far as it shows who sends it.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    pub(crate) site: &'a CompiledSite,
    pub(crate) matched: RuleSet,
    /// The headers as `reader` gets them: for an upstream, after the site's rules.
    pub(crate) headers: &'a HeaderMap,
    reader: Reader,
    /// The credentials among the headers that the site's function has set.
    function_credentials: &'a [HeaderName],
}

/// The credentials of a request that its headers do not show.
#[derive(Clone, Copy, Default)]
pub struct HiddenCredentials {
    /// The function of another edge has set headers, and this edge does not know which.
    pub has_remote_function: bool,
    /// NTLM and Negotiate authenticate the connection, so later requests have no header.
    pub has_connection_login: bool,
}

/// What makes the response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    /// The origins that the rules select.
    Upstream,
    /// The site's function. It sees the credentials, whatever the origin is.
    Function,
}

impl<'a> Requester<'a> {
    /// For a request to an upstream that no function has changed.
    #[inline]
    pub fn new(site: &'a CompiledSite, matched: RuleSet, headers: &'a HeaderMap) -> Self {
        Self::for_subrequest(site, matched, headers, &[])
    }

    /// For a request to an upstream in which the site's function has set `function_credentials`.
    #[inline]
    pub fn for_subrequest(
        site: &'a CompiledSite,
        matched: RuleSet,
        headers: &'a HeaderMap,
        function_credentials: &'a [HeaderName],
    ) -> Self {
        Self { site, matched, headers, reader: Reader::Upstream, function_credentials }
    }

    /// For a request that the site's function answers.
    pub fn for_function(site: &'a CompiledSite, matched: RuleSet, headers: &'a HeaderMap) -> Self {
        Self { reader: Reader::Function, ..Self::new(site, matched, headers) }
    }

    /// The identity that the headers and `target`, the request's path and query, show.
    pub fn identify(&self, target: &str) -> ClientIdentity {
        self.identify_with(target, HiddenCredentials::default())
    }

    /// The only source of a [`ClientIdentity`] with credentials.
    pub fn identify_with(&self, target: &str, hidden: HiddenCredentials) -> ClientIdentity {
        let mut identity = ClientIdentity::default();
        for name in self.headers.keys() {
            if self.site.auth.is_identity_header(name) {
                identity.extend([Credential::AuthUser]);
            } else if *name == COOKIE {
                identity.extend(self.classify_cookies().map(|(_, credential)| credential));
                let is_from_function = self.function_credentials.contains(name);
                identity.extend(is_from_function.then_some(Credential::Keyed));
            } else if is_credential_header(name) {
                identity.extend(self.classify_header(name));
                identity.extend(hidden.has_remote_function.then_some(Credential::Keyed));
            }
        }
        if hidden.has_connection_login {
            identity.extend([Credential::Unkeyed(AUTHORIZATION)]);
        }
        if self.has_token(target) {
            identity.extend([Credential::InUrl]);
        }
        identity
    }

    fn has_token(&self, target: &str) -> bool {
        if !has_secret_parameter(target) || self.reads_only_files() {
            return false;
        }
        if self.reader == Reader::Function {
            return true;
        }
        // Ignore the parameters that the site drops, because a fetch for the cache does not send
        // them.
        let sent = strip_unkeyed(target, self.site.query_policy(self.matched));
        sent.is_none_or(|sent| has_secret_parameter(&sent))
    }

    /// A function runs before the rules replace the client's value.
    fn is_set_by_rule(&self, name: &HeaderName) -> bool {
        self.reader == Reader::Upstream && self.site.rules.sets_header(self.matched, name)
    }

    /// Directories and buckets send the same to all clients.
    fn reads_only_files(&self) -> bool {
        self.reader == Reader::Upstream && self.site.is_for_files(self.matched)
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
        if self.is_set_by_rule(name) {
            return None;
        }
        if site.rules.is_key_header(matched, name) || function_credentials.contains(name) {
            return Some(Credential::Keyed);
        }
        (!self.reads_only_files()).then(|| Credential::Unkeyed(name.clone()))
    }

    fn classify_cookies(&self) -> impl Iterator<Item = (Cookie<'a>, Credential)> {
        let Self { site, matched, headers, .. } = *self;
        list_cookies(headers).filter_map(move |cookie| {
            if self.is_set_by_rule(&COOKIE) {
                return None;
            }
            if site.rules.is_key_header(matched, &COOKIE) {
                return Some((cookie, Credential::Keyed));
            }
            if site.config.is_harmless_cookie(cookie.name) {
                return None;
            }
            // The key only includes cookie values, so a cookie without a value is unkeyed.
            if cookie.value.is_some() && site.rules.is_key_cookie(matched, cookie.name) {
                return Some((cookie, Credential::Keyed));
            }
            (!self.reads_only_files()).then_some((cookie, Credential::Unkeyed(COOKIE)))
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
