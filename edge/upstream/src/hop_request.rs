//! What a child edge has decided about a request, as it crosses the hop to an owner or a shield.
//!
//! The parent applies these decisions. It cannot take them again, because its input has changed.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_control_wire::cursor::Cursor;
use meridian_edge_cache::purge::client_targets::ClientTargets;
use meridian_edge_cache::purge::cursors::Cursors;

pub const SITE: HeaderName = HeaderName::from_static("meridian-site");
const FINGERPRINT: HeaderName = HeaderName::from_static("meridian-fingerprint");
const ROLLOUT: HeaderName = HeaderName::from_static("meridian-rollout");
pub(crate) const NEED_CURSOR: HeaderName = HeaderName::from_static("meridian-need-cursor");
const RESTORED_CURSOR: HeaderName = HeaderName::from_static("meridian-restored-cursor");
const SHARED: HeaderName = HeaderName::from_static("meridian-shared");
const HAS_FALLBACK: HeaderName = HeaderName::from_static("meridian-has-fallback");
const SEEN_AS: HeaderName = HeaderName::from_static("meridian-seen-as");
const FUNCTION_KEY: HeaderName = HeaderName::from_static("meridian-said");
const VISITOR: HeaderName = HeaderName::from_static("meridian-visitor");
const CLIENT: HeaderName = HeaderName::from_static("meridian-client");
const PEER: HeaderName = HeaderName::from_static("meridian-peer");

/// Marker in a function key: the function has set cache options that only the child knows, so the
/// parent's cache is bypassed.
pub const BYPASSES_SHIELD: char = '!';

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HopKind {
    ToShield,
    /// From a member of the region cache.
    ToOwner,
    /// Reports URLs that an unsafe request has changed.
    Invalidation,
    /// From a [sibling](crate::siblings). It is answered from the cache or not at all.
    Handover,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HopRequest {
    pub kind: HopKind,
    pub site: String,
    /// Identifies the child's version of the site. Messages about no single response have none.
    pub fingerprint: Option<HeaderValue>,
    /// The rollout whose version of the site the child uses.
    pub rollout: Option<u64>,
    /// The position in the change stream that the parent's cache must have reached.
    pub required_cursor: Option<Cursor>,
    /// Just after a restore: a position in the new log that is enough, too. An edge that has started
    /// since does not know the former log.
    pub restored_cursor: Option<Cursor>,
    /// Whether the child may cache or share the response.
    pub is_shared: bool,
    /// No client of the child depends on the response, so it must not pass an open breaker.
    pub has_fallback: bool,
    /// The client-facing URL, if it was rewritten.
    pub client_targets: Option<Arc<ClientTargets>>,
    /// The cache key component for headers that a function has set or changed.
    pub function_key: Option<Arc<str>>,
    /// What rules may know about the client.
    pub visitor: Option<String>,
    /// The address that the last edge adds to `X-Forwarded-For`.
    pub client: Option<IpAddr>,
}

impl HopRequest {
    pub fn for_message(kind: HopKind, site: &str) -> Self {
        Self {
            kind,
            site: site.to_owned(),
            fingerprint: None,
            rollout: None,
            required_cursor: None,
            restored_cursor: None,
            is_shared: false,
            has_fallback: false,
            client_targets: None,
            function_key: None,
            visitor: None,
            client: None,
        }
    }

    pub(crate) fn write(&self, headers: &mut impl Extend<(HeaderName, HeaderValue)>) {
        let Self {
            kind,
            site,
            fingerprint,
            rollout,
            required_cursor,
            restored_cursor,
            is_shared,
            has_fallback,
            client_targets,
            function_key,
            visitor,
            client,
        } = self;
        headers.extend(fingerprint.clone().map(|value| (FINGERPRINT, value)));
        headers.extend(rollout.map(|id| (ROLLOUT, id.into())));
        let peer = match kind {
            HopKind::ToShield => None,
            HopKind::ToOwner => Some("fetch"),
            HopKind::Invalidation => Some("invalidate"),
            HopKind::Handover => Some("handover"),
        };
        let client = client.map(|address| address.to_string());
        let texts = [
            (PEER, peer),
            (SITE, Some(site.as_str())),
            (NEED_CURSOR, required_cursor.as_ref().map(Cursor::as_str)),
            (RESTORED_CURSOR, restored_cursor.as_ref().map(Cursor::as_str)),
            (SHARED, Some(if *is_shared { "yes" } else { "no" })),
            (HAS_FALLBACK, has_fallback.then_some("yes")),
            (SEEN_AS, client_targets.as_deref().map(ClientTargets::as_str)),
            (FUNCTION_KEY, function_key.as_deref()),
            (VISITOR, visitor.as_deref()),
            (CLIENT, client.as_deref()),
        ];
        for (name, text) in texts {
            if let Some(Ok(value)) = text.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
                headers.extend([(name, value)]);
            }
        }
    }

    /// `None`: the request names no site, so it is not from an edge.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok());
        Some(Self {
            kind: match text(PEER) {
                None => HopKind::ToShield,
                Some("invalidate") => HopKind::Invalidation,
                Some("handover") => HopKind::Handover,
                Some(_) => HopKind::ToOwner,
            },
            site: text(SITE)?.to_owned(),
            fingerprint: headers.get(FINGERPRINT).cloned(),
            rollout: text(ROLLOUT).and_then(|text| text.parse().ok()),
            required_cursor: text(NEED_CURSOR).and_then(|text| text.parse().ok()),
            restored_cursor: text(RESTORED_CURSOR).and_then(|text| text.parse().ok()),
            is_shared: text(SHARED) != Some("no"),
            has_fallback: headers.contains_key(HAS_FALLBACK),
            client_targets: text(SEEN_AS).and_then(ClientTargets::parse),
            function_key: text(FUNCTION_KEY).map(Arc::from),
            visitor: text(VISITOR).map(str::to_owned),
            client: text(CLIENT).and_then(|text| text.parse().ok()),
        })
    }

    /// The position that an edge with these `cursors` still has to reach.
    pub fn find_missing_cursor(&self, cursors: &Cursors) -> Option<&Cursor> {
        if self.restored_cursor.as_ref().is_some_and(|cursor| cursors.has_applied(cursor)) {
            return None;
        }
        self.required_cursor.as_ref().filter(|cursor| !cursors.has_applied(cursor))
    }

    /// Whether the child is a member of the parent's region cache.
    pub fn is_peer(&self) -> bool {
        self.kind == HopKind::ToOwner
    }

    pub(crate) fn has_cache_options(&self) -> bool {
        self.function_key.as_ref().is_some_and(|key| key.contains(BYPASSES_SHIELD))
    }
}
