//! A site's caching policy, where the standards leave a choice.
//!
//! The two profiles are only sets of defaults; no logic depends on the profile.

use std::time::Duration;

use http::StatusCode;

use crate::language::LanguagePolicy;

const TWO_MINUTES: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_hours(24);

/// The caching policy of one site.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// Share of the time since `Last-Modified` for which a response without a stated lifetime stays
    /// fresh (§4.2.2). 0 turns heuristics off.
    pub heuristic_fraction: f64,
    /// Only static assets get a heuristic lifetime, and no error is stored without a lifetime.
    pub guess_only_assets: bool,
    /// Cap of heuristic lifetimes.
    pub heuristic_max: Duration,
    /// Lifetime of a response that states none and offers no basis for a heuristic, if its status
    /// is cacheable by default and no error. `None`: always validate such a response.
    pub default_lifetime: Option<Duration>,
    /// Stores responses with `Set-Cookie`, as §7.3 allows.
    pub store_set_cookie: bool,
    /// Stores responses that state a TTL even if the request had credentials outside the cache key.
    /// `None`: only those that `Vary` keeps from other clients, and those that a function puts.
    pub store_with_identity: Option<bool>,
    /// Gives clients with cookies the pages with a guessed TTL, and the errors, of anonymous ones.
    pub serve_with_cookies: bool,
    /// Stores errors that a single request caused, such as 400 and 431, if they state a lifetime.
    /// One client's headers then decide what all clients get.
    pub store_request_errors: bool,
    /// Obeys `Cache-Control` and `Pragma` of requests. `only-if-cached` is always obeyed.
    pub honour_client_directives: bool,
    /// How long past its lifetime a response may replace an error, if it has no `stale-if-error` of
    /// its own (RFC 5861 §4).
    pub stale_if_error: Duration,
    /// Like `stale_if_error`, for an unreachable upstream (§4.2.4 "disconnected"). The longer of
    /// the two applies.
    pub stale_if_disconnected: Duration,
    /// Cap on every stale use.
    pub stale_max: Duration,
    /// Obeys a response's own `stale-while-revalidate` and `stale-if-error` despite `s-maxage`,
    /// which alone forbids stale use in shared caches (§5.2.2.10).
    pub stale_despite_s_maxage: bool,
    /// Obeys `Surrogate-Control`, below `CDN-Cache-Control` and above `Cache-Control`.
    pub surrogate_control: bool,
    /// Obeys `CDN-Cache-Control` (RFC 9213).
    pub targeted: bool,
    /// Stores the response to a POST for later GETs, if it names its own target and a lifetime (RFC
    /// 9110 §9.3.3).
    pub store_post: bool,
    /// How `Accept-Language` distinguishes requests.
    pub language: LanguagePolicy,
    /// Lifetimes of responses that state none, by their status.
    pub negative: NegativeTtls,
    /// Settings of site rules that replace the response's own.
    pub overrides: RuleOverrides,
}

/// Negative caching: TTLs by status for responses without a lifetime, so that errors are not
/// refetched immediately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NegativeTtls {
    /// First and last status, and lifetime. The narrowest matching range wins.
    ranges: Vec<(u16, u16, Duration)>,
}

impl NegativeTtls {
    /// Takes ranges of statuses, both ends included, with a lifetime each.
    pub fn new(ranges: impl IntoIterator<Item = (u16, u16, Duration)>) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().collect();
        ranges.sort_by_key(|(first, last, _)| (last.saturating_sub(*first), *first));
        Self { ranges }
    }

    /// How long a response with `status` that states no lifetime is reused.
    pub fn lifetime(&self, status: StatusCode) -> Option<Duration> {
        let code = status.as_u16();
        let found = self.ranges.iter().find(|(first, last, _)| (*first..=*last).contains(&code));
        found.map(|(_, _, lifetime)| *lifetime)
    }
}

