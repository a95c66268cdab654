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
    pub(crate) fn of(is_failure: bool, said: &CacheControl, policy: &Policy) -> Self {
        let unsaid = |limit| if is_failure { Duration::ZERO } else { limit };
        let forbidden =
            said.no_cache.is_everything() || said.must_revalidate || said.proxy_revalidate;
        let beside_s_maxage = said.s_maxage.is_some();
        let ruled = &policy.ruled;
        let limit = |ruled: Option<Duration>, stated: Option<Duration>, unsaid: Duration| {
            let limit = match stated {
                _ if forbidden => Duration::ZERO,
                _ if ruled.is_some() => ruled.unwrap_or_default(),
                Some(stated) if !beside_s_maxage || policy.stale_beside_s_maxage => stated,
                None if !beside_s_maxage => unsaid,
                Some(_) | None => Duration::ZERO,
            };
            limit.min(policy.stale_max)
        };
        Self {
            while_revalidate: limit(
                ruled.stale_while_revalidate,
                said.stale_while_revalidate,
                Duration::ZERO,
            ),
            if_error: limit(
                ruled.stale_if_error,
                said.stale_if_error,
                unsaid(policy.stale_if_error),
            ),
            if_disconnected: limit(
                ruled.stale_if_error,
                said.stale_if_error,
                unsaid(policy.stale_if_disconnected.max(policy.stale_if_error)),
            ),
        }
    }
}
