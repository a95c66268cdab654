//! Freshness lifetime (§4.2.1), heuristic freshness (§4.2.2), and a site's defaults.
//!
//! Only computes the lifetime; [`crate::reusable`] decides whether a response is fresh now.
//!
//! # Invariants
//! - An invalid lifetime means "already stale", never "not stated".
//! - An explicit lifetime excludes heuristics and defaults. The site's lifetime for a status
//!   applies where there is no basis for a heuristic, before the default.

use std::time::{Duration, SystemTime};

use http::StatusCode;
use http::header::{EXPIRES, LAST_MODIFIED};

use crate::cache_control::has_pragma_no_cache;
use crate::content_kind::ContentKind;
use crate::date;
use crate::event_stream::is_event_stream;
use crate::exchange::ResponseView;
use crate::list;
use crate::policy::Policy;
use crate::targeted::{DirectiveSource, EffectiveDirectives};
use crate::time::MAX_DELTA;

const MIN_GUESS: Duration = Duration::from_secs(1);

/// A freshness lifetime and its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The lifetime, counted from age zero; at most 2^31 seconds.
    pub length: Duration,
    pub source: LifetimeSource,
}

/// Where a freshness lifetime comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LifetimeSource {
    /// A rule of the site.
    Rule,
    /// `CDN-Cache-Control` (RFC 9213).
    Targeted,
    /// `Surrogate-Control`.
    Surrogate,
    /// `s-maxage`.
    SMaxage,
    /// `max-age`.
    MaxAge,
    /// `Expires` minus `Date`.
    Expires,
    /// A share of the time since `Last-Modified` (§4.2.2).
    Heuristic,
    /// The site's negative caching TTL for the status.
    Negative,
    /// The site's default.
    Default,
    /// No lifetime is stated: it is zero.
    Unspecified,
}

impl LifetimeSource {
    /// Whether the response or a site rule states a lifetime (§3).
    pub fn is_explicit(self) -> bool {
        match self {
            Self::Rule
            | Self::Targeted
            | Self::Surrogate
            | Self::SMaxage
            | Self::MaxAge
            | Self::Expires => true,
            Self::Heuristic | Self::Negative | Self::Default | Self::Unspecified => false,
        }
    }

    /// The token for logs and `explain`.
    pub fn token(self) -> &'static str {
        match self {
            Self::Rule => "rule",
            Self::Targeted => "cdn-cache-control",
            Self::Surrogate => "surrogate-control",
            Self::SMaxage => "s-maxage",
            Self::MaxAge => "max-age",
            Self::Expires => "expires",
            Self::Heuristic => "heuristic",
            Self::Negative => "negative",
            Self::Default => "default",
            Self::Unspecified => "none",
        }
    }
}

/// The freshness lifetime of `response` in this cache. A rule's lifetime starts at arrival, any
/// other at age zero. `date` is its `date_value`, `received` its arrival by wall clock.
pub fn compute_lifetime(
    response: &ResponseView<'_>,
    effective: &EffectiveDirectives,
    policy: &Policy,
    date: SystemTime,
    received: SystemTime,
) -> Lifetime {
    if let Some(length) = policy.overrides.lifetime {
        return Lifetime { length: length.min(MAX_DELTA), source: LifetimeSource::Rule };
    }
    if let Some(explicit) = explicit_lifetime(response, effective, date, received) {
        return Lifetime { length: explicit.length.min(MAX_DELTA), ..explicit };
    }
    let negative = policy.negative.lifetime(response.status);
    // Use no negative TTL with `Last-Modified`, which marks a real resource rather than an ad hoc
    // error page: §4.2.2 applies.
    if let Some(length) = negative.filter(|_| !response.headers.contains_key(LAST_MODIFIED)) {
        return Lifetime { length: length.min(MAX_DELTA), source: LifetimeSource::Negative };
    }
    let unspecified = Lifetime { length: Duration::ZERO, source: LifetimeSource::Unspecified };
    if !is_heuristically_cacheable(response.status) && !effective.directives.public {
        return unspecified; // §4.2.2
    }
    // Obey `Pragma: no-cache`. It has no defined meaning in a response (§5.4), but browsers obey
    // it, so origins rely on it.
    if has_pragma_no_cache(response.headers) {
        return unspecified;
    }
    let is_asset = || {
        response.status.is_success()
            && ContentKind::from_headers(response.headers).is_static_asset()
    };
    if (!policy.guess_only_assets || is_asset())
        && let Some(length) = heuristic_lifetime(response, policy, date, received)
    {
        return Lifetime { length, source: LifetimeSource::Heuristic };
    }
    // Give no default TTL to errors, or to streams, which would replay old events to new clients.
    if response.status.as_u16() >= 400 || is_event_stream(response.headers) {
        return unspecified;
    }
    match policy.default_lifetime {
        Some(length) => Lifetime { length: length.min(MAX_DELTA), source: LifetimeSource::Default },
        None => unspecified,
    }
}

