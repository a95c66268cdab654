//! Last-resort copies: public responses that are served when the origin fails, although §4.2.4 forbids that.
//!
//! Applications send personal pages without any caching header. So unless a response declares itself public, only its
//! request can show that it is.

use std::time::Duration;

use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderMap, SET_COOKIE, USER_AGENT};

use crate::cache_control::CacheControl;
use crate::exchange::ResponseView;
use crate::stored::StoredHead;
use crate::time::{Now, Span};

/// Parts of header names that carry an identity, as in `X-Api-Key` and `Remote-User`.
const IDENTITY_WORDS: [&str; 11] = [
    "auth",
    "cert",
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

impl<F> StoredHead<F> {
    /// Whether it was accepted as a last-resort copy.
    pub fn has_last_resort(&self) -> bool {
        self.last_resort != Span::default()
    }

    /// Whether it has no other use: it needs validation, but has no validator.
    pub fn is_last_resort_only(&self) -> bool {
        self.no_cache && self.has_last_resort() && self.validators.is_empty()
    }

    /// The time until it has been expired for `limit`.
    pub fn time_left(&self, limit: Duration, now: Now) -> Duration {
        let lifetime = if self.no_cache { Duration::ZERO } else { self.lifetime.get() };
        lifetime.saturating_add(limit).saturating_sub(self.current_age(now))
    }
}

/// Whether a header other than `Cookie` may identify the client.
pub fn has_identity_header(request: &HeaderMap) -> bool {
    let names = request.keys().filter(|name| **name != USER_AGENT).map(|name| name.as_str());
    let mut names =
        names.filter(|name| !name.starts_with("sec-") && !name.starts_with("meridian-"));
    names.any(|name| IDENTITY_WORDS.iter().any(|word| name.contains(word)))
}

/// Whether a response with this status can be a copy.
pub fn is_kept_status(status: StatusCode) -> bool {
    matches!(status, StatusCode::OK | StatusCode::MOVED_PERMANENTLY)
}

/// Whether `response` may be kept. `is_anonymous`: nothing in `request` identifies its client.
pub fn may_keep(request: &HeaderMap, is_anonymous: bool, response: &ResponseView<'_>) -> bool {
    // `Cache-Control` applies here even if a rule or `CDN-Cache-Control` overrides it for caching.
    let directives = CacheControl::of(response.headers);
    is_kept_status(response.status)
        && !is_private(&directives)
        && !response.headers.contains_key(SET_COOKIE)
        && !request.contains_key(AUTHORIZATION)
        && (is_anonymous || directives.public || directives.s_maxage.is_some())
}

/// Whether `response` shows that its URL is gone or no longer public.
pub fn withdraws(is_anonymous: bool, response: &ResponseView<'_>) -> bool {
    match response.status.as_u16() {
        401 | 403 | 404 | 410 | 451 => true,
        302 | 303 | 307 | 308 => is_anonymous,
        200..=301 | 304 => is_anonymous && is_private(&CacheControl::of(response.headers)),
        _ => false,
    }
}

fn is_private(directives: &CacheControl) -> bool {
    directives.no_store || directives.private.is_everything()
}
