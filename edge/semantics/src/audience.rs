//! Which clients a cached response is for. [`crate::verdict::judge`] decides that once, and
//! [`admits`] applies it to a hit, a shared fetch and a revalidation. After a failure,
//! [`crate::fallback`] may admit more.
//! No other field of a head admits a client: `authorized` and `is_personal` only keep a response
//! out of deltas, guests' refreshes, disks and other edges.
//!
//! Applications send personal pages without any caching header, so only a TTL that the origin or a
//! rule has stated shows that clients with and without credentials see the same.

use http::HeaderMap;

use crate::cache_control::CacheControl;
use crate::cache_meta::{Audience, CacheMeta};
use crate::content_kind::ContentKind;
use crate::freshness::LifetimeSource;
use crate::identity::Credentials;
use crate::policy::Policy;
use crate::script_request::{SCRIPT_HEADERS, is_from_script};
use crate::stored::StoredHead;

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
}

impl CacheMeta {
    pub const fn audience(&self) -> Audience {
        self.audience
    }

    pub fn limit_audience(&mut self, max: Audience) {
        self.audience = self.audience.max(max);
    }

    /// Whether another edge may judge the response like a guest's, if its client has only cookies.
    pub fn is_for_anyone(&self) -> bool {
        self.audience == Audience::Anyone && self.fits_last_resort && !self.is_personal
    }
}

impl<F> StoredHead<F> {
    /// Whether this is HTML of which the origin has said neither that it may be reused, nor that it
    /// differs for scripts.
    #[inline]
    pub fn is_only_for_navigations(&self) -> bool {
        self.kind == ContentKind::Page
            && !self.has_stated_ttl()
            && self.lifetime_source != LifetimeSource::Heuristic
            && !self.is_error()
            && !self.vary.names().any(|name| SCRIPT_HEADERS.contains(name))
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
    match head.audience {
        Audience::Anyone => true,
        Audience::Anonymous => client.is_guest(policy),
        Audience::AfterRevalidation => client.is_anonymous(),
    }
}
