//! Fetches from the owner of a URL in the region cache: which requests go there, and what the owner
//! reports.
//!
//! # Invariants
//! - The owner gets every GET and HEAD that misses the cache, even if earlier responses were
//!   uncacheable. So it sees when the origin withdraws a page, and can serve one in an outage.
//! - The edge that a client contacts counts its request, with the owner's outcome. The owner does not.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Response;
use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_control_wire::traffic::Cause;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::tombstones::Tombstone;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};
use meridian_edge_upstream::owner_key::OwnerKey;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shields::Shields;

use crate::downstream::client_request::ClientRequest;
use crate::site::Site;
use crate::state::{Core, Edge};
use crate::traffic::findings::MissDetail;
use crate::traffic::outcome::Outcome;

/// In place of the cause of a miss.
const SHIELD_HIT: &str = "shield-hit";
/// How an owner or a shield served the request of another edge.
const OUTCOME: HeaderName = HeaderName::from_static("meridian-outcome");
/// Why the owner missed: the cause, a space and its detail.
const CAUSE: HeaderName = HeaderName::from_static("meridian-cause");

/// The peer from which `edge` fetches `key`; `None`: it owns the key, or uses no peer for `site`.
pub fn find_owner(edge: &Edge, site: &Site, key: &str) -> Option<Arc<Upstream>> {
    let peers = edge.peers.load();
    if peers.others.is_empty() || !site.may_use_edges() {
        return None;
    }
    let owner = peers.find_owner(OwnerKey::from_cache_key(key), edge.clock.mono())?;
    // An owner would fetch the old response from a shield that has missed its invalidation.
    let settings = edge.settings();
    let mut parents = peers.select_shields(&settings.shields).all().iter().chain([owner]);
    if parents.any(|parent| edge.peers.backlogs.affects(&parent.name, key)) {
        return None;
    }
    Some(Arc::clone(owner))
}

/// The usable ones among `shields`, in order of preference for the cache key `key`.
pub fn rank_shields<'a>(edge: &Edge, shields: &'a Shields, key: &str) -> Vec<&'a Arc<Upstream>> {
    let mut ranked = shields.rank_for(OwnerKey::from_cache_key(key), edge.clock.mono());
    ranked.retain(|shield| !edge.peers.backlogs.affects(&shield.name, key));
    ranked
}

/// Reports to another edge how its request was served.
pub(crate) fn write_outcome(headers: &mut HeaderMap, outcome: Outcome) {
    headers.insert(OUTCOME, HeaderValue::from_static(outcome.as_str()));
}

/// How another edge has served a request.
pub(crate) fn read_outcome(headers: &HeaderMap) -> Outcome {
    let name = headers.get(OUTCOME);
    let mut outcomes = Outcome::ALL.into_iter();
    let outcome = outcomes.find(|outcome| name.is_some_and(|name| name == outcome.as_str()));
    outcome.unwrap_or(Outcome::Forwarded(Fwd::ForOthers))
}

/// Reports to a peer that a shield had the response.
pub(crate) fn write_shield_hit(headers: &mut HeaderMap) {
    headers.insert(CAUSE, HeaderValue::from_static(SHIELD_HIT));
}

/// Reports to a peer why its request went upstream.
pub(crate) fn write_cause(headers: &mut HeaderMap, miss: &MissDetail) {
    let text = format!("{} {}", miss.cause.name(), miss.detail);
    headers.extend(
        HeaderValue::from_bytes(text.trim_end().as_bytes()).ok().map(|value| (CAUSE, value)),
    );
}

/// Records the report in the owner's response, by which the request of `client` is counted.
pub(crate) fn record_report(core: &Core, client: &ClientRequest, headers: &HeaderMap) {
    let outcome = read_outcome(headers);
    let cause = headers.get(CAUSE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    client.is_shield_hit.store(cause == SHIELD_HIT, Ordering::Relaxed);
    let counters = &core.edge.peers.counters;
    core.meters.edge.increment(if outcome.is_hit() { &counters.hits } else { &counters.misses });
    *client.owner_outcome.lock() = Some(outcome);
    let (name, detail) = cause.split_once(' ').unwrap_or((cause, ""));
    // Ignore the cause `First`: this edge may know more, as it also sees the other queries of a
    // path.
    let cause = Cause::ALL.into_iter().find(|cause| cause.name() == name && *cause != Cause::First);
    *client.miss.lock() = cause.map(|cause| MissDetail::new(cause, detail.to_owned()));
}

/// Adds to an error for another edge that the page was withdrawn or invalidated, if it was.
pub(crate) fn report_withdrawal<B>(
    core: &Core,
    keys: &[CacheKey],
    request: &HeaderMap,
    response: &mut Response<B>,
) {
    let store = &core.edge.store;
    let is_withdrawn = |old: &CacheObject| {
        let vary = &old.head().vary;
        old.is_withdrawn() && vary.has_credential() && vary.matches(request)
    };
    let find_age = |key: &CacheKey| match store.tombstones.find_latest(key.as_str()) {
        Some(at) => Some(core.mono().saturating_duration_since(at)),
        // Look for a withdrawn variant, because that of a single client has no tombstone.
        None => store.variants(key.as_str()).iter().any(is_withdrawn).then_some(Duration::ZERO),
    };
    let Some(age) = keys.iter().filter_map(find_age).min() else { return };
    let own_error = || HopResponse::uncacheable(HopVerdict::Error);
    response.extensions_mut().get_or_insert_with(own_error).withdrawn = Some(age);
}

/// Drops this edge's copy of a page that was withdrawn at `parent`, `age` ago.
pub(crate) fn accept_withdrawal(core: &Core, key: &CacheKey, parent: &Upstream, age: Duration) {
    let store = &core.edge.store;
    let tombstone = Tombstone::from_age(core.mono(), age, None, store.was_cached(key.as_str()));
    // An owner passes on what its shield reports.
    if !parent.is_peer() {
        store.tombstones.record(key, tombstone);
    }
    store.apply_tombstone(key, key.as_str(), tombstone);
}
