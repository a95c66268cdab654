//! The kinds of advice.
//!
//! # Invariants
//! - Text that proposes a change has a [`Remedy`]. `tests/cluster/site/advice.rs` reads the variants
//!   from this file, and fails unless it has applied the printed text of each.

use schemars::JsonSchema;
use serde::Serialize;

/// The kind of change that a row proposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Remedy {
    /// Leave parameters out of the cache key.
    DropParameters,
    /// The same, in one of several `query` settings.
    ExtendQuery,
    /// Remove cookies that did not change responses, or that the user knows to be unused.
    RemoveCookies,
    /// Remove headers that did not change responses.
    RemoveHeaders,
    /// Remove the cookies of analytics services.
    RemoveAnalytics,
    /// List cookies in `harmless_cookies`.
    HarmlessCookies,
    /// Remove `Set-Cookie` for anonymous visitors.
    StripSetCookie,
    /// Refresh in the background.
    StaleWhileRevalidate,
    /// Set `default_ttl`.
    DefaultTtl,
    /// Replace `max-age=0` for anonymous visitors.
    OverrideTtl,
    /// Replace `no-cache` for anonymous visitors.
    OverrideNoCache,
    /// Make the origin send a TTL.
    OriginTtl,
    /// Raise `cache.capacity`.
    RaiseCapacity,
    /// Raise `cache.max_body`.
    RaiseMaxBody,
}

impl Remedy {
    pub const fn edits_site(self) -> bool {
        !matches!(self, Self::OriginTtl | Self::RaiseCapacity | Self::RaiseMaxBody)
    }
}

/// The advice for one row.
#[derive(Debug)]
pub(super) enum Advice {
    None,
    /// The reason why a change would be unsafe or useless.
    Withheld(String),
    /// `toml` is for the end of the site file.
    Change {
        remedy: Remedy,
        toml: Option<String>,
        hint: String,
    },
}
