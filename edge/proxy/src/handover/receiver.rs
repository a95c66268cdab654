//! The new owner's side of a handover: records a sibling's state, and fetches what it offers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_upstream::siblings::{Contact, Role, Sibling};
use tracing::{info, warn};

use crate::fetch::disk_read::find_disk;
use crate::fetch::sibling::import::Import;
use crate::fetch::sibling::message::{MoveResult, OfferedKey, Report, Status, StatusReply};
use crate::handover::export::load_variants;
use crate::handover::tombstones;
use crate::slices;
use crate::state::{Core, Edge};

/// Max concurrent fetches for one offer, so that clients keep most of the core.
const MAX_FETCHES: usize = 16;
/// How long the control plane may still list an edge after its handover.
const UNLISTING_TIME: Duration = Duration::from_secs(60);
const MAX_HANDOVER_TIME: Duration = Duration::from_hours(1);

pub(crate) async fn accept_status(core: &Core, status: Status) -> StatusReply {
    let Status { sender, process, leaves_within, finished, report } = status;
    let edge = &core.edge;
    let now = core.mono();
    let mut is_new = false;
    edge.peers.update(|roster| {
        let contact = roster.edit_contact(&sender);
        is_new = contact.process != Some(process);
        if is_new {
            *contact =
                Contact { process: Some(process), started_at: Some(now), ..Contact::default() };
        }
        contact.finished = finished;
        contact.skipped_until = None;
        if let Some(time) = leaves_within {
            contact.leaving_until = Some(now + time.min(MAX_HANDOVER_TIME) + UNLISTING_TIME);
        }
    });
    if let Some(report) = report {
        log_report(edge, &sender, report);
    }
    let view = Arc::clone(&edge.peers.load().siblings);
    let current = if is_new { tombstones::list_current(edge).await } else { Vec::new() };
    StatusReply {
        process: edge.handover.process,
        is_leaving: view.role == Role::Leaving,
        groups: view.list_group_hashes(),
        knows_sender: view.find_sibling(&sender).is_some(),
        tombstones: tombstones::select_for(edge, &view, &sender, &current),
        notices: if is_new { tombstones::list_announced(edge) } else { Vec::new() },
    }
}

fn log_report(edge: &Edge, from: &str, report: Report) {
    let Report { moved, skipped, remaining, is_complete } = report;
    if !is_complete {
        warn!(target: "event", from, moved, skipped, remaining, "handover incomplete");
        *edge.handover.incomplete.lock() = Some((from.to_owned(), edge.clock.mono()));
    } else if moved + skipped > 0 {
        info!(target: "event", from, moved, skipped, "handover finished");
    }
}

/// `None`: the sender is not a sibling.
pub(crate) async fn accept_offer(
    core: &Arc<Core>,
    sender: &str,
    entries: Vec<OfferedKey>,
) -> Option<Vec<MoveResult>> {
    let peers = core.edge.peers.load_full();
    let sibling = peers.siblings.find_sibling(sender)?;
    let fetches = stream::iter(entries).map(|entry| accept_key(core, sibling, entry));
    Some(fetches.buffered(MAX_FETCHES).collect().await)
}

async fn accept_key(core: &Arc<Core>, sibling: &Sibling, entry: OfferedKey) -> MoveResult {
    let edge = &core.edge;
    let key = edge.sites.load().import_key(&entry.key);
    let site = edge.sites.load().by_name(key.resource().site).cloned();
    let Some(site) = &site.filter(|site| site.may_use_edges()) else { return MoveResult::Refused };
    let is_leaving = sibling.contact.leaving_until.is_some();
    let is_cached =
        edge.store.contains(key.as_str()) || find_disk(core, site, key.as_str()).is_some();
    let import = Import {
        core,
        site,
        sibling,
        accepts_hot_copy: is_leaving && !is_cached,
        may_evict: false,
        has_conflict: &false.into(),
    };
    let fetch = async |key: &CacheKey| {
        let result = import.fetch_variants(key).await;
        if result == MoveResult::Refused {
            return result; // the disk may be full
        }
        edge.store.raise_uses(key.as_str(), entry.uses);
        if entry.is_on_disk {
            edge.store.persist(key.as_str()); // it has earned its place on a disk
        }
        result
    };
    let mut result = fetch(&key).await;
    if matches!(result, MoveResult::Moved | MoveResult::Obsolete) {
        let variants = load_variants(edge, site, &key).await;
        let longest = variants.iter().max_by_key(|stored| slices::list_keys(stored).size_hint().0);
        let mut slices = longest.map(slices::list_keys);
        while let Some(slice) = slices.as_mut().and_then(Iterator::next)
            && result != MoveResult::Failed
        {
            result = result.max(fetch(&slice).await);
        }
    }
    // Check ownership last: this edge's own handover may have passed the key meanwhile.
    let peers = edge.peers.load();
    if peers.siblings.role == Role::Leaving || !(is_leaving || peers.siblings.owns(key.as_str())) {
        return MoveResult::Failed;
    }
    result
}
