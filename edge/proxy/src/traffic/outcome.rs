//! The outcome of a request, named the same in `Cache-Status`, metrics and logs.

use meridian_edge_base::message::header_edits::CacheStatusValues;
use meridian_edge_semantics::decide::Fwd;

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// From the store, fresh.
    Hit,
    /// From the store, stale, as the response or the site allows.
    HitStale,
    /// Shared the successful fetch of another request.
    Collapsed,
    /// From upstream, for this reason (RFC 9211 §2.2).
    Forwarded(Fwd),
    /// Answered by the edge itself: unknown host, a loop, or `only-if-cached` without a stored
    /// response.
    Rejected,
    /// A `PURGE` that the edge carried out.
    Purged,
    /// Denied by a rule for addresses, countries, CORS, signatures or basic auth.
    Denied,
    /// Rejected by a rate limit.
    Limited,
    /// Redirected by a rule.
    Redirected,
    /// A preflight request, which a rule allowed.
    Preflight,
    /// Served by the site's function without any fetch.
    Function,
    /// Answered with the fixed response of a rule.
    Responded,
    /// The client left before there was a response.
    Abandoned,
}

impl Outcome {
    /// All outcomes, in the order of [`Outcome::index`].
    pub const ALL: [Self; 20] = [
        Self::Hit,
        Self::HitStale,
        Self::Collapsed,
        Self::Rejected,
        Self::Forwarded(Fwd::Bypass),
        Self::Forwarded(Fwd::Method),
        Self::Forwarded(Fwd::UriMiss),
        Self::Forwarded(Fwd::VaryMiss),
        Self::Forwarded(Fwd::ForOthers),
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
        Self::Abandoned,
    ];

    /// The index in [`Outcome::ALL`].
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Hit => 0,
            Self::HitStale => 1,
            Self::Collapsed => 2,
            Self::Rejected => 3,
            Self::Forwarded(fwd) => match fwd {
                Fwd::Bypass => 4,
                Fwd::Method => 5,
                Fwd::UriMiss => 6,
                Fwd::VaryMiss => 7,
                Fwd::ForOthers => 8,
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
            Self::Abandoned => 19,
        }
    }

    /// Whether the request needed no fetch of its own.
    pub const fn is_hit(self) -> bool {
        matches!(self, Self::Hit | Self::HitStale | Self::Collapsed)
    }

    /// Whether the edge has answered without its cache and without a fetch.
    pub(crate) const fn is_local(self) -> bool {
        !self.is_hit() && !matches!(self, Self::Forwarded(_) | Self::Abandoned)
    }

    /// The outcome's name, and the closest value of `$upstream_cache_status` in nginx.
    pub(crate) fn cache_status_values(self) -> CacheStatusValues {
        let nginx_status = match self {
            Self::Hit | Self::Collapsed => "HIT",
            Self::HitStale => "STALE",
            Self::Forwarded(Fwd::Stale) => "EXPIRED",
            Self::Forwarded(Fwd::Bypass | Fwd::Method | Fwd::Request) => "BYPASS",
            Self::Forwarded(Fwd::UriMiss | Fwd::VaryMiss | Fwd::ForOthers | Fwd::Partial) => "MISS",
            Self::Rejected
            | Self::Purged
            | Self::Denied
            | Self::Limited
            | Self::Redirected
            | Self::Preflight
            | Self::Function
            | Self::Responded
            | Self::Abandoned => "-",
        };
        [self.as_str(), nginx_status]
    }

    /// The name used in `Cache-Status`, metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::HitStale => "hit-stale",
            Self::Collapsed => "collapsed",
            Self::Rejected => "refused",
            Self::Purged => "purged",
            Self::Denied => "denied",
            Self::Limited => "limited",
            Self::Redirected => "redirected",
            Self::Preflight => "preflight",
            Self::Function => "function",
            Self::Responded => "responded",
            Self::Abandoned => "abandoned",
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
            let same = Outcome::ALL.iter().filter(|other| other.as_str() == outcome.as_str());
            assert_eq!(same.count(), 1, "{}", outcome.as_str());
        }
    }
}
