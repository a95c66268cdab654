//! `forward_auth` of a rule: an external auth service authorizes requests.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::checks::{check_timeout, is_header_value, is_token};
use crate::origin_url::{OriginRef, OriginUrl};
use crate::units::{HumanDuration, serde_as_text};
use crate::violation::{KeyPath, Violation};

const MAX_HEADERS: usize = 16;

/// An auth service, such as Authelia, oauth2-proxy or Anubis. It gets a GET with the client's
/// end-to-end headers, and the request in `X-Forwarded-*`. A 2xx lets the request pass, and
/// a 3xx or 4xx goes to the client. `{}` cancels earlier rules.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(from = "RawForwardAuth", into = "RawForwardAuth")]
pub struct ForwardAuth {
    /// The URL of the service, or the name of an `[[upstream]]` with that URL. It may end in a
    /// query.
    /// Example: `"http://127.0.0.1:9091/api/authz/forward-auth"`
    pub url: Option<AuthUrl>,
    /// The one header from which the service reads the request's URL. A long URL then takes a third
    /// of the space. Authelia is recognised by a `url` that ends in `/api/authz/forward-auth` or
    /// `/api/authz/auth-request`.
    /// Default: the one that Authelia reads, or all three for another service.
    /// Example: `"X-Forwarded-Uri"`
    pub url_header: Option<UrlHeader>,
    /// Identity headers, which are copied from the service's response to the request. Those of
    /// clients are removed on all paths. Their values are part of the cache key, and such responses
    /// stay off the disk. Without any, all users who may pass share one cached response.
    /// Example: `["Remote-User", "Remote-Groups", "Remote-Email", "Remote-Name"]`
    pub copy_headers: Vec<String>,
    /// Which requests the service checks.
    pub on: AuthScope,
    /// Where to redirect the client after a 401. `$url` is its URL, percent-encoded.
    /// Example: `"/oauth2/start?rd=$url"`
    pub on_401: Option<String>,
    /// What happens if the service fails or sends a 5xx.
    pub on_error: OnAuthError,
    /// Timeout for its whole response.
    /// Range: 10ms to 1m.
    pub timeout: HumanDuration,
    /// Keys were written, but no `url`. Unlike `{}`, that cancels nothing.
    pub is_blank: bool,
}

/// The keys as they are written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct RawForwardAuth {
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<AuthUrl>,
    #[serde(skip_serializing_if = "Option::is_none")]
    url_header: Option<UrlHeader>,
    #[serde(skip_serializing_if = "Option::is_none")]
    copy_headers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on: Option<AuthScope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_401: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_error: Option<OnAuthError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<HumanDuration>,
}

impl From<RawForwardAuth> for ForwardAuth {
    fn from(raw: RawForwardAuth) -> Self {
        let RawForwardAuth { url, url_header, copy_headers, on, on_401, on_error, timeout } = raw;
        let given = [
            url_header.is_some(),
            copy_headers.is_some(),
            on.is_some(),
            on_401.is_some(),
            on_error.is_some(),
            timeout.is_some(),
        ];
        let default = Self::default();
        Self {
            is_blank: url.is_none() && given.contains(&true),
            url,
            url_header,
            copy_headers: copy_headers.unwrap_or(default.copy_headers),
            on: on.unwrap_or(default.on),
            on_401,
            on_error: on_error.unwrap_or(default.on_error),
            timeout: timeout.unwrap_or(default.timeout),
        }
    }
}

impl From<ForwardAuth> for RawForwardAuth {
    fn from(rule: ForwardAuth) -> Self {
        if rule == ForwardAuth::default() {
            return Self::default();
        }
        Self {
            url: rule.url,
            url_header: rule.url_header,
            copy_headers: Some(rule.copy_headers),
            on: Some(rule.on),
            on_401: rule.on_401,
            on_error: Some(rule.on_error),
            timeout: Some(rule.timeout),
        }
    }
}

impl Default for ForwardAuth {
    fn default() -> Self {
        Self {
            url: None,
            url_header: None,
            copy_headers: Vec::new(),
            on: AuthScope::All,
            on_401: None,
            on_error: OnAuthError::Fail,
            timeout: HumanDuration::secs(2),
            is_blank: false,
        }
    }
}