/// The lifetime from `s-maxage`, `max-age` or `Expires` (§4.2.1).
fn explicit_lifetime(
    response: &ResponseView<'_>,
    effective: &EffectiveDirectives,
    date: SystemTime,
    received: SystemTime,
) -> Option<Lifetime> {
    let directives = &effective.directives;
    let (length, directive) = match (directives.s_maxage, directives.max_age) {
        (Some(length), _) => (length, LifetimeSource::SMaxage),
        (None, Some(length)) => (length, LifetimeSource::MaxAge),
        (None, None) => {
            let applies = effective.source == DirectiveSource::CacheControl;
            let length = expires_lifetime(response, date, received).filter(|_| applies)?;
            return Some(Lifetime { length, source: LifetimeSource::Expires });
        }
    };
    let source = match effective.source {
        DirectiveSource::Targeted => LifetimeSource::Targeted,
        DirectiveSource::Surrogate => LifetimeSource::Surrogate,
        DirectiveSource::CacheControl => directive,
    };
    Some(Lifetime { length, source })
}

/// `Expires` minus `Date`. A repeated or invalid `Expires` means already expired (§4.2.1, §5.3).
fn expires_lifetime(
    response: &ResponseView<'_>,
    date: SystemTime,
    received: SystemTime,
) -> Option<Duration> {
    response.headers.get(EXPIRES)?;
    let line = list::single_value(response.headers, &EXPIRES);
    let expires = line.and_then(|line| date::parse_at(line.as_bytes(), received));
    Some(expires.and_then(|time| time.duration_since(date).ok()).unwrap_or(Duration::ZERO))
}

/// The heuristic lifetime (§4.2.2); `None` without a valid `Last-Modified`, or if heuristics are
/// off.
fn heuristic_lifetime(
    response: &ResponseView<'_>,
    policy: &Policy,
    date: SystemTime,
    received: SystemTime,
) -> Option<Duration> {
    let line = list::single_value(response.headers, &LAST_MODIFIED)?;
    let modified = date::parse_at(line.as_bytes(), received)?;
    let unchanged = date.duration_since(modified).unwrap_or(Duration::ZERO);
    let share = policy.heuristic_fraction.clamp(0.0, 1.0);
    let guess = (share > 0.0).then(|| unchanged.mul_f64(share))?;
    // A response that was made for its request, such as a captcha, is only moments old. Even the
    // shortest TTL would share it with the clients that have waited for it.
    if guess < MIN_GUESS {
        return Some(Duration::ZERO);
    }
    Some(guess.min(policy.heuristic_max).min(MAX_DELTA))
}

