//! The kinds of advice.
//!
//! # Invariants
//! - Text that proposes a change has a [`Remedy`]. `tests/cluster/site/advice.rs` reads the variants
//!   from this file, and fails unless it has applied the printed text of each but `Tune`.

use schemars::JsonSchema;
use serde::Serialize;

/// The kind of change that a row proposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Remedy {
    /// Leave parameters out of the cache key.
    DropParameters,
    /// The same, for a site that has a `query` setting.
    ExtendQuery,
    /// Refresh in the background.
    StaleWhileRevalidate,
    /// Run `meridian tune`, which writes the rules about TTLs and cookies.
    Tune,
    /// Raise `cache.capacity`.
    RaiseCapacity,
    /// Raise `cache.max_body`.
    RaiseMaxBody,
}

impl Remedy {
    pub const fn edits_site(self) -> bool {
        !matches!(self, Self::RaiseCapacity | Self::RaiseMaxBody)
    }

    pub const fn changes_cache_keys(self) -> bool {
        matches!(self, Self::DropParameters | Self::ExtendQuery)
    }
}

/// The advice for one row.
#[derive(Debug)]
pub(super) enum Advice {
    None,
    /// The reason why a change would be unsafe or useless.
    Withheld(String),
    Tune,
    /// `toml` is for the end of the site file.
    Change {
        remedy: Remedy,
        toml: Option<String>,
        hint: String,
    },
}
