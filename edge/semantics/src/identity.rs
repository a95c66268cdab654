//! The credentials of a request, and whether the cache key separates clients by them.

use http::HeaderName;
use http::header::{self, AUTHORIZATION, COOKIE};

use crate::claims::{Claim, classify_claim};
use crate::policy::Policy;
use crate::storable::NotStored;

/// Parts of header names that carry credentials, as in `X-Api-Key` and `Remote-User`.
const CREDENTIAL_WORDS: [&str; 12] = [
    "auth",
    "cert",
    "cookie",
    "email",
    "jwt",
    "key",
    "password",
    "secret",
    "session",
    "signature",
    "token",
    "user",
];

/// Headers with such a word that players and package managers send for everyone.
const HARMLESS_HEADERS: [&str; 5] =
    ["cmcd-session", "npm-auth-type", "npm-session", "x-nuget-session-id", "x-playback-session-id"];

/// Whether a request header may identify its client.
#[inline]
pub fn is_credential_header(name: &HeaderName) -> bool {
    match *name {
        AUTHORIZATION | COOKIE => true,
        // Hits check each header, so the usual ones skip the search.
        header::ACCEPT
        | header::ACCEPT_ENCODING
        | header::ACCEPT_LANGUAGE
        | header::CACHE_CONTROL
        | header::CONNECTION
        | header::DNT
        | header::HOST
        | header::IF_MODIFIED_SINCE
        | header::IF_NONE_MATCH
        | header::REFERER
        | header::UPGRADE_INSECURE_REQUESTS
        | header::USER_AGENT => false,
        _ => {
            let name = name.as_str();
            if name.starts_with("sec-") || name == "priority" {
                return false;
            }
            has_credential_word(name) || classify_claim(name) == Some(Claim::User)
        }
    }
}

fn has_credential_word(name: &str) -> bool {
    if name.starts_with("meridian-")
        || name.ends_with("-user-agent")
        || HARMLESS_HEADERS.contains(&name)
    {
        return false;
    }
    // `api` marks a key only at the end of a name: in `X-JFrog-Art-Api`, but not in
    // `X-Api-Version`.
    name.ends_with("-api") || CREDENTIAL_WORDS.iter().any(|word| name.contains(word))
}

/// Who is asking, by the credentials that are not in the cache key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// It has none.
    Anonymous,
    /// It has cookies, but the site has `serve_with_cookies`.
    Guest,
    /// It has cookies, of which any may be a login.
    CookiesOnly,
    /// It has another credential, such as `Authorization`.
    User,
}

impl Client {
    /// Whether the site lets it share what anonymous clients get.
    pub fn is_guest(self) -> bool {
        matches!(self, Self::Anonymous | Self::Guest)
    }
}

/// The credentials of a request that are not in its cache key. A hit reads them from the request
/// only if it has to; everything else has an [`ClientIdentity`].
pub trait Credentials {
    /// Whether it has such a header, other than `Cookie`.
    fn has_unkeyed_header(&self) -> bool;

    fn has_unkeyed_cookie(&self) -> bool;

    /// Whether every client with the same cache key presents the same credentials.
    #[inline]
    fn is_anonymous(&self) -> bool {
        !self.has_unkeyed_header() && !self.has_unkeyed_cookie()
    }

    #[inline]
    fn classify_client(&self, policy: &Policy) -> Client {
        if self.has_unkeyed_header() {
            Client::User
        } else if !self.has_unkeyed_cookie() {
            Client::Anonymous
        } else if policy.serve_with_cookies {
            Client::Guest
        } else {
            Client::CookiesOnly
        }
    }

    /// See [`Client::is_guest`].
    #[inline]
    fn is_guest(&self, policy: &Policy) -> bool {
        self.classify_client(policy).is_guest()
    }
}

/// A part of a request that identifies its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A header that is not in the cache key: the response may be personal, and others would get it.
    Unkeyed(HeaderName),
    /// A cookie or header in the cache key: the entry belongs to one client.
    Keyed,
    /// A query parameter such as `access_token`. Only those who have it get the entry, but the
    /// origin may revoke it at any time.
    InUrl,
    /// The user identified by an auth service. It is always in the cache key.
    AuthUser,
}

/// The credentials of a request. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    unkeyed: Vec<HeaderName>,
    is_in_key: bool,
    is_in_url: bool,
    has_auth_user: bool,
}

impl Extend<Credential> for ClientIdentity {
    fn extend<I: IntoIterator<Item = Credential>>(&mut self, credentials: I) {
        for credential in credentials {
            match credential {
                Credential::Unkeyed(name) if self.unkeyed.contains(&name) => {}
                Credential::Unkeyed(name) => self.unkeyed.push(name),
                Credential::Keyed => self.is_in_key = true,
                Credential::InUrl => self.is_in_url = true,
                Credential::AuthUser => {
                    self.is_in_key = true;
                    self.has_auth_user = true;
                }
            }
        }
    }
}

impl Credentials for ClientIdentity {
    fn has_unkeyed_header(&self) -> bool {
        self.unkeyed.iter().any(|name| *name != COOKIE)
    }

    fn has_unkeyed_cookie(&self) -> bool {
        self.unkeyed.contains(&COOKIE)
    }
}

impl ClientIdentity {
    /// See [`Credentials::is_anonymous`].
    pub fn is_anonymous(&self) -> bool {
        self.unkeyed.is_empty()
    }

    /// Whether the request has no credentials at all, in the cache key or outside it.
    pub fn is_empty(&self) -> bool {
        self.is_anonymous() && !self.is_in_key
    }

    /// Whether it has a cookie or a header such as `X-Api-Key` outside the cache key.
    /// `Authorization` has its own rule (§3.5).
    pub(crate) fn has_login(&self) -> bool {
        self.unkeyed.iter().any(|name| *name != AUTHORIZATION)
    }

    /// Whether cookies alone set the client apart from a guest, as those of any visitor may.
    pub fn has_only_cookies(&self) -> bool {
        self.unkeyed == [COOKIE] && !self.is_in_url && !self.has_auth_user
    }

    /// The same client without the credentials that are not in the cache key.
    #[must_use]
    pub fn to_guest(&self) -> Self {
        Self { unkeyed: Vec::new(), ..*self }
    }

    /// Whether a response that is made for this request may contain a secret.
    pub fn may_get_secrets(&self) -> bool {
        !self.is_empty() || self.is_in_url
    }

    /// A record on disk contains its cache key, so that must have no credential.
    pub(crate) fn may_go_to_disk(&self) -> bool {
        !self.is_in_key
    }

    pub(crate) fn is_in_url(&self) -> bool {
        self.is_in_url
    }

    /// Whether an auth service has identified the user.
    pub fn has_auth_user(&self) -> bool {
        self.has_auth_user
    }

    /// The headers with credentials that are not in the cache key.
    pub(crate) fn unkeyed(&self) -> &[HeaderName] {
        &self.unkeyed
    }

    /// Why a response that may be personal is not cached. `None`: the request is anonymous.
    pub fn find_rejection(&self) -> Option<NotStored> {
        if self.unkeyed.contains(&COOKIE) {
            Some(NotStored::Cookie)
        } else if self.unkeyed.contains(&AUTHORIZATION) {
            Some(NotStored::Authorization)
        } else {
            (!self.is_anonymous()).then_some(NotStored::IdentityHeader)
        }
    }
}
