//! Which clients a cached response is for. [`crate::verdict::judge`] decides that once, and
//! [`admits`] applies it to a hit, a shared fetch and a revalidation. After a failure,
//! [`crate::fallback`] may admit more.
//! Other crates cannot read the flags of a head: each of their questions has a function here.
//!
//! Applications send personal pages without any caching header, so only a TTL that the origin or a
//! rule has stated shows that clients with and without credentials see the same.

use std::mem::discriminant;

use http::{HeaderMap, StatusCode};

use crate::cache_control::CacheControl;
use crate::cache_meta::{Audience, CacheMeta, LastResort};
use crate::content_kind::ContentKind;
use crate::freshness::LifetimeSource;
use crate::identity::{Client, Credentials};
use crate::policy::Policy;
use crate::script_request::{SCRIPT_HEADERS, is_from_script};
use crate::stored::StoredHead;
use crate::validate::Validators;

impl Audience {
    /// The audience of a response to an anonymous request. `is_proven`: a user got the same body.
    pub fn for_anonymous<F>(head: &StoredHead<F>, is_proven: bool) -> Self {
        if !head.has_ttl() && head.stale_while_revalidate.get().is_zero() {
            return Self::AfterRevalidation;
        }
        if head.is_error() {
            return Self::Anonymous;
        }
        let is_asset = head.status.is_success() && head.kind.is_static_asset();
        if head.has_stated_ttl() || is_asset && (is_proven || head.kind.is_site_code()) {
            return Self::Anyone;
        }
        Self::Anonymous
    }

    pub(crate) fn includes(self, client: Client) -> bool {
        match self {
            Self::Anyone => true,
            Self::Anonymous => client.is_guest(),
            Self::AfterRevalidation => client == Client::Anonymous,
        }
    }
}

impl CacheMeta {
    pub fn limit_audience(&mut self, max: Audience) {
        self.audience = self.audience.max(max);
    }

    /// Whether another edge may judge the response like a guest's, if its client has only cookies.
    pub fn is_for_anyone(&self) -> bool {
        self.audience == Audience::Anyone
            && self.last_resort != LastResort::Never
            && !self.is_personal()
    }

    /// Whether it is an image, audio or video with a guessed TTL. The origin may send some users
    /// other bytes, so a guest check proves it only until it expires.
    #[inline]
    pub fn is_guessed_media(&self) -> bool {
        self.kind.is_media() && !self.lifetime_source.is_explicit()
    }

    /// For a response that a user cannot get: whether a guest check would change that.
    pub fn awaits_guest_check(&self) -> bool {
        match self.audience {
            Audience::Anyone => self.is_guessed_media(),
            Audience::Anonymous => self.kind.is_static_asset(),
            Audience::AfterRevalidation => false,
        }
    }

    /// Whether users still get it after a guest has revalidated it.
    pub(crate) fn stays_proven(&self) -> bool {
        self.audience == Audience::Anyone && !self.is_guessed_media()
    }

    /// Whether a guest's request may fetch it again, or more of it, in place of a user's.
    pub fn may_fetch_as_guest(&self) -> bool {
        self.audience == Audience::Anyone && self.status == StatusCode::OK
    }

    /// Whether a request without credentials can get it. Only then may it be refreshed by one, or
    /// be the base of a delta.
    pub fn needs_no_authorization(&self) -> bool {
        !self.authorized
    }

    /// Whether the edge has seen no newer response, so that this one may stand for a slow origin's.
    pub fn is_latest(&self) -> bool {
        !self.is_superseded
    }

    /// Whether a 304 to `client` renews it. After a withdrawal, a 304 to a user does not show that
    /// others have access. Nor does it renew a superseded response: a guest check needs the body.
    pub fn is_confirmable_by(&self, client: &impl Credentials, is_withdrawn: bool) -> bool {
        !(is_withdrawn || self.is_superseded) || client.is_anonymous() || self.vary.has_credential()
    }

    /// Whether the origin is known to send guests `private` with this public body.
    pub fn expects_private(&self) -> bool {
        self.has_user_headers
    }

    /// Whether this gives the same body to no client, and for no time, that `newer` excludes.
    pub fn is_as_strict_as(&self, newer: &Self) -> bool {
        self.vary == newer.vary
            && self.stale_while_revalidate <= newer.stale_while_revalidate
            && self.stale_if_error <= newer.stale_if_error
            && self.stale_if_disconnected <= newer.stale_if_disconnected
            && discriminant(&self.last_resort) == discriminant(&newer.last_resort)
            && self.audience >= newer.audience
    }
}

impl<F> StoredHead<F> {
    /// Whether a `response` to its revalidation needs no new guest check. A server that ignores
    /// conditions sends the same version again.
    pub fn proves(&self, response: &HeaderMap) -> bool {
        self.stays_proven() && self.validators.is_same_version(&Validators::from_headers(response))
    }

    /// Whether any client may get it as the site's error page. A page that always needs validation
    /// may have been generated for one client.
    pub fn may_be_error_page(&self) -> bool {
        let max_use = self.lifetime.max(self.stale_if_error).max(self.stale_if_disconnected);
        !self.no_cache && !max_use.get().is_zero()
    }

    /// Whether this is HTML of which the origin has said neither that it may be reused, nor that it
    /// differs for scripts.
    #[inline]
    pub fn is_only_for_navigations(&self) -> bool {
        self.kind == ContentKind::Page
            && !self.has_stated_ttl()
            && self.lifetime_source != LifetimeSource::Heuristic
            && !self.is_error()
            && !self.vary.names().any(|name| SCRIPT_HEADERS.contains(&name.as_str()))
    }

    /// Whether `request` neither gets this response while the origin works, nor replaces or outdates it.
    #[inline]
    pub fn is_passed_by(&self, request: &HeaderMap) -> bool {
        self.is_only_for_navigations() && is_from_script(request)
    }
}

/// Whether a TTL is stated for shared caches. Applications send a plain `max-age` with private
/// data too, for the user's browser.
pub fn has_public_ttl<F>(head: &StoredHead<F>, directives: &CacheControl) -> bool {
    let is_plain = matches!(head.lifetime_source, LifetimeSource::MaxAge | LifetimeSource::Expires);
    head.has_stated_ttl() && (directives.public || !is_plain)
}

/// Whether `client` may get the response in place of the one that the origin would send.
#[inline]
pub fn admits<F>(head: &StoredHead<F>, client: &impl Credentials, policy: &Policy) -> bool {
    head.audience == Audience::Anyone || head.audience.includes(client.classify_client(policy))
}
