//! Offers the cached keys to their owners: those in memory first, the most used first, then the disk.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use meridian_control_node::sys;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{is_subkey, resource};
use meridian_edge_upstream::siblings::{Role, Sibling, SiblingView};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::fetch::sibling::message::{Message, MoveResult, OfferedKey, Report, call_edge};
use crate::handover::export::may_move;
use crate::state::{Core, Edge};

const MAX_BATCH: usize = 256;
/// A batch may have large files. A sibling that hangs leaves the list long before.
const OFFER_TIMEOUT: Duration = Duration::from_secs(600);
/// The write queue of a busy edge may never be empty.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);
const LOADING_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Recipient<'a> {
    pub(super) sibling: &'a Sibling,
    pub(super) report: &'a Mutex<Report>,
    /// It gets no more offers in this attempt.
    has_failed: AtomicBool,
}

impl<'a> Recipient<'a> {
    pub(super) fn new(sibling: &'a Sibling, report: &'a Mutex<Report>) -> Self {
        let moved = report.lock().moved;
        *report.lock() = Report { moved, ..Report::default() };
        Self { sibling, report, has_failed: AtomicBool::new(false) }
    }

    async fn offer(&self, core: &Core, entries: Vec<&OfferedKey>) {
        self.report.lock().remaining += entries.len() as u64;
        for batch in entries.chunks(MAX_BATCH) {
            if self.has_failed.load(Relaxed) {
                return;
            }
            let mut entries: Vec<_> = batch.iter().copied().cloned().collect();
            for OfferedKey { key, .. } in &mut entries {
                *key = core.edge.sites.load().export_key(key).into();
            }
            let message = Message::Offer { sender: core.edge.name.clone(), entries };
            let reply = call_edge(core, &self.sibling.upstream, &message, OFFER_TIMEOUT).await;
            self.has_failed.store(reply.is_err(), Relaxed);
            let results: Vec<MoveResult> = reply.unwrap_or_default();
            for result in results.into_iter().take(batch.len()) {
                self.count_result(result);
            }
        }
    }

    fn count_result(&self, result: MoveResult) {
        let mut report = self.report.lock();
        match result {
            MoveResult::Failed => return,
            MoveResult::Moved => report.moved += 1,
            MoveResult::Absent | MoveResult::Obsolete | MoveResult::Refused => report.skipped += 1,
        }
        report.remaining -= 1;
    }
}

pub(super) async fn offer_cache(
    core: &Core,
    view: &Arc<SiblingView>,
    recipients: &[Recipient<'_>],
) -> Result<(), String> {
    if core.edge.handover.is_retired.load(Relaxed) && view.role != Role::Leaving {
        return Ok(());
    }
    let edge = Arc::clone(&core.edge);
    let listing_view = Arc::clone(view);
    let listing = sys::blocking(move || list_memory(&edge, &listing_view));
    let entries = listing.await.map_err(|error| error.to_string())?;
    offer_keys(core, view, recipients, &entries).await;

    let Some(disk) = &core.edge.disk else { return Ok(()) };
    let offered: HashSet<_> = entries.into_iter().map(|entry| entry.key).collect();
    while disk.is_loading() {
        sleep(LOADING_POLL_INTERVAL).await;
    }
    // Responses that have just left memory are in neither list until they are written.
    drop(timeout(WRITER_TIMEOUT, disk.wait_for_writer(|| disk.queued_bytes() == 0)).await);
    for shard in 0..=u8::MAX {
        let disk = Arc::clone(disk);
        let listing = sys::blocking(move || disk.list_keys(shard));
        let mut keys = listing.await.map_err(|error| error.to_string())?;
        keys.retain(|key| !offered.contains(key) && belongs_elsewhere(&core.edge, view, key));
        let entries: Vec<_> =
            keys.into_iter().map(|key| OfferedKey { key, uses: 0, is_on_disk: true }).collect();
        offer_keys(core, view, recipients, &entries).await;
    }
    Ok(())
}

async fn offer_keys(
    core: &Core,
    view: &SiblingView,
    recipients: &[Recipient<'_>],
    entries: &[OfferedKey],
) {
    let mut shares: Vec<_> = recipients.iter().map(|recipient| (recipient, Vec::new())).collect();
    for batch in entries.chunks(MAX_BATCH) {
        for entry in batch {
            let owners: Vec<_> = view.list_owners(&entry.key).collect();
            for (recipient, share) in &mut shares {
                if owners.contains(&recipient.sibling.name()) {
                    share.push(entry);
                }
            }
        }
        tokio::task::yield_now().await; // this core also serves clients
    }
    let mut offers = Vec::new();
    for (recipient, share) in shares {
        offers.push(recipient.offer(core, share));
    }
    join_all(offers).await;
}

/// Takes time in proportion to the cache, so do not call it on a serving thread.
fn list_memory(edge: &Edge, view: &SiblingView) -> Vec<OfferedKey> {
    // Hot copies stay, unless they would be lost: their owner may have died.
    let is_leaving = view.role == Role::Leaving;
    let is_offered =
        |stored: &CacheObject| may_move(stored) && (is_leaving || !stored.head().is_hot_copy);
    let mut entries = Vec::new();
    edge.store.visit_entries(|key, variants, uses| {
        if variants.iter().any(is_offered) && belongs_elsewhere(edge, view, key) {
            let is_on_disk = edge.disk.as_ref().is_some_and(|disk| disk.may_contain(key));
            entries.push(OfferedKey { key: key.into(), uses, is_on_disk });
        }
    });
    entries.sort_by_key(|entry| Reverse(entry.uses));
    entries
}

fn belongs_elsewhere(edge: &Edge, view: &SiblingView, key: &str) -> bool {
    !is_subkey(key) // slices move with their file
        && view.list_owners(key).any(|owner| owner != edge.name)
        && edge.sites.load().by_name(resource(key).site).is_some_and(|site| site.may_use_edges())
}
