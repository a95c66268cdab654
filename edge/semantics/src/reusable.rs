//! Which stored response to select (§4.1), and whether it may be used now (§4), fresh or stale as
//! §4.2.4 allows.
//!
//! # Invariants
//! - Fresh means lifetime greater than age: a response whose age equals its lifetime is stale
//!   (§4.2).
//! - A response that needs validation (`no-cache`) is never used stale.
//! - Nothing here allocates.

use std::time::{Duration, Instant};

use http::HeaderMap;

use crate::policy::Policy;
use crate::stored::StoredHead;
use crate::time::{HttpDate, Now};

/// Selects among the stored responses of one key that match `request` (§4.1). Prefers responses
/// with `Vary`, then the latest `Date`, then the latest arrival.
pub fn select_variant<F, S: AsRef<StoredHead<F>>>(
    variants: &[S],
    request: &HeaderMap,
) -> Option<usize> {
    let matching =
        variants.iter().enumerate().filter(|(_, stored)| stored.as_ref().vary.matches(request));
    matching.max_by_key(|(_, stored)| rank(stored.as_ref())).map(|(at, _)| at)
}

/// Whether `old` would still be selected for `request`, although `new` is the newer response.
pub fn shadows<F>(old: &StoredHead<F>, new: &StoredHead<F>, request: &HeaderMap) -> bool {
    rank(old) > rank(new) && old.vary.matches(request)
}

fn rank<F>(stored: &StoredHead<F>) -> (bool, Option<HttpDate>, Instant) {
    (!stored.vary.is_empty(), stored.validators.date, stored.arrived)
}

/// Whether the response is fresh by §4.2. [`may_serve_fresh`] decides whether it may be used.
pub fn is_fresh<F>(stored: &StoredHead<F>, now: Now) -> bool {
    stored.lifetime.get() > stored.current_age(now)
}

/// Whether the response is fresh and usable without validation.
pub fn may_serve_fresh<F>(stored: &StoredHead<F>, now: Now) -> bool {
    may_serve_fresh_at(stored, stored.current_age(now))
}

/// Like [`may_serve_fresh`], at a known age.
pub fn may_serve_fresh_at<F>(stored: &StoredHead<F>, age: Duration) -> bool {
    !stored.no_cache && stored.lifetime.get() > age
}

/// Whether the response is stale, but within its `stale-while-revalidate` (RFC 5861 §3).
pub fn may_serve_while_revalidate<F>(stored: &StoredHead<F>, policy: &Policy, now: Now) -> bool {
    is_stale_within(stored, stored.stale_while_revalidate.get().min(policy.stale_max), now)
}

/// Whether the response is stale, but within the client's `max-stale` (§5.2.1.2), and nothing
/// prohibits its use.
pub fn may_serve_max_stale<F>(
    stored: &StoredHead<F>,
    max_stale: Duration,
    policy: &Policy,
    now: Now,
) -> bool {
    !stored.must_revalidate && is_stale_within(stored, max_stale.min(policy.stale_max), now)
}

