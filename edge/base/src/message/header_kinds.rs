//! Classifies the header names of a message in one pass.
//!
//! Most steps of a miss look for headers that few messages have, and each lookup in a map hashes the name.

use http::HeaderMap;
use meridian_edge_semantics::hop_by_hop::is_hop_by_hop;

use crate::message::unkeyed_input::is_override;

/// Makes a non-idempotent request safe to repeat: the origin executes it once per key.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The prefix of headers that only nodes of this CDN may send.
pub const INTERNAL: &str = "meridian-";
/// Says whether `origin` or `fallback_origin` has made a response. The edge sets it.
pub const SURROGATE_SOURCE: &str = "surrogate-source";

/// A set of kinds of headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeaderKinds(u16);

impl HeaderKinds {
    /// `Connection`, `TE` and others that are never forwarded.
    pub const HOP_BY_HOP: Self = Self(1);
    /// `Authorization` and `Signature-Input`.
    pub const CREDENTIALS: Self = Self(1 << 1);
    pub const RANGE: Self = Self(1 << 2);
    /// `Via` and `Age`: the message has passed another proxy.
    pub const PROXIED: Self = Self(1 << 3);
    /// `Access-Control-Allow-Origin`.
    pub const CORS: Self = Self(1 << 4);
    /// Cache tag headers, `Surrogate-Control` and [`SURROGATE_SOURCE`].
    pub const SURROGATE: Self = Self(1 << 5);
    pub const DATE: Self = Self(1 << 6);
    /// `Idempotency-Key`, and headers that override the method or the target.
    pub const REPEAT: Self = Self(1 << 7);
    /// `traceparent` and `tracestate`.
    pub(crate) const TRACE: Self = Self(1 << 8);
    /// Headers that start with [`INTERNAL`].
    pub const INTERNAL: Self = Self(1 << 9);
    /// `Upgrade`. It is hop-by-hop too, but every shared fetch has other such headers.
    const UPGRADE: Self = Self(1 << 10);
    /// `X-Accel-Redirect`.
    pub const ACCEL_REDIRECT: Self = Self(1 << 11);
    /// `X-Forwarded-Host` and `X-Forwarded-Port`.
    const FORWARDED_AUTHORITY: Self = Self(1 << 12);

    pub fn classify(headers: &HeaderMap) -> Self {
        headers.keys().fold(Self::default(), |all, name| all.union(Self::from_name(name.as_str())))
    }

    /// The kind of one header; most have none.
    #[inline(always)]
    pub fn from_name(name: &str) -> Self {
        match name {
            "authorization" | "signature-input" => Self::CREDENTIALS,
            "range" => Self::RANGE,
            "via" | "age" => Self::PROXIED,
            "access-control-allow-origin" => Self::CORS,
            "surrogate-key" | "cache-tag" | "xkey" | "x-cache-tags" | "surrogate-control"
            | SURROGATE_SOURCE => Self::SURROGATE,
            "date" => Self::DATE,
            "upgrade" => Self::HOP_BY_HOP.union(Self::UPGRADE),
            "x-accel-redirect" => Self::ACCEL_REDIRECT,
            "traceparent" | "tracestate" => Self::TRACE,
            "x-forwarded-host" | "x-forwarded-port" => Self::FORWARDED_AUTHORITY,
            _ if name == IDEMPOTENCY_KEY || is_override(name) => Self::REPEAT,
            _ if is_hop_by_hop(name) => Self::HOP_BY_HOP,
            _ if name.starts_with(INTERNAL) => Self::INTERNAL,
            _ => Self(0),
        }
    }

    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn contains(self, kinds: Self) -> bool {
        self.0 & kinds.0 == kinds.0
    }
}
