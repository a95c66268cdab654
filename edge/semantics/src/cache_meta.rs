//! Caching metadata that stored responses can share. Most responses of a site have the same status,
//! directives and selecting headers, so a cache can keep one copy for all of them.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use crate::content_kind::ContentKind;
use crate::freshness::LifetimeSource;
use crate::header_edits::AppliedEdits;
use crate::time::CompactDuration;
use crate::vary::Vary;

/// The clients that a response is for, from the widest to the narrowest: see [`crate::audience`].
/// Disk records have the position, so only append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// It has a stated TTL, or is a static asset that cannot be a placeholder for guests.
    Anyone,
    /// Any other response with a guessed TTL that an anonymous request fetched, or an error.
    /// `serve_with_cookies` admits clients with cookies too.
    Anonymous,
    /// It has no TTL, so the origin expects to see each request. Only for anonymous clients.
    AfterRevalidation,
}

/// Where a response may be kept, from the widest to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Spread {
    Anywhere,
    /// The site forbids the disk, or another edge of the region has it on its own.
    MemoryOnly,
    /// It may be for one client, so it goes neither to the disk nor to another edge.
    ThisEdge,
}

/// Whether a response is a [last-resort copy](crate::last_resort).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LastResort {
    Never,
    /// It is public, but no rule asked for a copy when it arrived.
    IfRuleAsks,
    /// The rule's `last_resort` when it arrived, which is above zero.
    For(CompactDuration),
}

/// The shareable metadata of a [`StoredHead`](crate::stored::StoredHead), which dereferences to it.
/// The fields that decide who gets the response are private: see [`crate::audience`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheMeta {
    /// The status of the response.
    pub status: StatusCode,
    /// By the origin's `Content-Type`.
    pub kind: ContentKind,
    /// The selecting headers, with their values in the request.
    pub vary: Vary,
    /// Source of the lifetime.
    pub lifetime_source: LifetimeSource,
    /// Only the verdict sets it; other crates can only narrow it.
    pub(crate) audience: Audience,
    /// The origin sends guests `private` with this body, so it has the caching headers that a user got.
    pub(crate) has_user_headers: bool,
    /// The edge has seen a newer response that it could not cache, so this one only replaces
    /// failures.
    pub(crate) is_superseded: bool,
    /// The request had `Authorization`, and the response allows sharing (§3.5).
    pub(crate) authorized: bool,
    /// `must-revalidate`, `proxy-revalidate` or `s-maxage`: neither clients nor the site may allow
    /// stale use (§4.2.4).
    pub must_revalidate: bool,
    /// Never to be reused without successful validation (§5.2.2.4).
    pub no_cache: bool,
    /// Does not change while fresh (RFC 8246).
    pub immutable: bool,
    /// How long past its lifetime the response may be served during a background fetch (RFC 5861
    /// §3).
    pub stale_while_revalidate: CompactDuration,
    /// How long past its lifetime the response may be served instead of an error (RFC 5861 §4).
    pub stale_if_error: CompactDuration,
    /// The origin or a rule has set `stale_if_error`. Otherwise it is the site's default.
    pub(crate) is_stale_use_stated: bool,
    /// How long past its lifetime the response may be served if upstream is unreachable (§4.2.4).
    pub stale_if_disconnected: CompactDuration,
    pub(crate) last_resort: LastResort,
    /// The header edits of site rules, if any matched.
    pub edits: Option<Box<AppliedEdits>>,
    pub(crate) spread: Spread,
    /// A copy of the response at the URL's owner, which may have newer knowledge.
    pub is_hot_copy: bool,
    /// How long the origin took to send it.
    pub delay: Delay,
}

/// A response time in tenths of a second, so that many responses have the same. At most 25.5 s.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delay(u8);

impl Delay {
    pub fn new(time: Duration) -> Self {
        Self(u8::try_from(time.as_millis() / 100).unwrap_or(u8::MAX))
    }

    pub fn get(self) -> Duration {
        Duration::from_millis(u64::from(self.0) * 100)
    }
}

impl CacheMeta {
    /// Whether other responses are likely to have equal, interchangeable metadata. Selecting values
    /// other than codings are rarely equal.
    pub fn is_common(&self) -> bool {
        self.vary.selects_by_coding_alone()
    }

    /// Whether it answers a request only if the origin has sent or confirmed it for that request.
    pub fn needs_own_fetch(&self) -> bool {
        self.audience == Audience::AfterRevalidation
    }

    /// Whether it was cached with a time in which it replaces an unreachable origin.
    pub fn covers_outages(&self) -> bool {
        matches!(self.last_resort, LastResort::For(_))
            || !self.stale_if_disconnected.get().is_zero()
    }

    pub fn may_go_to_disk(&self) -> bool {
        self.spread == Spread::Anywhere
    }

    /// Whether it may be for one client, so that neither another edge nor a report gets it.
    pub fn is_personal(&self) -> bool {
        self.spread == Spread::ThisEdge
    }

    /// Whether the status is 4xx or 5xx.
    pub fn is_error(&self) -> bool {
        self.status.as_u16() >= 400
    }

    /// The origin's values of a header that a rule has changed or removed for clients.
    pub fn find_replaced(&self, name: &HeaderName) -> Option<&[HeaderValue]> {
        self.edits.as_ref()?.find_original(name)
    }

    /// Memory use, in bytes.
    pub fn memory_size(&self) -> usize {
        let edits = self.edits.as_ref().map_or(0, |edits| edits.memory_size());
        size_of::<Self>() + self.vary.memory_size() + edits
    }
}

/// Hashes only the names of the selecting headers. Includes the values that rules have replaced,
/// which may differ with each response, as `Expires` does.
impl Hash for CacheMeta {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { status, lifetime_source, authorized, must_revalidate, no_cache, .. } = self;
        (status, lifetime_source, authorized, must_revalidate, no_cache).hash(state);
        (self.stale_while_revalidate, self.stale_if_error, self.stale_if_disconnected).hash(state);
        (self.immutable, self.spread, self.last_resort).hash(state);
        (self.audience, self.is_superseded, self.kind, self.delay).hash(state);
        self.vary.names().for_each(|name| name.hash(state));
        self.edits.as_ref().map(|edits| (edits.rule_set, &edits.original)).hash(state);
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
            let amended = AppliedEdits { rules: Vec::new(), rule_set: 1, original, browser: None };
            hasher.hash_one(CacheMeta {
                last_resort: LastResort::Never,
                status: StatusCode::OK,
                kind: ContentKind::Page,
                has_user_headers: false,
                is_stale_use_stated: false,
                vary: Vary::default(),
                lifetime_source: LifetimeSource::Expires,
                audience: Audience::Anyone,
                is_superseded: false,
                authorized: false,
                must_revalidate: false,
                no_cache: false,
                immutable: false,
                stale_while_revalidate: CompactDuration::default(),
                stale_if_error: CompactDuration::default(),
                stale_if_disconnected: CompactDuration::default(),
                edits: Some(Box::new(amended)),
                spread: Spread::Anywhere,
                is_hot_copy: false,
                delay: Delay::default(),
            })
        };
        assert_eq!(hash("0"), hash("0"));
        assert_ne!(hash("0"), hash("1"), "all in one place of a table would be compared each time");
    }
}
