//! Follows a request from its edge to the owner of its URL, a shield and their siblings, and combines
//! their verdicts. Each edge names the next ones, with the functions that route a real request.

use meridian_control_wire::outage::{Reason, Sharing, Verdict};

/// Returns the verdict of the named edge for the same URL; `None` if it is not known.
pub type FindVerdict<'f> = &'f mut dyn FnMut(&str) -> Option<Verdict>;

/// What a client gets from the edge whose own verdict is `own`.
pub fn combine_verdicts(own: &Verdict, find: FindVerdict<'_>) -> Verdict {
    let mut combined = own.clone();
    if skips_other_caches(own) {
        return combined;
    }
    let shield = own.shield.as_deref().and_then(&mut *find);
    let shield = shield.map(|shield| search_siblings(shield, find));
    let owner = own.owner.as_deref().and_then(&mut *find);
    let has_owner = owner.is_some();
    // The edge that fetches the URL for its region.
    let mut fetcher = owner.unwrap_or_else(|| own.clone());
    if let Some(shield) = &shield {
        apply_parent(&mut fetcher, shield, Reason::Shield);
    }
    let fetcher = search_siblings(fetcher, find);
    if !has_owner {
        return fetcher;
    }
    apply_parent(&mut combined, &fetcher, Reason::Owner);
    combined
}

fn skips_other_caches(verdict: &Verdict) -> bool {
    matches!(
        verdict.reason,
        Reason::ControlLoss | Reason::Function | Reason::Bypass | Reason::Rule | Reason::RuleError
    )
}

/// An edge takes the first copy that it may use, even if that one is too old.
fn search_siblings(mut own: Verdict, find: FindVerdict<'_>) -> Verdict {
    if own.survives || skips_other_caches(&own) {
        return own;
    }
    let Sharing { siblings, invalidated_at, withdrawn_at, .. } = &own.sharing;
    let void_until = *invalidated_at.max(withdrawn_at);
    let is_usable = |copy: &Verdict| copy.sharing.may_move && copy.sharing.cached_at > void_until;
    if let Some(copy) = siblings.iter().filter_map(|name| find(name)).find(is_usable) {
        adopt_result(&mut own, &copy, Reason::Sibling);
    }
    own
}

/// Combines an edge's verdict with that of the owner or shield, which `tier` names.
fn apply_parent(own: &mut Verdict, parent: &Verdict, tier: Reason) {
    if skips_other_caches(own) {
        return;
    }
    own.is_html = own.is_html.max(parent.is_html);
    own.is_file |= parent.is_file;
    own.is_origin_down |= parent.is_origin_down;
    let withdrawn_at = parent.sharing.withdrawn_at;
    own.sharing.withdrawn_at = own.sharing.withdrawn_at.max(withdrawn_at);
    // The edge learns of the withdrawal when it next asks its parent.
    if own.sharing.cached_at.is_some() && own.sharing.cached_at <= withdrawn_at {
        own.seconds_left = Some(own.sharing.fresh_seconds);
        own.survives = own.sharing.fresh_seconds > 0;
        own.fix = None;
        if !own.survives {
            own.reason = Reason::Withdrawn;
        }
    }
    let rank = |entry: &Verdict| {
        entry.survives.then_some((!entry.by_query, entry.seconds_left.unwrap_or(u64::MAX)))
    };
    // The parent may know why seeding would not help. Only the owner tries to cache a URL.
    let knows_more = own.reason == Reason::NotCached || tier == Reason::Owner && !own.survives;
    if rank(parent) > rank(own) || knows_more {
        adopt_result(own, parent, tier);
    }
}

/// Takes the result of `other`, and keeps what describes the edge itself.
fn adopt_result(own: &mut Verdict, other: &Verdict, tier: Reason) {
    if !own.survives {
        let has_copy = other.survives && !matches!(other.reason, Reason::Shield | Reason::Sibling);
        own.reason = if has_copy { tier } else { other.reason.clone() };
    }
    own.survives = other.survives;
    own.seconds_left = other.seconds_left;
    own.fix = other.fix;
    own.fix_detail.clone_from(&other.fix_detail);
    own.by_query = other.by_query;
    own.is_page = other.is_page;
    own.is_html = own.is_html.max(other.is_html);
    own.location.clone_from(&other.location);
    own.varies_by.clone_from(&other.varies_by);
    own.assets.clone_from(&other.assets);
}
