//! Decides whether a cached response may be served instead of a failure (RFC 5861 §4, RFC 9111
//! §4.2.4).

use std::time::Duration;

use http::HeaderMap;

use crate::exchange::ResponseView;
use crate::freshness::Lifetime;
use crate::policy::Policy;
use crate::reusable::may_serve_fresh;
use crate::stale_limits::{StaleLimits, may_stand_in};
use crate::stored::{StoredHead, requires_revalidation};
use crate::targeted::EffectiveDirectives;
use crate::time::{CompactDuration, Now};

/// Why a client gets no response from upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackCause {
    /// Upstream is slow, and a client with a stale alternative has waited long enough. This is not
    /// a failure, so no last-resort copy applies.
    Slow,
    /// The body broke off before any of it was sent to the client.
    Incomplete,
    /// Upstream responded with a 5xx.
    ServerError,
    /// Upstream did not respond.
    Disconnected,
    /// Upstream has failed, and the cached response is a public variant that the request does not
    /// select.
    OtherVariant,
    /// The response would be an error, and the cached one is the site's error page, which has no
    /// max age.
    NeedsErrorPage,
}

impl FallbackCause {
    /// Whether the origin may well answer the next request, so that only the client's own stale
    /// response will do.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Slow | Self::Incomplete)
    }
}

/// The site's current fallback conditions for one request.
#[derive(Clone, Copy)]
pub struct FallbackConditions<'a> {
    /// Purges may be missing, so being fresh is not enough: the response must allow stale use.
    pub may_miss_purges: bool,
    /// Returns [`compute_stale_limit`] for the current rules, which may have raised it.
    pub stale_limit: &'a dyn Fn() -> Duration,
    /// Returns the `last_resort` of the current rules.
    pub last_resort: &'a dyn Fn() -> Duration,
}

/// Why a cached response may be served in place of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackPermit {
    /// HTTP allows serving it stale.
    Stale,
    /// Only [`crate::last_resort`] allows it, so no other cache may store it.
    LastResort,
}

/// Decides whether `head` may be served in place of `cause`.
pub fn permit_fallback<F>(
    head: &StoredHead<F>,
    cause: FallbackCause,
    conditions: FallbackConditions<'_>,
    policy: &Policy,
    now: Now,
) -> Option<FallbackPermit> {
    let is_within = |limit: Duration| !limit.is_zero() && !head.time_left(limit, now).is_zero();
    let may_be_stale = |limit: CompactDuration| {
        // A client may have requested the revalidation of a fresh response.
        let is_fresh = may_serve_fresh(head, now) && !conditions.may_miss_purges;
        is_fresh
            || !head.no_cache
                && (is_within(limit.get().min(policy.stale_max))
                    || is_within((conditions.stale_limit)()))
    };
    let is_allowed = match cause {
        // The edge knows that the origin sends something else by now.
        FallbackCause::Slow | FallbackCause::Incomplete if head.is_superseded => false,
        // The origin has not failed, and expects to see each request.
        FallbackCause::Slow if head.needs_own_fetch() => false,
        FallbackCause::Slow | FallbackCause::Incomplete | FallbackCause::ServerError => {
            may_be_stale(head.stale_if_error)
        }
        FallbackCause::Disconnected => {
            may_be_stale(head.stale_if_error.max(head.stale_if_disconnected))
        }
        FallbackCause::OtherVariant => false,
        FallbackCause::NeedsErrorPage => true,
    };
    if is_allowed {
        return Some(FallbackPermit::Stale);
    }
    let is_copy = !cause.is_transient() && head.may_be_last_resort();
    (is_copy && is_within((conditions.last_resort)())).then_some(FallbackPermit::LastResort)
}