/// Settings of site rules that override the directives of one response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleOverrides {
    /// Do not store the response.
    pub bypass: bool,
    /// Freshness lifetime, counted from the response's arrival.
    pub lifetime: Option<Duration>,
    /// Ignore `no-store`, `no-cache` and `private` that apply to the whole response.
    pub lift_restrictions: bool,
    /// How long past its lifetime the response may be served during a background fetch.
    pub stale_while_revalidate: Option<Duration>,
    /// How long past its lifetime the response may be served instead of an error.
    pub stale_if_error: Option<Duration>,
    /// How long past its lifetime the response is cached for [`crate::last_resort`].
    pub last_resort: Option<Duration>,
    /// Cache the response only in memory, never on disk.
    pub memory_only: bool,
}

impl Policy {
    /// Conservative defaults that users expect of a CDN.
    pub fn cdn() -> Self {
        Self {
            heuristic_fraction: 0.1,         // the typical value named in §4.2.2
            guess_only_assets: true,         // old data is a wrong answer
            heuristic_max: TWO_MINUTES, // so that an index and the files it links to are soon consistent again
            default_lifetime: None,     // responses without a lifetime are always validated
            store_set_cookie: false, // sharing one user's session with others is the worst failure
            store_with_identity: None, // libraries send `public` behind a login too
            serve_with_cookies: false, // any cookie may be a login
            store_request_errors: false, // one client's bad request must not replace a page for all
            honour_client_directives: false, // a browser reload should not put load on the origin
            stale_if_error: DAY,     // covers an outage of one night
            stale_if_disconnected: DAY,
            stale_max: 7 * DAY, // after a week users no longer expect the old page
            stale_despite_s_maxage: true, // an origin that sends both directives intends both to apply
            surrogate_control: true,
            targeted: true,
            store_post: false, // users do not expect the response to their POST to be shared
            // Frameworks break ties by order, and often send a wrong Content-Language.
            language: LanguagePolicy { order_matters: true, match_content: false },
            negative: NegativeTtls::default(), // the next request may succeed
            overrides: RuleOverrides::default(),
        }
    }

