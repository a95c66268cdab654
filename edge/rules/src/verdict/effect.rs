//! What a newer response does to the cached ones of its URL. The manual's page on cache internals has the table.

use std::time::Instant;

use http::header::SET_COOKIE;
use http::{HeaderMap, StatusCode};

use crate::cache_control::CacheControl;
use crate::exchange::{Exchange, ResponseView};
use crate::identity::Identity;
use crate::lookup::has_header;
use crate::reusable::may_serve_fresh;
use crate::storable::{NotStorable, check_directives};
use crate::stored::StoredHead;
use crate::time::Now;

/// The change to one cached response. Whether the new response replaces it is a separate question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// No change.
    Keep,
    /// The origin is asked before its next use, but it still covers failures.
    Outdate,
    /// It is not served again unless the origin confirms it.
    Withdraw,
}

/// What a response shows about its URL.
#[derive(Clone, Copy, Debug)]
pub struct Finding {
    kind: Kind,
    /// The status of the response, if it is cached itself.
    stored_status: Option<StatusCode>,
    sent: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A failure, an error of one request, a part, or a response that simply replaces the old one.
    Nothing,
    /// A version that is not cached.
    Newer,
    /// The same, but perhaps only the cookie is new.
    NewerWithCookie,
    /// A redirect or a private page, which is normal for a logged-in client.
    Hidden,
    /// The page is closed or gone.
    Refused,
}

impl Finding {
    pub(super) fn classify(
        response: &ResponseView<'_>,
        directives: &CacheControl,
        is_stored: bool,
        times: &Exchange,
    ) -> Self {
        let is_private = || {
            let refusal = check_directives(directives, response.status, false);
            matches!(refusal, Err(NotStorable::NoStore | NotStorable::Private))
        };
        let kind = match response.status.as_u16() {
            401 | 403 | 404 | 410 | 451 => Kind::Refused,
            301..=303 | 307 | 308 => Kind::Hidden,
            _ if is_stored => Kind::Nothing,
            200..=299 | 304 if is_private() => Kind::Hidden,
            206 | 304 => Kind::Nothing,
            200..=299 if has_header(response.headers, &SET_COOKIE) => Kind::NewerWithCookie,
            200..=299 => Kind::Newer,
            _ => Kind::Nothing,
        };
        Self { kind, stored_status: is_stored.then_some(response.status), sent: times.sent.mono }
    }

    /// Whether it changes no cached response, for any client.
    pub fn is_empty(&self) -> bool {
        self.kind == Kind::Nothing
    }

    /// Whether it shows that the page is closed to everyone with the cache key of `identity`. That includes
    /// responses which are still arriving, or only on disk.
    pub fn closes_page(&self, identity: &Identity) -> bool {
        identity.is_anonymous() && matches!(self.kind, Kind::Hidden | Kind::Refused)
    }

    /// Its effect on the cached response `old`. `request` and `identity` are those of the newer response.
    pub fn decide_effect<F>(
        &self,
        old: &StoredHead<F>,
        request: &HeaderMap,
        identity: &Identity,
        now: Now,
    ) -> Effect {
        if self.stored_status == Some(old.status) {
            return Effect::Keep; // another variant of the same redirect or error
        }
        // A client with credentials speaks only for the variant that these select.
        let is_own = old.vary.matches(request) && old.vary.covers(identity);
        let is_stale = !may_serve_fresh(old, now);
        let is_older = old.arrived <= self.sent;
        match self.kind {
            Kind::Hidden | Kind::Refused if is_own || identity.is_anonymous() => Effect::Withdraw,
            Kind::Refused if is_stale && !old.vary.has_credential() => Effect::Withdraw,
            Kind::Newer if is_own && is_older => Effect::Outdate,
            Kind::NewerWithCookie if is_own && is_older && is_stale => Effect::Outdate,
            Kind::Nothing | Kind::Newer | Kind::NewerWithCookie | Kind::Hidden | Kind::Refused => {
                Effect::Keep
            }
        }
    }
}