/// The statuses that are cacheable by default (RFC 9110 §15.1).
pub fn is_heuristically_cacheable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200 | 203 | 204 | 206 | 300 | 301 | 308 | 404 | 405 | 410 | 414 | 501)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{headers, secs, wall};
    use crate::policy::NegativeTtls;

    fn lifetime_of(status: u16, response: &str, policy: &Policy) -> (u64, LifetimeSource) {
        let headers = headers(response);
        let response =
            ResponseView { status: StatusCode::from_u16(status).unwrap(), headers: &headers };
        let governing = EffectiveDirectives::from_headers(&headers, policy);
        let Lifetime { length, source } =
            compute_lifetime(&response, &governing, policy, wall(0), wall(0));
        (length.as_secs(), source)
    }

    #[test]
    fn the_most_specific_lifetime_wins() {
        let rows = [
            (
                "CDN-Cache-Control: max-age=1\nCache-Control: s-maxage=2, max-age=3",
                (1, LifetimeSource::Targeted),
            ),
            (
                "Surrogate-Control: max-age=9\nCache-Control: s-maxage=2",
                (9, LifetimeSource::Surrogate),
            ),
            ("Cache-Control: s-maxage=2, max-age=3\nExpires: @4", (2, LifetimeSource::SMaxage)),
            ("Cache-Control: s-maxage=20, max-age=3", (20, LifetimeSource::SMaxage)),
            ("Cache-Control: max-age=3\nExpires: @4", (3, LifetimeSource::MaxAge)),
            ("Cache-Control: max-age=3\nExpires: 0", (3, LifetimeSource::MaxAge)), // §5.3
            ("Cache-Control: max-age=0\nExpires: @4", (0, LifetimeSource::MaxAge)),
            ("Cache-Control: max-age=x\nExpires: @4", (0, LifetimeSource::MaxAge)),
            ("Cache-Control: public\nExpires: @4", (4, LifetimeSource::Expires)),
            // RFC 9213 §2.1: Expires is replaced as well, in both directions.
            ("CDN-Cache-Control: public\nExpires: @4", (0, LifetimeSource::Unspecified)),
            ("CDN-Cache-Control: max-age=7\nExpires: @-4", (7, LifetimeSource::Targeted)),
        ];
        for (response, want) in rows {
            assert_eq!(lifetime_of(200, response, &Policy::cdn()), want, "{response:?}");
        }
    }

    #[test]
    fn invalid_or_past_expires_means_stale() {
        let rows = [
            ("Expires: @100", 100),
            ("Expires: @0", 0),
            ("Expires: @-100", 0),
            ("Expires: 0", 0),
            ("Expires: -1", 0),
            ("Expires: tomorrow", 0),
            ("Expires:", 0),
            ("Expires: @100\nExpires: @100", 0),
            ("Expires: Thu, 18 Aug 2050 02:01:18 UTC", 0),
            ("Expires: Mon, 01 Jan 9999 00:00:00 GMT", 1 << 31), // the date was a Friday
            ("Expires: Fri, 01 Jan 9999 00:00:00 GMT", 1 << 31),
            ("Expires: sunday, 14-NOV-27 00:01:00 gmt", 60),
            ("Expires: Sun Nov 14 00:01:00 2027", 60),
        ];
        for (response, want) in rows {
            let response = format!("{response}\nLast-Modified: @-1000");
            let want = (want, LifetimeSource::Expires);
            assert_eq!(lifetime_of(200, &response, &Policy::cdn()), want, "{response:?}");
        }
    }

    #[test]
    fn heuristic_lifetime_is_a_capped_tenth() {
        let day = 86_400;
        let rows = [
            ("Last-Modified: @-1000", 100, LifetimeSource::Heuristic),
            ("Last-Modified: @-1200", 120, LifetimeSource::Heuristic),
            ("Last-Modified: @-36010", 120, LifetimeSource::Heuristic), // capped
            ("Last-Modified: @-10", 1, LifetimeSource::Heuristic),
            ("Last-Modified: @0", 0, LifetimeSource::Heuristic),
            ("Last-Modified: @50", 0, LifetimeSource::Heuristic), // modified in the future
            ("Last-Modified: long ago", 0, LifetimeSource::Unspecified),
            ("ETag: \"a\"", 0, LifetimeSource::Unspecified),
            ("Last-Modified: @-1000\nPragma: no-cache", 0, LifetimeSource::Unspecified),
            ("Pragma: no-cache\nCache-Control: max-age=1", 1, LifetimeSource::MaxAge),
            ("Last-Modified: @-1000\nCache-Control: foo", 100, LifetimeSource::Heuristic),
            ("Last-Modified: @-1000\nCache-Control: max-age=1", 1, LifetimeSource::MaxAge),
        ];
        for (response, want, from) in rows {
            let asset = &format!("{response}\nContent-Type: font/woff2");
            assert_eq!(lifetime_of(200, asset, &Policy::cdn()), (want, from), "{response:?}");
        }
        let old = "Last-Modified: @-100000000\nContent-Type: font/woff2";
        assert_eq!(lifetime_of(200, old, &Policy::rfc()).0, day);
        let off = Policy { heuristic_fraction: 0.0, ..Policy::cdn() };
        assert_eq!(lifetime_of(200, old, &off), (0, LifetimeSource::Unspecified));
        for odd in [f64::NAN, -1.0, f64::NEG_INFINITY] {
            let odd = Policy { heuristic_fraction: odd, ..Policy::cdn() };
            assert_eq!(lifetime_of(200, old, &odd), (0, LifetimeSource::Unspecified));
        }
    }

    #[test]
    fn heuristics_need_a_cacheable_status() {
        let by_default = [200, 203, 204, 206, 300, 301, 308, 404, 405, 410, 414, 501];
        let response = "Last-Modified: @-1000";
        for status in 200..600 {
            let from = lifetime_of(status, response, &Policy::rfc()).1;
            let want = by_default.contains(&status);
            assert_eq!(from == LifetimeSource::Heuristic, want, "{status}");
            // §4.2.2: or where the response is marked as cacheable.
            let marked = format!("{response}\nCache-Control: public");
            let from = lifetime_of(status, &marked, &Policy::rfc()).1;
            assert_eq!(from, LifetimeSource::Heuristic, "{status}");
        }
    }

    #[test]
    fn default_lifetime_comes_last() {
        let policy = Policy { default_lifetime: Some(secs(30)), ..Policy::cdn() };
        let rows = [
            (200, "", (30, LifetimeSource::Default)),
            (404, "", (0, LifetimeSource::Unspecified)),
            (200, "Content-Type: application/json", (30, LifetimeSource::Default)),
            (200, "Content-Type: text/event-stream", (0, LifetimeSource::Unspecified)),
            (500, "", (0, LifetimeSource::Unspecified)),
            (302, "", (0, LifetimeSource::Unspecified)),
            (200, "Last-Modified: @-1000", (30, LifetimeSource::Default)),
            (
                200,
                "Last-Modified: @-1000\nContent-Type: image/png",
                (100, LifetimeSource::Heuristic),
            ),
            (200, "Cache-Control: max-age=0", (0, LifetimeSource::MaxAge)),
        ];
        for (status, response, want) in rows {
            assert_eq!(lifetime_of(status, response, &policy), want, "{status} {response:?}");
        }
    }

    #[test]
    fn errors_with_last_modified_get_heuristic_lifetimes_if_the_site_guesses_for_all() {
        let negative = NegativeTtls::new([(404, 404, secs(3)), (500, 599, secs(1))]);
        let cdn = Policy { negative, guess_only_assets: false, ..Policy::cdn() };
        let modified = "Last-Modified: @-1000";
        let rows = [
            (599, "", (1, LifetimeSource::Negative)),
            (599, modified, (0, LifetimeSource::Unspecified)),
            (404, "ETag: \"a\"", (3, LifetimeSource::Negative)),
            (404, modified, (100, LifetimeSource::Heuristic)),
        ];
        for (status, response, want) in rows {
            assert_eq!(lifetime_of(status, response, &cdn), want, "{status} {response:?}");
        }
        let public = format!("{modified}\nCache-Control: public");
        assert_eq!(lifetime_of(599, &public, &cdn), (100, LifetimeSource::Heuristic));
    }
}
