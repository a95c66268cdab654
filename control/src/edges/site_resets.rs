//! Decides when edges that skip versions of a site must purge it, and reads that from its histories.

use meridian_control_wire::site_history::SiteReset;
use meridian_control_wire::site_purge::read_hosts;
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Whether edges purge a site that changes from `before` to `after`: it returns after a removal, or
/// purges of `before` may name a host that no longer leads to it.
pub(crate) fn needs_reset(before: Option<&Value>, after: &Value) -> bool {
    let Some(before) = before else { return true };
    let is_default = |site: &Value| site.get("default") == Some(&Value::Bool(true));
    let kept = read_hosts(after);
    is_default(before) && !is_default(after)
        || read_hosts(before).iter().any(|host| !kept.contains(host))
}

/// The reset that follows `last`.
pub(crate) fn advance_reset(last: Option<SiteReset>, is_return: bool, now_ms: u64) -> SiteReset {
    let previous = last.map_or(0, |reset| reset.at);
    SiteReset {
        at: now_ms.max(previous.saturating_add(1)),
        returns_after: is_return.then_some(previous),
    }
}

/// The last reset in the stored histories of a site. A history is written after its site, so a crash
/// can leave the last change out; with the `current` site, the result covers that change too.
pub(crate) fn read_reset(histories: &[&Value], current: Option<&Value>) -> Option<Value> {
    let resets = histories.iter().filter_map(|one| SiteReset::deserialize(one.get("reset")?).ok());
    let mut reset = resets.reduce(merge_resets);
    if let Some(site) = current
        && let Some(before) = read_last_revision(histories)
        && needs_reset(before.as_ref(), site)
    {
        // Pass no time, so that every stream reports the same reset.
        reset = Some(advance_reset(reset, before.is_none(), 0));
    }
    reset.map(|reset| json!(reset))
}

/// The site of the newest revision, which is `None` for a removal.
fn read_last_revision(histories: &[&Value]) -> Option<Option<Value>> {
    let records = histories.iter().filter_map(|one| one.get("records")?.as_array()?.last());
    let last = records.max_by_key(|record| record.get("revision").and_then(Value::as_u64))?;
    let text = last.get("site").and_then(Value::as_str);
    Some(text.and_then(|text| serde_json::from_str(text).ok()))
}

/// Concurrent resets make a newer one, because an edge may know either and have missed the other.
pub(crate) fn merge_resets(one: SiteReset, other: SiteReset) -> SiteReset {
    if one == other {
        return one;
    }
    SiteReset { at: one.at.max(other.at).saturating_add(1), returns_after: None }
}