fn is_stale_within<F>(stored: &StoredHead<F>, limit: Duration, now: Now) -> bool {
    let age = stored.current_age(now);
    let lifetime = stored.lifetime.get();
    !stored.no_cache && age >= lifetime && age < lifetime.saturating_add(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fallback::{FallbackCause, FallbackConditions, permit_fallback};
    use crate::fixtures::{at, exchange_at, headers, secs, store, store_for};

    fn covers(failure: FallbackCause, stored: &StoredHead, policy: &Policy, now: Now) -> bool {
        let conditions = FallbackConditions {
            may_miss_purges: false,
            client: crate::fixtures::browser(),
            stale_limit: &Default::default,
            last_resort: &Duration::default,
        };
        permit_fallback(stored, failure, conditions, policy, now).is_some()
    }

    #[test]
    fn stale_when_age_reaches_lifetime() {
        let stored = store("Cache-Control: max-age=60", &Policy::cdn()).unwrap();
        assert!(is_fresh(&stored, at(59)));
        assert!(!is_fresh(&stored, at(60))); // §4.2: lifetime > age
    }

    #[test]
    fn no_cache_responses_need_validation() {
        let stored = store("Cache-Control: max-age=60, no-cache\nETag: \"a\"", &Policy::cdn());
        let stored = stored.unwrap();
        assert!(is_fresh(&stored, at(0)));
        assert!(!may_serve_fresh(&stored, at(0)));
        assert!(!covers(FallbackCause::Disconnected, &stored, &Policy::cdn(), at(0)));
    }

    #[test]
    fn stale_use_ends_at_its_limit() {
        let response = "Cache-Control: max-age=60, stale-while-revalidate=5, stale-if-error=10";
        let policy = Policy::cdn();
        let stored = store(response, &policy).unwrap();
        let rows = [
            // second; while revalidating, on error
            (59, false, true), // fresh: no allowance needed, and usable on error
            (60, true, true),
            (64, true, true),
            (65, false, true),
            (69, false, true),
            (70, false, false),
        ];
        for (second, revalidating, on_error) in rows {
            let now = at(second);
            assert_eq!(may_serve_while_revalidate(&stored, &policy, now), revalidating, "{second}");
            assert_eq!(
                covers(FallbackCause::ServerError, &stored, &policy, now),
                on_error,
                "{second}"
            );
            assert_eq!(
                covers(FallbackCause::Disconnected, &stored, &policy, now),
                on_error,
                "{second}"
            );
        }
    }

    #[test]
    fn doubted_responses_need_a_stale_allowance() {
        let rows = [
            // profile, response; on error, when disconnected
            (Policy::cdn(), "Cache-Control: max-age=60", true, true),
            (Policy::cdn(), "Cache-Control: max-age=60, stale-if-error=0", false, false),
            (Policy::cdn(), "Cache-Control: max-age=60, must-revalidate", false, false),
            (Policy::cdn(), "Cache-Control: max-age=60, no-cache\nETag: \"a\"", false, false),
            (Policy::rfc(), "Cache-Control: max-age=60", false, true),
            (Policy::rfc(), "Cache-Control: max-age=60, stale-if-error=9", true, true),
        ];
        for (policy, response, on_error, disconnected) in rows {
            let stored = store(response, &policy).unwrap();
            let doubted = FallbackConditions {
                may_miss_purges: true,
                client: crate::fixtures::browser(),
                stale_limit: &Default::default,
                last_resort: &Duration::default,
            };
            let covers =
                |failure| permit_fallback(&stored, failure, doubted, &policy, at(0)).is_some();
            assert_eq!(covers(FallbackCause::ServerError), on_error, "{response}");
            assert_eq!(covers(FallbackCause::Disconnected), disconnected, "{response}");
        }
    }

    #[test]
    fn profiles_differ_in_stale_on_error() {
        let stored = |policy: &Policy| store("Cache-Control: max-age=60", policy).unwrap();
        let (cdn, rfc) = (Policy::cdn(), Policy::rfc());
        let hour_later = at(3_660);
        assert!(covers(FallbackCause::ServerError, &stored(&cdn), &cdn, hour_later));
        assert!(!covers(FallbackCause::ServerError, &stored(&rfc), &rfc, hour_later));
        assert!(covers(FallbackCause::Disconnected, &stored(&cdn), &cdn, hour_later));
        assert!(covers(FallbackCause::Disconnected, &stored(&rfc), &rfc, hour_later));
        let after_stale_max = at(60 + 7 * 86_400);
        assert!(!covers(FallbackCause::Disconnected, &stored(&rfc), &rfc, after_stale_max));
    }

    #[test]
    fn max_stale_respects_must_revalidate_and_the_cap() {
        let policy = Policy { stale_max: secs(20), ..Policy::cdn() };
        let may = |response: &str, second, max_stale| {
            let stored = store(response, &policy).unwrap();
            may_serve_max_stale(&stored, secs(max_stale), &policy, at(second))
        };
        assert!(may("Cache-Control: max-age=60\nETag: \"a\"", 69, 10));
        assert!(!may("Cache-Control: max-age=60\nETag: \"a\"", 70, 10));
        assert!(!may("Cache-Control: max-age=60\nETag: \"a\"", 80, 999));
        for strict in ["must-revalidate", "proxy-revalidate", "s-maxage=60"] {
            let response = format!("Cache-Control: max-age=60, {strict}\nETag: \"a\"");
            assert!(!may(&response, 61, 10), "{strict}");
        }
    }

    #[test]
    fn prefers_variants_with_a_matching_vary() {
        let stored = |request, response: &str| {
            let response = format!("Cache-Control: max-age=60\n{response}");
            store_for(request, 200, &response, &Policy::cdn()).unwrap()
        };
        let variants = [
            stored("Origin: a", "Vary: Origin\nDate: @-9"),
            stored("", "Date: @-1"),
            stored("Origin: b", "Vary: Origin\nDate: @-8"),
        ];
        let rows = [("", 1), ("Origin: a", 0), ("Origin: b", 2), ("Origin: c", 1)];
        for (request, want) in rows {
            assert_eq!(select_variant(&variants, &headers(request)), Some(want), "{request:?}");
        }
        let [of_a, plain, _] = &variants;
        assert!(shadows(of_a, plain, &headers("Origin: a")));
        assert!(!shadows(of_a, plain, &headers("")));
        assert!(!shadows(plain, of_a, &headers("Origin: a")));
    }

    #[test]
    fn selects_the_latest_matching_variant() {
        let stored = |request, response: &str| {
            let response = format!("Cache-Control: max-age=60\n{response}");
            store_for(request, 200, &response, &Policy::cdn()).unwrap()
        };
        let late = exchange_at(1);
        let mut variants = [
            stored("Foo: 1", "Vary: Foo\nDate: @-5"),
            stored("Foo: 2", "Vary: Foo\nDate: @-3"),
            stored("Bar: 9", "Vary: Bar\nDate: @-4"),
        ];
        let rows = [
            ("Foo: 1", Some(0)),
            ("Foo: 2", Some(1)),
            ("Foo: 3", None),
            ("Foo: 1\nBar: 9", Some(2)), // matches two: §4.1, by Date
            ("Foo: 2\nBar: 9", Some(1)),
        ];
        for (request, want) in rows {
            assert_eq!(select_variant(&variants, &headers(request)), want, "{request:?}");
        }
        // Equal dates: the later arrival wins. An older date stays older, however late it arrives.
        let date = variants[2].validators.date;
        (variants[0].validators.date, variants[0].arrived) = (date, late.received.mono);
        assert_eq!(select_variant(&variants, &headers("Foo: 1\nBar: 9")), Some(0));
        variants[0].validators.date = date.map(|date| (date.get() - secs(1)).into());
        assert_eq!(select_variant(&variants, &headers("Foo: 1\nBar: 9")), Some(2));
        assert_eq!(select_variant::<_, StoredHead>(&[], &HeaderMap::new()), None);
    }
}
