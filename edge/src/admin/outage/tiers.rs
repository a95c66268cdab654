//! Adds to a verdict where a request goes from this edge. The caller of the API combines the verdicts
//! of those edges.

use std::time::Instant;

use meridian_control_wire::outage::{Sharing, Verdict};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::tombstones::find_first_arrival;
use meridian_edge_proxy::fetch::sibling::uses_siblings;
use meridian_edge_proxy::handover::export::may_move;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::owner::find_owner;
use meridian_edge_proxy::tls::unix_time;
use meridian_edge_semantics::time::Now;

use crate::admin::resolve::{ResolvedUrl, list_shields, name_parent};
use crate::control_plane::site_updates::outages::is_down;

/// `stored` is the response that `verdict` is about.
pub(super) fn add_tiers(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    stored: Option<&CacheObject>,
    verdict: Verdict,
) -> Verdict {
    let ResolvedUrl { site, key, matched, .. } = resolved;
    let now = edge.clock.now();
    let uses_siblings = uses_siblings(edge, site);
    let mut siblings = Vec::new();
    if uses_siblings && stored.is_none() {
        let peers = edge.peers.load();
        let sources = peers.siblings.list_sources(key, true, now.mono);
        siblings.extend(sources.iter().filter_map(|source| name_parent(&source.upstream, site)));
    }
    let voided_at = edge.store.tombstones.find_latest(key).map(|at| to_unix_millis(at, now));
    let sharing = Sharing {
        siblings,
        may_move: uses_siblings && stored.is_some_and(may_move),
        fresh_seconds: verdict.sharing.fresh_seconds,
        cached_at: stored.map(|stored| to_unix_millis(find_first_arrival(stored.head()), now)),
        withdrawn_at: voided_at,
        invalidated_at: voided_at,
    };
    let origins = site.origins_for(*matched);
    Verdict {
        site: Some(site.name.clone()),
        owner: find_owner(edge, site, key).and_then(|owner| name_parent(&owner, site)),
        shield: list_shields(edge, site, key).first().and_then(|shield| name_parent(shield, site)),
        is_origin_down: !origins.is_empty() && origins.iter().all(|origin| is_down(origin, now)),
        sharing,
        ..verdict
    }
}

fn to_unix_millis(at: Instant, now: Now) -> u64 {
    let time = unix_time(now.wall).saturating_sub(now.mono.saturating_duration_since(at));
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
