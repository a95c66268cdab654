//! Last-resort copies: public responses that are served when the origin fails, although §4.2.4 forbids that.

use std::time::Duration;

use http::StatusCode;

use crate::cache_meta::LastResort;
use crate::stored::StoredHead;
use crate::time::Now;

impl LastResort {
    /// `limit` is the `last_resort` of the rules; zero if there is none.
    pub fn new(is_public: bool, limit: Duration) -> Self {
        if !limit.is_zero() {
            Self::For(limit.into())
        } else if is_public {
            Self::IfRuleAsks
        } else {
            Self::Never
        }
    }
}

impl<F> StoredHead<F> {
    /// How long past its lifetime the response was accepted as a last-resort copy.
    pub fn last_resort_limit(&self) -> Duration {
        match self.last_resort {
            LastResort::Never | LastResort::IfRuleAsks => Duration::ZERO,
            LastResort::For(limit) => limit.get(),
        }
    }

    /// Whether the response was accepted as a last-resort copy.
    pub fn has_last_resort(&self) -> bool {
        matches!(self.last_resort, LastResort::For(_))
    }

    /// Whether the response is a last-resort copy if the current rules ask for one.
    pub fn may_be_last_resort(&self) -> bool {
        self.last_resort != LastResort::Never
    }

    /// Whether the response is usable only as a last-resort copy: it needs validation, but has no
    /// validator.
    pub fn is_last_resort_only(&self) -> bool {
        self.no_cache && self.has_last_resort() && self.validators.is_empty()
    }

    /// Whether the response was fresh for some time.
    pub fn has_ttl(&self) -> bool {
        !self.no_cache && !self.lifetime.get().is_zero()
    }

    /// Whether the origin or a rule has set a TTL above zero. Any other is the edge's guess.
    pub fn has_stated_ttl(&self) -> bool {
        self.has_ttl() && self.lifetime_source.is_explicit()
    }

    /// The time until the response is `limit` past its expiry.
    pub fn time_left(&self, limit: Duration, now: Now) -> Duration {
        let lifetime = if self.no_cache { Duration::ZERO } else { self.lifetime.get() };
        lifetime.saturating_add(limit).saturating_sub(self.current_age(now))
    }
}

/// Whether a response with this status can be a last-resort copy. A redirect without a TTL may be
/// for one request only, as in a login.
pub fn is_last_resort_status(status: StatusCode, has_ttl: bool) -> bool {
    matches!(status, StatusCode::OK | StatusCode::MOVED_PERMANENTLY)
        || has_ttl && is_redirect(status)
}

/// Whether a client follows the `Location` of a response with this status.
pub fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301..=303 | 307 | 308)
}
