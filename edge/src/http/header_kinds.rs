//! Classifies the header names of a message in one pass.
//!
//! Most steps of a miss look for headers that few messages have, and each lookup in a map hashes the name.

use http::HeaderMap;
use meridian_edge_rules::hop_by_hop::is_hop_by_hop;

/// A set of kinds of headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeaderKinds(u8);

impl HeaderKinds {
    /// `Connection`, `TE` and others that are never forwarded.
    pub(crate) const HOP_BY_HOP: Self = Self(1);
    /// `Authorization` and `Signature-Input`.
    pub(crate) const CREDENTIALS: Self = Self(1 << 1);
    pub(crate) const RANGE: Self = Self(1 << 2);
    /// `Via` and `Age`: the message has passed another proxy.
    pub(crate) const PROXIED: Self = Self(1 << 3);
    /// `Access-Control-Allow-Origin`.
    pub(crate) const CORS: Self = Self(1 << 4);
    /// Tags, and `Surrogate-Control`.
    pub(crate) const SURROGATE: Self = Self(1 << 5);
    pub(crate) const DATE: Self = Self(1 << 6);

    pub(crate) fn classify(headers: &HeaderMap) -> Self {
        let kinds = headers.keys().map(|name| match name.as_str() {
            "authorization" | "signature-input" => Self::CREDENTIALS,
            "range" => Self::RANGE,
            "via" | "age" => Self::PROXIED,
            "access-control-allow-origin" => Self::CORS,
            "surrogate-key" | "cache-tag" | "xkey" | "x-cache-tags" | "surrogate-control" => {
                Self::SURROGATE
            }
            "date" => Self::DATE,
            _ if is_hop_by_hop(name) => Self::HOP_BY_HOP,
            _ => Self(0),
        });
        Self(kinds.fold(0, |all, kind| all | kind.0))
    }

    pub(crate) const fn has(self, kind: Self) -> bool {
        self.0 & kind.0 != 0
    }
}
