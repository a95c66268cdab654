//! The effect of a newer response on the cached responses for its URL. The manual's page on cache
//! internals has the table.

use std::time::Instant;

use http::header::SET_COOKIE;
use http::{HeaderMap, StatusCode};

use crate::cache_control::CacheControl;
use crate::cache_meta::CacheMeta;
use crate::exchange::{ExchangeTimes, ResponseView};
use crate::identity::{ClientIdentity, Credentials as _};
use crate::lookup::has_header;
use crate::reusable::may_serve_fresh;
use crate::storable::is_private;
use crate::stored::StoredHead;
use crate::time::Now;

/// The change to one cached response. Whether the new response replaces it is a separate question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheEffect {
    /// No change.
    Keep,
    /// The response is revalidated before its next use, but may still be served on failures.
    Outdate,
    /// The response is not served again unless the origin confirms it.
    Withdraw,
}

/// The state of a URL, as revealed by a new response.
#[derive(Clone, Copy, Debug)]
pub struct UrlFinding {
    kind: Kind,
    status: StatusCode,
    is_redirect: bool,
    is_denial: bool,
    /// The status of the response, if it is cached itself.
    stored_status: Option<StatusCode>,
    sent_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A failure, an error caused by one request, a partial response, or a response that simply
    /// replaces the old one.
    NoChange,
    /// A newer version that is not cached.
    Newer,
    /// A newer version with `Set-Cookie`, of which perhaps only the cookie is new.
    NewerWithCookie,
    /// A redirect or a private page, which is normal for a logged-in client.
    Hidden,
    /// The page is forbidden or gone.
    Rejected,
}

impl UrlFinding {
    pub(super) fn classify(
        response: &ResponseView<'_>,
        directives: &CacheControl,
        is_stored: bool,
        times: &ExchangeTimes,
    ) -> Self {
        let is_redirect = matches!(response.status.as_u16(), 301..=303 | 307 | 308);
        let kind = match response.status.as_u16() {
            401 | 403 | 404 | 410 | 451 => Kind::Rejected,
            _ if is_redirect => Kind::Hidden,
            _ if is_stored => Kind::NoChange,
            200..=299 | 304 if is_private(directives, response.status) => Kind::Hidden,
            206 | 304 => Kind::NoChange,
            200..=299 if has_header(response.headers, &SET_COOKIE) => Kind::NewerWithCookie,
            200..=299 => Kind::Newer,
            _ => Kind::NoChange,
        };
        Self {
            kind,
            status: response.status,
            is_redirect,
            is_denial: matches!(response.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN),
            stored_status: is_stored.then_some(response.status),
            sent_at: times.sent.mono,
        }
    }

    /// The finding for a site with an auth service. Anonymous requests may never reach its origin
    /// to withdraw a page, so a user's redirect counts as a refusal.
    #[must_use]
    pub fn with_forward_auth(self) -> Self {
        if self.is_redirect { Self { kind: Kind::Rejected, ..self } } else { self }
    }

    /// The finding for a URL at which the origin is known to send guests `private` with a public body,
    /// or for a script's request, whose response may be private although the page is not.
    #[must_use]
    pub fn without_private(self) -> Self {
        if self.kind == Kind::Hidden && !self.is_redirect {
            Self { kind: Kind::Newer, ..self }
        } else {
            self
        }
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Whether `old` is an outage copy of such a response, which therefore says nothing against it.
    pub fn confirms_copy(&self, old: &CacheMeta) -> bool {
        let is_newly_private =
            self.kind == Kind::Hidden && !self.is_redirect && !old.has_user_headers;
        old.is_outage_copy() && old.status == self.status && !is_newly_private
    }

    /// The status of the response, if it is cached itself. Older ones with that status stay.
    pub fn stored_status(&self) -> Option<StatusCode> {
        self.stored_status
    }

    /// Whether the origin may have refused the client for its address. With `Authorization` or a
    /// similar header, that is the more likely cause.
    pub fn may_depend_on_address(&self, identity: &ClientIdentity) -> bool {
        self.is_denial && !identity.has_unkeyed_header()
    }

    /// Whether the finding changes no cached response, for any client.
    pub fn is_empty(&self) -> bool {
        self.kind == Kind::NoChange
    }

    /// Whether the finding withdraws the page for everyone with the cache key of `identity`. That
    /// includes responses that are still arriving or only on disk.
    pub fn withdraws_page(&self, identity: &ClientIdentity) -> bool {
        identity.is_anonymous() && matches!(self.kind, Kind::Hidden | Kind::Rejected)
    }

    /// The effect on the cached response `old`. `request` and `identity` belong to the newer
    /// response.
    pub fn decide_effect<F>(
        &self,
        old: &StoredHead<F>,
        request: &HeaderMap,
        identity: &ClientIdentity,
        now: Now,
    ) -> CacheEffect {
        if self.stored_status == Some(old.status) {
            return CacheEffect::Keep; // another variant of the same redirect or error
        }
        if self.confirms_copy(old) {
            return CacheEffect::Keep;
        }
        if matches!(self.kind, Kind::Newer | Kind::NewerWithCookie) && old.is_passed_by(request) {
            return CacheEffect::Keep;
        }
        // A response to a client with credentials affects only the variant that those credentials
        // select.
        let is_same_variant = old.vary.matches(request) && old.vary.covers(identity);
        let is_stale = !may_serve_fresh(old, now);
        let is_older = old.arrived <= self.sent_at;
        let is_stale_and_shared = is_stale && !old.vary.has_credential();
        // A response without a TTL never reaches a client with credentials, whose own differs anyway.
        let has_expired =
            is_stale && old.vary.matches(request) && (is_same_variant || !old.needs_own_fetch());
        match self.kind {
            Kind::Hidden | Kind::Rejected if is_same_variant || identity.is_anonymous() => {
                CacheEffect::Withdraw
            }
            Kind::Rejected if is_stale_and_shared => CacheEffect::Withdraw,
            // The cache key names this user, so no anonymous request will ever withdraw the response.
            Kind::Hidden if is_stale_and_shared && identity.has_auth_user() => {
                CacheEffect::Withdraw
            }
            Kind::Newer if is_same_variant && is_older => CacheEffect::Outdate,
            Kind::Newer | Kind::NewerWithCookie | Kind::Hidden if has_expired && is_older => {
                CacheEffect::Outdate
            }
            Kind::NoChange
            | Kind::Newer
            | Kind::NewerWithCookie
            | Kind::Hidden
            | Kind::Rejected => CacheEffect::Keep,
        }
    }
}
