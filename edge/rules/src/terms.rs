//! What a stored response has in common with many others: most responses of a site have the same
//! status, directives and selecting fields. So a store can keep one copy for all of them.

use std::hash::{Hash, Hasher};

use http::StatusCode;

use crate::amend::Amended;
use crate::freshness::LifetimeSource;
use crate::time::Span;
use crate::vary::Vary;

/// See the module. A [`StoredHead`](crate::stored::StoredHead) reads like one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The status of the response.
    pub status: StatusCode,
    /// The selecting fields, with their values in the request.
    pub vary: Vary,
    /// Source of the lifetime.
    pub lifetime_from: LifetimeSource,
    /// The request had `Authorization`, and the response allows sharing (§3.5).
    pub authorized: bool,
    /// `must-revalidate`, `proxy-revalidate` or `s-maxage`: neither clients nor the site may allow
    /// stale use (§4.2.4).
    pub must_revalidate: bool,
    /// Never to be reused without successful validation (§5.2.2.4).
    pub no_cache: bool,
    /// Does not change while fresh (RFC 8246).
    pub immutable: bool,
    /// How long after its lifetime it is served during a background fetch (RFC 5861 §3).
    pub stale_while_revalidate: Span,
    /// How long after its lifetime it is served instead of an error (RFC 5861 §4).
    pub stale_if_error: Span,
    /// How long after its lifetime it is served if upstream is unreachable (§4.2.4).
    pub stale_if_disconnected: Span,
    /// The rule's `last_resort` on arrival; zero if it must not be used as a last resort.
    pub last_resort: Span,
    /// What site rules changed in the fields, if any matched.
    pub amended: Option<Box<Amended>>,
    /// Never on a disk: the site says so, or it may concern one client.
    pub memory_only: bool,
}

impl Terms {
    /// Whether other responses may have equal ones, which then are the same in every use. The other
    /// values of requests are rarely equal.
    pub fn are_common(&self) -> bool {
        self.vary.selects_by_coding_alone()
    }

    /// Memory that they take, in bytes.
    pub fn weight(&self) -> usize {
        let amended = self.amended.as_ref().map_or(0, |amended| amended.weight());
        size_of::<Self>() + self.vary.weight() + amended
    }
}

/// Of the selecting fields only the names. What rules have replaced counts: it may differ with each
/// response, as `Expires` does.
impl Hash for Terms {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { status, lifetime_from, authorized, must_revalidate, no_cache, .. } = self;
        (status, lifetime_from, authorized, must_revalidate, no_cache).hash(state);
        (self.stale_while_revalidate, self.stale_if_error, self.stale_if_disconnected).hash(state);
        (self.immutable, self.memory_only, self.last_resort).hash(state);
        self.vary.names().for_each(|name| name.hash(state));
        self.amended.as_ref().map(|amended| (amended.set, &amended.original)).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, RandomState};

    use http::header::{EXPIRES, HeaderValue};

    use super::*;

    #[test]
    fn terms_with_other_original_fields_have_other_hashes() {
        let hasher = RandomState::new();
        let hash = |expires: &'static str| {
            let original = vec![(EXPIRES, vec![HeaderValue::from_static(expires)])];
            let amended = Amended { rules: Vec::new(), set: 1, original, browser: None };
            hasher.hash_one(Terms {
                last_resort: Span::default(),
                status: StatusCode::OK,
                vary: Vary::default(),
                lifetime_from: LifetimeSource::Expires,
                authorized: false,
                must_revalidate: false,
                no_cache: false,
                immutable: false,
                stale_while_revalidate: Span::default(),
                stale_if_error: Span::default(),
                stale_if_disconnected: Span::default(),
                amended: Some(Box::new(amended)),
                memory_only: false,
            })
        };
        assert_eq!(hash("0"), hash("0"));
        assert_ne!(hash("0"), hash("1"), "all in one place of a table would be compared each time");
    }
}
