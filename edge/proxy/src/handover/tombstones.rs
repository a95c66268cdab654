//! Sends [tombstones](meridian_edge_cache::store::tombstones) to siblings and children, and applies
//! those of others.
//!
//! # Invariants
//! - A tombstone goes to the edges with copies when it is made. In an outage, its edge may be gone,
//!   or may not be asked.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use meridian_control_node::sys;
use meridian_edge_cache::purge::selector::Selector;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::tombstones::{
    Announcer, Tombstone, is_invalidation, is_notice, list_names, name_url,
};
use meridian_edge_upstream::owner_key::OwnerKey;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::siblings::{Sibling, SiblingView};
use tokio::time::sleep;

use crate::fetch::sibling::message::{Message, MessageError, PollReply, SentTombstone, call_edge};
use crate::handover::export::load_variants;
use crate::state::announcements::Position;
use crate::state::{Core, Edge};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between messages to siblings, so that many POSTs share one.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Children poll, because a shield has no address for them.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a server that does not accept such messages, and may log each one.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(10);
/// How long after its last announcement a shield does not stop.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// Sends the announced tombstones to all siblings.
pub(super) async fn notify_siblings(core: &Core) {
    let edge = &core.edge;
    let announcements = &edge.handover.announcements;
    let mut count = 0;
    loop {
        announcements.added.notified().await;
        let mut batch = announcements.read_after(count);
        count = batch.count;
        let peers = edge.peers.load_full();
        // All members may have recorded an invalidation, but one message is enough.
        batch.names.retain(|name| {
            let key = OwnerKey::from_cache_key(name.as_str());
            !is_invalidation(name.as_str()) || peers.find_owner(key, core.mono()).is_none()
        });
        let list = encode_named(edge, &batch.names);
        if list.is_empty() {
            continue;
        }
        let message = Message::Tombstones { list, is_for_owner: false };
        let mut calls = Vec::new();
        for sibling in peers.siblings.siblings.iter().filter(|it| !it.contact.is_unsupported) {
            calls.push(call_edge::<()>(core, &sibling.upstream, &message, TIMEOUT));
        }
        join_all(calls).await;
        sleep(BATCH_INTERVAL).await;
    }
}

/// What a child remembers of its last poll of one shield.
#[derive(Clone, Copy, Default)]
struct PollState {
    position: Option<Position>,
    paused_until: Option<Instant>,
}

/// Records what the shields of this edge announce.
pub(super) async fn poll_shields(core: &Core) {
    let edge = &core.edge;
    let mut states = HashMap::<String, PollState>::new();
    loop {
        sleep(sys::align_period(POLL_INTERVAL)).await;
        let shields = edge.peers.load().select_shields(&edge.settings().shields).all().to_vec();
        let mut polls = Vec::new();
        for shield in &shields {
            polls.push(poll_shield(core, shield, states.remove(&shield.name).unwrap_or_default()));
        }
        let polled = join_all(polls).await;
        states = shields.iter().map(|shield| shield.name.clone()).zip(polled).collect();
    }
}

async fn poll_shield(core: &Core, shield: &Arc<Upstream>, mut state: PollState) -> PollState {
    if !shield.guard.is_up(core.mono()) || state.paused_until > Some(core.mono()) {
        return state;
    }
    let message = Message::Poll { after: state.position };
    match call_edge::<PollReply>(core, shield, &message, TIMEOUT).await {
        Ok(reply) => {
            record_notices(core, Announcer::Shield, &reply.tombstones);
            state.position = Some(reply.position);
        }
        Err(MessageError::Unsupported) => {
            state.paused_until = Some(core.mono() + UNSUPPORTED_INTERVAL);
        }
        Err(MessageError::Failed(_)) => {} // requests report a shield that fails
    }
    state
}

pub(super) fn record_notices(core: &Core, announcer: Announcer, list: &[SentTombstone]) {
    let now = core.mono();
    for sent in list {
        let (name, tombstone) = decode(&core.edge, sent, now);
        core.edge.store.tombstones.record(&announcer.name_notice(&name), tombstone);
    }
}

/// The tombstones that a running sibling has got as notices.
pub(super) fn list_announced(edge: &Edge) -> Vec<SentTombstone> {
    let mut list = edge.store.tombstones.list();
    list.retain(|(name, tombstone)| {
        is_invalidation(name.as_str()) || tombstone.was_cached && !is_notice(name.as_str())
    });
    list.iter().map(|(name, tombstone)| encode(edge, name, *tombstone)).collect()
}

