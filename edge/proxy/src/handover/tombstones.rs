//! Sends [tombstones](meridian_edge_cache::store::tombstones) to siblings, and applies theirs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use meridian_control_node::sys;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::tombstones::{Tombstone, list_names};
use meridian_edge_upstream::siblings::{Sibling, SiblingView};

use crate::fetch::sibling::message::{Message, SentTombstone, call_sibling};
use crate::handover::export::load_variants;
use crate::state::{Core, Edge};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Tells all siblings when the origin has withdrawn a cached page. So their copies are gone even if
/// this edge dies with its tombstones.
pub(super) async fn announce_withdrawals(core: &Core) {
    let edge = &core.edge;
    loop {
        let keys = edge.handover.take_withdrawals().await;
        let find =
            |key: &CacheKey| Some(encode(edge, key, edge.store.tombstones.get(key.as_str())?));
        let list: Vec<_> = keys.iter().filter_map(find).collect();
        if list.is_empty() {
            continue;
        }
        let message = Message::Tombstones { list, is_for_owner: false };
        let peers = edge.peers.load_full();
        let mut calls = Vec::new();
        for sibling in peers.siblings.siblings.iter().filter(|it| !it.contact.is_unsupported) {
            calls.push(call_sibling::<()>(core, sibling, &message, TIMEOUT));
        }
        join_all(calls).await;
    }
}

/// Sends each of `owners` the tombstones of its URLs.
pub(super) async fn send_to_owners(
    core: &Core,
    view: &SiblingView,
    owners: &[&Sibling],
) -> Result<(), String> {
    let current = list_current(&core.edge).await;
    for owner in owners {
        let list = select_for(&core.edge, view, owner.name(), &current);
        if !list.is_empty() {
            let message = Message::Tombstones { list, is_for_owner: true };
            let sent = call_sibling::<()>(core, owner, &message, TIMEOUT).await;
            sent.map_err(|error| format!("{}: {error}", owner.name()))?;
        }
    }
    Ok(())
}

/// The tombstones, without those of pages that were fetched again. Times shift in transit, so these
/// could cover the new response too.
pub(super) async fn list_current(edge: &Arc<Edge>) -> Vec<(CacheKey, Tombstone)> {
    let all = edge.store.tombstones.list();
    if all.is_empty() {
        return all;
    }
    let edge = Arc::clone(edge);
    let filter = move || {
        let mut current: HashMap<_, _> = all.into_iter().collect();
        edge.store.visit_entries(|key, variants, _uses| {
            for name in list_names(key) {
                let Some(tombstone) = current.get(&name) else { continue };
                let mut heads = variants.iter().map(|stored| stored.head());
                if heads.any(|head| head.arrived > tombstone.at && head.status.is_success()) {
                    current.remove(&name);
                }
            }
        });
        current.into_iter().collect()
    };
    sys::blocking(filter).await.unwrap_or_default()
}

pub(super) fn select_for(
    edge: &Edge,
    view: &SiblingView,
    owner: &str,
    tombstones: &[(CacheKey, Tombstone)],
) -> Vec<SentTombstone> {
    let owned = tombstones.iter().filter(|(name, _)| view.would_own(owner, name.as_str()));
    owned.map(|(name, tombstone)| encode(edge, name, *tombstone)).collect()
}

fn encode(edge: &Edge, name: &CacheKey, tombstone: Tombstone) -> SentTombstone {
    SentTombstone {
        name: edge.sites.load().export_key(name.as_str()),
        age: edge.clock.mono().saturating_duration_since(tombstone.at),
        spared: tombstone.spared.map(u16::from),
        was_cached: tombstone.was_cached,
    }
}

/// Drops the responses that a sibling's tombstones cover.
pub(crate) async fn apply(core: &Core, list: Vec<SentTombstone>, is_for_owner: bool) {
    let edge = &core.edge;
    let now = core.mono();
    let mut received = HashMap::new();
    for SentTombstone { name, age, spared, was_cached } in list {
        let name = edge.sites.load().import_key(&name);
        let tombstone = Tombstone::from_age(now, age, spared, was_cached);
        // Other edges would not learn when the page is reinstated.
        if is_for_owner {
            edge.store.tombstones.record(&name, tombstone);
        }
        let site = edge.sites.load().by_name(name.resource().site).cloned();
        let is_covered = match site {
            Some(site) => {
                load_variants(edge, &site, &name).await.iter().any(|it| tombstone.covers(it.head()))
            }
            None => true, // the site has not arrived yet, so the disk cannot be read
        };
        if is_covered {
            edge.store.apply_tombstone(&name, tombstone);
        }
        received.insert(name, tombstone);
    }
    if is_for_owner && !received.is_empty() {
        let edge = Arc::clone(edge);
        drop(sys::blocking(move || apply_to_urls(&edge, &received)).await);
    }
}

/// An invalidation covers all keys of its URL, which only a search finds.
fn apply_to_urls(edge: &Edge, tombstones: &HashMap<CacheKey, Tombstone>) {
    edge.store.visit_entries(|key, _variants, _uses| {
        for tombstone in list_names(key).filter_map(|name| tombstones.get(&name)) {
            edge.store.apply_tombstone(&key.into(), *tombstone);
        }
    });
}
