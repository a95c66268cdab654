//! The limits of stale use (§4.2.4, RFC 5861), from the directives of a response and the site's policy.

use std::time::Duration;

use http::StatusCode;
use http::header::LAST_MODIFIED;

use crate::cache_control::CacheControl;
use crate::content_kind::ContentKind;
use crate::exchange::ResponseView;
use crate::freshness::{Lifetime, LifetimeSource};
use crate::policy::Policy;

/// How long after its lifetime a response may be used, by reason.
pub(crate) struct StaleLimits {
    pub(crate) while_revalidate: Duration,
    pub(crate) if_error: Duration,
    pub(crate) if_disconnected: Duration,
    /// The response or a rule sets `if_error`.
    pub(crate) is_stated: bool,
}

impl StaleLimits {
    pub(crate) fn new(
        response: &ResponseView<'_>,
        lifetime: Lifetime,
        directives: &CacheControl,
        policy: &Policy,
    ) -> Self {
        // A stale error is no better than a new one.
        let is_failure =
            response.status.is_server_error() || lifetime.source == LifetimeSource::Negative;
        let while_revalidate =
            policy.overrides.stale_while_revalidate.or(directives.stale_while_revalidate);
        let is_reusable =
            !lifetime.length.is_zero() || while_revalidate.is_some_and(|limit| !limit.is_zero());
        let has_defaults = !is_failure && (is_reusable || may_stand_in(response, lifetime.source));
        let default = |limit| if has_defaults { limit } else { Duration::ZERO };
        let forbidden = directives.no_cache.is_unqualified()
            || directives.must_revalidate
            || directives.proxy_revalidate;
        let has_s_maxage = directives.s_maxage.is_some();
        let overrides = &policy.overrides;
        let limit = |overrides: Option<Duration>, explicit: Option<Duration>, default: Duration| {
            let limit = match explicit {
                _ if forbidden => Duration::ZERO,
                _ if overrides.is_some() => overrides.unwrap_or_default(),
                Some(explicit) if !has_s_maxage || policy.stale_despite_s_maxage => explicit,
                None if !has_s_maxage => default,
                Some(_) | None => Duration::ZERO,
            };
            limit.min(policy.stale_max)
        };
        Self {
            is_stated: overrides.stale_if_error.or(directives.stale_if_error).is_some(),
            while_revalidate: limit(
                overrides.stale_while_revalidate,
                directives.stale_while_revalidate,
                Duration::ZERO,
            ),
            if_error: limit(
                overrides.stale_if_error,
                directives.stale_if_error,
                default(policy.stale_if_error),
            ),
            if_disconnected: limit(
                overrides.stale_if_error,
                directives.stale_if_error,
                default(policy.stale_if_disconnected.max(policy.stale_if_error)),
            ),
        }
    }
}

/// Whether a response without a TTL is kept for an outage by default. An old page or file is of use
/// to a reader, but a program would take other old data for the current state.
pub(crate) fn may_stand_in(response: &ResponseView<'_>, source: LifetimeSource) -> bool {
    if ContentKind::from_headers(response.headers) == ContentKind::Other {
        return !source.is_explicit() && response.headers.contains_key(LAST_MODIFIED);
    }
    response.status != StatusCode::NO_CONTENT
}
