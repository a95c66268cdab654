//! The limits of stale use (§4.2.4, RFC 5861), from the directives of a response and the site's policy.

use std::time::Duration;

use crate::cache_control::CacheControl;
use crate::policy::Policy;

/// How long after its lifetime a response may be used, by reason.
pub(crate) struct StaleLimits {
    pub(crate) while_revalidate: Duration,
    pub(crate) if_error: Duration,
    pub(crate) if_disconnected: Duration,
}

impl StaleLimits {
    pub(crate) fn new(is_failure: bool, directives: &CacheControl, policy: &Policy) -> Self {
        let default = |limit| if is_failure { Duration::ZERO } else { limit };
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
