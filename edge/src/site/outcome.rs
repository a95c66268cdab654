//! The outcome of a request, named the same in `Cache-Status`, metrics and logs.

use meridian_edge_rules::decide::Fwd;

use crate::http::extra_fields::OutcomeWords;

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// From the store, fresh.
    Hit,
    /// From the store, stale, as the response or the site allows.
    HitStale,
    /// Shared the fetch of another request.
    Collapsed,
    /// From upstream, for this reason (RFC 9211 §2.2).
    Forwarded(Fwd),
    /// Answered by the edge itself: unknown host, a loop, or `only-if-cached` without a stored
    /// response.
    Refused,
    /// A `PURGE` that the edge carried out.
    Purged,
    /// Refused by a rule about addresses, countries, web origins, signatures or passwords.
    Denied,
    /// Refused because the client asked too often.
    Limited,
    /// Sent to another URL by a rule.
    Redirected,
    /// A preflight request, which a rule allowed.
    Preflight,
    /// Answered by the function of the site, which has fetched nothing for it.
    Function,
    /// Answered with the fixed response of a rule.
    Responded,
}

impl Outcome {
    /// All outcomes, in the order of [`Outcome::index`].
    pub(crate) const ALL: [Self; 19] = [
        Self::Hit,
        Self::HitStale,
        Self::Collapsed,
        Self::Refused,
        Self::Forwarded(Fwd::Bypass),
        Self::Forwarded(Fwd::Method),
        Self::Forwarded(Fwd::UriMiss),
        Self::Forwarded(Fwd::VaryMiss),
        Self::Forwarded(Fwd::Miss),
        Self::Forwarded(Fwd::Request),
        Self::Forwarded(Fwd::Stale),
        Self::Forwarded(Fwd::Partial),
        Self::Purged,
        Self::Denied,
        Self::Limited,
        Self::Redirected,
        Self::Preflight,
        Self::Function,
        Self::Responded,
    ];

    /// Its index in [`Outcome::ALL`].
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Hit => 0,
            Self::HitStale => 1,
            Self::Collapsed => 2,
            Self::Refused => 3,
            Self::Forwarded(fwd) => match fwd {
                Fwd::Bypass => 4,
                Fwd::Method => 5,
                Fwd::UriMiss => 6,
                Fwd::VaryMiss => 7,
                Fwd::Miss => 8,
                Fwd::Request => 9,
                Fwd::Stale => 10,
                Fwd::Partial => 11,
            },
            Self::Purged => 12,
            Self::Denied => 13,
            Self::Limited => 14,
            Self::Redirected => 15,
            Self::Preflight => 16,
            Self::Function => 17,
            Self::Responded => 18,
        }
    }

    /// Whether the request needed no fetch of its own.
    pub(crate) const fn is_hit(self) -> bool {
        matches!(self, Self::Hit | Self::HitStale | Self::Collapsed)
    }

    /// Its name, and the nearest value of `$upstream_cache_status` in nginx.
    pub(crate) fn words(self) -> OutcomeWords {
        let of_nginx = match self {
            Self::Hit | Self::Collapsed => "HIT",
            Self::HitStale => "STALE",
            Self::Forwarded(Fwd::Stale) => "EXPIRED",
            Self::Forwarded(Fwd::Bypass | Fwd::Method | Fwd::Request) => "BYPASS",
            Self::Forwarded(Fwd::UriMiss | Fwd::VaryMiss | Fwd::Miss | Fwd::Partial) => "MISS",
            Self::Refused
            | Self::Purged
            | Self::Denied
            | Self::Limited
            | Self::Redirected
            | Self::Preflight
            | Self::Function
            | Self::Responded => "-",
        };
        [self.token(), of_nginx]
    }

    /// Its name.
    pub(crate) fn token(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::HitStale => "hit-stale",
            Self::Collapsed => "collapsed",
            Self::Refused => "refused",
            Self::Purged => "purged",
            Self::Denied => "denied",
            Self::Limited => "limited",
            Self::Redirected => "redirected",
            Self::Preflight => "preflight",
            Self::Function => "function",
            Self::Responded => "responded",
            Self::Forwarded(fwd) => fwd.token(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome;

    #[test]
    fn every_outcome_has_its_index_and_name() {
        for (n, outcome) in Outcome::ALL.into_iter().enumerate() {
            assert_eq!(outcome.index(), n);
            let same = Outcome::ALL.iter().filter(|other| other.token() == outcome.token());
            assert_eq!(same.count(), 1, "{}", outcome.token());
        }
    }
}