/// How long past its lifetime `head` could replace `cause`, had it arrived under `policy`.
/// `headers` are the origin's. Zero if that cannot be known.
pub fn compute_stale_limit<F>(
    head: &StoredHead<F>,
    headers: &HeaderMap,
    cause: FallbackCause,
    policy: &Policy,
) -> Duration {
    let directives = EffectiveDirectives::from_headers(headers, policy).directives;
    let has_lost_directives = head.must_revalidate && !requires_revalidation(&directives);
    if head.no_cache || has_lost_directives {
        return Duration::ZERO;
    }
    let response = ResponseView { status: head.status, headers };
    let lifetime = Lifetime { length: head.lifetime.get(), source: head.lifetime_source };
    let limits = StaleLimits::new(&response, lifetime, &directives, policy);
    if cause == FallbackCause::Disconnected { limits.if_disconnected } else { limits.if_error }
}

/// Removes the default limits that releases before 0.7.0 gave to every response without a TTL.
pub fn remove_old_defaults<F>(head: &mut StoredHead<F>, headers: &HeaderMap, policy: &Policy) {
    let directives = EffectiveDirectives::from_headers(headers, policy).directives;
    if may_stand_in(&ResponseView { status: head.status, headers }, &directives) {
        return;
    }
    let if_error = compute_stale_limit(head, headers, FallbackCause::ServerError, policy);
    let if_disconnected = compute_stale_limit(head, headers, FallbackCause::Disconnected, policy);
    head.stale_if_error = head.stale_if_error.min(if_error.into());
    head.stale_if_disconnected = head.stale_if_disconnected.min(if_disconnected.into());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, secs, store};

    #[test]
    fn a_superseded_response_replaces_only_failures() {
        let policy = Policy::cdn();
        let mut head = store("Cache-Control: max-age=1", &policy).unwrap();
        let zero = &Duration::default;
        let conditions =
            FallbackConditions { may_miss_purges: false, stale_limit: zero, last_resort: zero };
        for (is_superseded, want) in [(false, [true, true]), (true, [false, true])] {
            head.is_superseded = is_superseded;
            let got = [FallbackCause::Slow, FallbackCause::ServerError]
                .map(|cause| permit_fallback(&head, cause, conditions, &policy, at(5)).is_some());
            assert_eq!(got, want);
        }
    }

    #[test]
    fn responses_cover_failures_within_their_limits() {
        use FallbackCause::{Disconnected, OtherVariant, ServerError, Slow};
        let (stale, copy) = (Some(FallbackPermit::Stale), Some(FallbackPermit::LastResort));
        let rows = [
            // Cache-Control, failure, purges may be missing, last_resort, second; permit
            ("max-age=10, stale-if-error=5", ServerError, false, 0, 14, stale),
            ("max-age=10, stale-if-error=5", Slow, true, 0, 14, stale),
            ("max-age=10, stale-if-error=5", Disconnected, false, 0, 15, None),
            ("max-age=10", ServerError, false, 0, 10, None), // profile rfc
            ("max-age=10", Disconnected, false, 0, 10, stale),
            ("max-age=10, must-revalidate", Disconnected, false, 0, 9, stale),
            ("max-age=10, must-revalidate", Disconnected, true, 0, 9, None),
            ("max-age=10, must-revalidate", Disconnected, false, 0, 10, None),
            ("max-age=10, must-revalidate", Disconnected, false, 5, 14, copy),
            ("max-age=10, must-revalidate", Disconnected, false, 5, 15, None),
            ("max-age=10, must-revalidate", Slow, false, 5, 14, None),
            ("max-age=10", OtherVariant, false, 0, 1, None),
            ("max-age=10", OtherVariant, false, 5, 1, copy),
            ("no-cache, max-age=10, stale-if-error=5", ServerError, false, 0, 1, None),
            ("no-cache, max-age=10", ServerError, false, 5, 4, copy),
            ("no-cache, max-age=10", ServerError, false, 5, 5, None),
        ];
        let policy = Policy::rfc();
        for row @ (directives, failure, may_miss_purges, last_resort, second, want) in rows {
            let response = format!("Cache-Control: {directives}\nETag: \"a\"");
            let mut head = store(&response, &policy).unwrap();
            head.last_resort = secs(1).into();
            let conditions = FallbackConditions {
                may_miss_purges,
                stale_limit: &Duration::default,
                last_resort: &|| secs(last_resort),
            };
            let permit = permit_fallback(&head, failure, conditions, &policy, at(second));
            assert_eq!(permit, want, "{row:?}");
        }
    }
}