/// A child that may have missed announcements also gets the tombstones of all cached pages.
pub(crate) fn answer_poll(edge: &Edge, after: Option<Position>) -> PollReply {
    edge.handover.has_children.store(true, Relaxed);
    let process = edge.handover.process;
    let known = after.filter(|position| position.process == process);
    let mut batch = edge.handover.announcements.read_after(known.map_or(0, |known| known.count));
    if known.is_none() || batch.has_gap {
        let all = edge.store.tombstones.list_table(true).into_iter().map(|(name, _)| name);
        batch.names.extend(all.filter(|name| !is_notice(name.as_str())));
    }
    let position = Position { process, count: batch.count };
    PollReply { position, tombstones: encode_named(edge, &batch.names) }
}

/// Gives the children of a stopping shield the time for another poll, if it has news.
pub(super) async fn wait_for_polls(edge: &Edge) {
    if edge.handover.has_children.load(Relaxed)
        && let Some(at) = edge.handover.announcements.find_latest()
    {
        sleep((at + LINGER_TIME).saturating_duration_since(edge.clock.mono())).await;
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
            let sent = call_edge::<()>(core, &owner.upstream, &message, TIMEOUT).await;
            sent.map_err(|error| format!("{}: {error}", owner.name()))?;
        }
    }
    Ok(())
}

/// The tombstones, without those of pages that were fetched again. Times shift in transit, so these
/// could cover the new response too.
pub(super) async fn list_current(edge: &Arc<Edge>) -> Vec<(CacheKey, Tombstone)> {
    let mut all = edge.store.tombstones.list();
    // For the same reason, a notice must not return to the edge that has announced it.
    all.retain(|(name, _)| !Announcer::Sibling.has_named(name.as_str()));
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

fn encode_named(edge: &Edge, names: &[CacheKey]) -> Vec<SentTombstone> {
    let find =
        |name: &CacheKey| Some(encode(edge, name, edge.store.tombstones.get(name.as_str())?));
    names.iter().filter_map(find).collect()
}

fn encode(edge: &Edge, name: &CacheKey, tombstone: Tombstone) -> SentTombstone {
    SentTombstone {
        name: edge.sites.load().export_key(name.as_str()),
        age: edge.clock.mono().saturating_duration_since(tombstone.at),
        spared: tombstone.spared.map(u16::from),
        was_cached: tombstone.was_cached,
    }
}

fn decode(edge: &Edge, sent: &SentTombstone, now: Instant) -> (CacheKey, Tombstone) {
    let tombstone = Tombstone::from_age(now, sent.age, sent.spared, sent.was_cached);
    (edge.sites.load().import_key(&sent.name), tombstone)
}

/// Drops the responses that a sibling's tombstones cover.
pub(crate) async fn apply(core: &Core, list: Vec<SentTombstone>, is_for_owner: bool) {
    let edge = &core.edge;
    let now = core.mono();
    let mut received = HashMap::new();
    for sent in list {
        let (name, tombstone) = decode(edge, &sent, now);
        // Only the owner learns when the page is reinstated, so others must not refuse its original.
        let recorded =
            if is_for_owner { name.clone() } else { Announcer::Sibling.name_notice(&name) };
        edge.store.tombstones.record(&recorded, tombstone);
        // Invalidate the URL unless this edge owns it: the owner has done so already, and may have
        // the next response by now.
        let url = name.resource();
        if !is_for_owner
            && name == name_url(&url)
            && !edge.peers.load().siblings.owns(name.as_str())
        {
            edge.epochs.invalidate([Selector::Url(url)]);
        }
        let site = edge.sites.load().by_name(name.resource().site).cloned();
        let is_covered = match site {
            Some(site) => {
                load_variants(edge, &site, &name).await.iter().any(|it| tombstone.covers(it.head()))
            }
            None => true, // the site has not arrived yet, so the disk cannot be read
        };
        if is_covered {
            edge.store.apply_tombstone(&name, name.as_str(), tombstone);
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
        for (name, tombstone) in list_names(key).filter_map(|name| tombstones.get_key_value(&name))
        {
            edge.store.apply_tombstone(&key.into(), name.as_str(), *tombstone);
        }
    });
}