/// A header that tells an auth service the URL of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub enum UrlHeader {
    /// The path and query, as Traefik and Caddy send them.
    #[serde(rename = "X-Forwarded-Uri")]
    ForwardedUri,
    /// The path and query, as in the example of nginx's `auth_request`.
    #[serde(rename = "X-Original-URI")]
    OriginalUri,
    /// The whole URL, as ingress-nginx sends it.
    #[serde(rename = "X-Original-URL")]
    OriginalUrl,
}

/// Which requests an auth service checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthScope {
    /// Every request, before the cache.
    All,
    /// Only requests that would go to the origin. Cached responses are open to all.
    Misses,
}

/// What happens if an auth service fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OnAuthError {
    /// The client gets a 503.
    Fail,
    /// The request passes. Only with `on = "misses"`.
    Pass,
}

/// The URL of an auth service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthUrl {
    /// The URL without its query, or the name of an upstream.
    pub server: OriginRef,
    /// The query with its `?`, or empty.
    query: String,
}

impl AuthUrl {
    /// The path and query for auth requests. `url` is the resolved URL of [`Self::server`].
    pub fn format_target(&self, url: &OriginUrl) -> String {
        let slash = if url.base_path.is_empty() || url.as_str().ends_with('/') { "/" } else { "" };
        format!("{}{slash}{}", url.base_path, self.query)
    }
}

impl FromStr for AuthUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (server, query) = text.split_at(text.find('?').unwrap_or(text.len()));
        if !query.bytes().all(|byte| byte.is_ascii_graphic() && !b"#$\"<>".contains(&byte)) {
            return Err("must have a URL-encoded query without variables".to_owned());
        }
        Ok(Self { server: server.parse()?, query: query.to_owned() })
    }
}

impl fmt::Display for AuthUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.server, self.query)
    }
}

serde_as_text! {
    AuthUrl: "a URL such as \"http://127.0.0.1:9091/auth\"",
}

impl ForwardAuth {
    /// Whether this setting replaces or cancels an earlier rule's auth service for `scope`.
    pub fn replaces(&self, scope: AuthScope) -> bool {
        self.url.is_none() || self.on == scope
    }

    /// `is_reserved` returns whether a request header, given in lower case, is one that rules
    /// cannot set.
    pub(super) fn check(
        &self,
        at: &KeyPath<'_>,
        is_reserved: fn(&str) -> bool,
        errors: &mut Vec<Violation>,
    ) {
        if self.url.is_none() && *self != Self::default() {
            errors.push(at.key("url").error("is required; {} cancels an earlier rule"));
        }
        check_timeout(&at.key("timeout"), self.timeout, HumanDuration::secs(60), errors);
        let here = at.key("copy_headers");
        if self.copy_headers.len() > MAX_HEADERS {
            errors.push(here.error(format!("must have at most {MAX_HEADERS} entries")));
        }
        for (index, name) in self.copy_headers.iter().enumerate() {
            let lower = name.to_ascii_lowercase();
            let is_identity = ["x-forwarded-user", "x-forwarded-email", "x-forwarded-groups"]
                .contains(&&*lower)
                || ![
                    "x-forwarded",
                    "x-real-ip",
                    "forwarded",
                    "cookie",
                    "authorization",
                    "cache-control",
                    "pragma",
                ]
                .iter()
                .any(|start| lower.starts_with(start));
            if !is_token(name) || name.contains('*') || is_reserved(&lower) || !is_identity {
                let rule = "must be the name of an identity header, such as \"Remote-User\"";
                errors.push(here.index(index).invalid(name, rule));
            }
        }
        if self.on == AuthScope::Misses && !self.copy_headers.is_empty() {
            errors.push(
                here.error("needs on = \"all\": hits would have no identity").with(&at.key("on")),
            );
        }
        if self.on == AuthScope::All && self.on_error == OnAuthError::Pass {
            let rule = "needs on = \"misses\": a failure would open the protected pages";
            errors.push(at.key("on_error").invalid(&self.on_error, rule).with(&at.key("on")));
        }
        if let Some(to) = &self.on_401 {
            let is_url = ["/", "http://", "https://"].iter().any(|start| to.starts_with(start));
            if !is_url || !is_header_value(to) || to.replace("$url", "").contains(['$', ' ']) {
                errors.push(
                    at.key("on_401")
                        .invalid(to, "must be a path or a URL, whose only variable is $url"),
                );
            }
        }
    }
}
