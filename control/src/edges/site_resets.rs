//! Reads from the histories of a site when edges must purge it.

use meridian_control_wire::site_history::SiteReset;
use serde::Deserialize as _;
use serde_json::{Value, json};

/// The last reset in the stored histories of a site.
pub(crate) fn read_reset<'v>(stored: impl IntoIterator<Item = &'v Value>) -> Option<Value> {
    let resets =
        stored.into_iter().filter_map(|one| SiteReset::deserialize(one.get("reset")?).ok());
    resets.reduce(merge_resets).map(|reset| json!(reset))
}

/// Concurrent resets make a newer one, because an edge may know either and have missed the other.
pub(crate) fn merge_resets(one: SiteReset, other: SiteReset) -> SiteReset {
    if one == other {
        return one;
    }
    SiteReset { at: one.at.max(other.at).saturating_add(1), returns_after: None }
}