    /// RFC 9111 to the letter, with every option that the standards allow.
    pub fn rfc() -> Self {
        Self {
            guess_only_assets: false,
            heuristic_max: DAY,
            store_with_identity: Some(true),
            store_set_cookie: true,
            store_request_errors: true,
            stale_if_error: Duration::ZERO, // a 5xx is passed on unless the response says otherwise
            stale_if_disconnected: 7 * DAY, // §4.2.4 allows it without a limit
            stale_despite_s_maxage: false,  // §4.2.4: s-maxage prohibits it
            surrogate_control: false,       // not a standard
            store_post: true,
            // RFC 9110 §12.5.4: the order is unreliable, weights are not.
            language: LanguagePolicy { order_matters: false, match_content: true },
            ..Self::cdn()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, secs, store, store_for, update};
    use crate::freshness::LifetimeSource;
    use crate::storable::NotStored;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn narrowest_status_range_wins() {
        let negative = NegativeTtls::new([
            (500, 599, SECOND),
            (503, 503, Duration::ZERO),
            (400, 499, 2 * SECOND),
            (404, 404, 3 * SECOND),
        ]);
        let rows = [(500, Some(1)), (503, Some(0)), (404, Some(3)), (403, Some(2)), (200, None)];
        for (status, want) in rows {
            let got = negative.lifetime(StatusCode::from_u16(status).unwrap());
            assert_eq!(got.map(|lifetime| lifetime.as_secs()), want, "{status}");
        }
    }

    fn ruled(overrides: RuleOverrides) -> Policy {
        Policy { overrides, ..Policy::cdn() }
    }

    fn for_a_minute() -> Policy {
        ruled(RuleOverrides { lifetime: Some(secs(60)), ..RuleOverrides::default() })
    }

    #[test]
    fn rule_lifetime_overrides_the_response() {
        let rows = [
            "CDN-Cache-Control: max-age=1",
            "Surrogate-Control: max-age=1",
            "Cache-Control: s-maxage=1, max-age=2",
            "Cache-Control: max-age=0",
            "Expires: @-5",
            "Last-Modified: @-1000",
            "",
        ];
        for response in rows {
            let head = store(response, &for_a_minute()).unwrap();
            let got = (head.lifetime.get(), head.lifetime_source);
            assert_eq!(got, (secs(60), LifetimeSource::Rule), "{response}");
        }
        // It counts from the arrival, whatever the response's age.
        let old = store("Age: 1000\nCache-Control: max-age=2000", &for_a_minute()).unwrap();
        assert_eq!((old.current_age(at(5)), old.ttl(at(5))), (secs(1005), 55));
        // A rule's lifetime counts as stated, so any status can be stored.
        assert!(store_for("", 302, "", &for_a_minute()).is_ok());
    }

    #[test]
    fn only_lift_restrictions_allows_storing_private_responses() {
        let lifted = Policy {
            overrides: RuleOverrides { lift_restrictions: true, ..for_a_minute().overrides },
            ..Policy::cdn()
        };
        let rows = [
            // response, without and with `lift_restrictions`
            ("Cache-Control: no-store", Err(NotStored::NoStore), Ok(())),
            ("Cache-Control: private", Err(NotStored::Private), Ok(())),
            ("CDN-Cache-Control: no-store", Err(NotStored::NoStore), Ok(())),
            ("Cache-Control: private=\"x-a\"", Ok(()), Ok(())),
            ("Set-Cookie: a=b", Err(NotStored::SetCookie), Err(NotStored::SetCookie)),
            ("Vary: *", Err(NotStored::VaryAny), Err(NotStored::VaryAny)),
        ];
        for (response, received, lift_restrictions) in rows {
            assert_eq!(store(response, &for_a_minute()).map(drop), received, "{response}");
            assert_eq!(store(response, &lifted).map(drop), lift_restrictions, "{response}");
        }
        // Rules never share a response to a request with credentials.
        let with_credentials = store_for("Authorization: x", 200, "", &lifted).map(drop);
        assert_eq!(with_credentials, Err(NotStored::Authorization));
        let no_cache = "Cache-Control: no-cache\nETag: \"a\"";
        assert!(store(no_cache, &for_a_minute()).unwrap().no_cache);
        assert!(!store(no_cache, &lifted).unwrap().no_cache);
        let named = store("Cache-Control: private=\"x-a\"\nX-A: 1", &lifted).unwrap();
        assert!(!named.headers.contains_key("x-a"), "a field that is private is never stored");
    }

    #[test]
    fn rule_stale_limits_override_only_the_response() {
        let policy = ruled(RuleOverrides {
            lifetime: Some(secs(60)),
            stale_while_revalidate: Some(secs(5)),
            stale_if_error: Some(secs(7)),
            ..RuleOverrides::default()
        });
        let rows = [
            ("Cache-Control: stale-while-revalidate=50, stale-if-error=70", [5, 7]),
            ("", [5, 7]),
            ("Cache-Control: s-maxage=9", [5, 7]),
            ("Cache-Control: must-revalidate", [0, 0]),
        ];
        for (response, want) in rows {
            let head = store(response, &policy).unwrap();
            let got = [head.stale_while_revalidate, head.stale_if_error];
            let got = got.map(|limit| limit.get().as_secs());
            assert_eq!(got, want, "{response}");
        }
        let capped = Policy { stale_max: secs(3), ..policy };
        assert_eq!(store("", &capped).unwrap().stale_if_error, secs(3));
    }

    #[test]
    fn bypass_rules_prevent_storing_and_reuse() {
        let bypass = ruled(RuleOverrides { bypass: true, ..RuleOverrides::default() });
        let refused = store("Cache-Control: max-age=60", &bypass).map(drop);
        assert_eq!(refused, Err(NotStored::Rule));
        let head = store("Cache-Control: max-age=60\nETag: \"a\"", &Policy::cdn()).unwrap();
        let updated = update(&head, "", "ETag: \"a\"", &bypass, 70);
        assert_eq!(updated.map(drop), Err(NotStored::Rule));
    }
}
