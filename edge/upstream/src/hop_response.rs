//! What an owner or a shield has decided about a response, as it crosses the hop to its child.
//!
//! The other headers are those of the origin: only the client's edge applies the rules for clients.

use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue};

const VERDICT: HeaderName = HeaderName::from_static("meridian-verdict");
pub const FILL_CURSOR: HeaderName = HeaderName::from_static("meridian-fill-cursor");
const LIFETIME: HeaderName = HeaderName::from_static("meridian-lifetime");
const RULE_TTL: HeaderName = HeaderName::from_static("meridian-rule-ttl");
const FOR_ANYONE: HeaderName = HeaderName::from_static("meridian-for-anyone");
/// A parent without it may share a user's response.
const GUEST_CHECKED: HeaderName = HeaderName::from_static("meridian-guest-checked");
const FALLBACK: HeaderName = HeaderName::from_static("meridian-fallback");
const AFFINITY: HeaderName = HeaderName::from_static("meridian-affinity");
const BEHIND: HeaderName = HeaderName::from_static("meridian-behind");
const PAST_BREAKER: HeaderName = HeaderName::from_static("meridian-past-breaker");
const WITHDRAWN: HeaderName = HeaderName::from_static("meridian-withdrawn");

/// A cursor that no edge knows, so the child neither caches the response nor renews the stamp of
/// its own.
pub const UNKNOWN_CURSOR: HeaderValue = HeaderValue::from_static("unconfirmed");

const YES: HeaderValue = HeaderValue::from_static("yes");

/// Who may get a response. The child may narrow this, but never widen it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HopVerdict {
    /// All clients that its headers and the site allow.
    Shared,
    /// One client, whatever its headers say.
    Personal,
    /// One client, in place of an error.
    LastResort,
    /// One client. The parent has made this error itself, so rules for responses do not apply.
    Error,
    /// Nobody: the parent has another version of the site, and has sent nothing upstream.
    Declined,
}

impl HopVerdict {
    const fn token(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Personal => "personal",
            Self::LastResort => "last-resort",
            Self::Error => "error",
            Self::Declined => "declined",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HopResponse {
    pub verdict: HopVerdict,
    /// The position in the change stream whose purges the response takes into account.
    pub fill_cursor: Option<HeaderValue>,
    /// The TTL at the parent, counted like `Age`, so that a second tier does not double it.
    pub lifetime: Option<Duration>,
    /// A rule of the parent has stated that TTL, so the response may have been made for a login.
    pub has_rule_ttl: bool,
    /// It is the parent's public copy, so it was not made for the cookies of this request.
    pub is_for_anyone: bool,
    /// It replaces a failure, which the parent has decided for the client of this request.
    pub is_fallback: bool,
    /// The `Set-Cookie` for session affinity, if the response is not cached.
    pub affinity_cookie: Option<HeaderValue>,
    /// The parent has bypassed its cache, because it lacks the required purges.
    pub is_behind: bool,
    /// The request has passed a breaker that quick error responses have opened.
    pub is_past_open_breaker: bool,
    /// With an error: how long ago the origin withdrew the page, so that no older copy replaces it.
    pub withdrawn: Option<Duration>,
}

impl HopResponse {
    pub const fn new(verdict: HopVerdict) -> Self {
        Self {
            verdict,
            fill_cursor: None,
            lifetime: None,
            has_rule_ttl: false,
            is_for_anyone: false,
            is_fallback: false,
            affinity_cookie: None,
            is_behind: false,
            is_past_open_breaker: false,
            withdrawn: None,
        }
    }

    /// For a response that the child must not cache.
    pub fn uncacheable(verdict: HopVerdict) -> Self {
        Self {
            fill_cursor: Some(UNKNOWN_CURSOR),
            lifetime: Some(Duration::ZERO),
            ..Self::new(verdict)
        }
    }

    pub(crate) fn write(self, headers: &mut HeaderMap) {
        let Self {
            verdict,
            fill_cursor,
            lifetime,
            has_rule_ttl,
            is_for_anyone,
            is_fallback,
            affinity_cookie,
            is_behind,
            is_past_open_breaker,
            withdrawn,
        } = self;
        let values = [
            (VERDICT, Some(HeaderValue::from_static(verdict.token()))),
            (FILL_CURSOR, fill_cursor),
            (LIFETIME, lifetime.map(|lifetime| lifetime.as_secs().into())),
            (RULE_TTL, has_rule_ttl.then_some(YES)),
            (FOR_ANYONE, is_for_anyone.then_some(YES)),
            (FALLBACK, is_fallback.then_some(YES)),
            (GUEST_CHECKED, Some(YES)),
            (AFFINITY, affinity_cookie),
            (BEHIND, is_behind.then_some(YES)),
            (PAST_BREAKER, is_past_open_breaker.then_some(YES)),
            (WITHDRAWN, withdrawn.map(|age| u64::try_from(age.as_millis()).unwrap_or(0).into())),
        ];
        for (name, value) in values {
            if let Some(value) = value {
                headers.insert(name, value);
            }
        }
    }

    /// `None`: the parent is too old to be used.
    pub fn read(headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        headers.get(GUEST_CHECKED)?;
        let verdict = match text(VERDICT)? {
            "shared" => HopVerdict::Shared,
            "last-resort" => HopVerdict::LastResort,
            "error" => HopVerdict::Error,
            "declined" => HopVerdict::Declined,
            _ => HopVerdict::Personal,
        };
        Some(Self {
            verdict,
            fill_cursor: headers.get(FILL_CURSOR).cloned(),
            lifetime: text(LIFETIME).and_then(|text| text.parse().ok()).map(Duration::from_secs),
            has_rule_ttl: headers.contains_key(RULE_TTL),
            is_for_anyone: headers.contains_key(FOR_ANYONE),
            is_fallback: headers.contains_key(FALLBACK),
            affinity_cookie: headers.get(AFFINITY).cloned(),
            is_behind: headers.contains_key(BEHIND),
            is_past_open_breaker: headers.contains_key(PAST_BREAKER),
            withdrawn: text(WITHDRAWN).map(|text| Duration::from_millis(text.parse().unwrap_or(0))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_it_writes() {
        use HopVerdict::{Declined, Error, LastResort, Personal, Shared};
        for verdict in [Shared, Personal, LastResort, Error, Declined] {
            let sent = HopResponse {
                verdict,
                fill_cursor: Some(HeaderValue::from_static("c7")),
                lifetime: Some(Duration::from_secs(60)),
                has_rule_ttl: true,
                is_for_anyone: true,
                affinity_cookie: Some(HeaderValue::from_static("server=1")),
                is_behind: verdict == Shared,
                is_past_open_breaker: verdict == Personal,
                is_fallback: verdict == Shared,
                withdrawn: (verdict == Error).then_some(Duration::from_millis(1_500)),
            };
            let mut headers = HeaderMap::new();
            sent.clone().write(&mut headers);
            assert_eq!(HopResponse::read(&headers), Some(sent));
        }
    }

    #[test]
    fn an_unknown_verdict_is_personal() {
        let read = HopResponse::read(&HeaderMap::from_iter([(VERDICT, YES), (GUEST_CHECKED, YES)]));
        assert_eq!(read.unwrap().verdict, HopVerdict::Personal);
    }
}
